"""The public interface of a Raft member: lifecycle, proposals, reads and status."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cached_property
from typing import NoReturn

import structlog
from prometheus_client import CollectorRegistry

from lictor.raft.config import UNKNOWN_AGE, RaftConfig
from lictor.raft.core.recent import RecentEvents
from lictor.raft.errors import (
    Busy,
    ChangeRefused,
    EntryTooLarge,
    FarBehind,
    HandingOver,
    InvalidChange,
    NotLeader,
    OriginalIsRunning,
    Stalled,
    StorageError,
)
from lictor.raft.machine import StateMachine
from lictor.raft.membership import ChangeSet, Configuration
from lictor.raft.messages import AnyMessage, HardState, SnapshotHeader
from lictor.raft.storage.interfaces import ConflictStorage, Recovered, Storage
from lictor.raft.storage.thread import StorageThread
from lictor.raft.transport.interfaces import LocatingTransport, Transport
from lictor.runtime.interfaces import Runtime
from lictor.runtime.lru import LRUMap

from .driver import Driver
from .futures import Reads
from .leadership import LeadershipState
from .lease import Lease
from .metrics import RaftMetrics
from .recovery import core_of, last_configuration, load_snapshot, recover

log = structlog.get_logger("raft")

HAND_OVER_STEP = 0.002
"""Seconds between two checks that the proposals from before a transfer are applied."""
DEPOSED_CHECK = 0.1
"""Seconds between two checks that a starting sole voter can still become the leader."""
MAX_DISK_WAIT = 0.25
"""Seconds of a follower's write after which a read that is not patient stops waiting for it."""
INTRODUCED_LIMIT = 256
"""Addresses remembered besides those of the configuration; the oldest is evicted first."""
ENDING_TIME = 15.0
"""Seconds for which the former process of a sole voter that has moved may still answer."""
ENDED_AFTER = 3
"""Unanswered probes in a row after which a former process that has answered counts as ended."""


class Node:
    """One member of a Raft cluster. Use it only on the event loop that runs :meth:`start`.

    Whatever needs the recovered state raises RuntimeError before :meth:`start`.
    """

    def __init__(
        self,
        *,
        config: RaftConfig,
        runtime: Runtime,
        storage: Storage,
        machine: StateMachine,
        registry: CollectorRegistry | None = None,
        transport: Transport | None = None,
    ) -> None:
        self._config = config
        self._runtime = runtime
        self._clock = runtime.clock
        self._storage = storage
        self._machine = machine
        self._transport = transport
        self._metrics = RaftMetrics(CollectorRegistry() if registry is None else registry)
        self._leader_state = LeadershipState(
            Lease(config.election_timeout * config.lease_fraction), self._metrics
        )
        self._introduced: LRUMap[int, str] = LRUMap(INTRODUCED_LIMIT)
        """The current address of each member. The configuration has it only after a commit."""
        self._is_handing_over = False
        self._is_closed = False
        self._started: Driver | None = None
        self._thread = StorageThread(storage, runtime.disk)
        self._restart: asyncio.Task[None] | None = None
        """Replaces the driver after a conflict with the leader's log."""
        self._initial_state: list[bytes] = []
        """A snapshot of the state machine before the first entry."""
        self._expected_cluster = 0
        """The cluster ID of the first leader that reached this member while it had no state."""
        self.moved_from = ""
        """The address that a sole voter had before this start, if that was another one."""
        self._leader_state.listen(self._confirm_freshness)

    @cached_property
    def _driver(self) -> Driver:
        """``_started``, for what needs a driver. A plain attribute once the node is started."""
        raise RuntimeError("the raft node is not started")

    @cached_property
    def failed(self) -> asyncio.Future[BaseException]:
        """Resolves to the reason when the node stops on a fatal error."""
        return asyncio.get_running_loop().create_future()

    # -- lifecycle -------------------------------------------------------------------------------

    async def start(self) -> None:
        """Recover from storage and run. A sole voter is the leader when this returns.

        Raises:
            StorageError: the stored state cannot be used; the message says why.
        """
        self._machine.snapshot()(self._initial_state.append)
        recovered = await recover(self._config, self._storage, self._thread, self._runtime.rng)
        await self._refuse_clone(recovered)
        self._started = self._driver = driver = await self._drive(recovered)
        self._export_gauges()
        if self._config.address:
            self.introduce(self.node_id, self._config.address)
        if self._transport is not None:
            self._transport.attach(self)
        with self._leader_state.awaiting(held=True) as leads:
            try:  # apply what is committed before campaigning: it may change the voters
                await driver.applier.reach(driver.core.log.committed)
            except NotLeader:
                if not self.failed.done() and self._restart is None:
                    raise
            core = driver.core
            if core.is_sole_voter and not self.is_recovering and not self.failed.done():
                core.campaign()
                driver.wakeup.set()
                self.failed.add_done_callback(lambda _: leads.set())
                # on a rolled-back directory, a leader that it does not know may depose it first
                while not leads.is_set() and not core.conflict and core.leader in (None, core.id):
                    await self._clock.wait(leads, until=self._clock.now() + DEPOSED_CHECK)
        if self.failed.done():
            self._raise_failure()

    async def _refuse_clone(self, recovered: Recovered) -> None:
        """A sole voter has no peer that could refuse its clone, so it asks its former address."""
        own, configuration = recovered.node_id, last_configuration(recovered)
        former = configuration.address(own)
        if not former or former == self._config.address or not configuration.is_alone(own):
            return
        self.moved_from = former
        if not await self._answers_elsewhere(own, former):
            return
        log.warning("the only server still answers at its former address", address=former)
        deadline, misses = self._clock.now() + ENDING_TIME, 0
        while misses < ENDED_AFTER:
            await self._clock.sleep(1.0)
            misses = 0 if await self._answers_elsewhere(own, former) else misses + 1
            if not misses and self._clock.now() >= deadline:
                await self._thread.run(self._storage.close)
                raise OriginalIsRunning(
                    "this data directory is a copy: the cluster's only server still runs at "
                    f"{former}; stop that server first, or empty this data directory"
                )

    async def _answers_elsewhere(self, member: int, address: str) -> bool:
        transport = self._transport
        return isinstance(transport, LocatingTransport) and await transport.answers_elsewhere(
            member, address
        )

    async def _drive(self, recovered: Recovered) -> Driver:
        config, storage, rng, thread = self._config, self._storage, self._runtime.rng, self._thread
        reads = Reads(asyncio.get_running_loop(), first=rng.getrandbits(62))
        disk_bytes = await thread.run(storage.disk_bytes)
        if recovered.snapshot is not None:
            await load_snapshot(storage, thread, self._machine, recovered.snapshot)
        if self._is_closed and self._started is None:
            await thread.run(storage.close)
            raise RuntimeError("the raft node was closed before it had started")
        core = core_of(config, recovered, rng)
        core.addresses = self._introduced
        return Driver(
            config,
            self._runtime,
            core,
            storage=storage,
            disk_bytes=disk_bytes,
            machine=self._machine,
            transport=self._transport,
            reads=reads,
            leader_state=self._leader_state,
            metrics=self._metrics,
            failed=self.failed,
            on_conflict=self._on_conflict,
        )

    def _on_conflict(self) -> None:
        self._expected_cluster = self.cluster_id
        self._restart = asyncio.get_running_loop().create_task(self._reset_after_conflict())

    async def _reset_after_conflict(self) -> None:
        """Set aside a log that conflicts with the leader's, and catch up from an empty state."""
        driver, storage = self._driver, self._storage
        reason = driver.core.conflict
        log.error(
            "committed entries conflict with the leader's log; acknowledged writes may be lost",
            reason=reason,
            cause="a data directory was rolled back, or peers.json left out the newest server",
        )
        await driver.stop()
        if self.failed.done():
            return
        if not isinstance(storage, ConflictStorage):
            self.failed.set_result(StorageError(reason))
            return
        try:
            await self._thread.aside(lambda: None)  # waits for a snapshot that is being written
            swap = await self._thread.aside(lambda: self._machine.rebuild(self._initial_state))
            # the leader's term may not be stored yet
            hard = HardState(driver.core.term, driver.core.vote, driver.core.log.applied)
            await self._thread.run(lambda: storage.save(hard, []))
            path, recovered = await self._thread.run(lambda: storage.set_aside(reason))
            self._started = self._driver = await self._drive(recovered)
        except StorageError as error:
            self.failed.set_result(StorageError(f"{reason}; its files were not set aside: {error}"))
            return
        swap()
        log.error("raft files set aside; catching up with the leader", files_moved_to=path)

    def _confirm_freshness(self, leads: bool) -> None:  # noqa: FBT001 - the listener signature
        if leads:
            self._driver.freshness.confirm(self._clock.now())

    def _export_gauges(self) -> None:
        metrics = self._metrics
        metrics.term.set_function(lambda: self.term)
        metrics.is_leader.set_function(lambda: self.is_leader)
        metrics.commit_index.set_function(lambda: self.commit_index)
        metrics.applied_index.set_function(lambda: self.applied_index)
        metrics.last_index.set_function(lambda: self.last_index)
        metrics.log_bytes.set_function(lambda: self.log_bytes)
        metrics.recovering.set_function(lambda: self.is_recovering)

    def _raise_failure(self) -> NoReturn:
        error = self.failed.result()
        if isinstance(error, StorageError):
            raise error
        if isinstance(error, InvalidChange):
            raise StorageError(
                f"the log has a membership change that cannot be applied ({error}), as after a "
                "join with another cluster; list this cluster's servers in raft/peers.json"
            ) from error
        raise StorageError(f"the log cannot be applied: {error}") from error

    async def close(self) -> None:
        """Stop, after :meth:`hand_over`. Unapplied proposals fail with OutcomeUnknown."""
        self._is_closed = True
        if self._restart is not None:
            await self._restart
        if self._started is not None:
            await self.hand_over()
            await self._started.close()

    async def halt(self) -> None:
        """Stop at once, as in a crash: leadership is not handed over. Call :meth:`close` next."""
        self._is_closed = True
        await self._driver.stop()

    @property
    def is_closed(self) -> bool:
        """Whether :meth:`close` or :meth:`halt` was called."""
        return self._is_closed

    async def bootstrap(self, configuration: Configuration) -> None:
        """Bootstrap a cluster. Every voter must be given the same ``configuration``.

        :func:`~lictor.raft.membership.identified` gives it a cluster ID.

        Raises:
            StorageError: this member has state already.
        """
        await self._driver.bootstrap(configuration)

    # -- leadership ------------------------------------------------------------------------------

    def campaign(self) -> None:
        """Start an election without waiting for the election timeout."""
        self._driver.core.campaign()
        self._driver.wakeup.set()

    def on_leadership(self, callback: Callable[[bool], None]) -> None:
        """Call ``callback`` with the new value whenever :attr:`is_leader` changes."""
        self._leader_state.listen(callback)

    async def hand_over(self, to: int | None = None) -> bool:
        """Transfer leadership to ``to`` or the most up-to-date voter; return whether it has ended.

        Pending proposals are applied first, and new ones are refused with HandingOver. Each of the
        two steps is limited to one election timeout.

        Raises:
            ChangeRefused: ``to`` is not a voter.
        """
        if not self._leader_state.is_held:
            return True
        driver = self._driver
        if to is not None and to not in driver.core.configuration.all_voters:
            raise ChangeRefused(f"{to:x} is not a voter")
        if driver.core.successor() is None:
            return False
        until = self._clock.now() + self._config.election_timeout
        self._is_handing_over = True
        try:
            with self._leader_state.awaiting(held=False) as left:
                while driver.proposals.pending and not left.is_set() and self._clock.now() < until:
                    await self._clock.sleep(HAND_OVER_STEP)
                successor = driver.core.successor() if to is None else to
                if successor is not None and not left.is_set():
                    self.transfer(successor)
                    until = self._clock.now() + self._config.election_timeout
                    await self._clock.wait(left, until=until)
        finally:
            self._is_handing_over = False
        return not self._leader_state.is_held

    def transfer(self, to: int) -> None:
        """Start a leadership transfer to ``to``, without waiting for it. This ends the lease.

        Raises:
            NotLeader: this member is not the leader.
            ChangeRefused: ``to`` is not a voter.
        """
        self._driver.core.transfer(to)
        self._driver.wakeup.set()

    # -- proposals and reads ---------------------------------------------------------------------

    def propose(self, data: bytes) -> asyncio.Future[object]:
        """Replicate a command; the future resolves to the state machine's result.

        The future fails with OutcomeUnknown if leadership is lost, the node stops or commits stall
        first, and with NotLeader if the command is certainly not committed.

        Raises:
            NotLeader: retry on its ``leader``.
            HandingOver: retry on the next leader.
            Busy: retry later.
            EntryTooLarge: the command exceeds the limit.
        """
        driver = self._driver
        leadership = driver.core.leadership
        if driver.closing or leadership is None:
            raise NotLeader(None if driver.closing else driver.core.leader)
        if self._is_handing_over:
            raise HandingOver("leadership is being transferred")
        config, proposals, size = self._config, driver.proposals, len(data)
        if size > config.max_entry_bytes:
            raise EntryTooLarge(size, config.max_entry_bytes)
        if proposals.pending >= config.max_apply_lag:
            raise Busy("too many proposals are waiting")
        if driver.space.is_short or driver.commits.fault:
            raise driver.refusal(leadership)
        waiting = leadership.uncommitted_bytes + proposals.queued_bytes
        if waiting and waiting + size > config.max_uncommitted_bytes:
            raise Busy(f"{waiting} bytes wait to be committed")
        if not (proposals.is_queued or driver.writer.in_flight):  # else the driver wakes anyway
            driver.wakeup.set()
        return proposals.add(data)

    def propose_change(self, changes: ChangeSet) -> asyncio.Future[object]:
        """Change the membership; the future resolves to the applied configuration.

        The future fails like that of :meth:`propose`, or with ChangeRefused.

        Raises:
            NotLeader: retry on its ``leader``.
            Busy: retry later.
        """
        driver = self._driver
        if driver.closing or driver.core.leadership is None:
            raise NotLeader(None if driver.closing else driver.core.leader)
        if driver.commits.is_overdue:  # disks that are only almost full can still be replaced
            raise Stalled(driver.commits.fault)
        driver.wakeup.set()
        return driver.proposals.add_change(changes)

    async def read_index(self, *, by_lease: bool = False, patient: bool = True) -> int:
        """Wait until every write acknowledged before this call is applied here; return its index.

        With ``by_lease``, a leader with a valid lease does not contact a quorum.

        Raises:
            NotLeader: no quorum confirmed a leader in time.
            FarBehind: this follower has a large backlog or a stalled disk, and the caller is not
                ``patient``.
        """
        driver = self._started
        if driver is None or driver.closing:
            raise NotLeader(None)
        if not patient:
            self._check_lag(driver.throttle.missed, within=0)
        if self._leader_state.is_held and (
            driver.core.is_sole_voter or (by_lease and self._lease_holds(driver))
        ):
            index = driver.core.log.committed
        else:
            driver.wakeup.set()
            deadline = self._clock.now() + self._config.read_timeout
            index = await driver.reads.add(deadline, by_lease=by_lease)
        if not patient and index > driver.applier.index:
            self._check_lag(index, within=self._config.max_append_entries)
            await self._check_disk(driver, index)
        await driver.applier.reach(index, timeout=self._config.read_timeout)
        return index

    async def _check_disk(self, driver: Driver, index: int) -> None:
        """Raise FarBehind if a slow write keeps this follower from applying ``index``."""
        writer, clock = driver.writer, self._clock
        if not writer.in_flight or index <= driver.core.log.stable:
            return
        if (left := MAX_DISK_WAIT - writer.elapsed(clock.now())) > 0:
            with suppress(TimeoutError):
                async with clock.timeout(left):
                    await driver.applier.reach(index)
        self._check_lag(index, within=0)

    def _check_lag(self, index: int, *, within: int) -> None:
        lag = index - self.applied_index
        if lag > within and self._driver.core.leadership is None:
            raise FarBehind(f"{lag} entries are not applied yet")

    def has_lease(self, *, caught_up: bool = True) -> bool:
        """Whether a default read may be served now: the lease is valid and all commits are applied.

        A follower may already have served a committed entry that the leader is still applying.
        Without ``caught_up``, entries of this term may be committed and not applied yet.
        """
        driver = self._started
        if driver is None or not self._leader_state.is_held or driver.closing:
            return False
        if caught_up and driver.applier.index < driver.core.log.committed:
            return False
        return driver.core.is_sole_voter or self._lease_holds(driver)

    def _lease_holds(self, driver: Driver) -> bool:
        leadership = driver.core.leadership
        return (
            leadership is not None
            and not leadership.is_lease_forfeit
            and self._leader_state.lease.holds(self._clock.now())
        )

    # -- the transport's receiver ----------------------------------------------------------------

    def step(self, messages: Iterable[AnyMessage]) -> None:
        """Receive messages from peers, in order."""
        self._driver.step(messages)

    def refusal(self, member: int, cluster_id: int) -> str:
        """Why messages of ``member``, which claims ``cluster_id``, are refused; empty if not.

        A member has no ID while it has no state or lags, or if its data is from before format 4.
        """
        ours = self.cluster_id
        if not ours:
            if not self.configuration.members:
                self._expected_cluster = cluster_id
            return ""
        if cluster_id == ours:
            return ""
        if cluster_id:
            return f"it belongs to cluster {cluster_id:016x}, this server to {ours:016x}"
        members = self.configuration.members
        is_known = member in members or not members
        return "" if is_known else f"it is not a member of cluster {ours:016x}"

    def unreachable(self, member: int) -> None:
        """Report that the last messages to ``member`` may be lost."""
        self._driver.unreachable(member)

    async def snapshot_piece(
        self, member: int, header: SnapshotHeader, offset: int, size: int
    ) -> bytes:
        """Read a chunk of the snapshot that ``member`` fetches.

        Raises:
            StorageError: the snapshot no longer exists.
        """
        now = self._clock.now()
        return await self._driver.snapshots.read_chunk(member, header, offset, size, now=now)

    def address_of(self, member: int) -> str | None:
        """``host:port`` of ``member``: from :meth:`introduce`, or else from the configuration."""
        return self._introduced.get(member) or self.configuration.address(member)

    def introduce(self, member: int, address: str) -> None:
        """Override the configured address of ``member``. See :attr:`moved_voters`."""
        is_other = self._started is not None and self.address_of(member) not in (None, address)
        self._introduced.put(member, address)
        if is_other:
            self._driver.readdressed(member)

    def locate(self, member: int, address: str) -> None:
        """Report that ``member`` may be at ``address``. Unlike :meth:`introduce`, it is checked."""
        if isinstance(self._transport, LocatingTransport):
            self._transport.locate(member, address)
        elif self.address_of(member) is None:
            self.introduce(member, address)

    async def also_runs_at(self, address: str) -> bool:
        """Whether another process answers as this member at ``address``."""
        return await self._answers_elsewhere(self.node_id, address)

    @property
    def is_shut_out(self) -> bool:
        """Whether a peer refuses this member, because it also answers at another address."""
        return isinstance(self._transport, LocatingTransport) and self._transport.is_shut_out

    @property
    def moved_voters(self) -> frozenset[int]:
        """The voters whose address is not committed. They count only in a quorum of all voters."""
        return self._driver.core.find_moved()

    # -- status ----------------------------------------------------------------------------------

    @property
    def node_id(self) -> int:
        """This member's id, created with its data directory."""
        return self._driver.core.id

    @property
    def cluster_id(self) -> int:
        """The ID of this member's cluster; 0 while it is not known."""
        return self.configuration.cluster_id or self._expected_cluster

    @property
    def term(self) -> int:
        """The current term."""
        return self._driver.core.term

    @property
    def role(self) -> str:
        """One of leader, follower, candidate, pre-candidate."""
        return self._driver.core.role.value

    @property
    def leader_id(self) -> int | None:
        """The leader's id, if it is known."""
        return self._driver.core.leader

    @property
    def is_leader(self) -> bool:
        """Whether this member is the leader and has applied an entry of its term."""
        return self._leader_state.is_held

    @property
    def commit_index(self) -> int:
        """The highest index known to be committed."""
        return self._driver.core.log.committed

    @property
    def applied_index(self) -> int:
        """The highest index applied here; 0 before the start."""
        return self._started.applier.index if self._started is not None else 0

    @property
    def last_index(self) -> int:
        """The last index of the log."""
        return self._driver.core.log.last_index

    @property
    def last_term(self) -> int:
        """The term of the last entry of the log."""
        return self._driver.core.log.last_term

    @property
    def log_bytes(self) -> int:
        """The size of the in-memory log."""
        return self._driver.core.log.size_bytes

    @property
    def snapshot_index(self) -> int:
        """The index of the newest snapshot; 0 without one."""
        return self._started.snapshots.index if self._started is not None else 0

    @property
    def snapshot_term(self) -> int:
        """The term of the newest snapshot; 0 without one."""
        latest = self._started.snapshots.latest if self._started is not None else None
        return latest.term if latest is not None else 0

    @property
    def configuration(self) -> Configuration:
        """The applied configuration."""
        return self._driver.core.configuration

    @property
    def lacks_space(self) -> bool:
        """Whether a full disk keeps this member from replicating."""
        return self._started is not None and self._started.writer.lacks_space

    @property
    def leader_refuses_writes(self) -> bool:
        """Whether there is a leader, but it cannot commit: disks are full, or do not respond."""
        core = self._driver.core
        return core.leader is not None and core.leader_refuses_writes

    @property
    def is_recovering(self) -> bool:
        """Whether this member may have lost entries, and waits for a leader to repair it."""
        return self._driver.core.lost is not None

    @property
    def is_replayed(self) -> bool:
        """Whether the state is at least as new as any that this member served before its start.

        One that started empty must have been current once, or it would say that nothing exists.
        """
        driver = self._started
        if driver is None or driver.core.lost is not None:
            return False
        if driver.applier.index < driver.loaded_index:
            if self.last_contact() >= UNKNOWN_AGE:
                return False
            driver.loaded_index = 0
        return True

    @property
    def storage_fault(self) -> str:
        """Why this member cannot be relied on to store entries; empty while it can."""
        if self.lacks_space or self._driver.space.is_short:
            return "its disk is full"
        return "it is recovering from damaged storage" if self.is_recovering else ""

    def last_contact(self) -> float:
        """Seconds since this member last had all that was committed; a year if that is unknown.

        It is 0.0 on a leader, unless a quorum has been silent for long enough to elect another.
        """
        driver, is_held = self._driver, self._leader_state.is_held
        if is_held and driver.core.is_sole_voter:
            return 0.0
        driver.freshness.confirm(self._leader_state.lease.confirmed_at)
        age = driver.freshness.age(applied=driver.applier.index, now=self._clock.now())
        return 0.0 if is_held and age < self._config.election_timeout else age

    @property
    def recent(self) -> RecentEvents:
        """This member's latest flushes and elections."""
        return self._metrics.recent

    def hears(self, member: int) -> bool:
        """On the leader, whether ``member`` answers Raft's messages."""
        return self._driver.silence_of(member) <= 2 * self._config.election_timeout

    def progress(self) -> dict[int, tuple[int, bool]]:
        """Each follower's match index and whether it is active; empty on a follower."""
        leadership = self._driver.core.leadership
        if leadership is None:
            return {}
        return {
            member: (leadership.progress[member].match, leadership.progress[member].active)
            for member in leadership.followers
        }
