"""Directions that have more than a buffer holds take turns, and each turn is a long one.

What OpenSSL and the kernel have of a connection is in the caches while it is poured, and so is what
the next process reads. Everybody else goes first, as sparse flows do in RFC 8290.

Invariants
    P1  Between two looks at all sockets at most ``BUFFERS`` are poured, however many wait.
    P2  Who had a turn comes after all who are waiting.
"""

from __future__ import annotations

from typing import Final, Protocol

from .door import Door

BUFFERS: Final = 16
"""Moved in a row, at most: 2 MB, and 1 to 4 ms."""
ROUND: Final = 256
"""Buffers after which all have had a turn; unless they are more than that."""


class Flood(Protocol):
    """A direction that has much."""

    def pour(self) -> bool:
        """Move one buffer; whether another is likely to be there, and to be taken."""


class Pouring:
    """The floods of one worker."""

    def __init__(self, door: Door) -> None:
        self._door = door
        self._queue: dict[Flood, None] = {}
        self._is_due = False

    def join(self, one: Flood) -> None:
        """``one`` has bytes. Its first buffer is moved at once: that may be all."""
        if one in self._queue or one.pour():
            self._queue[one] = None
            if not self._is_due:
                self._is_due = True
                self._door.last(self._take_turns)

    def forget(self, one: Flood) -> None:
        """``one`` has ended."""
        self._queue.pop(one, None)

    def _take_turns(self) -> None:
        self._is_due = False
        queue, left = self._queue, BUFFERS  # P1
        while queue and left:
            one = next(iter(queue))
            share = min(left, max(1, ROUND // len(queue)))
            del queue[one]
            try:
                for _ in range(share):
                    left -= 1
                    if not one.pour():
                        break
                else:
                    queue[one] = None  # P2
            except Exception as error:  # noqa: BLE001 - it ends its own connection
                self._door.caught(one.pour, error)
