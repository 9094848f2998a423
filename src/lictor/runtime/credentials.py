"""Credentials in files that are replaced while a process runs: tokens, certificates, kubeconfigs.

Files are examined by path. That sees a write in place, a rename over the file, and a swapped
symbolic link anywhere in the path, which is how Kubernetes updates a mounted secret.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, TypeAlias

from .backoff import Backoff

POLL_INTERVAL: Final = 0.5
"""Seconds between two looks at the files, for a process that has no request to trigger one."""
MAX_SECRET_BYTES: Final = 1 << 20

FilePath: TypeAlias = str | os.PathLike[str]
Stamps: TypeAlias = dict[str, tuple[int, ...] | None]
"""By path, the inode, size and change time of a file; ``None`` if it cannot be reached."""

_STREAM: Final = ()
"""The stamp of a pipe or a device, such as ``/dev/stdin``. It can be read only once."""


def file_stamps(paths: Iterable[FilePath]) -> Stamps:
    """The stamps of ``paths``. A directory stands for its files, and an empty path for none."""
    stamps: Stamps = {}
    for path in (os.fspath(each) for each in paths if each):
        status = _status(path)
        if status is None or not stat.S_ISDIR(status.st_mode):
            stamps[path] = _stamp(status)
            continue
        try:
            entries = {str(entry): _stamp(_status(entry)) for entry in Path(path).iterdir()}
        except OSError:
            stamps[path] = None
        else:
            stamps |= {name: stamp for name, stamp in entries.items() if stamp}
    return stamps


def _status(path: FilePath) -> os.stat_result | None:
    try:
        return os.stat(path)  # noqa: PTH116 - runs for each request, and a Path costs more than it
    except OSError, ValueError:
        return None


def _stamp(status: os.stat_result | None) -> tuple[int, ...] | None:
    if status is None:
        return None
    if not stat.S_ISREG(status.st_mode):
        return _STREAM
    return status.st_ino, status.st_size, status.st_ctime_ns


def read_secret(path: FilePath) -> str:
    """The token or password in ``path``, without the white space around it. It may be empty.

    Raises:
        OSError: the file cannot be read.
        ValueError: it is not one line of text. The message never quotes the content.
    """
    with Path(path).open("rb") as file:
        return decode_secret(file.read(MAX_SECRET_BYTES + 1))


def decode_secret(content: bytes) -> str:
    """:func:`read_secret` for a file that was read through a ``Disk``."""
    from .text import decode_text  # most commands read no file

    if len(content) > MAX_SECRET_BYTES:
        raise ValueError(f"the file is larger than {MAX_SECRET_BYTES} bytes")
    secret = decode_text(content).strip()
    if not secret.isprintable():
        raise ValueError("the file must have one line, without control characters")
    return secret


class FollowedFiles[T]:
    """The result of ``load``, which is called again whenever one of ``paths`` has changed.

    ``paths`` may be a function, for a file that names others. An error of the first ``load`` is
    raised. After a later OSError or ValueError the last good value stays, because a replacement
    has intermediate states: a file is missing or half written, or a key lacks its certificate.
    ``on_error`` gets each such error once.

    Threads may share an instance. It has no lock that a ``fork`` could leave held.
    """

    def __init__(
        self,
        paths: Iterable[FilePath] | Callable[[], Iterable[FilePath]],
        load: Callable[[], T],
        *,
        on_error: Callable[[Exception], None] | None = None,
    ) -> None:
        self._paths = paths if callable(paths) else list(paths).copy
        self._load = load
        self._on_error = on_error
        self._loaded = self._first_load()
        self.error: Exception | None = None
        """Why the files that are there now are not in use."""

    def _first_load(self) -> tuple[Stamps, T]:
        # Stamps are taken first, so that a write during the load causes another one.
        stamps = file_stamps(self._paths())
        try:
            return stamps, self._load()
        except OSError, ValueError:
            later = file_stamps(self._paths())
            if later == stamps or _STREAM in stamps.values():
                raise
        return later, self._load()  # it may have read the old certificate and the new key

    def current(self) -> T:
        """The value: the same object until a file changes. It costs one ``stat`` for each file."""
        stamps, value = self._loaded
        # A read can fail for a cause that leaves no stamp, such as a lack of file descriptors.
        if self.error is None and file_stamps(self._paths()) == stamps:
            return value
        return self.refresh()

    def refresh(self) -> T:
        """The value after loading it again. Call this when the credential was refused.

        Stamps can miss a change: file times are coarse, and network file systems cache them.
        """
        stamps = file_stamps(self._paths())
        if _STREAM in stamps.values():
            return self._loaded[1]
        try:
            value = self._load()
        except (OSError, ValueError) as error:
            previous, self.error = self.error, error.with_traceback(None)
            if self._on_error is not None and str(error) != str(previous):
                self._on_error(error)
            return self._loaded[1]
        self._loaded, self.error = (stamps, value), None
        return value


class RejectionBackoff:
    """Spaces the attempts with a rejected credential, and lets a new one through at once. Pure.

    Credentials are compared with ``==``. Delays are seconds, from ``first`` up to ``limit``.
    """

    def __init__(self, first: float = 1.0, limit: float = 30.0) -> None:
        self._backoff = Backoff(first, limit)
        self._credential: object = None
        self._retry_at = 0.0
        self.since: float | None = None
        """When the rejections began, whatever was tried since; ``None`` after a success."""

    def delay(self, credential: object, *, now: float) -> float:
        """How long to wait before ``credential`` is sent."""
        if self.since is None or credential != self._credential:
            return 0.0
        return max(0.0, self._retry_at - now)

    def rejected(self, credential: object, *, now: float) -> None:
        """Count a rejection. Those of requests that were in flight together count as one."""
        if self.delay(credential, now=now):
            return
        if self.since is None or credential != self._credential:
            self._backoff.reset()
        if self.since is None:
            self.since = now
        self._credential, self._retry_at = credential, now + self._backoff.next()

    def accepted(self) -> None:
        """Forget the rejections."""
        self._credential = self.since = None
