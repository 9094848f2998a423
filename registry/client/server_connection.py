"""A client agent's subscription connection to one server: fences, pings, failover, rebalancing.

All subscriptions share one ordered connection. So one small RPC, a fence, confirms that every copy
is as fresh as a read from the leader. Callers that arrive meanwhile share the next fence.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final

import structlog

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.backend.distance import LeaderDistance
from lictor.registry.errors import NoLeader, NoServers, Overloaded, RegistryError, Unavailable
from lictor.registry.model.questions.base import Mode
from lictor.registry.rpc.codec import raised, result_of
from lictor.registry.rpc.connection import Caller
from lictor.registry.rpc.pool import UNREACHABLE_LOG_PERIOD, ConnectionPool
from lictor.registry.rpc.protocol import (
    Failed,
    Fence,
    FenceResult,
    Outcome,
    Reading,
    Returned,
    ServerStatus,
    Status,
)
from lictor.runtime.interfaces import Clock, Runtime
from lictor.runtime.logs.throttle import LogThrottle
from lictor.runtime.tasks import TaskSet, cancel_and_wait, shield

from .outage import OutageDetector, unreachable
from .server_list import ServerList
from .subscriptions import Subscriptions

log = structlog.get_logger("client")

NO_SERVERS: Final = phrases.NO_SERVERS
"""Source: Consul's error on a client agent that knows no server."""

PING_INTERVAL: Final = 1.0
"""Seconds between two pings while there are copies."""

PING_TIMEOUT: Final = 3.0
"""Seconds without a ping reply after which the server counts as failed."""

MAX_UNCONFIRMED: Final = 5.0
"""Seconds without contact after which the copies are dropped: their age is unknown."""

SWEEP_INTERVAL: Final = 10.0
"""Seconds between two sweeps for unused copies."""

FENCE_DELAY: Final = 0.001
"""Seconds that a fence waits for each one in flight, so that they stay few under any load."""

RETRY_INTERVAL: Final = 0.1
"""Seconds between two passes through the server list."""

MAX_LAG: Final = 3.0
"""Seconds that the server may lag before the agent looks for another, and between two searches."""

READ_AGE_HOLD: Final = 1.0
"""Seconds for which the age of a one-off stale read is reported, so that its response has it."""


class _Round:
    """One fence, shared by all callers that arrived before it was sent."""

    __slots__ = ("done", "error")

    def __init__(self) -> None:
        self.done = asyncio.Event()
        self.error: RegistryError | None = None


class ServerConnection:
    """The connection and its subscriptions. ``hold``: seconds that a fence may take.

    With ``insists``, connecting is retried for as long.
    """

    def __init__(
        self,
        runtime: Runtime,
        callers: ConnectionPool,
        rotation: ServerList,
        servers: Callable[[], Sequence[str]],
        *,
        hold: float,
        agents: Callable[[], int] = lambda: 1,
        insists: bool = True,
    ) -> None:
        self._clock: Clock = runtime.clock
        self._callers = callers
        self._outage_log = LogThrottle(UNREACHABLE_LOG_PERIOD)
        self._rotation = rotation
        self._servers = servers
        self._agents = agents
        self._hold = hold
        self._insists = insists
        self.copies = Subscriptions(runtime.clock, self.lost, self._read, budget=runtime.caches)
        self.outage = OutageDetector(runtime.clock, callers, servers, hold=hold, ended=self._resume)
        self.distance = LeaderDistance()
        self.fences = 0
        """Number of fences sent."""
        self.known_leader = False
        """Whether the server that answered last knew a leader."""
        self._contact = 0.0
        self._last_received_at = runtime.clock.now()
        self._oldest_read = (0.0, 0.0)
        """The highest age of the recent one-off stale reads, and until when it is reported."""
        self.address = ""
        """``host:port`` of the current or last server."""
        self._caller: Caller | None = None
        self._attachment = 0
        """Increases whenever the connection changes."""
        self._lost_at: float | None = None
        self._there_at = runtime.clock.now()
        """When the server was last known to be up."""
        self._attaching: asyncio.Task[Caller] | None = None
        self._fencing: dict[asyncio.Future[Outcome], None] = {}
        """Fences in flight."""
        self._next: dict[Mode, _Round] = {}
        self._current: dict[Mode, _Round] = {}
        self._tasks = TaskSet()
        self._watch: asyncio.Task[None] | None = None
        self._closed = False

    async def close(self) -> None:
        """Drop every copy and stop the connection's tasks."""
        self._closed = True
        self.copies.end_all()
        await cancel_and_wait(*self._tasks, self._attaching, self._watch)
        await self.outage.close()

    @property
    def last_contact(self) -> float:
        """The maximum age of the copies and of the stale reads just answered, in seconds."""
        now, (age, until) = self._clock.now(), self._oldest_read
        copies = self._contact + max(0.0, now - self._last_received_at)
        return max(copies, age) if now < until else copies

    @property
    def disconnected_for(self) -> float:
        """Seconds since the connection was lost; 0 while there is one, or none was needed yet."""
        return self._clock.now() - self._lost_at if self._lost_at is not None else 0.0

    @property
    def is_attached(self) -> bool:
        """Whether there is a connection."""
        return self._caller is not None and not self._caller.lost

    @property
    def is_responsive(self) -> bool:
        """Whether :attr:`last_contact` bounds the age of the copies and was recently confirmed."""
        return self.is_attached and self._clock.now() - self._last_received_at <= MAX_UNCONFIRMED

    def record_status(self, *, known_leader: bool, last_contact: float, at: float) -> None:
        """Record the status that a server returned for a request sent at ``at``."""
        self.outage.answered()
        self.known_leader = known_leader
        self._contact = last_contact
        self._last_received_at = max(self._last_received_at, at)

    def record_read(self, address: str, reading: Reading, *, mode: Mode, at: float) -> None:
        """Record the status in a one-off read that was sent to ``address`` at ``at``."""
        if not len(self.copies) or (self.is_attached and address == self.address):
            self._read(reading, at)  # another server does not know the age of the copies
        else:
            self.outage.answered()
        now, (age, until) = self._clock.now(), self._oldest_read
        if mode == "default":
            self.distance.record(began=at, now=now)
        elif mode == "stale" and (reading.last_contact >= age or now >= until):
            self._oldest_read = (reading.last_contact, now + READ_AGE_HOLD)

    def _read(self, reading: Reading, at: float) -> None:
        self.record_status(
            known_leader=reading.known_leader, last_contact=reading.last_contact, at=at
        )

    # -- fences -----------------------------------------------------------------------------------

    async def confirm(self, mode: Mode = "default") -> None:
        """Wait until every copy is as fresh as a read in ``mode`` that starts now.

        Raises:
            NoLeader: no server could confirm it in time.
            RegistryError: the server's error.
        """
        if mode == "stale":
            return
        round_ = self._next.get(mode)
        if round_ is None:
            round_ = self._next[mode] = _Round()
            self._tasks.start(self._run_round(mode, round_))
        await round_.done.wait()
        if round_.error is not None:
            raise type(round_.error)(str(round_.error))

    async def _run_round(self, mode: Mode, round_: _Round) -> None:
        before = self._current.get(mode)
        try:
            if before is not None and not before.done.is_set():
                delay = (
                    FENCE_DELAY * max(1, len(self._fencing)) if self.is_attached else RETRY_INTERVAL
                )
                await self._clock.wait(before.done, until=self._clock.now() + delay)
            # later callers need another fence
            del self._next[mode]
            self._current[mode] = round_
            await self._fence(mode)
        except RegistryError as error:
            round_.error = error.detached()
        finally:
            if not round_.done.is_set() and self._closed:
                round_.error = NoLeader(NO_SERVERS, code=ErrorCode.NO_SERVERS)
            round_.done.set()

    async def _fence(self, mode: Mode) -> None:
        until = self._clock.now() + self._hold
        while True:
            caller = await self.attached()
            if caller is not self._caller:
                continue
            attachment, at, begun = self._attachment, self._clock.now(), self.copies.begun
            self.fences += 1
            try:
                outcome = await self._send_fence(caller, Fence(mode))
            except Unavailable:
                self.lost(caller)
                if self._clock.now() >= until:
                    raise
                continue
            if isinstance(outcome, Failed):
                if outcome.kind != Overloaded.__name__:  # moving every watch would add to the load
                    self.leave(caller)
                raise raised(outcome)
            if attachment == self._attachment:  # else it says nothing about the new connection
                if mode == "default":
                    self.distance.record(began=at, now=self._clock.now())
                fence = self._take(outcome, at)
                if fence is not None:
                    self.copies.prove(begun, fence.as_of)
                return

    async def _send_fence(self, caller: Caller, fence: Fence) -> Outcome:
        """Send a fence; ``Unavailable`` if the connection ends or is abandoned meanwhile."""
        call_id, outcome = caller.begin(fence)
        self._fencing[outcome] = None
        try:
            return await outcome
        finally:
            del self._fencing[outcome]
            caller.forget(call_id)

    def _change(self) -> None:
        """Fail the fences in flight, because the connection has changed."""
        self._attachment += 1
        for outcome in self._fencing:
            if not outcome.done():
                outcome.set_exception(
                    Unavailable(f"{phrases.RPC_CALL_FAILED}the connection to the server closed")
                )

    def _take(self, outcome: Outcome, at: float) -> FenceResult | None:
        if not isinstance(outcome, Returned):
            return None
        fence: FenceResult = result_of(outcome, FenceResult)
        if not fence.is_pending:
            known_leader, age = fence.known_leader, fence.last_contact
            self.record_status(known_leader=known_leader, last_contact=age, at=at)
        return fence

    # -- the connection ---------------------------------------------------------------------------

    async def attached(self) -> Caller:
        """The connection that carries the subscriptions; connects if there is none.

        Raises:
            NoLeader: no server is known, or none was reached in time.
        """
        caller = self._caller
        if caller is not None and not caller.lost:
            return caller
        if self._attaching is None or self._attaching.done():
            self._attaching = asyncio.get_running_loop().create_task(self._attach())
            self._attaching.add_done_callback(retrieve_exception)
        if self._watch is None:
            self._watch = asyncio.get_running_loop().create_task(self._monitor())
        return await shield(self._attaching)

    async def _attach(self) -> Caller:
        until = self._clock.now() + (self._hold if self._insists else 0.0)
        while True:
            addresses = self._rotation.order(self._servers())
            if not addresses:
                if not self._callers.has_new_connection:
                    raise NoServers(NO_SERVERS)
                await self._clock.sleep(RETRY_INTERVAL)
                continue
            unreached = ""
            for address in addresses:
                try:
                    caller = await self._callers.connected(address)
                except OSError as error:
                    self._callers.log_unreachable(address, error)
                    unreached = unreachable(address, error)
                    self._rotation.failed(address)
                    continue
                self._attach_to(address, caller)
                return caller
            if self._clock.now() >= until:
                raise NoLeader(unreached)
            await self._clock.sleep(RETRY_INTERVAL)

    def lost(self, caller: Caller) -> None:
        """Move the subscriptions to another server, because ``caller`` has ended."""
        if self._caller is not caller:
            return
        self._caller = None
        self._change()
        self._lost_at = self._clock.now()
        self.copies.detach()
        self._rotation.failed(self.address)
        if len(self.copies):
            self.attach_soon()

    def leave(self, caller: Caller) -> None:
        """Fail over from the unhealthy server behind ``caller``, if there is another."""
        if self._caller is caller and len(self._servers()) > 1:
            log.info("changing servers", server=self.address)
            self.lost(caller)

    def _resume(self) -> None:
        if self._lost_at is not None:
            self.attach_soon()

    def attach_soon(self) -> None:
        """Connect in the background, unless there is a connection."""
        if not (self.is_attached or self._closed):
            self._tasks.start(self._attach_again())

    async def _attach_again(self) -> None:
        try:
            await self.attached()
        except RegistryError as error:
            if count := self._outage_log.due(error.code, self._clock.now()):
                log.warning("no server reached", error=str(error), count=count)

    async def _monitor(self) -> None:
        """Ping, sweep and rebalance while there are copies or fences, until cancelled."""
        clock = self._clock
        sweep_at = clock.now() + SWEEP_INTERVAL
        move_at = clock.now() + self._stay()
        search_at = clock.now()
        while True:
            await clock.sleep(PING_INTERVAL)
            if not len(self.copies) and not self._fencing:
                continue
            caller = self._caller
            if caller is not None and not caller.lost:
                await self._ping(caller)
            elif self._attaching is None or self._attaching.done():
                self._tasks.start(self._attach_again())
            now = clock.now()
            if now - max(self._last_received_at, self._there_at) > MAX_UNCONFIRMED:
                self.copies.end_all()
            if now >= sweep_at:
                self.copies.sweep()
                sweep_at = now + SWEEP_INTERVAL
            if self._contact > MAX_LAG and now >= search_at and self.is_attached:
                self._tasks.start(self._find_current_server())
                search_at = now + MAX_LAG
            if now >= move_at:
                await self.rebalance()
                move_at = now + self._stay()

    def _stay(self) -> float:
        return self._rotation.stay(agents=self._agents(), servers=len(self._servers()))

    async def rebalance(self) -> None:
        """Move to a random server; calls in flight finish on the old connection."""
        self._rotation.shuffle()
        addresses = self._rotation.order(self._servers())
        if not addresses or addresses[0] == self.address:
            return
        try:
            caller = await self._callers.connected(addresses[0])
        except OSError:
            self._rotation.failed(addresses[0])
            return
        self._attach_to(addresses[0], caller)

    async def _find_current_server(self) -> None:
        """Move from a lagging server to one that is in contact with the leader, if there is one."""
        attachment = self._attachment
        for address in self._rotation.order(self._servers()):
            if address == self.address:
                continue
            try:
                outcome = await self._callers.call(address, Status())
                caller = await self._callers.connected(address)
            except OSError, RegistryError:
                continue
            if attachment != self._attachment or self._contact <= MAX_LAG:
                return
            if isinstance(outcome, Returned):
                status: ServerStatus = result_of(outcome, ServerStatus)
                if status.leader and status.last_contact < MAX_LAG:
                    log.info("changing servers", server=self.address)
                    self._rotation.failed(self.address)
                    self._attach_to(address, caller)
                    return

    def _attach_to(self, address: str, caller: Caller) -> None:
        self.address, self._caller = address, caller
        self._change()
        self._lost_at = None
        self._there_at = self._clock.now()
        self.copies.attach(caller)

    async def _ping(self, caller: Caller) -> None:
        answered = asyncio.Event()
        at = self._clock.now()
        try:
            call_id, outcome = caller.begin(Fence("stale", is_ping=True))
        except RegistryError:
            self.lost(caller)
            return

        def look(done: asyncio.Future[Outcome]) -> None:
            answered.set()
            retrieve_exception(done)

        outcome.add_done_callback(look)
        self.outage.expect()
        if not await self._await_reply(answered, caller):
            log.warning("server ping timed out", server=self.address)
            caller.forget(call_id)
            outcome.cancel()
            caller.abort()
            self.lost(caller)
            self._lost_at = at
        elif outcome.exception() is not None:
            self.lost(caller)
        elif isinstance(found := outcome.result(), Failed):
            self.leave(caller)
        else:
            self._there_at = self._clock.now()
            self.outage.answered()
            self._take(found, at)

    async def _await_reply(self, answered: asyncio.Event, caller: Caller) -> bool:
        """Whether a ping is answered in time. A large message in transit extends the time."""
        progress = -1
        while caller.transfer_progress != progress:
            progress = caller.transfer_progress
            if await self._clock.wait(answered, until=self._clock.now() + PING_TIMEOUT):
                return True
        return False


def retrieve_exception(done: asyncio.Future[Any]) -> None:
    """Mark a future's exception as retrieved: its waiters, if any, have seen it."""
    if not done.cancelled():
        done.exception()
