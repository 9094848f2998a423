"""The gossip pool: the interface of the membership package."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from math import ceil, log10
from pathlib import Path
from random import Random
from typing import Final

import msgspec
import structlog
from prometheus_client import CollectorRegistry

from lictor.runtime.interfaces import Runtime
from lictor.runtime.logs.path_failures import PathFailures

from .addresses import Address, parse_address
from .config import PoolConfig
from .coordinates import Coordinate
from .driver import Driver
from .effects import PingByStream
from .errors import (
    KeyringError,
    MembershipError,
    NotRunning,
    UnknownMember,
)
from .events import Event, Member, MemberEvent, MemberStatus, NameConflict, QueryReceived
from .joiner import Joiner, in_turn
from .key_file import KeyFile
from .keyring import NONCE_SIZE, Keyring
from .metrics import MembershipMetrics
from .packets import PacketCodec
from .quarantine import AlienFilter
from .serf.core import Admit, Boundary, PersistKeys, Serf
from .serf.keyring_queries import INSTALL, LIST, REMOVE, USE, KeyringReport, report, request
from .serf.messages import encode_tags
from .serf.queries import INTERNAL
from .snapshot import GossipSnapshot, MemberAddress, SnapshotFile, members_to_persist
from .swim.member_state import MAX_META

log = structlog.get_logger("membership")

DEFAULT_PORT: Final = 8301
"""The port for a join address that has none."""

REJOIN_ATTEMPTS: Final = 16
"""Members from the snapshot that a rejoin tries."""

MAX_RECONNECTS: Final = 4
"""Failed members that get a push-pull at the same time. One may bring many others back."""


class QueryAnswers(msgspec.Struct, frozen=True):
    """The acks and responses that a query collected."""

    acks: tuple[str, ...]
    """Names of the members that acknowledged it, if acks were requested."""

    responses: dict[str, bytes]
    """Answers by member's name."""


class Pool:
    """One agent's membership in one gossip pool, from :meth:`start` to :meth:`close`."""

    def __init__(
        self,
        config: PoolConfig,
        runtime: Runtime,
        *,
        name: str,
        tags: Mapping[str, str],
        keyring: Keyring | None = None,
        address: str,
        port: int,
        events: Callable[[Event], None],
        advertise: tuple[str, int | None] | None = None,
        admit: Admit | None = None,
        boundary: Boundary | None = None,
        aliens: AlienFilter | None = None,
        keyring_path: Path | None = None,
        snapshot_path: Path | None = None,
        rejoin_after_leave: bool = False,
        default_port: int = DEFAULT_PORT,
        pool: str = "lan",
        metrics: MembershipMetrics | None = None,
    ) -> None:
        """A member called ``name`` on ``address:port`` (0 picks a free one).

        ``events`` is called in the loop, must not block, and may call back into the pool.
        ``advertise`` overrides the address that peers use; a port of ``None`` is the bound one.
        ``keyring_path`` is written whenever the keyring changes. ``metrics`` may be shared.
        ``snapshot_path`` is the snapshot of known members, which are rejoined at the next start;
        after a leave only with ``rejoin_after_leave``.
        """
        self._config = config
        self._runtime = runtime
        self._name = name
        self._tags = dict(tags)
        self._keyring = keyring
        self._persist_keys: PersistKeys | None = None
        self._key_file: KeyFile | None = None
        if keyring is not None and keyring_path is not None:
            self._key_file = file = KeyFile(runtime.disk, keyring_path, keyring)
            self._persist_keys = lambda query, answer: self._running.spawn(
                self._persist_and_respond(file, query, answer)
            )
        self._bind = (address, port)
        self._advertise = advertise
        self._admit = admit
        self._boundary = boundary
        self._aliens = aliens
        self._default_port = default_port
        self._pool = pool
        self._metrics = metrics or MembershipMetrics(CollectorRegistry())
        self._receiver = events
        # nonces are public: they must not reveal the state of the runtime's rng
        self._rng = Random(runtime.rng.getrandbits(256))  # noqa: S311 - keys come from elsewhere
        nonces = Random(runtime.rng.getrandbits(256))  # noqa: S311 - unique is enough
        self._codec = PacketCodec(
            keyring=keyring,
            nonce=lambda: nonces.randbytes(NONCE_SIZE),
            label=config.label,
            compress=config.compress,
            verify_incoming=config.verify_incoming,
            verify_outgoing=config.verify_outgoing,
        )
        self._snapshot = SnapshotFile(runtime, snapshot_path) if snapshot_path else None
        self._rejoin_after_leave = rejoin_after_leave
        self._before: tuple[MemberAddress, ...] = ()
        self._flaps = 0
        self.failures = PathFailures(runtime.clock.now)
        """Those of its push-pulls."""
        self.last_conflict_at = float("-inf")
        """When two addresses last claimed one name."""
        self._driver: Driver | None = None
        self._core: Serf | None = None
        self._left = False
        self._joiner = Joiner(runtime, default_port)
        self._reconnecting = asyncio.Semaphore(MAX_RECONNECTS)

    # -- life ----------------------------------------------------------------------------------

    async def start(self) -> None:
        """Listen, as a pool of one member.

        Raises:
            OSError: the address cannot be bound.
            MembershipError: the tags are too long.
        """
        driver = Driver(
            self._runtime,
            self._codec,
            pool=self._pool,
            stream_timeout=self._config.stream_timeout,
            events=self._receive,
            settled=self._settle,
            metrics=self._metrics,
            failures=self.failures,
        )
        bound = await driver.open(*self._bind)
        host, port = self._advertise or bound
        try:
            serf = Serf(
                self._config,
                self._rng,
                name=self._name,
                address=(host, bound[1] if port is None else port),
                tags=self._tags,
                keyring=self._keyring,
                admit=self._admit,
                boundary=self._boundary,
                aliens=self._aliens,
                persist_keys=self._persist_keys,
            )
        except MembershipError:
            await driver.close()
            raise
        self._core = serf
        self._driver = driver
        known = self._snapshot.read() if self._snapshot else None
        if known is not None:
            serf.remember(known.clock, known.event_clock, known.query_clock)
            if self._rejoin_after_leave or not known.left:
                self._before = known.members
        driver.run(serf)
        if self._snapshot is not None:
            driver.spawn(self._snapshot.write_changes(self._known))
        if self._before:
            driver.spawn(self._rejoin(self._before))

    @property
    def had_members(self) -> bool:
        """Whether it was in a pool with others before this start, and so rejoins them."""
        return bool(self._before)

    async def _rejoin(self, addresses: tuple[MemberAddress, ...]) -> None:
        """Rejoin the members from the snapshot.

        One is not enough: members that have all moved may meet each other before the rest.
        """

        async def rejoin(address: MemberAddress) -> None:
            if self.member(address.name) is not None:
                return
            host = f"[{address.host}]" if ":" in address.host else address.host
            try:
                await self.join([f"{host}:{address.port}"])
            except (OSError, MembershipError) as error:
                log.debug("previous member unreachable", member=address.name, error=str(error))
            else:
                log.info("rejoined pool", pool=self._pool, member=address.name)

        while True:
            chosen = self._rng.sample(addresses, min(REJOIN_ATTEMPTS, len(addresses)))
            await in_turn(map(rejoin, chosen), self._runtime.clock)
            if self.size > 1:
                return
            log.warning(
                "rejoin failed, no previous member reachable",
                pool=self._pool,
                members=len(addresses),
            )
            await self._runtime.clock.sleep(self._config.reconnect_interval)

    def _known(self) -> GossipSnapshot:
        """The current content for the snapshot."""
        serf = self._serf
        return GossipSnapshot(
            left=self._left,
            clock=serf.clock.time,
            event_clock=serf.event_clock.time,
            query_clock=serf.queries.clock.time,
            # while we are alone, retain the previous members for a later rejoin
            members=members_to_persist(serf.members(), self._name, self._rng) or self._before,
        )

    async def join(self, addresses: Iterable[str], *, ignore_old: bool = True) -> int:
        """Join the members at ``addresses``, each ``host``, ``host:port`` or ``[v6]:port``.

        Returns how many were reached. ``ignore_old`` suppresses user events from before the join.

        Raises:
            JoinFailed: none was reached.
        """
        joined, _ = await self.join_with_failures(addresses, ignore_old=ignore_old)
        return joined

    async def join_with_failures(
        self, addresses: Iterable[str], *, ignore_old: bool = True
    ) -> tuple[int, list[str]]:
        """As :meth:`join`, and also return an error text for each member that was not reached."""
        return await self._joiner.join(self._serf, self._running, addresses, ignore_old=ignore_old)

    async def members_at(self, address: str) -> list[Member]:
        """The live members of the pool at a join address, without joining it.

        Raises:
            OSError: it is unreachable.
            MembershipError: the address or the response is invalid.
        """
        return await self._running.pull(parse_address(address, self._default_port))

    async def answers(self, member: Member) -> bool:
        """Whether ``member`` answers a TCP ping at its address."""
        to, deadline = (member.address, member.port), self._now() + self._config.probe_timeout
        return await self._running.is_answered(PingByStream(to, member.name, 0, deadline))

    async def reconnect(self, name: str) -> bool:
        """Whether the failed member ``name`` answers. If it is admitted, it is then alive again."""
        member, driver = self.member(name), self._running
        if member is None or member.status is not MemberStatus.FAILED:
            return False
        if not await self.answers(member):
            return False
        try:
            async with self._reconnecting:
                for _ in range(2):  # the first brings it the accusation, the second us the answer
                    if self.member(name) is member:
                        await driver.exchange((member.address, member.port), join=True)
        except (OSError, MembershipError) as error:
            log.debug("push-pull failed", peer=name, error=str(error))
        return True

    async def leave(self) -> None:
        """Leave gracefully: broadcast the intent, wait for it to propagate, close. Idempotent."""
        if self._left:
            return
        serf, driver = self._serf, self._running
        self._left = True
        announced = asyncio.Event()
        serf.intend_to_leave(now=self._now(), done=announced.set)
        driver.flush()
        await self._wait(announced, self._config.broadcast_timeout)
        gone = asyncio.Event()
        alone = not serf.swim.has_others()
        serf.swim.leave(now=self._now(), done=gone.set)
        driver.flush()
        await self._wait(gone, self._config.broadcast_timeout)
        if not alone:
            await self._runtime.clock.sleep(self._config.leave_propagate_delay)
        await self.close()

    async def close(self) -> None:
        """Stop at once; peers see a failure unless :meth:`leave` was called first."""
        driver, self._driver = self._driver, None
        if driver is None:
            return
        known = self._known()
        await driver.close()
        if self._snapshot is not None:
            await self._snapshot.write(known)

    # -- members -------------------------------------------------------------------------------

    @property
    def address(self) -> Address:
        """The advertised address."""
        return self._serf.swim.own.address

    def udp_blocked(self) -> dict[Address, float]:
        """Since when the members at these addresses have answered no direct UDP probe."""
        return self._serf.swim.prober.udp_misses.blocked()

    @property
    def is_reached(self) -> bool:
        """Whether the other members have this one as alive, at its address."""
        return self._serf.swim.is_reached(now=self._now())

    @property
    def may_be_clone(self) -> bool:
        """Whether the pool has this node at another address, where it may still be alive."""
        swim = self._serf.swim
        return swim.member_states.moves.may_be_clone and swim.has_others()

    def members(self) -> list[Member]:
        """All members by name, including the local, failed and left ones."""
        return self._serf.members()

    def member(self, name: str) -> Member | None:
        """The member called ``name``, or ``None``."""
        tracked = self._serf.roster.by_name.get(name)
        return tracked.member if tracked is not None else None

    @property
    def name(self) -> str:
        """The local member's name."""
        return self._name

    @property
    def size(self) -> int:
        """The number of members, including failed and left ones."""
        return len(self._serf.roster.by_name)

    @property
    def tags(self) -> Mapping[str, str]:
        """The local member's tags."""
        return self._tags

    def ban(self, tag: str, values: Iterable[str]) -> None:
        """Ignore that a member is alive if its ``tag`` has one of ``values``; lift earlier bans."""
        self._serf.banned = frozenset((tag, value) for value in values)

    def space_for_tag(self, name: str) -> int:
        """The bytes that the other tags leave for this one."""
        return MAX_META - len(encode_tags({k: v for k, v in self._tags.items() if k != name}))

    def set_tags(self, tags: Mapping[str, str]) -> None:
        """Replace and broadcast the local tags; raises MembershipError if they are too long."""
        self._serf.describe(tags, now=self._now())
        self._tags = dict(tags)
        self._running.flush()

    async def spread_tags(self, tags: Mapping[str, str]) -> None:
        """:meth:`set_tags`, and wait until the broadcast has been sent."""
        sent = asyncio.Event()
        self._serf.describe(tags, now=self._now(), done=sent.set)
        self._tags = dict(tags)
        self._running.flush()
        if self._serf.swim.has_others():
            await self._wait(sent, self._config.broadcast_timeout)

    async def force_leave(self, name: str, *, prune: bool = False) -> None:
        """Mark the failed member ``name`` as left; ``prune`` removes it. A live one refutes.

        Raises:
            UnknownMember: there is no such member.
            MembershipError: the broadcast timed out.
        """
        serf = self._serf
        if name not in serf.roster.by_name:
            raise UnknownMember(f'this agent knows no member "{name}"; `lictor members` lists them')
        sent = asyncio.Event()
        serf.force_leave(name, prune=prune, now=self._now(), done=sent.set)
        self._running.flush()
        if not await self._wait(sent, self._config.broadcast_timeout):
            raise MembershipError("the removal did not reach the other members in time; try again")

    # -- events and queries --------------------------------------------------------------------

    def user_event(self, name: str, payload: bytes = b"", *, coalesce: bool = True) -> None:
        """Broadcast a user event, also to the local member. Raises EventTooLarge."""
        self._serf.user_event(name, payload, coalesce=coalesce, now=self._now())
        self._running.flush()

    async def query(
        self,
        name: str,
        payload: bytes = b"",
        *,
        nodes: Iterable[str] = (),
        tags: Mapping[str, str] | None = None,
        ack: bool = False,
        relay_factor: int = 0,
        timeout: float | None = None,
        enough: int | None = None,
    ) -> QueryAnswers:
        """Send a query; collect responses for ``timeout`` seconds or until there are ``enough``.

        It is limited to ``nodes``, if any, and to members that match the regular expressions in
        ``tags``. Raises EventTooLarge.
        """
        changed = asyncio.Event()
        if timeout is None:
            timeout = self._query_timeout()
        pending = self._serf.queries.ask(
            name,
            payload,
            now=self._now(),
            changed=changed.set,
            nodes=tuple(nodes),
            tags=tags,
            ack=ack,
            relay_factor=relay_factor,
            timeout=timeout,
        )
        self._running.flush()
        while not pending.over and (enough is None or len(pending.responses) < enough):
            changed.clear()
            await self._runtime.clock.wait(changed, until=pending.deadline + timeout)
            if self._driver is None:
                raise NotRunning("the pool was closed")
        return QueryAnswers(tuple(sorted(pending.acks)), dict(pending.responses))

    def respond(self, query: QueryReceived, payload: bytes) -> None:
        """Respond to ``query``; raises EventTooLarge, or MembershipError after its deadline."""
        self._serf.queries.respond(query, payload, now=self._now())
        self._running.flush()

    def _query_timeout(self) -> float:
        members = len(self._serf.swim.peers)
        config = self._config
        return config.gossip_interval * config.query_timeout_mult * ceil(log10(members + 1))

    # -- distances -----------------------------------------------------------------------------

    @property
    def coordinate(self) -> Coordinate:
        """The local network coordinate."""
        return self._serf.distances.own

    def coordinate_of(self, name: str) -> Coordinate | None:
        """The coordinate of ``name``; ``None`` until it has acked one of our probes."""
        return self._serf.distances.known.get(name)

    def rtt(self, first: str, second: str | None = None) -> float | None:
        """Estimated round trip in seconds, by default from here; ``None`` without coordinates."""
        ends = (self.coordinate_of(first), self.coordinate_of(second or self._name))
        return None if ends[0] is None or ends[1] is None else ends[0].distance(ends[1])

    # -- keys ----------------------------------------------------------------------------------

    async def set_keys(self, keys: Sequence[bytes], *, sealed: bool) -> None:
        """Replace and store this member's own keys, the primary first. Needs encryption.

        Raises:
            KeyringError: a key is invalid, or this pool is not encrypted.
            OSError: the keys are in use, but could not be stored.
        """
        if self._keyring is None:
            raise KeyringError("gossip is not encrypted")
        self._keyring.replace(keys)
        self._keyring.sealed = sealed
        if (file := self._key_file) is not None:
            await self._runtime.disk.run(lambda: file.write(keys))

    @property
    def own_keys(self) -> tuple[bytes, ...]:
        """This member's keys; none if the pool is not encrypted."""
        return () if self._keyring is None else self._keyring.keys

    async def list_keys(self, *, relay_factor: int = 0) -> KeyringReport:
        """Which keys the members have."""
        return await self._key_query(LIST, None, relay_factor)

    async def install_key(self, key: bytes, *, relay_factor: int = 0) -> KeyringReport:
        """Install ``key`` on every member; each validates it itself."""
        return await self._key_query(INSTALL, key, relay_factor)

    async def use_key(self, key: bytes, *, relay_factor: int = 0) -> KeyringReport:
        """Make the installed ``key`` the primary on every member."""
        return await self._key_query(USE, key, relay_factor)

    async def remove_key(self, key: bytes, *, relay_factor: int = 0) -> KeyringReport:
        """Remove ``key`` from every member."""
        return await self._key_query(REMOVE, key, relay_factor)

    async def _key_query(self, what: str, key: bytes | None, relay_factor: int) -> KeyringReport:
        """The pool's answers; :meth:`KeyringReport.failure` says whether all agreed."""
        alive = len(self._serf.roster.with_status(MemberStatus.ALIVE))
        answers = await self.query(
            f"{INTERNAL}{what}",
            b"" if key is None else request(key),
            relay_factor=relay_factor,
            enough=alive,
        )
        return report(answers.responses, members=alive)

    # -- numbers -------------------------------------------------------------------------------

    def stats(self) -> dict[str, str]:
        """The pool's section of ``info``, with Consul's names."""
        serf = self._serf
        roster = serf.roster
        return {
            "coordinate_resets": str(serf.distances.resets),
            "encrypted": str(self._keyring is not None).lower(),
            "event_queue": str(len(serf.event_queue)),
            "event_time": str(serf.event_clock.time),
            "failed": str(len(roster.with_status(MemberStatus.FAILED))),
            "health_score": str(serf.swim.prober.awareness.score),
            "intent_queue": str(len(serf.intent_queue)),
            "left": str(len(roster.with_status(MemberStatus.LEFT))),
            "member_time": str(serf.clock.time),
            "members": str(len(roster.by_name)),
            "query_queue": str(len(serf.query_queue)),
            "query_time": str(serf.queries.clock.time),
        }

    # -- inside --------------------------------------------------------------------------------

    @property
    def _serf(self) -> Serf:
        if self._core is None:
            raise NotRunning("the pool was not started")
        return self._core

    @property
    def _running(self) -> Driver:
        if self._driver is None:
            raise NotRunning("the pool was closed")
        return self._driver

    def _now(self) -> float:
        return self._runtime.clock.now()

    async def _wait(self, event: asyncio.Event, timeout: float) -> bool:
        return await self._runtime.clock.wait(event, until=self._now() + timeout)

    def _settle(self) -> None:
        score = self._serf.swim.prober.awareness.score
        self._metrics.health.labels(self._pool).set(score)

    async def _persist_and_respond(
        self, file: KeyFile, query: QueryReceived, answer: bytes
    ) -> None:
        answer = await file.keep(answer)
        try:
            self.respond(query, answer)
        except MembershipError as error:
            log.warning("keyring response failed", error=str(error))

    def _receive(self, event: Event) -> None:
        serf = self._serf
        match event:
            case MemberEvent():
                member = event.member
                log.info(
                    "member changed",
                    change=event.change.value,
                    member=member.name,
                    address=f"{member.address}:{member.port}",
                )
                self._metrics.changes.labels(self._pool, event.change.value).inc()
                self._metrics.flaps.labels(self._pool).inc(serf.roster.flaps - self._flaps)
                self._flaps = serf.roster.flaps
                self._metrics.members.labels(self._pool).set(len(serf.roster.by_name))
                if self._snapshot is not None:
                    self._snapshot.touch()
            case NameConflict(is_unanswered=True):
                log.debug("former address still in gossip", address=event.claimed)
            case NameConflict():
                self.last_conflict_at = self._now()
                log.warning(
                    "member name conflict",
                    member=event.name,
                    address="{}:{}".format(*event.held),
                    claimed="{}:{}".format(*event.claimed),
                    advice="if both agents run, stop the one that is a copy, or rename it",
                )
            case _:
                pass
        self._receiver(event)
