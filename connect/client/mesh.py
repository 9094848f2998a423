"""A Connect-native service: dials upstreams and accepts connections without a proxy."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final, Self

import aiohttp
import msgspec

from lictor.client import AsyncClient, ClientError
from lictor.client.core.registration import CheckLike, KeptRegistration, service_definition
from lictor.client.holder_file import HolderFile
from lictor.client.http.aio import AsyncHTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.client.options import USER_AGENT
from lictor.client.tasks import TaskDriver
from lictor.connect.proxy.parent.flow_reporter import report_flows, report_once
from lictor.connect.proxycfg.agent_api import Agent, credential_of
from lictor.connect.proxycfg.credential_grace import CREDENTIAL_GRACE
from lictor.connect.proxycfg.snapshot import Bounds
from lictor.connect.proxycfg.watcher import Status
from lictor.runtime.interfaces import Runtime
from lictor.runtime.system import system_runtime
from lictor.runtime.tasks import cancel_and_wait
from lictor.runtime.tls_context import HTTP1, client_context

from .agent import AgentTransport, ClientAgent, HTTPAgent
from .dialer import Dialer
from .errors import MeshFailure
from .listener import MeshListener
from .state import MeshState

STARTUP_TIMEOUT: Final = 10.0
"""Seconds to wait for the first leaf certificate and roots."""


class Membership(msgspec.Struct, frozen=True):
    """The arguments of a :class:`Mesh`, with which another process joins as the same service."""

    settings: ConnectionSettings
    prefix: str
    uses_proxy: bool
    service: str
    bounds: Bounds
    fail_closed_after: float | None
    credential_grace: float


class Mesh(Dialer, MeshListener):
    """The mesh membership of ``service`` through ``agent``, as an async context manager.

    ``bounds`` limit the duration and number of handshakes. If the agent has not confirmed the
    intentions for ``fail_closed_after`` seconds (0: never), inbound traffic is denied. By
    default that is an hour, and an outage of the servers does not count. All mesh traffic ends
    once the token or a certificate has been rejected for ``credential_grace`` seconds.
    """

    def __init__(
        self,
        agent: Agent,
        service: str,
        *,
        runtime: Runtime,
        bounds: Bounds | None = None,
        fail_closed_after: float | None = None,
        credential_grace: float = CREDENTIAL_GRACE,
    ) -> None:
        if not 0 <= credential_grace < math.inf:
            raise ValueError("credential_grace must be a finite number of seconds, at least 0")
        state = MeshState(
            agent,
            service,
            runtime,
            bounds=bounds or Bounds(),
            fail_closed_after=fail_closed_after,
            credential_grace=credential_grace,
        )
        Dialer.__init__(self, state)
        MeshListener.__init__(self, state)
        self.runtime = runtime
        self._agent = agent
        self._fail_closed_after = fail_closed_after
        self._credential_grace = credential_grace
        self._client = TaskDriver(
            AgentTransport(agent), STARTUP_TIMEOUT, token=lambda: credential_of(agent).token
        )
        self._registrations: dict[str, AsyncExitStack] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._endings = AsyncExitStack()

    async def __aenter__(self) -> Self:
        """Start watching the agent and wait for our identity.

        Raises:
            NotReady: the token is denied, or it did not arrive within ten seconds.
        """
        clock = self._state.runtime.clock
        reporting = report_flows(self._agent, clock, self.flows)
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(self._state.run()), loop.create_task(reporting)]
        self._endings.push_async_callback(self._stop)
        try:
            await self._state.ready(clock.now() + STARTUP_TIMEOUT)
        except BaseException:
            await _complete(self._endings.aclose())
            raise
        self._endings.push_async_callback(report_once, self._agent, self.flows)
        self._endings.push_async_callback(self.take_no_more)
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._registrations:
            self.on_close(self.drain.wait_for_callers)
        for held in self._registrations.values():  # first, so that callers turn away
            self.on_close(held.aclose)
        self._registrations.clear()
        await _complete(self._endings.aclose())

    async def _stop(self) -> None:
        await cancel_and_wait(*self._tasks)

    async def register(
        self,
        port: int,
        *,
        address: str = "",
        service_id: str = "",
        ttl: float | None = None,
        checks: Sequence[CheckLike] = (),
        tags: Sequence[str] = (),
        meta: Mapping[str, str] | None = None,
    ) -> None:
        """Register as a Connect-native service at ``port`` of ``address`` (default: the node's).

        It is registered again if the agent forgets it, and deregistered when the block ends. With
        ``ttl`` it has a check that is kept passing, and fails that many seconds after the process
        dies or its event loop blocks. The agent runs the ``checks``. The default ``service_id``
        tells apart the instances on one node.

        Raises:
            MeshFailure: the agent refused, or did not answer.
            ValueError: an argument is invalid.
        """
        name = self._state.service
        service_id = service_id or "-".join(filter(None, (name, "native", address, str(port))))
        definition = service_definition(
            name,
            port=port,
            address=address,
            service_id=service_id,
            tags=tags,
            meta=meta,
            checks=checks,
        )
        agent = self._agent  # programs that share a port share the instance
        holders = HolderFile(agent.url, service_id) if isinstance(agent, ClientAgent) else None
        kept = KeptRegistration(
            definition | {"Connect": {"Native": True}}, ttl=ttl, holders=holders
        )
        if earlier := self._registrations.pop(service_id, None):  # it would restore its definition
            await earlier.aclose()
        held = AsyncExitStack()
        try:
            await held.enter_async_context(self._client.hold(kept))
        except ClientError as error:
            raise MeshFailure(f"registration of {name}: {error}") from error
        self._registrations[service_id] = held

    def on_close(self, end: Callable[[], Awaitable[None]]) -> None:
        """Await ``end`` when the block ends, before the listeners close; last added runs first."""
        self._endings.push_async_callback(end)

    def membership(self) -> Membership:
        """What :func:`rejoin` needs. Raises TypeError if only this process can reach the agent."""
        if not isinstance(self._agent, ClientAgent):
            raise TypeError("workers need a mesh from join(), whose agent they can reach too")
        return Membership(
            *self._agent.route(),
            self._state.service,
            self._state.bounds,
            self._fail_closed_after,
            self._credential_grace,
        )

    @property
    def identity(self) -> str:
        """Our SPIFFE ID.

        Raises:
            NotReady: it is not known yet.
        """
        return self._state.snapshot.leaf.uri

    def status(self) -> Status:
        """The state of the agent watches, for readiness checks."""
        return self._state.status()


@asynccontextmanager
async def join(
    service: str,
    agent: str | AsyncClient | None = None,
    *,
    token: str = "",
    credential_grace: float = CREDENTIAL_GRACE,
) -> AsyncIterator[Mesh]:
    """Join the mesh as ``service``; the token needs ``service:write`` on it.

    ``agent`` is the agent's URL, or a client with its own token and TLS settings, which stays
    open. By default the ``LICTOR_*`` and ``CONSUL_*`` variables say how to reach it. Their token
    and TLS files are followed. ``credential_grace`` is as for :class:`Mesh`.

    Raises:
        NotReady: the token is denied, or the agent did not supply our identity within ten seconds.
        BadConnectionSettings: the address, a token file or a certificate is invalid.
    """
    stack = AsyncExitStack()
    try:
        reached: Agent
        if isinstance(agent, str) and agent.startswith("unix://"):
            settings = ConnectionSettings(address=agent, token=token)
            http = AsyncHTTPClient(settings, user_agent=USER_AGENT)
            stack.push_async_callback(http.close)
            reached = ClientAgent(http)
        elif isinstance(agent, str):
            connector = aiohttp.TCPConnector(limit=0, ssl=client_context(protocols=HTTP1))
            session = await stack.enter_async_context(aiohttp.ClientSession(connector=connector))
            reached = HTTPAgent(session, agent, token=token)
        elif agent is None:
            client = await stack.enter_async_context(AsyncClient(token=token or None))
            reached = ClientAgent(client.http)
        elif token:
            raise ValueError("a client has its own token")
        else:
            reached = ClientAgent(agent.http)
        mesh = Mesh(reached, service, runtime=system_runtime(), credential_grace=credential_grace)
        yield await stack.enter_async_context(mesh)
    finally:
        await _complete(stack.aclose())


@asynccontextmanager
async def rejoin(membership: Membership) -> AsyncIterator[Mesh]:
    """Join as the process did that gave ``membership``. Raises as :func:`join`."""
    http = AsyncHTTPClient(membership.settings, user_agent=USER_AGENT)
    if not membership.uses_proxy:
        http.endpoint.proxy = None
    try:
        async with Mesh(
            ClientAgent(http, membership.prefix),
            membership.service,
            runtime=system_runtime(),
            bounds=membership.bounds,
            fail_closed_after=membership.fail_closed_after,
            credential_grace=membership.credential_grace,
        ) as mesh:
            yield mesh
    finally:
        await http.close()


async def _complete(cleanup: Awaitable[object]) -> None:
    """Await ``cleanup`` in its own task. A cancellation of the caller is raised after its end."""
    task = asyncio.ensure_future(cleanup)
    cancelled: asyncio.CancelledError | None = None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancelled = error
    task.result()
    if cancelled is not None:
        raise cancelled
