"""The token and the TLS context with which a process reaches its agent, as its files have them."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from lictor.client.core.response import FILTERED
from lictor.client.errors import BadConnectionSettings
from lictor.runtime.credentials import FollowedFiles

from .settings import ConnectionSettings

if TYPE_CHECKING:
    import ssl

TOKEN_HEADER: Final = "X-Consul-Token"  # noqa: S105 - the name of a header
FORBIDDEN: Final = 403
_TLS_FILES: Final = ("ca_file", "ca_path", "client_cert", "client_key")


def _log_error(error: Exception) -> None:
    import logging  # slow to load, and most commands never log

    logging.getLogger("lictor.client").warning("the previous credential stays in use: %s", error)


class Credentials:
    """Follows the token, CA, certificate and key files of ``settings``.

    Files are first read when they are needed, which raises BadConnectionSettings for a bad one.
    After that, a file that is missing, empty or invalid goes to ``on_error``, and the last good
    credential stays.
    """

    def __init__(
        self, settings: ConnectionSettings, *, on_error: Callable[[Exception], None] = _log_error
    ) -> None:
        self._settings = settings
        self._on_error = on_error
        self._token: FollowedFiles[str] | None = None
        self._tls: FollowedFiles[ssl.SSLContext] | None = None

    def token(self) -> str:
        """The token to send now; empty if there is none."""
        if not self._settings.token_file:
            return _header_value(self._settings.token)
        return self._token_file().current()

    def tls_context(self) -> ssl.SSLContext:
        """The context for a new connection: the same object until one of its files changes."""
        if self._tls is None:
            from .tls import client_context  # a plain connection does not load ssl

            settings = _with_absolute(self._settings, *_TLS_FILES)
            paths = [getattr(settings, name) for name in _TLS_FILES]
            load = partial(client_context, settings)
            self._tls = FollowedFiles(paths, load, on_error=self._on_error)
        return self._tls.current()

    def is_outdated(self, token: str) -> bool:
        """Whether the file has another token than ``token``, which was refused."""
        return bool(self._settings.token_file) and self._token_file().refresh() != token

    def should_repeat(
        self, token: str, method: str, status: int, headers: Mapping[str, str]
    ) -> bool:
        """Whether ACLs held back the response to a ``token`` that has been replaced meanwhile.

        A denied write was not applied, so it is safe to repeat. A blocking query comes back
        filtered if the old token's policy is deleted before the token. Header names are lower case.
        """
        if status == FORBIDDEN:
            return self.is_outdated(token)
        return method == "GET" and FILTERED in headers and self.token() != token

    def _token_file(self) -> FollowedFiles[str]:
        if self._token is None:
            settings = _with_absolute(self._settings, "token_file")
            load = partial(self._read_token, settings)
            self._token = FollowedFiles([settings.token_file], load, on_error=self._on_error)
        return self._token

    def _read_token(self, settings: ConnectionSettings) -> str:
        token = settings.read_token()
        if not token and self._token is not None:  # `command > file` empties it first
            raise BadConnectionSettings(f"the token file {settings.token_file} is empty")
        return _header_value(token)


def _header_value(token: str) -> str:
    if not (token.isascii() and token.isprintable()):
        raise BadConnectionSettings("the token has characters that a header cannot carry")
    return token


def _with_absolute(settings: ConnectionSettings, *fields: str) -> ConnectionSettings:
    """``settings`` with paths that survive a ``chdir``. A missing file keeps the user's words."""
    paths = {name: Path(path) for name in fields if (path := getattr(settings, name))}
    found = {name: str(path.absolute()) for name, path in paths.items() if os.access(path, os.R_OK)}
    return replace(settings, **found)
