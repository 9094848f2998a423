"""Checks gossip that puts a known member at another address: a move, a clone, or old gossip.

Such a message is called a claim. Incarnations alone cannot tell the three cases apart, because a
restarted member counts from 1 again. So each member pings both addresses itself.

Invariants
    M1  A member keeps its address while it answers there, directly or through other members.
    M2  A claim with no higher incarnation counts only if the member answers at the claimed address.
    M3  The local member outbids a claim on its name once, so that two clones do not compete.
    M4  A process that answered beside the member twice is a clone. Like another node, it gets the
        name only once the name is free, not while the original pauses or restarts. The next
        process at its address is judged anew.
    M5  A refused process may be the original. So when the member has failed, its rivals are checked
        again, without waiting for gossip to repeat their claims.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from msgspec.structs import replace

from lictor.registry.membership.addresses import Address
from lictor.registry.membership.config import PoolConfig
from lictor.registry.membership.errors import MalformedMessage
from lictor.registry.membership.messages import Alive
from lictor.registry.membership.timers import Timers

from .outbox import Outbox
from .peers import MAX_INCARNATION, Peer, Peers, Rival
from .prober import AddressCheck, Prober

MIN_CHECK_TIME: Final = 1.0
"""The least time, in seconds, that a member has to answer a check of its address.

A longer ``probe_timeout`` applies instead.
"""

MAX_RIVALS: Final = 4
"""The most refused processes that are remembered for one member."""
MAX_CLAIMS: Final = 1024
"""The most claims of a new address that are checked at the same time."""


class ConflictListener(Protocol):
    """Is told when a node's claim to a member's name, from another address, is rejected."""

    def conflicted(
        self, peer: Peer, claimed: Address, *, now: float, is_unanswered: bool = False
    ) -> None:
        """Report that a node at the address ``claimed`` uses the name of ``peer``."""


@dataclass(slots=True)
class _Claim:
    alive: Alive
    """The newest message that announces the member at the claimed address."""
    claimed: AddressCheck
    held: AddressCheck | None
    """The ping of the member's known address; ``None`` if the claim is about the local member."""


class Moves:
    """Pings a member's known and claimed addresses, to decide whether the member has moved.

    The callback ``accept`` records a move, and ``refute`` raises the local member's incarnation.
    """

    def __init__(
        self,
        config: PoolConfig,
        own: Peer,
        peers: Peers,
        outbox: Outbox,
        timers: Timers,
        prober: Prober,
        *,
        listener: ConflictListener,
        accept: Callable[[Peer, Alive, Address, float], None],
        refute: Callable[[int], None],
        is_name_free: Callable[[Peer, float], bool],
    ) -> None:
        self._is_name_free = is_name_free
        self._check_time = max(MIN_CHECK_TIME, config.probe_timeout)
        self._reclaim_time = config.dead_node_reclaim_time
        self._own = own
        self._peers = peers
        self._outbox = outbox
        self._timers = timers
        self._prober = prober
        self._listener = listener
        self._accept = accept
        self._refute = refute
        self._claims: dict[tuple[str, Address], _Claim] = {}
        self._outbid: Address | None = None
        self._is_claimed = False

    @property
    def may_be_clone(self) -> bool:
        """Whether gossip has put this node at another address, and no member has probed it yet."""
        return self._is_claimed and not self._prober.reachability.was_probed

    def claim(self, peer: Peer, alive: Alive, address: Address, now: float) -> None:
        """Start the pings that decide whether ``peer`` has moved to ``address``.

        Raises MalformedMessage if :data:`MAX_CLAIMS` checks are already under way.
        """
        key, until = (peer.name, address), now + self._check_time
        if (claim := self._claims.get(key)) is None:
            if len(self._claims) >= MAX_CLAIMS:
                raise MalformedMessage("too many members")
            check = partial(self._prober.check, peer, now=now, until=until)
            held = None if peer is self._own else check(peer.address)
            self._claims[key] = _Claim(alive, check(address), held)
            self._timers.at(until, partial(self._conclude, peer, address))
        elif alive.incarnation > claim.alive.incarnation:
            claim.alive = alive
        if peer is self._own:
            self._is_claimed = True
        elif alive.incarnation > max(peer.incarnation, peer.relayed_claim):
            peer.relayed_claim = alive.incarnation  # the others check it at the same time
            self._outbox.broadcast(peer.name, alive)

    def note_departure(self, peer: Peer, now: float) -> None:
        """Check the rivals of ``peer``, which is gone: now, and when its name is free (M5)."""
        if peer.rivals:
            peer.needed = now + self._reclaim_time
            for delay in (0.0, self._reclaim_time):
                self._timers.at(now + delay, partial(self._check_rivals, peer, peer.changed))

    def _check_rivals(self, peer: Peer, gone_since: float, now: float) -> None:
        if peer.changed != gone_since or self._peers.by_name.get(peer.name) is not peer:
            return
        for rival in peer.rivals[: MAX_CLAIMS - len(self._claims)]:
            self._check_again(peer, rival, now)

    def _check_again(self, peer: Peer, rival: Rival, now: float) -> None:
        # with no higher incarnation, the claim counts only if the rival answers (M2)
        incarnation = min(rival.alive.incarnation, peer.incarnation)
        self.claim(peer, replace(rival.alive, incarnation=incarnation), rival.address, now)

    def _conclude(self, peer: Peer, address: Address, now: float) -> None:
        claim = self._claims.pop((peer.name, address))
        if claim.held is None:
            self._conclude_own(claim, now)
            return
        if self._peers.by_name.get(peer.name) is not peer or peer.address != claim.held.address:
            return  # it was forgotten or has moved meanwhile
        if not claim.claimed.is_answered and claim.alive.incarnation <= peer.incarnation:
            return  # M2
        process = claim.claimed.process
        others = tuple(rival for rival in peer.rivals if rival.address != address)
        known = next(
            (
                each
                for each in peer.rivals
                if each.address == address and process in (each.process, b"")
            ),
            None,
        )
        may_be_clone = address != peer.former
        if claim.held.is_answered and claim.claimed.is_answered:
            rival = Rival(address, process, claim.alive, is_confirmed=known is not None)
            peer.rivals = (rival, *others)[:MAX_RIVALS]
            if may_be_clone and known is None:
                self._outbox.broadcast(peer.name, claim.alive)  # so that every member finds it
                self._check_again(peer, rival, now)
        is_confirmed = known is not None and known.is_confirmed
        is_clone = is_confirmed and may_be_clone and not self._is_name_free(peer, now)  # M4
        if claim.held.is_answered or is_clone:  # M1
            self._listener.conflicted(peer, address, now=now)
        else:
            peer.rivals, peer.former = others, peer.address
            self._accept(peer, claim.alive, address, now)

    def _conclude_own(self, claim: _Claim, now: float) -> None:
        own, address, is_answered = self._own, claim.claimed.address, claim.claimed.is_answered
        self._listener.conflicted(own, address, now=now, is_unanswered=not is_answered)
        is_newer = own.incarnation <= claim.alive.incarnation < MAX_INCARNATION
        if is_newer and not is_answered and not own.gone and address != self._outbid:  # M3
            self._outbid = address
            self._refute(claim.alive.incarnation)
