"""Which process is the last to hold a registration: each has a shared lock on one file.

The kernel drops the lock of a process that dies. The last holder has the exclusive lock while it
deregisters, so that a newcomer registers after that. Without ``flock`` or a writable temporary
directory, each process takes itself for the only holder.

A process that leaves adds a line with a digest of its definition. The others then know whether the
agent may have a definition that is no longer anybody's.
"""

from __future__ import annotations

import os
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from . import forks
from .core.outage import log

if sys.platform != "win32":
    import fcntl

SWEEP_AGE: Final = 3600.0
"""Seconds. A younger file may be between two locks of a process that is leaving."""

_SWEPT: Final[set[Path]] = set()
"""The directories that this process has swept."""


class HolderFile:
    """The ``Holders`` of ``service_id`` at the URL ``agent``, among this user's processes."""

    def __init__(self, agent: str, service_id: str) -> None:
        self._key = f"{agent} {service_id}"
        self._held: tuple[int, Path] | None = None
        self._pid = 0
        """The process that has opened the file."""
        forks.subscribe(self)

    def join(self) -> bool:
        """Become a holder, unless another process is deregistering."""
        has_joined = self._lock(exclusive=False)
        if self._held is not None and (path := self._held[1]).parent not in _SWEPT:
            _SWEPT.add(path.parent)
            with suppress(OSError):  # files that stay do no harm
                _sweep(path)
        return has_joined

    def announce_departure(self, definition: str) -> None:
        """Tell the other holders that a process with this ``definition`` leaves."""
        if self._held is not None:
            with suppress(OSError):  # the disk is full
                if _is_at(*self._held):
                    os.write(self._held[0], f"{_digest(definition)}\n".encode())

    def take_departures(self, definition: str) -> bool:
        """Whether a process with another definition has left. Only one holder is told."""
        # In a child, the heartbeat's thread may run while after_fork closes the file.
        if (held := self._held) is not None and self._pid == os.getpid():
            descriptor = held[0]
            with suppress(OSError):  # the program has closed all its descriptors
                if _is_at(*held) and (size := os.fstat(descriptor).st_size):
                    departed = set(os.pread(descriptor, size, 0).split())
                    os.ftruncate(descriptor, 0)
                    return bool(departed - {_digest(definition).encode()})
        return False

    def claim_last(self) -> bool:
        """Stop being a holder. If there is no other, keep newcomers out until :meth:`leave`."""
        self._unlock()  # first, so that one of two who leave together is the last
        return self._lock(exclusive=True)

    def leave(self) -> None:
        """Give up any lock, and remove the file if nobody else has one."""
        if self.claim_last() and self._held is not None:
            with suppress(OSError):  # a file that stays does no harm
                self._held[1].unlink()
        self._unlock()

    def after_fork(self) -> None:
        """Close the child's copy, which would keep the lock after the parent's death."""
        held, self._held = self._held, None
        with suppress(OSError):  # the child has closed all its descriptors
            if held is not None and _is_at(*held):
                os.close(held[0])

    def _lock(self, *, exclusive: bool) -> bool:
        if sys.platform == "win32":
            return True
        try:
            path = self._path()
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW, 0o600)
            self._held, self._pid = (descriptor, path), os.getpid()
            if os.fstat(descriptor).st_uid != os.geteuid():
                log("warning", "ignoring %s, which belongs to another user", path)
                self._unlock()
                return True
            fcntl.flock(descriptor, (fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH) | fcntl.LOCK_NB)
            if not _is_at(descriptor, path):  # another was the last, and has just removed it
                self._unlock()
                return False
        except BlockingIOError:
            self._unlock()
            return False
        except OSError as error:
            self._unlock()
            log("debug", "the holders of %s are not counted: %s", self._key, error)
        return True

    def _unlock(self) -> None:
        held, self._held = self._held, None
        if held is not None:
            with suppress(OSError):  # the file system has no locks
                fcntl.flock(held[0], fcntl.LOCK_UN)  # a forked child may have the descriptor too
            os.close(held[0])

    def _path(self) -> Path:
        return Path(tempfile.gettempdir(), _prefix() + _digest(self._key))


def _prefix() -> str:
    return f"lictor-holders-{os.geteuid()}-"


def _digest(text: str) -> str:
    from hashlib import sha256  # it loads OpenSSL

    return sha256(text.encode(errors="surrogatepass")).hexdigest()[:32]


def _sweep(own: Path) -> None:
    """Remove the old files beside ``own`` whose holders were all killed."""
    own.touch()
    cutoff = own.stat().st_mtime - SWEEP_AGE
    for path in own.parent.glob(f"{_prefix()}*"):
        with suppress(OSError):  # it has a holder, or is gone
            status = path.lstat()
            if status.st_uid != os.geteuid() or status.st_mtime > cutoff:
                continue
            with path.open("r+b") as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if _is_at(file.fileno(), path):
                    path.unlink()


def _is_at(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except FileNotFoundError:
        return False
