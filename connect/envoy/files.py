"""Copies the credentials that Envoy cannot read as they are into private files that it polls.

Envoy would send a token with its line end or from a file that is half written, and it takes no
directory of CAs.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path

from lictor.runtime.credentials import FollowedFiles, read_secret


class Mirror:
    """Keeps the last good result of ``load(source)`` in the file ``target``."""

    def __init__(
        self, source: str, target: str, load: Callable[[str], bytes], log: Callable[[str], None]
    ) -> None:
        self._source = source
        self._target = Path(target)
        self._load = load
        self._log = log
        self._written = self._target.read_bytes()
        self._files: FollowedFiles[bytes] | None = None

    def update(self) -> bool:
        """Copy the source if it has changed, and return whether it has. Raises OSError."""
        if self._files is None:
            try:
                load = partial(self._load, self._source)
                self._files = FollowedFiles([self._source], load, on_error=self._report)
            except OSError, ValueError:  # empty, or being replaced since the command read it
                return False
        if (content := self._files.current()) == self._written:
            return False
        with self._target.open("r+b", buffering=0) as file:  # never truncated: Envoy may be reading
            file.write(content.ljust(self._target.stat().st_size, b"\n"))
        self._written = content
        self._log(f"Reloaded {self._source}")
        return True

    def _report(self, error: Exception) -> None:
        self._log(f"The previous content of {self._source} stays in use: {error}")


def token_secret(template: bytes, path: str) -> bytes:
    """The secret ``template`` with the token in ``path``. Raises OSError and ValueError."""
    token = read_secret(path)
    if not (token and token.isascii()):
        raise ValueError("the file has no token")
    document = json.loads(template)
    document["resources"][0]["generic_secret"]["secret"]["inline_string"] = token
    return json.dumps(document).encode()


def joined_certificates(directory: str) -> bytes:
    """The files of ``directory`` as one. Raises OSError and ValueError."""
    files = sorted(each for each in Path(directory).iterdir() if each.is_file())
    if not files:
        raise ValueError("the directory has no files")
    return b"\n".join(each.read_bytes() for each in files)
