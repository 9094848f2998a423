"""The members that answer probes only over TCP or through others, for ``lictor doctor``."""

from __future__ import annotations

from typing import Final, NamedTuple

from lictor.registry.membership.addresses import Address

MAX_ADDRESSES: Final = 64
MEMBER_MISSES: Final = 8
"""Misses in a row of one member, which a lossy link does not explain."""
TOTAL_MISSES: Final = 12
"""Misses in a row over all members: in a large pool, each member is seldom probed."""


class Misses(NamedTuple):
    """The missed probes of one address since its last answer."""

    probes: int
    since: float


class UDPMisses:
    """Follows the probes that succeed."""

    def __init__(self) -> None:
        self._misses: dict[Address, Misses] = {}
        self._in_a_row = 0

    def note(self, address: Address, *, is_direct: bool, now: float) -> None:
        """Record how the member at ``address`` has answered."""
        before = self._misses.pop(address, Misses(0, now))
        self._in_a_row = 0 if is_direct else self._in_a_row + 1
        if not is_direct:
            self._misses[address] = Misses(before.probes + 1, before.since)
            if len(self._misses) > MAX_ADDRESSES:
                del self._misses[next(iter(self._misses))]

    def blocked(self) -> dict[Address, float]:
        """Since when each address has not answered, if that is no chance."""
        min_probes = 1 if self._in_a_row >= TOTAL_MISSES else MEMBER_MISSES
        return {at: it.since for at, it in self._misses.items() if it.probes >= min_probes}
