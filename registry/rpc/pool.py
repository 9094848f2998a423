"""The RPC connection pool: one connection per server, opened on demand and after a failure."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeAlias

import structlog

from lictor.raft.transport.handshake import Handshake
from lictor.registry.compat import error_text
from lictor.registry.hosts.admission import ALREADY_RUNNING, REFUSED_KEY
from lictor.runtime.interfaces import Clock, Network
from lictor.runtime.logs.path_failures import NoAnswer, PathFailures
from lictor.runtime.logs.throttle import LogThrottle
from lictor.runtime.rejections import Reason, Rejections
from lictor.runtime.tasks import cancel_and_wait, shield

from .codec import PREFACE
from .connection import Caller
from .protocol import Call, Outcome, Renew, plain_call
from .result_receiver import ResultMemory

log = structlog.get_logger("client")

CONNECT_TIMEOUT: Final = 2.0
"""Seconds to connect, and again for the handshake."""

CONNECT_HEAD_START: Final = 0.5
"""Seconds after which a call may try another server. A server's former address sends no reset."""

PING_AFTER: Final = 1.0
"""Seconds of silence after which a server with pending calls is pinged."""

PING_TIMEOUT: Final = 2.0
"""Seconds that the server has to send anything after a ping."""

REFUTATION_TIME: Final = 3.0
"""Seconds that gossip may still call a server failed after it has accepted a connection."""

UNREACHABLE_LOG_PERIOD: Final = 15.0
"""Seconds between two lines for one server and cause. The doctor reports the third line."""

ServerCheck: TypeAlias = Callable[[str, Caller], Awaitable[None]]
"""Gets a new connection and its address before any call; raises OSError to refuse the server."""


class RunningElsewhere(ConnectionRefusedError):
    """The server knows this host as alive at another address."""


class _HandshakeTimeout(ConnectionRefusedError):
    """The server has accepted the connection, but not answered the handshake."""


class ConnectionPool:
    """The connections of one agent, which identifies itself with ``handshake``."""

    def __init__(
        self,
        network: Network,
        clock: Clock,
        handshake: Handshake,
        refusals: Rejections,
        preface: bytes = PREFACE,
        *,
        on_other_cluster: Callable[[], None] = lambda: None,
        on_refused_key: Callable[[], None] = lambda: None,
        failures: PathFailures | None = None,
        check: ServerCheck | None = None,
    ) -> None:
        """``on_other_cluster`` is called when an address turns out to belong to another cluster.

        ``on_refused_key`` is called when a server does not admit this agent's key.
        """
        self._check = check
        self._on_refused_key = on_refused_key
        self._on_other_cluster = on_other_cluster
        self._failures = failures or PathFailures(clock.now)
        self._preface = preface
        self._network = network
        self._clock = clock
        self._handshake = handshake
        self._refusals = refusals
        self._callers: dict[str, Caller] = {}
        self._results = ResultMemory()
        self._retired: list[Caller] = []
        self._opening: dict[str, asyncio.Task[Caller]] = {}
        self._watches: dict[Caller, asyncio.Task[None]] = {}
        """The liveness monitor of each connection with pending calls."""
        self._newest = ("", 0.0)
        """The address that was connected to last, and when."""
        self._unreachable = LogThrottle(UNREACHABLE_LOG_PERIOD)
        self._renewals: ConnectionPool | None = None
        """Second connections, so that no session expires behind large values on a slow link."""

    @property
    def has_new_connection(self) -> bool:
        """Whether a server has just proved to be alive, so that gossip will soon list it."""
        address, opened_at = self._newest
        caller = self._callers.get(address)
        is_recent = self._clock.now() < opened_at + REFUTATION_TIME
        return is_recent and caller is not None and caller.is_open

    async def call(self, address: str, call: Call) -> Outcome:
        """Call the server at ``address`` (``host:port``).

        Raises:
            OSError: it is unreachable, or the handshake failed; nothing was sent.
            RegistryError: see :meth:`Caller.call`.
        """
        caller = await self.connected(address)
        if caller.is_congested and isinstance(plain_call(call), Renew):
            self._renewals = self._renewals or ConnectionPool(
                self._network,
                self._clock,
                self._handshake,
                self._refusals,
                self._preface,
                check=self._check,
            )
            with suppress(OSError):  # the first connection still works
                caller = await self._renewals.connected(address)
        if caller not in self._watches:
            self._watch(address, caller)
        return await caller.call(call)

    def begin(self, address: str, call: Call) -> asyncio.Future[Any] | None:
        """:meth:`call` without a task: a future of the :data:`Outcome`, not to be cancelled.

        Returns ``None`` and sends nothing if not connected. Raises as :meth:`Caller.begin` does.
        """
        caller = self.open_caller(address)
        return None if caller is None else caller.begin(call)[1]

    def open_caller(self, address: str) -> Caller | None:
        """The connection to ``address``, if a call can be sent on it now."""
        caller = self._callers.get(address)
        if caller is None or not caller.is_open or caller.is_retired:
            return None
        if caller not in self._watches:
            self._watch(address, caller)
        return caller

    def _watch(self, address: str, caller: Caller) -> None:
        watching = self._monitor(address, caller)
        self._watches[caller] = asyncio.get_running_loop().create_task(watching)

    async def _monitor(self, address: str, caller: Caller) -> None:
        """Close the connection if the server stops responding while calls are pending.

        A frozen or partitioned host does not close its connections.
        """
        reads_received = -1
        while caller.has_pending_calls and not caller.lost:
            if caller.reads_received == reads_received:
                caller.ping()
                await self._clock.sleep(PING_TIMEOUT)
                if caller.reads_received == reads_received and not caller.lost:
                    log.warning("server stopped responding", server=address)
                    caller.abort()
                    break
            reads_received = caller.reads_received
            await self._clock.sleep(PING_AFTER)
        del self._watches[caller]  # at once: the next call needs another one

    async def connected(self, address: str) -> Caller:
        """The connection to ``address``; raises OSError if connecting or the handshake fails."""
        caller = self._callers.get(address)
        if caller is not None and caller.is_open and not caller.is_retired:
            return caller
        try:
            return await shield(self._connecting(address))
        except TimeoutError, _HandshakeTimeout:
            if caller is None or not caller.is_open:
                raise
            return caller  # retired, but it works while the server is too busy for a handshake

    async def is_slow_to_connect(self, address: str) -> bool:
        """Whether connecting takes longer than the head start. It then goes on in the background.

        Raises:
            OSError: connecting has failed.
        """
        if (caller := self._callers.get(address)) is None or not caller.is_open:
            opening = self._connecting(address)
            with suppress(TimeoutError):
                async with self._clock.timeout(CONNECT_HEAD_START):
                    await asyncio.wait([opening])
            if not opening.done():
                return True
            opening.result()
        return False

    def _connecting(self, address: str) -> asyncio.Task[Caller]:
        opening = self._opening.get(address)
        if opening is None:
            opening = asyncio.get_running_loop().create_task(self._open(address))
            self._opening[address] = opening
            opening.add_done_callback(partial(self._opened, address))
        return opening

    def log_unreachable(self, address: str, error: OSError) -> None:
        """Log a failure to connect; repeated ones are counted in a later line."""
        cause = error_text.reason(error)
        if count := self._unreachable.due((address, cause), self._clock.now()):
            log.warning("server not reached", server=address, error=cause, count=count)

    def _opened(self, address: str, opening: asyncio.Task[Caller]) -> None:
        self._opening.pop(address, None)
        if opening.cancelled():
            return
        error = opening.exception()  # also marks it retrieved, in case the waiter was cancelled
        if error is None:
            self._failures.forget(_host_and_port(address))
        elif isinstance(error, OSError):
            is_stalled = isinstance(error, NoAnswer | _HandshakeTimeout)
            cause = error_text.reason(error)
            self._failures.note(_host_and_port(address), cause, is_stalled=is_stalled)

    async def _open(self, address: str) -> Caller:
        _, caller = await self._network.connect_stream(
            lambda: Caller(self._handshake, self._preface, self._results),
            *_host_and_port(address),
            timeout=CONNECT_TIMEOUT,
        )
        await self._clock.wait(caller.settled, until=self._clock.now() + CONNECT_TIMEOUT)
        if not caller.handshake_done:
            caller.abort()
            refusal = caller.refusal
            reason, detail = (
                (Reason.SILENT, "handshake timed out")
                if refusal is None
                else (refusal.reason, str(refusal))
            )
            self._refusals.report("rpc handshake failed", address, reason, detail)
            if reason is Reason.CLUSTER:
                self._on_other_cluster()
            if REFUSED_KEY in detail:
                self._on_refused_key()
            if ALREADY_RUNNING in detail:  # a handshake's refusal has no error code
                raise RunningElsewhere(detail)
            raise ConnectionRefusedError(detail) if refusal else _HandshakeTimeout(detail)
        self._refusals.forget(address)
        if self._check is not None:
            try:
                await self._check(address, caller)
            except BaseException:
                caller.abort()
                raise
        earlier = (*self._retired, self._callers.get(address))
        self._retired = [each for each in earlier if each is not None and each.is_open]
        self._callers[address] = caller
        self._newest = (address, self._clock.now())
        return caller

    async def close(self) -> None:
        """Close every connection."""
        await cancel_and_wait(*self._opening.values(), *self._watches.values())
        for caller in (*self._callers.values(), *self._retired):
            caller.abort()
        self._callers.clear()
        if self._renewals is not None:
            await self._renewals.close()


def _host_and_port(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)
