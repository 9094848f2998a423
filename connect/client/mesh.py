"""A Connect-native service: dials upstreams and accepts connections without a proxy."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Final, Self

import aiohttp
import msgspec
import structlog

from lictor.connect.proxy.parent.flow_reporter import report_flows, report_once
from lictor.connect.proxycfg.agent_api import Agent, AgentFailure
from lictor.connect.proxycfg.snapshot import Bounds
from lictor.connect.proxycfg.watcher import FAIL_CLOSED_AFTER, Status
from lictor.runtime.interfaces import Runtime
from lictor.runtime.system import system_runtime
from lictor.runtime.tasks import cancel_and_wait
from lictor.runtime.tls_context import HTTP1, client_context

from .agent import HTTPAgent
from .dialer import Dialer
from .errors import MeshFailure
from .listener import MeshListener
from .state import MeshState

log = structlog.get_logger("mesh")

STARTUP_TIMEOUT: Final = 10.0
"""Seconds to wait for the first leaf certificate and roots."""


class Mesh(Dialer, MeshListener):
    """The mesh membership of ``service`` through ``agent``, as an async context manager.

    ``bounds`` limit the duration and number of handshakes. If the agent has not confirmed the
    intentions for ``fail_closed_after`` seconds (0: never), new connections are denied.
    """

    def __init__(
        self,
        agent: Agent,
        service: str,
        *,
        runtime: Runtime,
        bounds: Bounds | None = None,
        fail_closed_after: float = FAIL_CLOSED_AFTER,
    ) -> None:
        state = MeshState(
            agent,
            service,
            runtime,
            bounds=bounds or Bounds(),
            fail_closed_after=fail_closed_after,
        )
        Dialer.__init__(self, state)
        MeshListener.__init__(self, state)
        self.runtime = runtime
        self._agent = agent
        self._tasks: list[asyncio.Task[None]] = []
        self._endings = AsyncExitStack()

    async def __aenter__(self) -> Self:
        """Start watching the agent and wait for our identity.

        Raises:
            NotReady: it did not arrive within ten seconds.
        """
        clock = self._state.runtime.clock
        reporting = report_flows(self._agent, clock, self.flows)
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(self._state.run()), loop.create_task(reporting)]
        self._endings.push_async_callback(self._stop)
        try:
            await self._state.ready(clock.now() + STARTUP_TIMEOUT)
        except BaseException:
            await self._endings.aclose()
            raise
        self._endings.push_async_callback(report_once, self._agent, self.flows)
        self._endings.push_async_callback(self.take_no_more)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._endings.aclose()

    async def _stop(self) -> None:
        await cancel_and_wait(*self._tasks)

    async def register(self, port: int, *, address: str = "") -> None:
        """Register as a Connect-native service at ``port`` of ``address`` (default: the node's).

        It is deregistered when the block ends. For checks, tags or metadata, use a service
        definition with ``Connect { Native = true }`` instead.

        Raises:
            MeshFailure: the agent refused, or did not answer.
        """
        id_ = f"{self._state.service}-native-{port}"
        definition = {
            "ID": id_,
            "Name": self._state.service,
            "Address": address,
            "Port": port,
            "Connect": {"Native": True},
        }
        await self._put("/v1/agent/service/register", msgspec.json.encode(definition))
        self.on_close(partial(self._deregister, id_))

    async def _deregister(self, id_: str) -> None:
        try:
            await self._put(f"/v1/agent/service/deregister/{id_}")
        except MeshFailure as error:
            log.warning("deregistration failed", service=id_, error=str(error))

    async def _put(self, path: str, body: bytes = b"") -> None:
        try:
            await self._agent.request("PUT", path, {}, body=body, timeout=STARTUP_TIMEOUT)
        except AgentFailure as failure:
            raise MeshFailure(f"{path}: {failure}") from failure

    def on_close(self, end: Callable[[], Awaitable[None]]) -> None:
        """Await ``end`` when the block ends, before the listeners close; last added runs first."""
        self._endings.push_async_callback(end)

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
    service: str, agent: str = "http://127.0.0.1:8500", *, token: str = ""
) -> AsyncIterator[Mesh]:
    """Join the mesh as ``service`` through the ``agent`` at that URL.

    ``token`` needs ``service:write`` on the service.

    Raises:
        NotReady: the agent did not supply our identity within ten seconds.
    """
    connector = aiohttp.TCPConnector(limit=0, ssl=client_context(protocols=HTTP1))
    async with (
        aiohttp.ClientSession(connector=connector) as session,
        Mesh(HTTPAgent(session, agent, token=token), service, runtime=system_runtime()) as mesh,
    ):
        yield mesh
