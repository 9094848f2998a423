"""Round-robin scheduling of bulk transfers, with long turns.

A long turn keeps the connection's OpenSSL and kernel state, and the data that the next process
reads, in the CPU caches. All other traffic goes first, like sparse flows in RFC 8290.

Invariants
    P1  At most one bulk read of the queue is relayed between two polls.
    P2  A direction that had its turn goes to the back of the queue.
    P3  At most ``MAX_BLOCKED`` directions hold more than one buffer in the proxy.
"""

from __future__ import annotations

from typing import Final, Protocol

from lictor.connect.proxy.io.interfaces import WorkerIO

from .streams import BUFFER_BYTES, BULK_BYTES

TURN_READS: Final = 8
"""Maximum bulk reads per turn: 4 MB."""
ROUND_READS: Final = 128
"""Bulk reads within which every direction gets a turn, unless there are more directions."""
MAX_BLOCKED: Final = 32
"""While this many directions hold part of a bulk read (up to 16 MB), reads are one buffer."""


class BulkTransfer(Protocol):
    """A direction with a bulk transfer."""

    @property
    def is_blocked(self) -> bool:
        """Whether some bytes that it read are still buffered."""

    def transfer(self, max_bytes: int) -> bool:
        """Relay about ``max_bytes``; return whether more can probably be relayed."""


class BulkScheduler:
    """The bulk transfers of one worker."""

    def __init__(self, io: WorkerIO) -> None:
        self._io = io
        self._queue: dict[BulkTransfer, int] = {}
        """The reads that each has used of its turn; nonzero only for the first."""
        self._blocked: set[BulkTransfer] = set()
        """Directions whose target did not accept a whole read; it may have drained since."""
        self._is_due = False

    def join(self, one: BulkTransfer) -> None:
        """``one`` is readable. Its first buffer is relayed at once, since that may be all."""
        if one in self._queue or one.transfer(BUFFER_BYTES):
            self._queue.setdefault(one, 0)
            if not self._is_due:
                self._is_due = True
                self._io.last(self._take_turn)

    def forget(self, one: BulkTransfer) -> None:
        """Remove ``one``, which has closed."""
        self._queue.pop(one, None)
        self._blocked.discard(one)

    def _take_turn(self) -> None:
        self._is_due = False
        queue = self._queue
        if not queue:
            return
        one = next(iter(queue))
        if not self._bulk_read(one):  # P1
            queue.pop(one, None)
        elif queue[one] + 1 < min(TURN_READS, ROUND_READS // len(queue)):
            queue[one] += 1
        else:
            del queue[one]
            queue[one] = 0  # P2

    def _bulk_read(self, one: BulkTransfer) -> bool:
        """Let ``one`` do one bulk read; return whether it has more."""
        if len(self._blocked) == MAX_BLOCKED:
            self._blocked = {each for each in self._blocked if each.is_blocked}
        may_read_bulk = len(self._blocked) < MAX_BLOCKED  # P3
        try:
            has_more = one.transfer(BULK_BYTES if may_read_bulk else BUFFER_BYTES)
        except Exception as error:  # noqa: BLE001 - it ends its own connection
            self._io.caught(one.transfer, error)
            return False
        if may_read_bulk and one in self._queue and one.is_blocked:
            self._blocked.add(one)
        return has_more
