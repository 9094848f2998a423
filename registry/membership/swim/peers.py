"""The SWIM member table, and the round-robin probe order.

Invariants
    P1  ``_probe_order`` has each name of ``by_name`` exactly once, in random order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final, NamedTuple

from lictor.registry.membership import addresses
from lictor.registry.membership.addresses import Address
from lictor.registry.membership.messages import Alive, MemberState, State
from lictor.registry.membership.timers import Timer

from .suspicion import Suspicion

FULL_SCAN_LIMIT: Final = 32
"""Up to this many members, random selection considers them all."""

MAX_INCARNATION: Final = 0xFFFF_FFFF

VERSIONS: Final = 6
"""Length of the version vector: min, max and current of both protocol layers."""


class Rival(NamedTuple):
    """A process that has answered under a member's name at another address, beside the member."""

    address: Address
    process: bytes
    """From its ack; empty if it runs a release that does not say."""
    alive: Alive
    """The message with which it claimed the name."""
    is_confirmed: bool
    """Whether two checks found it beside the member. A quick move may overlap with one."""


@dataclass(slots=True)
class Peer:
    """The SWIM state of one member, possibly the local one. Updated in place."""

    name: str
    address: Address
    meta: bytes
    vsn: bytes
    incarnation: int
    state: State
    changed: float
    """When ``state`` last changed."""
    suspicion: Suspicion | None = None
    timer: Timer | None = None
    """The suspicion timer, which declares it dead."""
    relayed_claim: int = 0
    """The incarnation of the newest claim of another address that was passed on."""
    rivals: tuple[Rival, ...] = ()
    """The processes that were refused its name, the latest first."""
    needed: float = -inf
    """When a claim on its name last needs this entry. The entry's removal waits for that."""
    former: Address | None = None
    """The address that it has moved from. An original may return there."""

    @property
    def gone(self) -> bool:
        """Whether it is dead, or has left."""
        return self.state in (State.DEAD, State.LEFT)

    def speaks(self, version: int) -> bool:
        """Whether it understands protocol ``version``."""
        return len(self.vsn) >= 2 and self.vsn[1] >= version

    def forget_suspicion(self) -> None:
        """Cancel the suspicion and its timer."""
        if self.timer is not None:
            self.timer.cancel()
        self.suspicion = self.timer = None

    def snapshot(self) -> MemberState:
        """Its entry in a push-pull."""
        return MemberState(
            name=self.name,
            addr=addresses.to_bytes(self.address[0]),
            port=self.address[1],
            meta=self.meta,
            incarnation=self.incarnation,
            state=int(self.state),
            vsn=self.vsn,
        )


class Peers:
    """All members by name. Long-dead members are removed at the end of each probe round."""

    def __init__(self, own_name: str, rng: Random) -> None:
        self.by_name: dict[str, Peer] = {}
        self._own_name = own_name
        self._rng = rng
        self._probe_order: list[str] = []
        self._position = 0

    def __len__(self) -> int:
        return len(self.by_name)

    def __iter__(self) -> Iterator[Peer]:
        return iter(self.by_name.values())

    def add(self, peer: Peer) -> None:
        """Add ``peer`` at a random position in the probe order."""
        self.by_name[peer.name] = peer
        self._probe_order.insert(self._rng.randint(0, len(self._probe_order)), peer.name)

    def next_to_probe(self, *, forget_before: float) -> Peer | None:
        """The next member to probe that may be alive; ``None`` if there is none.

        At the end of a round, members that were gone before ``forget_before`` are removed.
        """
        for _ in range(len(self._probe_order) + 1):
            if self._position >= len(self._probe_order):
                self._reset_probe_order(forget_before)
                if not self._probe_order:
                    return None
            peer = self.by_name[self._probe_order[self._position]]
            self._position += 1
            if peer.name != self._own_name and not peer.gone:
                return peer
        return None

    def _reset_probe_order(self, forget_before: float) -> None:
        for name, peer in list(self.by_name.items()):
            is_old = max(peer.changed, peer.needed) < forget_before
            if peer.gone and name != self._own_name and is_old:
                del self.by_name[name]
        self._probe_order = list(self.by_name)  # P1
        self._rng.shuffle(self._probe_order)
        self._position = 0

    def choose(self, count: int, fits: Callable[[Peer], bool]) -> list[Peer]:
        """Up to ``count`` random other members that satisfy ``fits``; the search is bounded."""
        probe_order = self._probe_order
        if len(probe_order) <= FULL_SCAN_LIMIT:
            fitting = [peer for peer in self if peer.name != self._own_name and fits(peer)]
            return self._rng.sample(fitting, min(count, len(fitting)))
        chosen: dict[str, Peer] = {}
        for _ in range(3 * len(probe_order)):
            if len(chosen) == count:
                break
            peer = self.by_name[probe_order[int(self._rng.random() * len(probe_order))]]
            if peer.name != self._own_name and peer.name not in chosen and fits(peer):
                chosen[peer.name] = peer
        return list(chosen.values())
