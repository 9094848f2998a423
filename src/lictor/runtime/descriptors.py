"""The file descriptor budget: connections cannot use up the descriptors that storage needs.

The limit of open files bounds a descriptor's number, and the kernel hands out the lowest free one.
So nothing is counted: each :class:`Priority` may only hold numbers below its ceiling, and the
highest ones stay free for files. The limit is read anew each time, as ``prlimit`` may change it.
"""

from __future__ import annotations

import asyncio
import errno
import os
import resource
from collections.abc import Callable
from enum import IntEnum
from typing import Final, cast, override
from weakref import WeakKeyDictionary

import structlog

from .interfaces import Clock, Listener, Network

log = structlog.get_logger("agent")


MIN_RESERVE: Final = 4
MAX_RESERVE: Final = 64
RESERVE_SHARE: Final = 12
"""Each priority leaves the limit divided by this to the next higher one, within those bounds."""

CHECK_INTERVAL: Final = 0.5
"""Seconds between two checks for a lowered limit, while there are connections."""

WARNING_INTERVAL: Final = 10.0
"""Minimum seconds between two warnings."""


class Priority(IntEnum):
    """Who holds a connection. The value is the number of reserves that it must leave free."""

    RAFT = 1
    GOSSIP = 2
    RPC = 3
    CLIENT = 4
    """HTTP, HTTPS, DNS and gRPC."""


def ceiling(limit: int, priority: Priority) -> int:
    """The lowest descriptor number that ``priority`` may not hold under ``limit``."""
    return limit - priority * min(max(limit // RESERVE_SHARE, MIN_RESERVE), MAX_RESERVE)


def open_file_limit() -> int:
    """The process's current soft limit."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 1 << 31 if soft == resource.RLIM_INFINITY else soft


def _number(transport: asyncio.BaseTransport) -> int:
    """The descriptor of ``transport``; -1 if it is closed or simulated."""
    socket = transport.get_extra_info("socket")
    return -1 if socket is None else int(socket.fileno())


class DescriptorBudget:
    """Decides which connections of one agent may stay open."""

    def __init__(self, clock: Clock, limit: Callable[[], int] = open_file_limit) -> None:
        self._clock = clock
        self._limit = limit
        self._admitted: WeakKeyDictionary[asyncio.Transport, Priority] = WeakKeyDictionary()
        self._checked_limit = 0
        self._is_checking = False
        self._next_warning = clock.now()
        self.closed = 0
        """Connections closed for lack of descriptors."""

    def network(self, network: Network, priority: Priority) -> Network:
        """``network``, with its connections held to ``priority``."""
        return _BudgetedNetwork(network, self, priority)

    def allows(self, transport: asyncio.BaseTransport, priority: Priority) -> bool:
        """Whether ``priority`` may hold the descriptor of ``transport``."""
        number = _number(transport)
        return number < 0 or number < ceiling(self._limit(), priority)

    def admit(self, transport: asyncio.Transport, priority: Priority) -> bool:
        """Whether ``transport`` may stay open; if not, it is aborted.

        It is also aborted later, if the limit is lowered so that it lies in a reserve.
        """
        number = _number(transport)
        if number < 0:
            return True
        limit = self._limit()
        if number >= ceiling(limit, priority):
            self._abort(transport, priority, limit)
            return False
        self._admitted[transport] = priority
        self._checked_limit = max(self._checked_limit, limit)
        self._schedule_check()
        return True

    def _schedule_check(self) -> None:
        if self._admitted and not self._is_checking:
            self._is_checking = True
            asyncio.get_running_loop().call_later(CHECK_INTERVAL, self._check)

    def _check(self) -> None:
        """Free the reserves of a changed limit. A number beyond the limit is of use to no one."""
        self._is_checking = False
        limit = self._limit()
        if limit != self._checked_limit:
            self._checked_limit = limit
            for transport, priority in list(self._admitted.items()):
                if transport.is_closing():
                    continue
                if max(0, ceiling(limit, priority)) <= _number(transport) < limit:
                    self._abort(transport, priority, limit)
        self._schedule_check()

    def _abort(self, transport: asyncio.Transport, priority: Priority, limit: int) -> None:
        transport.abort()
        self.closed += 1
        if (now := self._clock.now()) >= self._next_warning:
            self._next_warning = now + WARNING_INTERVAL
            log.warning(
                "connection closed: too many open files",
                kind=priority.name.lower(),
                limit=limit,
                total=self.closed,
            )


class _Admission(asyncio.Protocol):
    """Hands an accepted connection to its protocol, if the budget admits it."""

    def __init__(
        self,
        factory: Callable[[], asyncio.BaseProtocol],
        budget: DescriptorBudget,
        priority: Priority,
    ) -> None:
        self._factory = factory
        self._budget = budget
        self._priority = priority

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        if self._budget.admit(cast("asyncio.Transport", transport), self._priority):
            protocol = self._factory()
            transport.set_protocol(protocol)
            protocol.connection_made(transport)


class _BudgetedNetwork:
    """Outbound connections get the next higher priority: inbound ones must not starve them."""

    def __init__(self, network: Network, budget: DescriptorBudget, priority: Priority) -> None:
        self._network = network
        self._budget = budget
        self._priority = priority
        self.serve_datagrams = network.serve_datagrams

    async def serve_stream(
        self,
        factory: Callable[[], asyncio.BaseProtocol],
        host: str,
        port: int,
        *,
        backlog: int = 1024,
    ) -> Listener:
        return await self._network.serve_stream(
            lambda: _Admission(factory, self._budget, self._priority), host, port, backlog=backlog
        )

    async def connect_stream[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, timeout: float
    ) -> tuple[asyncio.Transport, ProtocolT]:
        connected = await self._network.connect_stream(factory, host, port, timeout=timeout)
        self._admit_outbound(connected[0])
        return connected

    async def connect_datagrams[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int
    ) -> tuple[asyncio.DatagramTransport, ProtocolT]:
        connected = await self._network.connect_datagrams(factory, host, port)
        self._admit_outbound(connected[0])
        return connected

    def _admit_outbound(self, transport: asyncio.BaseTransport) -> None:
        priority = Priority(max(Priority.RAFT, self._priority - 1))
        if not self._budget.admit(cast("asyncio.Transport", transport), priority):
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
