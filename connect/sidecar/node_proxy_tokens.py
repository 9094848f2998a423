"""The token of one service of the node proxy: its file in ``-token-dir``, or the process's own."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

from lictor.connect.proxycfg.agent_api import Credential
from lictor.runtime.credentials import FollowedFiles, read_secret


class ServiceToken:
    """Follows ``directory/SERVICE.token``; ``own`` gives the process's credential.

    A file that is missing may be in the middle of a replacement. So its token stays in use until
    the agent refuses it.
    """

    def __init__(self, directory: str, service: str, own: Callable[[], Credential]) -> None:
        self._path = Path(directory, f"{quote(service, safe='')}.token") if directory else None
        self._own = own
        self._file: FollowedFiles[str] | None = None
        self.error: Exception | None = None
        """Why the file is not in use."""

    def credential(self) -> Credential:
        """The credential to use now."""
        own, token = self._own(), self._token()
        return own._replace(token=token) if token else own

    def refused(self) -> None:
        """Read the file again, because the agent has refused a request."""
        if self._file is not None:
            self._file.refresh()
            if isinstance(self._file.error, FileNotFoundError):
                self._file = None

    def _token(self) -> str:
        if (path := self._path) is None:
            return ""
        if self._file is None:
            try:
                self._file = FollowedFiles([path], lambda: _load(path))
            except (OSError, ValueError) as error:
                self.error = None if isinstance(error, FileNotFoundError) else error
                return ""
        token = self._file.current()
        self.error = self._file.error
        return token


def _load(path: Path) -> str:
    if path.exists() and not path.is_file():  # a FIFO would block every service
        raise ValueError(f"{path} is not a regular file")
    token = read_secret(path)
    if not (token and token.isascii()):
        raise ValueError(f"{path} does not contain one token")
    return token
