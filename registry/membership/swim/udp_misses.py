"""The members that answer probes only over TCP or through others, for ``lictor doctor``."""

from __future__ import annotations

from typing import Final, NamedTuple

from lictor.registry.membership.addresses import Address

MAX_ADDRESSES: Final = 64
MEMBER_MISSES: Final = 8
"""So many unanswered UDP probes in a row of one member cannot be blamed on a lossy link."""
TOTAL_MISSES: Final = 12
"""So many unanswered UDP probes in a row, over all members, also show that UDP is blocked.

In a large pool, a single member is probed too seldom to reach :data:`MEMBER_MISSES` soon.
"""


class Misses(NamedTuple):
    """How many direct UDP probes in a row an address has left unanswered, and since when."""

    probes: int
    since: float


class UDPMisses:
    """Counts the probes that a member answered only over TCP or through other members."""

    def __init__(self) -> None:
        self._misses: dict[Address, Misses] = {}
        self._in_a_row = 0

    def note(self, address: Address, *, is_direct: bool, now: float) -> None:
        """Record a successful probe of ``address``; ``is_direct`` if UDP alone got the answer."""
        before = self._misses.pop(address, Misses(0, now))
        self._in_a_row = 0 if is_direct else self._in_a_row + 1
        if not is_direct:
            self._misses[address] = Misses(before.probes + 1, before.since)
            if len(self._misses) > MAX_ADDRESSES:
                del self._misses[next(iter(self._misses))]

    def blocked(self) -> dict[Address, float]:
        """The addresses at which UDP seems blocked, each with the time of its first miss."""
        min_probes = 1 if self._in_a_row >= TOTAL_MISSES else MEMBER_MISSES
        return {at: it.since for at, it in self._misses.items() if it.probes >= min_probes}
