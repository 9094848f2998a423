"""The SWIM protocol with the Lifeguard extensions, wire-compatible with memberlist.

Sans-IO: takes messages and ``now``, returns effects, and notifies a delegate. ``serf/`` is the
delegate; ``driver.py`` runs both.

Invariants
    S1  A member's incarnation never falls. At one incarnation dead beats suspect beats alive.
    S2  Only we raise our own incarnation, and always above the accused one.
    S3  A suspicion belongs to one incarnation: a newer alive message ends it.
    S4  The gossip timer is set while a broadcast is queued and there is a peer to send it to; it
        does not wake an idle member.
    S5  A member is dead only after it was a suspect here for the minimum timeout. Another member's
        dead message shortens the suspicion, but its sender may be the one that was cut off.
    S6  A death is broadcast only if other members confirmed the suspicion. Serf lacks S5.

Source: SWIM (Das, Gupta, Motivala 2002), sections 3 and 4.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from math import ceil, log2
from random import Random
from typing import Final, Protocol

from lictor.registry.membership import addresses
from lictor.registry.membership.addresses import Address
from lictor.registry.membership.broadcasts import Broadcasts, Done
from lictor.registry.membership.config import PoolConfig
from lictor.registry.membership.effects import Dropped, Effect, ExchangeStates
from lictor.registry.membership.errors import MalformedMessage, MergeRefused, ProtocolMismatch
from lictor.registry.membership.messages import (
    Ack,
    Alive,
    Dead,
    IndirectPing,
    Kind,
    MemberState,
    Nack,
    Ping,
    PushPull,
    State,
    Suspect,
    decode,
    encode,
)
from lictor.registry.membership.timers import Timer, Timers
from lictor.runtime.work_queue import Steps

from . import suspicion
from .member_state import MAX_META, MemberListener, MemberStates
from .outbox import Outbox
from .peers import MAX_INCARNATION, VERSIONS, Peer, Peers
from .prober import Prober

PROTOCOL_MIN: Final = 1
PROTOCOL_MAX: Final = 5
PROTOCOL: Final = 2
MAX_MESSAGE: Final = 4096
"""Bytes of one message in a packet. Peers put at most 1,400 bytes into a whole packet."""

PUSH_PULL_THRESHOLD: Final = 32
"""Pool size above which the push-pull interval grows."""


class Delegate(MemberListener, Protocol):
    """The layer above."""

    def admits(self, alive: Alive, source: Address | None) -> bool:
        """Whether ``alive`` counts; it came in a packet from ``source``, or else in a view."""

    def merge_refusal(self, peers: Iterable[Peer]) -> Steps[str | None]:
        """Why the pool with the live members ``peers`` may not be merged; ``None`` when it may."""

    def receive_user(self, content: bytes, *, now: float) -> None:
        """Handle a user message."""

    def get_broadcasts(self, overhead: int, space: int) -> list[bytes]:
        """Broadcasts to piggyback: at most ``space`` bytes, counting ``overhead`` for each."""

    def has_broadcasts(self) -> bool:
        """Whether any broadcast is queued."""

    def ack_payload(self) -> bytes:
        """What to send along with an ack."""

    def acked(self, name: str, rtt: float, payload: bytes) -> None:
        """``name`` answered a probe after ``rtt`` seconds, with ``payload``."""

    def local_state(self, *, join: bool) -> bytes:
        """What to add to a push-pull."""

    def merge_state(self, content: bytes, *, join: bool, now: Callable[[], float]) -> Steps[None]:
        """Merge the delegate state from a peer's push-pull."""


class Swim:
    """One member of a pool."""

    def __init__(
        self,
        config: PoolConfig,
        delegate: Delegate,
        rng: Random,
        *,
        name: str,
        address: Address,
        meta: bytes,
        vsn: bytes,
        envelope: int,
    ) -> None:
        assert len(vsn) == VERSIONS
        self._config = config
        self._delegate = delegate
        self._rng = rng
        self.peers = Peers(name, rng)
        self.own = Peer(name, address, meta, vsn, 0, State.DEAD, 0.0)
        self._timers = Timers()
        self._gossip_timer: Timer | None = None
        self._now = 0.0
        self._incarnation = 0
        self.gossip_rounds = 0
        queue = Broadcasts(
            mult=config.retransmit_mult,
            members=self.peers.__len__,
            depth=2 * config.max_members,
        )
        self.outbox = Outbox(
            queue,
            packet_size=config.packet_size,
            envelope=envelope,
            more=delegate.get_broadcasts,
            wake=self.wake,
        )
        self.prober = Prober(
            config,
            self.peers,
            self.outbox,
            self._timers,
            own=self.own,
            acked=delegate.acked,
            suspect=self._suspect,
        )
        self.member_states = MemberStates(
            config,
            self.own,
            self.peers,
            self.outbox,
            self._timers,
            delegate,
            prober=self.prober,
            refute=self._refute,
        )

    def _suspect(self, suspect: Suspect, now: float) -> None:
        self.member_states.suspect(suspect, now)

    # -- time ----------------------------------------------------------------------------------

    def start(self, *, now: float) -> None:
        """Become a live member and start probing."""
        self._now = now
        self.peers.add(self.own)
        self._incarnation += 1
        self._declare_own(self.own.meta, now)
        random = self._rng.random
        self._timers.at(now + random() * self._config.probe_interval, self.prober.tick)
        self._timers.at(now + random() * self._config.push_pull_interval, self._push_pull)

    def next_deadline(self) -> float | None:
        """When :meth:`advance` next has work."""
        return self._timers.next_deadline()

    def advance(self, *, now: float) -> None:
        """Run the timers that are due."""
        self._now = now
        self._timers.run(now=now)

    def take_effects(self) -> list[Effect]:
        """The effects since the last call, in order."""
        return self.outbox.take()

    def wake(self) -> None:
        """Schedule gossip for a queued broadcast, if there is a peer (S4)."""
        if self._gossip_timer is None and len(self.peers) > 1:
            when = self._now + self._config.gossip_interval
            self._gossip_timer = self._timers.at(when, self._gossip)

    def _gossip(self, now: float) -> None:
        self._gossip_timer = None
        self.gossip_rounds += 1
        audible_from = now - self._config.gossip_to_the_dead_time
        targets = self.peers.choose(
            self._config.gossip_nodes, lambda peer: not peer.gone or peer.changed >= audible_from
        )
        # A message is sent only a few times, so a member that is gone must not use one up: it
        # gets a copy of the packet before, and a live member takes its place.
        gone = [peer for peer in targets if peer.gone]
        live = (
            self.peers.choose(self._config.gossip_nodes, lambda one: not one.gone)
            if gone
            else targets
        )
        last: list[bytes] = []
        for peer in (*live, *gone):
            parts = last if peer.gone and live else self.outbox.get_broadcasts()
            if parts:
                self.outbox.send_parts(peer.address, parts, peer=peer)
                last = parts
        has_peers = targets or self.has_others()
        if has_peers and (len(self.outbox.queue) or self._delegate.has_broadcasts()):
            self.wake()

    def _push_pull(self, now: float) -> None:
        interval = self._config.push_pull_interval
        members = len(self.peers)
        if members > PUSH_PULL_THRESHOLD:
            interval *= ceil(log2(members) - log2(PUSH_PULL_THRESHOLD)) + 1
        self._timers.at(now + interval, self._push_pull)
        for peer in self.peers.choose(1, lambda peer: peer.state is State.ALIVE):
            self.outbox.effects.append(ExchangeStates(peer.address, peer.name))

    # -- what arrives --------------------------------------------------------------------------

    def receive(self, content: bytes, source: Address, *, now: float) -> None:
        """Handle one message of a packet from ``source``; an invalid one is dropped."""
        self._now = now
        try:
            if len(content) > MAX_MESSAGE:
                raise MalformedMessage("oversized", "a message")
            if content[:1] == bytes((Kind.USER,)):
                self._delegate.receive_user(content[1:], now=now)
            else:
                self._receive(content, source, now)
        except MalformedMessage as error:
            self.outbox.effects.append(Dropped(error.reason))

    def _receive(self, content: bytes, source: Address, now: float) -> None:
        message = decode(content)
        match message:
            case Ping():
                self.prober.receive_ping(message, source, self._delegate.ack_payload(), now=now)
            case Ack():
                self.prober.receive_ack(message, now=now)
            case IndirectPing():
                self.prober.receive_indirect_ping(message, source, now=now)
            case Nack():
                self.prober.receive_nack(message)
            case Suspect():
                self.member_states.suspect(message, now)
                self._answer_accuser(message, source)
            case Alive():
                self._alive(message, source, now)
            case Dead():
                self.member_states.dead(message, now)
            case _:
                self.outbox.effects.append(Dropped("unknown type"))

    def _answer_accuser(self, suspect: Suspect, source: Address) -> None:
        """Send the refutation to an accuser itself, also if its broadcast has ended."""
        if suspect.node != self.own.name or self.own.gone:
            return
        accuser = self.peers.by_name.get(suspect.from_node)
        if accuser is not None and accuser.address == source:
            self.outbox.send_parts(source, [encode(self._own_alive())], peer=accuser)

    def _alive(self, alive: Alive, source: Address | None, now: float) -> None:
        if not self._delegate.admits(alive, source):
            raise MalformedMessage("refused")
        self.member_states.alive(alive, now)

    def answered_by_stream(self, seq_no: int, *, now: float) -> None:
        """Handle the ack of a TCP fallback ping."""
        self._now = now
        self.prober.answered_by_stream(seq_no, now=now)

    # -- push-pull -----------------------------------------------------------------------------

    def local_state(self, *, join: bool) -> PushPull:
        """Our whole view, for the other side of a push-pull."""
        states = [peer.snapshot() for peer in self.peers]
        return PushPull(states, self._delegate.local_state(join=join), join)

    def merge(self, remote: PushPull, *, now: Callable[[], float]) -> Steps[None]:
        """Merge a peer's full state, one member per step. ``now`` is the clock.

        Raises:
            ProtocolMismatch: there is no common protocol version. Nothing was merged.
            MergeRefused: one of its members is not admitted to this pool. Nothing was merged.
        """
        if remote.join:
            check_protocols(remote.states)
        # a peer that does not know us may have taken over a member's address
        if remote.join or all(state.name != self.own.name for state in remote.states):
            reason = yield from self._delegate.merge_refusal(live_peers(remote.states, now()))
            if reason is not None:
                raise MergeRefused(f"the member lists were not merged: {reason}")
        for state in remote.states:
            yield
            self._now = now()
            try:
                self._merge_one(state, self._now)
            except MalformedMessage as error:
                self.outbox.effects.append(Dropped(error.reason))
        if remote.user_state:
            try:
                yield from self._delegate.merge_state(remote.user_state, join=remote.join, now=now)
            except MalformedMessage as error:
                self.outbox.effects.append(Dropped(error.reason))

    def _merge_one(self, state: MemberState, now: float) -> None:
        if state.state == State.ALIVE:
            alive = Alive(
                state.incarnation, state.name, state.addr, state.port, state.meta, state.vsn
            )
            self._alive(alive, None, now)
        elif state.state == State.LEFT:
            self.member_states.dead(Dead(state.incarnation, state.name, state.name), now)
        elif state.state in (State.SUSPECT, State.DEAD):
            # members reported dead are only suspected, so that they can refute
            self.member_states.suspect(Suspect(state.incarnation, state.name, self.own.name), now)
        else:
            raise MalformedMessage("wrong state", str(state.state))

    # -- ourselves -----------------------------------------------------------------------------

    def describe(self, meta: bytes, *, now: float, done: Done | None = None) -> None:
        """Change and broadcast the local metadata."""
        self._now = now
        self._incarnation += 1
        self._declare_own(meta, now, done)

    def _declare_own(self, meta: bytes, now: float, done: Done | None = None) -> None:
        own = self.own
        own.incarnation = self._incarnation
        changed, own.meta = own.meta != meta, meta
        if own.state is not State.ALIVE:
            own.state, own.changed = State.ALIVE, now
            self._broadcast_alive(done)
            self._delegate.joined(own, now=now)
        else:
            self._broadcast_alive(done)
            if changed:
                self._delegate.updated(own, now=now)

    def _broadcast_alive(self, done: Done | None = None) -> None:
        self.outbox.broadcast(self.own.name, self._own_alive(), done)

    def _own_alive(self) -> Alive:
        own = self.own
        return Alive(
            own.incarnation,
            own.name,
            addresses.to_bytes(own.address[0]),
            own.address[1],
            own.meta,
            own.vsn,
        )

    def _refute(self, accused: int) -> None:
        if accused >= MAX_INCARNATION:
            raise MalformedMessage("last incarnation")
        self._incarnation = max(self._incarnation, accused) + 1  # S2
        self.own.incarnation = self._incarnation
        self.prober.awareness.change(1)
        self._broadcast_alive()

    def leave(self, *, now: float, done: Done) -> None:
        """Broadcast that we leave; ``done`` is called after the last transmission."""
        self._now = now
        self.member_states.leaving = True
        if not self.has_others():
            done()
        own = self.own
        if own.state is not State.LEFT:
            own.state, own.changed = State.LEFT, now
            self.outbox.broadcast(own.name, Dead(own.incarnation, own.name, own.name), done)
            self._delegate.departed(own, now=now)

    def is_reached(self, *, now: float) -> bool:
        """Whether the other members have us as alive, at our address."""
        interval = self._config.probe_interval
        timeout = suspicion.shortest(self._config.suspicion_mult, len(self.peers), interval)
        return self.prober.reachability.is_reached(detection_time=interval + timeout, now=now)

    def has_others(self) -> bool:
        """Whether another member is alive."""
        return any(not peer.gone and peer is not self.own for peer in self.peers)


def live_peers(states: Iterable[MemberState], now: float) -> Iterator[Peer]:
    """The live members among ``states``, except invalid ones, which a merge drops."""
    for state in states:
        if state.state == State.ALIVE and len(state.meta) <= MAX_META:
            address = (addresses.to_text(state.addr), state.port)
            yield Peer(state.name, address, state.meta, state.vsn, 0, State.ALIVE, now)


def check_protocols(states: Iterable[MemberState]) -> None:
    """Raise ProtocolMismatch if a live member's protocol versions are incompatible with ours."""
    for state in states:
        if state.state != State.ALIVE or len(state.vsn) < 3:
            continue
        min_version, max_version, current = state.vsn[:3]
        if not (PROTOCOL_MIN <= current <= PROTOCOL_MAX and min_version <= PROTOCOL <= max_version):
            message = (
                f"Member '{state.name}' speaks gossip protocol {current}, but this agent only "
                f"{PROTOCOL_MIN} to {PROTOCOL_MAX}"
            )
            raise ProtocolMismatch(message)
