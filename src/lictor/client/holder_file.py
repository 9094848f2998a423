"""Which process is the last to hold a registration: each has a shared lock on one empty file.

The kernel drops the lock of a process that dies. The last holder has the exclusive lock while it
deregisters, so that a newcomer registers after that. Without ``flock`` or a writable temporary
directory, each process takes itself for the only holder.
"""

from __future__ import annotations

import os
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from .core.outage import log

if sys.platform != "win32":
    import fcntl


class HolderFile:
    """The ``Holders`` of ``service_id`` at the URL ``agent``, among this user's processes."""

    def __init__(self, agent: str, service_id: str) -> None:
        self._key = f"{agent} {service_id}"
        self._held: tuple[int, Path] | None = None

    def join(self) -> bool:
        """Become a holder, unless another process is deregistering."""
        return self._lock(exclusive=False)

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

    def _lock(self, *, exclusive: bool) -> bool:
        if sys.platform == "win32":
            return True
        try:
            path = self._path()
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
            self._held = descriptor, path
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
                fcntl.flock(held[0], fcntl.LOCK_UN)  # a forked child has the descriptor too
            os.close(held[0])

    def _path(self) -> Path:
        from hashlib import sha256  # it loads OpenSSL

        digest = sha256(self._key.encode(errors="surrogatepass")).hexdigest()[:32]
        return Path(tempfile.gettempdir(), f"lictor-holders-{os.geteuid()}-{digest}")


def _is_at(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except FileNotFoundError:
        return False
