"""Sends a client agent's RPCs: which server is tried first, and when another one is."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import chain
from typing import Final, cast

from lictor import phrases
from lictor.registry.errors import NoLeader, NoServers, RegistryError, Unavailable
from lictor.registry.limits.rate_limits import RateLimiter
from lictor.registry.model.server_tags import ServerInfo
from lictor.registry.rpc.admission import operation_of
from lictor.registry.rpc.codec import KINDS, raised
from lictor.registry.rpc.pool import ConnectionPool
from lictor.registry.rpc.protocol import (
    FORWARDABLE,
    Call,
    Failed,
    Forward,
    ForwardedCall,
    Operate,
    Read,
    Redirect,
    Renew,
    Returned,
    Write,
    is_repeatable,
    plain_call,
)
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import cancel_and_wait

from .outage import unreachable
from .server_connection import NO_SERVERS, RETRY_INTERVAL, ServerConnection
from .server_list import ServerList

LEADER_CALLS: Final = (Write, Renew, Operate)
"""Calls that only the leader executes."""

READER_PERIOD: Final = 0.1
"""Seconds for which one-off reads go to the same server without consulting the server list."""

RELAY_PERIOD: Final = 30.0
"""Seconds until an unreachable leader is tried directly again."""


def rpc_addresses(servers: Callable[[], Sequence[ServerInfo]]) -> list[str]:
    """The addresses of the servers that are alive now."""
    return [server.rpc_address for server in servers()]


class ServerFailover:
    """Tries the servers in turn, for up to ``hold`` seconds, and remembers the leader."""

    def __init__(
        self,
        clock: Clock,
        callers: ConnectionPool,
        rotation: ServerList,
        servers: Callable[[], Sequence[ServerInfo]],
        uplink: ServerConnection,
        limiter: RateLimiter,
        *,
        hold: float,
    ) -> None:
        self._clock = clock
        self._callers = callers
        self._rotation = rotation
        self._servers = servers
        self._uplink = uplink
        self._limiter = limiter
        self._hold = hold
        self._reader = ("", 0.0)
        """The server for one-off reads, and until when."""
        self._leader = ""
        """The server that executed the last leader-only call."""
        self._alive: tuple[tuple[ServerInfo, ...], list[str]] = ((), [])
        """The live servers at the last write, and their addresses."""
        self._relaying_until = 0.0
        """Until when calls are relayed to the leader through another server right away."""

    def servers_for(self, call: Call) -> list[str]:
        """The server addresses in the order to try them for ``call``."""
        addresses = self._rotation.order(rpc_addresses(self._servers))
        inner = plain_call(call)
        first = self._leader if isinstance(inner, LEADER_CALLS) else ""
        if isinstance(inner, Read) and inner.mode == "stale" and self._uplink.is_attached:
            first = self._uplink.address  # so that the answer's staleness is known
        if first in addresses:
            addresses.remove(first)
            addresses.insert(0, first)
        return addresses

    def reader(self, call: Call, now: float, *, stale: bool) -> str:
        """The server for the one-off read ``call``; empty if none is known."""
        address, until = self._reader
        if stale or now >= until:
            address = next(iter(self.servers_for(call)), "")
            if not stale:
                self._reader = (address, now + READER_PERIOD)
        return address

    def begin_at_leader(self, call: Call) -> asyncio.Future[object] | None:
        """Send ``call`` to the last known leader, if it is alive and connected."""
        if (servers := tuple(self._servers())) != self._alive[0]:
            self._alive = (servers, rpc_addresses(self._servers))
        if self._leader not in self._alive[1]:
            return None
        if self._limiter.enabled and not self._limiter.try_admit("write"):
            return None
        return self._callers.begin(self._leader, call)

    async def call_two(self, call: Read) -> tuple[str, Returned]:
        """:meth:`call` at two servers at once, so that one that hangs delays nothing."""
        count = min(2, len(self._servers())) or 1
        calls = [asyncio.ensure_future(self.call(call, skip=at)) for at in range(count)]
        try:
            for done in asyncio.as_completed(calls):
                with suppress(RegistryError):
                    return await done
            return calls[0].result()
        finally:
            await cancel_and_wait(*calls)

    async def call(self, call: Call, *, skip: int = 0) -> tuple[str, Returned]:
        """Execute ``call`` on some server; return its address and the result.

        The first ``skip`` servers are tried last.

        A write is retried only if it certainly had no effect.

        Raises:
            NoLeader: no server is known, or none could execute it in time.
            Overloaded: it is over this agent's rate limit.
            RegistryError: the server's error.
        """
        if self._limiter.enabled and not isinstance(call, Read):  # read() charges reads
            self._limiter.admit(operation_of(call))
        until = self._clock.now() + self._hold
        while True:
            addresses = self.servers_for(call)
            if not addresses:
                if not self._callers.has_new_connection:
                    raise NoServers(NO_SERVERS)
                await self._clock.sleep(RETRY_INTERVAL)
                continue
            found = await self._ask_each(addresses[skip:] + addresses[:skip], call)
            if found is not None:
                return found
            if self._clock.now() >= until:
                raise NoLeader(phrases.NO_LEADER)
            await self._clock.sleep(RETRY_INTERVAL)

    async def _ask_each(self, addresses: list[str], call: Call) -> tuple[str, Returned] | None:
        """Try ``call`` on each server once; ``None`` if none can execute it now.

        If one is unreachable, it may be the leader, so another is asked to relay the call. So is
        one that names a leader which is not among ``addresses``.

        Raises:
            NoLeader: no server was reached.
            RegistryError: a server's error.
        """
        unreached = relay = leader = ""
        is_reached = False
        is_cut_off = self._clock.now() < self._relaying_until
        may_pass = len(addresses) > 1 and isinstance(plain_call(call), LEADER_CALLS)
        slow: list[str] = []
        still_needed = (each for each in slow if each == leader or not is_reached)
        for address in chain(addresses, still_needed):
            outcome = None
            try:
                if may_pass and address not in slow and await self._is_slow(address):
                    slow.append(address)
                    continue
                outcome = await self._try(address, call)
                is_reached = True
            except OSError as error:
                unreached = unreachable(address, error)
            if isinstance(outcome, Returned):
                return address, outcome
            if outcome is None:
                is_cut_off = True
            elif outcome.leader:
                relay, leader = address, outcome.leader
                is_cut_off |= outcome.leader not in addresses  # gossip has not told of it yet
            if is_cut_off and relay and (relayed := await self._relay(relay, call)):
                return relay, relayed
        if not is_reached:
            raise NoLeader(unreached)  # Consul's clients do not wait either
        return None

    async def _is_slow(self, address: str) -> bool:
        """Whether other servers are tried while connecting to this one; raises as :meth:`_try`."""
        try:
            if not await self._callers.is_slow_to_connect(address):
                return False
        except OSError as error:
            self._callers.log_unreachable(address, error)
            self.failed(address)
            raise
        self.failed(address)
        return True

    async def _relay(self, address: str, call: Call) -> Returned | None:
        """Have a server relay ``call`` to a leader that is unreachable from here."""
        if not isinstance(plain_call(call), FORWARDABLE):
            return None
        datacenter = next((each.datacenter for each in self._servers()), "")
        try:
            outcome = await self._try(address, Forward(datacenter, cast(ForwardedCall, call)))
        except OSError:
            return None
        if not isinstance(outcome, Returned):
            return None
        self._relaying_until = self._clock.now() + RELAY_PERIOD
        return outcome

    async def _try(self, address: str, call: Call) -> Returned | Redirect | None:
        """Send ``call`` to one server; ``None`` if it stopped answering and a retry is safe.

        Raises:
            OSError: it could not be reached.
            RegistryError: its error, or the outcome of a write is unknown.
        """
        try:
            outcome = await self._callers.call(address, call)
        except OSError as error:
            self._callers.log_unreachable(address, error)
            self.failed(address)
            raise
        except Unavailable:
            self.failed(address)
            if not is_repeatable(call):
                raise  # it may have been executed
            return None
        if isinstance(outcome, Failed):
            raise self.error_of(address, outcome)
        if isinstance(outcome, Returned) and isinstance(plain_call(call), LEADER_CALLS):
            self._leader = address
        return outcome

    def error_of(self, address: str, outcome: Failed) -> Exception:
        """The error of the server at ``address``. One without a leader is tried last from now."""
        if KINDS.get(outcome.kind) is NoLeader:
            self._try_last(address)
        return raised(outcome)

    def failed(self, address: str) -> None:
        """Move the server at ``address`` to the end of the list."""
        self._try_last(address)
        if address == self._leader:
            self._leader = ""

    def _try_last(self, address: str) -> None:
        self._rotation.failed(address)
        self._reader = ("", 0.0)
