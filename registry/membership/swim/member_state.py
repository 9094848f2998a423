"""SWIM member state transitions on alive, suspect and dead messages.

Invariants: S1, S3, S5 and S6 of ``core.py``.

Source: SWIM, section 4.2; Lifeguard for the suspicion timeout.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from lictor.registry.membership import addresses
from lictor.registry.membership.addresses import Address
from lictor.registry.membership.config import PoolConfig
from lictor.registry.membership.errors import MalformedMessage
from lictor.registry.membership.measures import Occurrence
from lictor.registry.membership.messages import Alive, Dead, State, Suspect, encode
from lictor.registry.membership.timers import Timers

from . import suspicion
from .moves import ConflictListener, Moves
from .outbox import Outbox
from .peers import Peer, Peers
from .prober import Prober

MAX_META: Final = 512
"""Bytes of a member's metadata. Source: memberlist, ``MetaMaxSize``."""

MAX_NAME: Final = 512
MAX_VERSIONS: Final = 32
"""Bytes of a member's protocol versions; peers send 6."""


class MemberListener(ConflictListener, Protocol):
    """Receives member state changes."""

    def refusal(self, peer: Peer) -> str | None:
        """Why ``peer`` may not be in this pool; ``None`` when it may."""

    def joined(self, peer: Peer, *, now: float) -> None:
        """``peer`` is alive, and was unknown or gone before."""

    def updated(self, peer: Peer, *, now: float) -> None:
        """The metadata or address of ``peer`` changed."""

    def departed(self, peer: Peer, *, now: float) -> None:
        """``peer`` is dead, or has left."""

    def forgotten(self, name: str) -> Peer | None:
        """The last entry of a member that is no longer in the table, if that is still known."""

    def is_same_node(self, meta: bytes, other: bytes) -> bool:
        """Whether the metadata of two members has one node ID."""


class MemberStates:
    """Applies alive, suspect and dead messages, and rebroadcasts those that it accepts."""

    def __init__(
        self,
        config: PoolConfig,
        own: Peer,
        peers: Peers,
        outbox: Outbox,
        timers: Timers,
        audience: MemberListener,
        *,
        prober: Prober,
        refute: Callable[[int], None],
    ) -> None:
        """``refute`` broadcasts that we are alive, above the accused incarnation."""
        self._config = config
        self._own = own
        self._peers = peers
        self._outbox = outbox
        self._timers = timers
        self._delegate = audience
        self._refute = refute
        self._reachability = prober.reachability
        self.moves = Moves(
            config,
            own,
            peers,
            outbox,
            timers,
            prober,
            listener=audience,
            accept=self._accept_alive,
            refute=refute,
            is_name_free=self._is_name_free,
        )
        self.leaving = False
        """Whether we are leaving, and so no longer refute."""

    def alive(self, alive: Alive, now: float) -> None:
        """Handle an alive message; raises MalformedMessage if it is invalid or not admitted."""
        if self.leaving and alive.node == self._own.name:
            return
        address = (addresses.to_text(alive.addr), alive.port)
        check_alive(alive)
        peer = self._peers.by_name.get(alive.node) or self._add_member(alive, address, now)
        if peer.address != address:
            self._handle_other_address(peer, alive, address, now)
        elif peer is self._own:
            self._handle_own_alive(alive)
        elif alive.incarnation > peer.incarnation:  # S1
            self._accept_alive(peer, alive, address, now)

    def _handle_other_address(self, peer: Peer, alive: Alive, address: Address, now: float) -> None:
        if self._delegate.is_same_node(peer.meta, alive.meta):
            moved = Peer(alive.node, address, alive.meta, alive.vsn, 0, State.ALIVE, now)
            if peer is not self._own and self._delegate.refusal(moved) is not None:
                raise MalformedMessage("refused")
            self.moves.claim(peer, alive, address, now)
        elif peer is not self._own and self._is_name_free(peer, now):
            peer.incarnation = peer.relayed_claim = -1  # they were another node's
            self._accept_alive(peer, alive, address, now)
        else:
            self._delegate.conflicted(peer, address, now=now)

    def _add_member(self, alive: Alive, address: Address, now: float) -> Peer:
        """Add a new member, as dead until its alive message is accepted."""
        if len(self._peers) >= self._config.max_members:
            raise MalformedMessage("too many members")
        peer = Peer(alive.node, address, alive.meta, alive.vsn, 0, State.DEAD, now)
        peer.incarnation = -1  # any is newer
        if self._delegate.refusal(peer) is not None:
            raise MalformedMessage("refused")
        last = self._delegate.forgotten(alive.node)
        if last and last.address != address and self._delegate.is_same_node(last.meta, alive.meta):
            peer, last.needed = last, now  # the message may be older than that entry
        self._peers.add(peer)
        return peer

    def _accept_alive(self, peer: Peer, alive: Alive, address: Address, now: float) -> None:
        peer.forget_suspicion()  # S3
        was_gone = peer.gone
        changed = peer.address != address or peer.meta != alive.meta
        peer.address = address
        peer.meta = alive.meta
        peer.vsn = alive.vsn or peer.vsn
        peer.incarnation = max(peer.incarnation, alive.incarnation)  # S1
        if peer.state is not State.ALIVE:
            peer.state, peer.changed = State.ALIVE, now
        self._outbox.broadcast(peer.name, alive)
        self._outbox.note(Occurrence.ALIVE)
        if was_gone:
            self._delegate.joined(peer, now=now)
        elif changed:
            self._delegate.updated(peer, now=now)

    def _is_name_free(self, peer: Peer, now: float) -> bool:
        """Whether the name of ``peer`` is free for another node."""
        reclaim = self._config.dead_node_reclaim_time
        if peer.state is State.DEAD:
            return 0 < reclaim < now - peer.changed
        return peer.state is State.LEFT

    def _handle_own_alive(self, alive: Alive) -> None:
        own = self._own
        if alive.incarnation < own.incarnation:
            return
        same = alive.meta == own.meta and alive.vsn == own.vsn
        if alive.incarnation > own.incarnation or not same:
            self._refute(alive.incarnation)

    def suspect(self, suspect: Suspect, now: float) -> None:
        """Handle a suspect message."""
        peer = self._peers.by_name.get(suspect.node)
        if peer is self._own:
            self._reachability.accused_at = now
        if peer is None or suspect.incarnation < peer.incarnation:
            return  # S1
        if peer.suspicion is not None:
            if peer.suspicion.confirm(suspect.from_node):
                self._outbox.broadcast(peer.name, suspect)
                self._await_refutation(peer)
            return
        if peer.state is not State.ALIVE:
            return
        if peer is self._own:
            self._refute(suspect.incarnation)
            return
        self._outbox.broadcast(peer.name, suspect)
        self._outbox.note(Occurrence.SUSPECT)
        peer.incarnation = suspect.incarnation
        peer.state, peer.changed = State.SUSPECT, now
        config, members = self._config, len(self._peers)
        min_timeout = suspicion.shortest(config.suspicion_mult, members, config.probe_interval)
        peer.suspicion = suspicion.Suspicion(
            suspect.from_node,
            awaited=suspicion.awaited_confirmations(config.suspicion_mult, members),
            min_timeout=min_timeout,
            max_timeout=min_timeout * config.suspicion_max_timeout_mult,
            now=now,
        )
        self._timers.at(now + min_timeout / 2, partial(self._accuse, peer, peer.suspicion))
        self._await_refutation(peer)

    def _await_refutation(self, peer: Peer) -> None:
        assert peer.suspicion is not None
        if peer.timer is not None:
            peer.timer.cancel()
        peer.timer = self._timers.at(peer.suspicion.deadline(), partial(self._give_up, peer))

    def _give_up(self, peer: Peer, now: float) -> None:
        assert peer.suspicion is not None
        if not peer.suspicion.is_confirmed:
            self._outbox.note(Occurrence.DEGRADED_TIMEOUT)
        verdict = Dead if peer.suspicion.is_shared else Suspect  # S6
        self._outbox.broadcast(peer.name, verdict(peer.incarnation, peer.name, self._own.name))
        self._depart(peer, State.DEAD, now)

    def _accuse(self, peer: Peer, suspected: suspicion.Suspicion, _now: float) -> None:
        """Ask ``peer`` itself for its refutation, which gossip may not have brought here."""
        if peer.suspicion is suspected:
            accusation = Suspect(peer.incarnation, peer.name, self._own.name)
            self._outbox.send_parts(peer.address, [encode(accusation)], peer=peer)

    def dead(self, dead: Dead, now: float) -> None:
        """Handle a dead message; one from the member itself means that it leaves."""
        peer = self._peers.by_name.get(dead.node)
        if peer is self._own:
            self._reachability.accused_at = now
        if peer is None or dead.incarnation < peer.incarnation or peer.gone:
            return  # S1
        if peer is self._own:
            self._refute(dead.incarnation)
        elif dead.from_node == dead.node:
            self._outbox.broadcast(peer.name, dead)
            peer.incarnation = dead.incarnation
            self._depart(peer, State.LEFT, now)
        else:  # S5
            self.suspect(Suspect(dead.incarnation, dead.node, dead.from_node), now)
            assert peer.suspicion is not None
            peer.incarnation = dead.incarnation
            peer.suspicion.is_declared_dead = True
            self._await_refutation(peer)

    def _depart(self, peer: Peer, state: State, now: float) -> None:
        peer.forget_suspicion()
        self._outbox.note(Occurrence.DEAD)
        peer.state, peer.changed = state, now
        self._delegate.departed(peer, now=now)
        self.moves.note_departure(peer, now)


def check_alive(alive: Alive) -> None:
    """Raise MalformedMessage for an invalid name, metadata or protocol versions."""
    if not 0 < len(alive.node) <= MAX_NAME:
        raise MalformedMessage("wrong name")
    if len(alive.meta) > MAX_META:
        raise MalformedMessage("oversized", "a description")
    if alive.vsn:
        if not 3 <= len(alive.vsn) <= MAX_VERSIONS:
            raise MalformedMessage("wrong versions")
        min_version, max_version = alive.vsn[0], alive.vsn[1]
        if not 0 < min_version <= max_version:
            raise MalformedMessage("wrong versions")
