"""Log files, rotated by size and age.

Each file has its creation time in its name, ``consul-1797619152541192479.log``, and is never
renamed, which suits log collectors.

Source: names, permissions and retention as observed on Consul 1.8.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

DEFAULT_NAME: Final = "consul.log"
"""The file name used when the path is a directory with a trailing slash."""

DAY: Final = 86_400.0


class LogFile:
    """A rotating log file. Thread-safe."""

    def __init__(
        self,
        path: str,
        *,
        wall: Callable[[], float],
        max_bytes: int = 0,
        max_age: float = 0.0,
        max_files: int = 0,
    ) -> None:
        """``max_bytes``: 0 for no limit; ``max_age``: seconds, 0 for a day.

        ``max_files``: how many old files to keep; 0 keeps all, a negative number none.

        Raises:
            OSError: the file cannot be created.
        """
        directory, _, name = path.rpartition("/")
        location = Path(directory or ("/" if path.startswith("/") else "."), name or DEFAULT_NAME)
        self._directory = location.parent
        self._stem, self._suffix = location.stem, location.suffix or ".log"
        self._wall = wall
        self._max_bytes = max_bytes
        self._max_age = max_age or DAY
        self._max_files = max_files
        self._turn = threading.Lock()
        self._size = 0
        self._began = 0.0
        self._file = self._begin()

    def write(self, line: str) -> None:
        """Append ``line``. A write error drops it: logging must never fail the caller."""
        content = f"{line}\n".encode("utf-8", "backslashreplace")
        with self._turn:
            is_long = 0 < self._max_bytes <= self._size
            if is_long or self._wall() - self._began >= self._max_age:
                with suppress(OSError):  # keep using the old file
                    old, self._file = self._file, self._begin()
                    old.close()
                    self._forget()
            self._size += len(content)
            with suppress(OSError):
                self._file.write(content)

    def close(self) -> None:
        """Close the current file."""
        self._file.close()

    def _begin(self) -> BinaryIO:
        began = self._wall()
        path = self._directory / f"{self._stem}-{int(began * 1e9)}{self._suffix}"
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o640)
        self._began, self._size = began, 0
        return os.fdopen(descriptor, "ab", buffering=0)

    def _forget(self) -> None:
        """Delete the oldest files beyond ``max_files``."""
        if not self._max_files:
            return
        mine = f"{self._stem}-"
        names = [
            path
            for path in self._directory.iterdir()
            if path.suffix == self._suffix
            and path.stem.startswith(mine)
            and path.stem.removeprefix(mine).isdecimal()
        ]
        old = sorted(names, key=lambda path: int(path.stem.removeprefix(mine)))[:-1]
        for path in old[: -self._max_files] if self._max_files > 0 else old:
            path.unlink(missing_ok=True)
