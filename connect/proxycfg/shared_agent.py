"""One agent client for the watchers of many proxies, within a budget of connections.

Each blocking query holds a connection, and an agent allows one address 200. So identical requests
with the same token are sent once, and the watches that find no free connection poll instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol, TypeAlias

from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import shield

from .agent_api import FORBIDDEN, GRACE, AgentRefusal, AgentUnreachable, Credential, Query, Reply

MIN_CONNECTIONS: Final = 8
URGENT: Final = ("/v1/connect/intentions/", "/v1/health/", "/v1/lictor/health/")
"""The watches that get a connection first."""
URGENT_INTERVAL: Final = 1.0
INTERVAL: Final = 3.0
"""Seconds between the polls of a watch without a connection."""
ECONOMY_CONNECTIONS: Final = 3
"""While it economizes: this many for urgent requests, and as many for the others."""
ECONOMY_INTERVAL: Final = 15.0
"""Seconds between the polls of those others, which would delay a successor's first reads."""
NO_WAIT: Final = {"wait": "1ms"}

_Key: TypeAlias = tuple[str, str, tuple[tuple[str, str], ...]]


class TokenAgent(Protocol):
    """An agent client that can use another token than its own."""

    async def request(
        self,
        method: str,
        path: str,
        query: Query,
        *,
        body: bytes = b"",
        timeout: float,
        token: str = "",
    ) -> Reply:
        """See :class:`~.agent_api.Agent`."""


class TokenSource(Protocol):
    """The credential of one proxy."""

    def credential(self) -> Credential:
        """The credential to use now."""

    def refused(self) -> None:
        """Look for a newer token, because the agent has refused a request."""


@dataclass(slots=True)
class _Flight:
    task: asyncio.Task[Reply]
    waiters: int = 0


class SharedAgent:
    """Uses at most ``connections`` at once: a quarter for short requests, the rest for watches."""

    def __init__(self, agent: TokenAgent, clock: Clock, connections: int) -> None:
        self._agent = agent
        self._clock = clock
        self.max_short = connections // 4
        self._short = asyncio.Semaphore(self.max_short)
        self._max_blocking = connections - self.max_short
        self._blocking: dict[asyncio.Task[Reply], None] = {}
        self._economy: dict[bool, asyncio.Semaphore] = {}
        self._economy_ended = asyncio.Event()
        self._flights: dict[_Key, _Flight] = {}
        self._is_down, self._changes = False, 0
        self.on_outage: Callable[[AgentUnreachable | None], None] = lambda _: None
        """Called when the agent stops answering, and with ``None`` when it answers again."""

    def economize(self) -> None:
        """Poll over a few connections, and leave the budget to another process of this proxy."""
        self._economy = {each: asyncio.Semaphore(ECONOMY_CONNECTIONS) for each in (True, False)}
        self._economy_ended.clear()
        for query in self._blocking:
            query.cancel()

    def use_whole_budget(self) -> None:
        """Undo :meth:`economize`."""
        self._economy = {}
        self._economy_ended.set()

    async def request(
        self,
        client: ProxyAgent,
        token: str,
        method: str,
        path: str,
        query: Query,
        body: bytes,
        timeout: float,
    ) -> Reply:
        """Send a request of ``client``, or wait for the response to an identical one."""
        if method != "GET":
            return await self._send_short(client, token, method, path, query, body)
        key = (token, path, tuple(sorted(query.items())))
        flight = self._flights.get(key)
        if flight is None or flight.task.done():
            task = asyncio.ensure_future(self._get(client, token, path, query, timeout))
            flight = self._flights[key] = _Flight(task)
        flight.waiters += 1
        try:
            return await shield(flight.task)
        finally:
            flight.waiters -= 1
            if not flight.waiters:
                flight.task.cancel()
                if self._flights.get(key) is flight:
                    del self._flights[key]

    async def _get(
        self, client: ProxyAgent, token: str, path: str, query: Query, timeout: float
    ) -> Reply:
        send_short = partial(self._send_short, client, token, "GET", path)
        if "wait" not in query:
            return await send_short(query)
        is_urgent = path.startswith(URGENT)
        if not self._economy and len(self._blocking) < self._max_blocking // (
            1 if is_urgent else 2
        ):
            blocking = asyncio.ensure_future(self._send(token, "GET", path, query, b"", timeout))
            self._blocking[blocking] = None
            try:
                await asyncio.wait([blocking])
            finally:
                del self._blocking[blocking]
                blocking.cancel()
            if not blocking.cancelled():
                return blocking.result()
        if self._economy and not is_urgent:
            await self._clock.wait(self._economy_ended, until=self._clock.now() + ECONOMY_INTERVAL)
        else:
            await self._clock.sleep(URGENT_INTERVAL if is_urgent else INTERVAL)
        return await send_short({**query, **NO_WAIT})

    async def _send_short(
        self,
        client: ProxyAgent,
        token: str,
        method: str,
        path: str,
        query: Query,
        body: bytes = b"",
    ) -> Reply:
        economy = self._economy.get(path.startswith(URGENT)) or nullcontext()
        async with client.share(path), economy, self._short:
            return await self._send(token, method, path, query, body, GRACE)

    async def _send(
        self, token: str, method: str, path: str, query: Query, body: bytes, timeout: float
    ) -> Reply:
        changes = self._changes
        try:
            reply = await self._agent.request(
                method, path, query, body=body, timeout=timeout, token=token
            )
        except (AgentUnreachable, AgentRefusal) as failure:
            self._observe(changes, failure if isinstance(failure, AgentUnreachable) else None)
            raise
        self._observe(changes, None)
        return reply

    def _observe(self, changes: int, failure: AgentUnreachable | None) -> None:
        """Ignore a request from before the last change: an agent that stops still answers some."""
        if changes == self._changes and self._is_down != (failure is not None):
            self._is_down, self._changes = not self._is_down, changes + 1
            self.on_outage(failure)


class ProxyAgent:
    """The agent of one proxy."""

    def __init__(self, shared: SharedAgent, tokens: TokenSource) -> None:
        self._shared = shared
        self._share = asyncio.Semaphore(max(shared.max_short // 4, 1))
        self._intentions = asyncio.Semaphore(1)
        self._tokens = tokens

    def credential(self) -> Credential:
        """See :class:`~.agent_api.Authenticated`."""
        return self._tokens.credential()

    def share(self, path: str) -> asyncio.Semaphore:
        """Limits its short requests, so that slow ones delay neither others nor its intentions."""
        return self._intentions if path.startswith(URGENT[0]) else self._share

    async def request(
        self, method: str, path: str, query: Query, *, body: bytes = b"", timeout: float
    ) -> Reply:
        """See :class:`~.agent_api.Agent`. It is repeated if ACLs held back a replaced token."""
        token = self.credential().token
        try:
            reply = await self._shared.request(self, token, method, path, query, body, timeout)
        except AgentRefusal as refusal:
            if refusal.status != FORBIDDEN:
                raise
            self._tokens.refused()
            if self.credential().token == token:
                raise
        else:
            if not (method == "GET" and reply.is_filtered) or self.credential().token == token:
                return reply
        token = self.credential().token
        return await self._shared.request(self, token, method, path, query, body, timeout)
