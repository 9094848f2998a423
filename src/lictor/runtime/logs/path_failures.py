"""The last error of each address that a process fails to reach, for ``lictor doctor``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

MAX_ADDRESSES: Final = 64
MEMORY: Final = 120.0
"""Seconds after its last failure for which an address is remembered."""


class NoAnswer(TimeoutError):
    """The peer has accepted the connection, but its answer has not arrived."""


class Failure(NamedTuple):
    """The failures of one address since its last success. Times are monotonic."""

    error: str
    is_stalled: bool
    """Whether the last attempt connected, and then got no answer."""
    since: float
    last: float


class PathFailures:
    """The failures of outgoing connections, by host and port."""

    def __init__(self, now: Callable[[], float], memory: float = MEMORY) -> None:
        self._memory = memory
        self._now = now
        self._failures: dict[tuple[str, int], Failure] = {}

    def note(self, address: tuple[str, int], error: str, *, is_stalled: bool = False) -> None:
        """Record a failed attempt."""
        now, before = self._now(), self._failures.pop(address, None)
        since = before.since if before and now - before.last <= self._memory else now
        self._failures[address] = Failure(error, is_stalled, since, now)
        if len(self._failures) > MAX_ADDRESSES:
            del self._failures[next(iter(self._failures))]

    def forget(self, address: tuple[str, int]) -> None:
        """Record that ``address`` has answered, or that its agent has restarted."""
        self._failures.pop(address, None)

    def recent(self) -> dict[tuple[str, int], Failure]:
        """The failures that are still remembered."""
        oldest = self._now() - self._memory
        return {address: it for address, it in self._failures.items() if it.last >= oldest}
