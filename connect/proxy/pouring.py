"""Directions that have more than a buffer holds take turns, and each turn is a long one.

What OpenSSL and the kernel have of a connection is in the caches while it is poured, and so is what
the next process reads. Everybody else goes first, as sparse flows do in RFC 8290.

Invariants
    P1  Between two looks at all sockets at most ``AT_ONCE`` buffers of the queue are poured.
    P2  Who had a turn comes after all who are waiting.
"""

from __future__ import annotations

from typing import Final, Protocol

from .door import Door

BUFFERS: Final = 16
"""Of one turn, at most: 2 MB."""
AT_ONCE: Final = 2
"""A request beside a flood waits for so many, twice in each proxy."""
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
        self._queue: dict[Flood, int] = {}
        """With the buffers that each has had of its turn; only the first has had any."""
        self._is_due = False

    def join(self, one: Flood) -> None:
        """``one`` has bytes. Its first buffer is moved at once: that may be all."""
        if one in self._queue or one.pour():
            self._queue.setdefault(one, 0)
            if not self._is_due:
                self._is_due = True
                self._door.last(self._take_turns)

    def forget(self, one: Flood) -> None:
        """``one`` has ended."""
        self._queue.pop(one, None)

    def _take_turns(self) -> None:
        self._is_due = False
        queue = self._queue
        for _ in range(AT_ONCE):  # P1
            if not queue:
                return
            one = next(iter(queue))
            try:
                has_more = one.pour()
            except Exception as error:  # noqa: BLE001 - it ends its own connection
                has_more = False
                self._door.caught(one.pour, error)
            if not has_more:
                self.forget(one)
            elif queue[one] + 1 < min(BUFFERS, ROUND // len(queue)):
                queue[one] += 1
            else:
                del queue[one]
                queue[one] = 0  # P2
