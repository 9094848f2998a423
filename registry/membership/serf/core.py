"""The sans-IO Serf core: member tags and intents, user events, queries and keyring operations.

It owns a ``Swim`` and is its delegate; all input goes through here.

Invariants
    F1  A duplicate message is neither emitted nor rebroadcast.
    F2  A stale leave intent of ours that peers still hold after we rejoined is refuted.
    F3  A push-pull omits the Lamport time of a leaving member. A peer would read it as a join
        intent, ignore the leave intent of the same time, and report the member as failed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from random import Random
from typing import Final, Protocol

from lictor.registry.membership.addresses import Address, to_text
from lictor.registry.membership.broadcasts import Broadcasts, Done
from lictor.registry.membership.config import PoolConfig
from lictor.registry.membership.coordinate_cache import CoordinateCache
from lictor.registry.membership.effects import Dropped, Effect, ExchangeStates
from lictor.registry.membership.errors import EventTooLarge, MalformedMessage, MembershipError
from lictor.registry.membership.events import (
    Event,
    Member,
    MemberStatus,
    NameConflict,
    QueryReceived,
    UserEvent,
)
from lictor.registry.membership.keyring import OVERHEAD, Keyring
from lictor.registry.membership.measures import Duration, Occurrence, Size
from lictor.registry.membership.messages import Alive, Kind, PushPull
from lictor.registry.membership.packets import CHECKSUM_SIZE
from lictor.registry.membership.quarantine import AlienFilter, Quarantine
from lictor.registry.membership.swim.core import (
    MAX_MESSAGE,
    PROTOCOL,
    PROTOCOL_MAX,
    PROTOCOL_MIN,
    Swim,
)
from lictor.registry.membership.swim.member_state import MAX_META, MAX_NAME
from lictor.registry.membership.swim.peers import Peer
from lictor.registry.membership.timers import Timers
from lictor.runtime.work_queue import Steps

from .event_buffer import RecentEntries
from .keyring_queries import answer_internal, has_changed_keys
from .lamport import LamportClock
from .members import SerfMembers, describe
from .messages import (
    BufferedEvent,
    EventsAt,
    JoinIntent,
    LeaveIntent,
    QueryMessage,
    QueryResponse,
    SerfKind,
    SerfMessage,
    SerfState,
    UserEventMessage,
    decode,
    decode_state,
    decode_tags,
    encode,
    encode_tags,
    read_relay,
)
from .queries import INTERNAL
from .query_handler import QueryHandler

DELEGATE_MIN: Final = 2
DELEGATE_MAX: Final = 5
DELEGATE: Final = 4
VSN: Final = bytes((PROTOCOL_MIN, PROTOCOL_MAX, PROTOCOL, DELEGATE_MIN, DELEGATE_MAX, DELEGATE))

MAX_EVENT: Final = 2048
"""Bytes of the name and payload of a received user event. Consul sends 512 at most."""

SHARED_EVENTS: Final = 2048
"""The newest user events that a push-pull includes; peers buffer 512 Lamport times."""

NODE_ID_TAG: Final = "id"

Admit = Callable[[Member], str | None]
"""Why a member may not be in this pool; ``None`` when it may."""


class Boundary(Protocol):
    """Keeps two pools apart that pass :data:`Admit`, and whose members have met by mistake."""

    def screen(self, members: Sequence[Member]) -> str | None:
        """Why the pool with these live ``members`` is not merged; ``None`` if it is."""

    def excludes(self, member: Member) -> bool:
        """Whether the unknown ``member`` is ignored. This does not cancel a merge."""


PersistKeys = Callable[[QueryReceived, bytes], None]
"""Persists the changed keyring, and then answers the query that changed it."""


class Serf:
    """One agent of a pool."""

    def __init__(
        self,
        config: PoolConfig,
        rng: Random,
        *,
        name: str,
        address: Address,
        tags: Mapping[str, str],
        keyring: Keyring | None = None,
        admit: Admit | None = None,
        persist_keys: PersistKeys | None = None,
        boundary: Boundary | None = None,
        aliens: AlienFilter | None = None,
    ) -> None:
        self._boundary = boundary
        self._admit = admit
        self._persist_keys = persist_keys
        self._config = config
        self._rng = rng
        self.name = name
        self.tags = dict(tags)
        self.keyring = keyring
        self.banned: frozenset[tuple[str, str]] = frozenset()
        """Tags with their values. A member that has one can neither join nor refute its failure."""
        self.clock = LamportClock()
        self.event_clock = LamportClock()
        self.ignoring_old_events = False
        """Whether the join in progress ignores earlier user events."""

        self._events: list[Event] = []
        self._timers = Timers()
        self._now = 0.0
        self._seen_events: RecentEntries[tuple[str, bytes]] = RecentEntries(config.event_buffer)
        self.distances = CoordinateCache(rng, name)
        envelope = CHECKSUM_SIZE + (OVERHEAD if keyring is not None else 0)
        envelope += len(config.label.encode()) + 2 if config.label else 0
        self.swim = Swim(
            config,
            self,
            rng,
            name=name,
            address=address,
            meta=checked_tags(self.tags),
            vsn=VSN,
            envelope=envelope,
        )
        self.quarantine = None if aliens is None else Quarantine(aliens, self.swim.peers)
        self.intent_queue, self.event_queue, self.query_queue = (
            Broadcasts(
                mult=config.retransmit_mult,
                members=self.swim.peers.__len__,
                depth=config.queue_depth,
            )
            for _ in range(3)
        )
        self.queries = QueryHandler(
            config,
            rng,
            self.swim.own,
            self.swim.peers,
            self._timers,
            tags=lambda: self.tags,
            internal=self._answer_internal,
            emit=self._events.append,
            spread=lambda content: self._spread(self.query_queue, content),
            send=self._send_user,
            drop=self._drop,
        )
        self.roster = SerfMembers(
            config,
            name,
            self.clock,
            self._timers,
            emit=self._events.append,
            stay=self.intend_to_join,
        )

    # -- time ----------------------------------------------------------------------------------

    def start(self, *, now: float) -> None:
        """Become a live member and start the timers."""
        self._now = now
        self.swim.start(now=now)
        self._timers.at(now + self._config.reap_interval, self._reap)
        self._timers.at(now + self._config.reconnect_interval, self._reconnect)

    def remember(self, clock: int, event_clock: int, query_clock: int) -> None:
        """Restore the Lamport clocks from a snapshot, ignoring earlier events. Call it first."""
        for each, time in ((self.clock, clock), (self.event_clock, event_clock)):
            if time > 0:
                each.witness(time - 1)
        self._seen_events.min_time = event_clock
        self.queries.remember(query_clock)

    def next_deadline(self) -> float | None:
        """When :meth:`advance` next has work."""
        deadlines = (self._timers.next_deadline(), self.swim.next_deadline())
        return min((each for each in deadlines if each is not None), default=None)

    def advance(self, *, now: float) -> None:
        """Run the timers that are due."""
        self._now = now
        self.swim.advance(now=now)
        self._timers.run(now=now)

    def take_effects(self) -> list[Effect]:
        """The effects since the last call, in order."""
        return self.swim.take_effects()

    @property
    def has_events(self) -> bool:
        """Whether :meth:`take_events` has any."""
        return bool(self._events)

    def take_events(self) -> list[Event]:
        """The events since the last call, in order."""
        events = list(self._events)
        self._events.clear()
        return events

    def _reap(self, now: float) -> None:
        self._timers.at(now + self._config.reap_interval, self._reap)
        self.roster.reap(now=now)
        self.distances.keep_only(self.roster.by_name.keys())

    def _reconnect(self, now: float) -> None:
        self._timers.at(now + self._config.reconnect_interval, self._reconnect)
        failed = self.roster.with_status(MemberStatus.FAILED)
        if not failed:
            return
        left = len(self.roster.with_status(MemberStatus.LEFT))
        # on average one member of the pool tries each failed member per interval
        others = max(1, len(self.roster.by_name) - len(failed) - left)
        if self._rng.random() > len(failed) / others:
            return
        member = self._rng.choice(failed).member
        address = (member.address, member.port)
        self.swim.outbox.effects.append(ExchangeStates(address, member.name, join=True))

    # -- what arrives --------------------------------------------------------------------------

    def receive(self, content: bytes, source: Address, *, now: float) -> None:
        """Handle one message of a packet."""
        self._now = now
        if self.quarantine is not None and self.quarantine.blocks(source, now=now):
            self.swim.outbox.effects.append(Dropped("refused"))
            return
        self.swim.receive(content, source, now=now)

    def local_view(self, *, join: bool, now: float) -> PushPull:
        """Our half of a push-pull."""
        self._now = now
        return self.swim.local_state(join=join)

    def merge_steps(self, remote: PushPull, *, now: Callable[[], float]) -> Steps[None]:
        """Merge the peer's half in steps, between which anything may happen. ``now`` is the clock.

        Raises ProtocolMismatch, before any change, if the peer is incompatible.
        """
        self._now = now()
        yield from self.swim.merge(remote, now=now)

    def receive_user(self, content: bytes, *, now: float) -> None:
        """Handle one Serf message; raises MalformedMessage if it is invalid or exceeds a limit."""
        self._now = now
        if len(content) > MAX_MESSAGE:
            raise MalformedMessage("oversized", "a user message")
        self.swim.outbox.note(Size.RECEIVED, len(content))
        if content[:1] == bytes((SerfKind.RELAY,)):
            self._relay(content)
            return
        queue = self._take(decode(content), now)
        if queue is not None:
            self._spread(queue, content)

    def _take(self, message: SerfMessage, now: float) -> Broadcasts | None:
        """Handle ``message``; return the queue to rebroadcast it on, if it is new."""
        is_new, queue = False, self.intent_queue
        match message:
            case LeaveIntent():
                is_new = self.roster.leave_intent(message, now=now)
            case JoinIntent():
                is_new = self.roster.join_intent(message, now=now)
            case UserEventMessage():
                is_new, queue = self._take_event(message), self.event_queue
            case QueryMessage():
                is_new, queue = self.queries.take(message, now), self.query_queue
            case QueryResponse():
                self.queries.take_response(message)
            case _:
                self._drop("unknown type")
        return queue if is_new else None

    def _drop(self, reason: str) -> None:
        self.swim.outbox.effects.append(Dropped(reason))

    def _spread(self, queue: Broadcasts, content: bytes, done: Done | None = None) -> None:
        queue.add(bytes((Kind.USER,)) + content, done=done)
        self.swim.wake()

    def _relay(self, content: bytes) -> None:
        header, message = read_relay(content)
        to = (to_text(header.dest_addr.ip), header.dest_addr.port)
        if not any(peer.address == to for peer in self.swim.peers):
            # The destination is not a member. The reason is a metric label, so it cannot change.
            self._drop("relay to a stranger")
            return
        self._send_user(to, message)

    def _send_user(self, to: Address, content: bytes) -> None:
        parts = [bytes((Kind.USER,)) + content]
        self.swim.outbox.send_parts(to, parts, peer=None)

    # -- SWIM's delegate -----------------------------------------------------------------------

    def refusal(self, peer: Peer) -> str | None:
        """Why ``peer`` may not be in this pool; ``None`` when it may."""
        member = describe(peer, MemberStatus.ALIVE)
        if self._boundary is not None and self._boundary.excludes(member):
            return f"Member '{member.name}' is part of another cluster"
        return self._admit(member) if self._admit is not None else None

    def admits(self, alive: Alive, source: Address | None) -> bool:
        """Whether ``alive`` counts; it came in a packet from ``source``, or else in a view."""
        if self.banned and alive.node != self.name and self._is_banned(alive.meta):
            known = self.swim.peers.by_name.get(alive.node)
            # The update that gives a live member the tag counts, so that it can be recognized.
            return known is not None and not known.gone and not self._is_banned(known.meta)
        return self.quarantine is None or self.quarantine.admits(alive, source)

    def _is_banned(self, meta: bytes) -> bool:
        try:
            return len(meta) <= MAX_META and not self.banned.isdisjoint(decode_tags(meta).items())
        except MalformedMessage:
            return False  # malformed tags count as empty

    def merge_refusal(self, peers: Iterable[Peer]) -> Steps[str | None]:
        """Why the pool with the live members ``peers`` may not be merged; ``None`` when it may."""
        others = []
        for peer in peers:
            yield
            member = describe(peer, MemberStatus.ALIVE)
            if self._admit is not None and (reason := self._admit(member)) is not None:
                return reason
            if member.name != self.name:
                others.append(member)
        return self._boundary.screen(others) if self._boundary is not None else None

    def joined(self, peer: Peer, *, now: float) -> None:
        """SWIM reports that ``peer`` is alive."""
        if self.quarantine is not None:
            self.quarantine.release(peer.address)
        if self.keyring is not None and peer.name != self.name:
            self.keyring.confirm()
        self.roster.joined(peer, now=now)

    def updated(self, peer: Peer, *, now: float) -> None:
        """SWIM reports that ``peer`` changed."""
        del now
        self.roster.updated(peer)

    def departed(self, peer: Peer, *, now: float) -> None:
        """SWIM reports that ``peer`` is dead or has left."""
        self.roster.departed(peer, now=now)

    def forgotten(self, name: str) -> Peer | None:
        """SWIM's last entry for a member that failed or left, and is not yet reaped."""
        tracked = self.roster.by_name.get(name)
        return None if tracked is None else tracked.departed

    def is_same_node(self, meta: bytes, other: bytes) -> bool:
        """Whether the tags of two members have one node ID."""
        try:
            node_id = decode_tags(meta).get(NODE_ID_TAG)
            return bool(node_id) and node_id == decode_tags(other).get(NODE_ID_TAG)
        except MalformedMessage:
            return False  # malformed tags count as empty

    def conflicted(
        self, peer: Peer, claimed: Address, *, now: float, is_unanswered: bool = False
    ) -> None:
        """SWIM reports a name conflict."""
        del now
        self._events.append(NameConflict(peer.name, peer.address, claimed, is_unanswered))

    def get_broadcasts(self, overhead: int, space: int) -> list[bytes]:
        """Broadcasts to piggyback: intents first, then queries, then events."""
        taken: list[bytes] = []
        for queue in (self.intent_queue, self.query_queue, self.event_queue):
            if len(queue):
                some = queue.take(overhead=overhead, limit=space)
                space -= sum(map(len, some)) + overhead * len(some)
                taken += some
        for message in taken:
            self.swim.outbox.note(Size.SENT, len(message) - 1)  # without SWIM's type
        return taken

    def has_broadcasts(self) -> bool:
        """Whether any broadcast is queued."""
        return bool(self.intent_queue) or bool(self.query_queue) or bool(self.event_queue)

    def ack_payload(self) -> bytes:
        """Our coordinate."""
        return self.distances.payload() if self._config.coordinates else b""

    def acked(self, name: str, rtt: float, payload: bytes) -> None:
        """Update the coordinates from an ack."""
        if not self._config.coordinates or not payload:
            return
        before = self.distances.own
        try:
            self.distances.learn(name, rtt, payload)
        except MalformedMessage as error:
            self._drop(error.reason)
        else:
            self.swim.outbox.note(Duration.ADJUSTMENT, before.distance(self.distances.own))

    def local_state(self, *, join: bool) -> bytes:
        """Serf's part of a push-pull."""
        del join
        state = SerfState(
            ltime=self.clock.time,
            status_ltimes={
                name: each.ltime
                for name, each in self.roster.by_name.items()
                if each.member.status is not MemberStatus.LEAVING  # F3
            },
            left_members=tuple(
                [each.member.name for each in self.roster.with_status(MemberStatus.LEFT)]
            ),
            event_ltime=self.event_clock.time,
            events=self._newest_events(),
            query_ltime=self.queries.clock.time,
        )
        return encode(state)

    def _newest_events(self) -> tuple[EventsAt, ...]:
        slots: list[EventsAt] = []
        remaining = SHARED_EVENTS
        for ltime, entries in reversed(self._seen_events.all()):
            remaining -= len(entries)
            if remaining < 0:
                break
            slots.append(EventsAt(ltime, tuple([BufferedEvent(*each) for each in entries])))
        return tuple(reversed(slots))

    def merge_state(self, content: bytes, *, join: bool, now: Callable[[], float]) -> Steps[None]:
        """Merge the peer's intents and recent events, one per step."""
        state = yield from decode_state(content)
        for clock, time in (
            (self.clock, state.ltime),
            (self.event_clock, state.event_ltime),
            (self.queries.clock, state.query_ltime),
        ):
            if time > 0:
                clock.witness(time - 1)
        left = set(state.left_members)
        for name, ltime in state.status_ltimes.items():
            yield
            self._now = now()
            try:
                if len(name) > MAX_NAME:
                    raise MalformedMessage("wrong name")
                if name in left:
                    self.roster.leave_intent(LeaveIntent(ltime, name), now=self._now)
                else:
                    self.roster.join_intent(JoinIntent(ltime, name), now=self._now)
            except MalformedMessage as error:  # over the limit; the rest is still merged
                self._drop(error.reason)
        if join and self.ignoring_old_events:
            self._seen_events.min_time = max(self._seen_events.min_time, state.event_ltime)
            return
        for at in filter(None, state.events):
            for event in at.events:
                yield
                self._take_event(UserEventMessage(at.ltime, event.name, event.payload))

    # -- members -------------------------------------------------------------------------------

    def members(self) -> list[Member]:
        """All members, by name."""
        return [self.roster.by_name[name].member for name in sorted(self.roster.by_name)]

    def describe(self, tags: Mapping[str, str], *, now: float, done: Done | None = None) -> None:
        """Change and broadcast the local tags; raises MembershipError if they are too long."""
        self._now = now
        meta = checked_tags(tags)
        self.tags = dict(tags)
        self.swim.describe(meta, now=now, done=done)

    def intend_to_join(self) -> None:
        """Broadcast a join intent (F2)."""
        intent = JoinIntent(self.clock.increment(), self.name)
        self.roster.join_intent(intent, now=self._now)
        self._spread(self.intent_queue, encode(intent))

    def intend_to_leave(self, *, now: float, done: Done) -> None:
        """Broadcast a leave intent; ``done`` is called after its last transmission."""
        self._now = now
        self.roster.leaving = True
        self._spread_leave(LeaveIntent(self.clock.increment(), self.name), now, done)

    def force_leave(self, name: str, *, prune: bool, now: float, done: Done) -> None:
        """Broadcast a leave intent for the failed member ``name``; a live one refutes it."""
        self._now = now
        self._spread_leave(LeaveIntent(self.clock.increment(), name, prune), now, done)

    def _spread_leave(self, intent: LeaveIntent, now: float, done: Done) -> None:
        self.roster.leave_intent(intent, now=now)
        if self.swim.has_others():
            self._spread(self.intent_queue, encode(intent), done)
        else:
            done()

    # -- user events ---------------------------------------------------------------------------

    def user_event(self, name: str, payload: bytes, *, coalesce: bool, now: float) -> None:
        """Broadcast a user event, also to the local member. Raises EventTooLarge."""
        self._now = now
        limit = self._config.user_event_size_limit
        if len(name.encode()) + len(payload) > limit:
            raise EventTooLarge(
                f"the event's name and payload have more than {limit} bytes; shorten the payload"
            )
        event = UserEventMessage(self.event_clock.time, name, payload, coalesce)
        content = encode(event)
        if len(content) > limit:
            raise EventTooLarge(
                f"with its header, the event has more than {limit} bytes; shorten the payload"
            )
        self.event_clock.increment()
        self._take_event(event)
        self._spread(self.event_queue, content)

    def _take_event(self, event: UserEventMessage) -> bool:
        if len(event.name) + len(event.payload) > MAX_EVENT:
            self._drop("oversized")
            return False
        self.event_clock.witness(event.ltime)
        entry = (event.name, event.payload)
        if not self._seen_events.take(event.ltime, entry, newest=self.event_clock.time):
            return False  # F1
        self.swim.outbox.note(Occurrence.USER_EVENT)
        self._events.append(UserEvent(event.ltime, event.name, event.payload, event.coalesce))
        return True

    # -- queries -------------------------------------------------------------------------------

    def _answer_internal(self, query: QueryReceived, limit: int) -> bytes | None:
        known, name = self.roster.by_name, query.name.removeprefix(INTERNAL)
        answer = answer_internal(
            name,
            query.payload,
            keyring=self.keyring,
            member=lambda name: known[name].member if name in known else None,
            own_name=self.name,
            limit=limit,
        )
        if answer is None or self._persist_keys is None or not has_changed_keys(name, answer):
            return answer
        self._persist_keys(query, answer)
        return None


def checked_tags(tags: Mapping[str, str]) -> bytes:
    """Encode ``tags`` as member metadata; raises MembershipError if they are too long."""
    meta = encode_tags(dict(tags))
    if len(meta) > MAX_META:
        raise MembershipError(f"the member's tags take more than {MAX_META} bytes")
    return meta
