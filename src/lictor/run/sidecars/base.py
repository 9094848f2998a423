"""What all sidecars of ``lictor run`` share, and the one that the node proxy serves."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, override

from lictor.connect.proxycfg.registrations import OWN_PROXY
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.proxycfg.watcher import ConfigWatcher
from lictor.run.agent import AgentLink
from lictor.run.definition import Definition
from lictor.run.options import RunFailed, RunPlan
from lictor.run.registration import send_definition
from lictor.run.sockets import is_listening
from lictor.run.upstreams import Upstreams
from lictor.run.waiting import Deadline
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait

SETTLE_TIME: Final = 1.0
"""Seconds for other proxies to learn of an instance or an intention that we have just seen."""
UPDATE_TIME: Final = 0.25
"""Seconds for the node proxy to read a changed registration from its agent."""


class Sidecar:
    """What all kinds of sidecar have in common."""

    label = "the sidecar"
    _running: asyncio.Task[None]
    _on_end: Callable[[asyncio.Task[None]], None]

    def __init__(
        self,
        agent: AgentLink,
        runtime: Runtime,
        plan: RunPlan,
        definition: Definition,
        owned: set[int],
    ) -> None:
        """``owned`` gets the pids of its processes."""
        self._agent = agent
        self._runtime = runtime
        self._plan = plan
        self._definition = definition
        self._owned = owned
        self._stopping = asyncio.Event()
        self._is_suspended = False

    def start(self, on_end: Callable[[asyncio.Task[None]], None]) -> None:
        """Start serving. ``on_end`` gets the task of a sidecar that has stopped for good."""

        def ended(task: asyncio.Task[None]) -> None:
            if not self._is_suspended or task.cancelled() or task.exception():
                on_end(task)

        self._on_end, self._stopping = on_end, asyncio.Event()
        self._running = asyncio.ensure_future(self.run(self._stopping))
        self._running.add_done_callback(ended)

    async def stop(self) -> None:
        """Drain, and wait for the end."""
        self._stopping.set()
        await asyncio.wait([self._running])

    async def dials(self, program: Address) -> bool:
        """Whether the sidecar has applied the source address of ``program``."""
        raise NotImplementedError

    def send_callers_away(self) -> None:
        """Ask HTTP/2 callers to reconnect, until :meth:`resume`. Their proxies may see only TCP."""

    async def suspend(self) -> None:
        """Close all connections, and serve none until :meth:`resume`. Raises AgentError."""
        self._is_suspended = True
        self._stopping.set()
        await self._cut_off()
        await self.stop()

    async def resume(self, deadline: Deadline) -> None:
        """Undo :meth:`suspend`, if it was called. Raises RunFailed or AgentError."""
        if self._is_suspended:
            self._is_suspended = False
            await self.stop()
            self.start(self._on_end)
            await deadline.wait(self._listeners)

    async def _cut_off(self) -> None:
        """End the connections of a sidecar that is stopping, as soon as it can."""
        raise NotImplementedError

    async def run(self, stopping: asyncio.Event) -> None:
        """Serve until ``stopping`` is set, then drain. Raises RunFailed."""
        await stopping.wait()

    async def wait_until_ready(self, deadline: Deadline) -> None:
        """Wait for the listeners and the upstreams. Raises RunFailed."""
        # it sees what the other process sees
        feed = ConfigWatcher(
            self._agent.http,
            self._runtime.clock,
            self._runtime.rng,
            self._definition.proxy_id,
            lambda _: None,
            built_in=self._plan.data_plane != "envoy",
        )
        watching = asyncio.ensure_future(feed.run())
        try:
            await self._wait_for(feed, deadline)
        finally:
            await cancel_and_wait(watching)

    async def _wait_for(self, feed: ConfigWatcher, deadline: Deadline) -> None:
        upstreams = Upstreams(self._agent, self._plan.name, is_job=not self._definition.program)

        async def configuration() -> str:
            status = feed.status()
            if feed.snapshot is not None and (feed.settled or status.failing):
                return ""
            for path, why in status.denials.items():
                raise RunFailed(f"the token is too weak for the sidecar: {path}: {why}")
            return ": ".join(["the sidecar's configuration", *sorted({*status.failing.values()})])

        async def calls() -> str:
            assert feed.snapshot is not None
            return await upstreams.obstacle(feed.snapshot, is_outage=feed.status().stale > 0)

        await deadline.wait(configuration)
        if self._plan.wait_for_upstreams and await deadline.wait(calls):
            await self._runtime.clock.sleep(SETTLE_TIME)
        await deadline.wait(self._listeners)

    async def _listeners(self) -> str:
        addresses = filter(None, (self._definition.public, *self._definition.upstreams))
        closed = ", ".join(str(each) for each in addresses if not is_listening(each))
        return closed and f"{self.label} to listen on {closed}"


class NodeProxySidecar(Sidecar):
    """The host's node proxy, which serves each sidecar that has no proxy of its own."""

    label = "the node proxy"

    @override
    async def dials(self, program: Address) -> bool:
        await self._runtime.clock.sleep(UPDATE_TIME)  # it is another user's, and cannot be asked
        return True

    @override
    async def _cut_off(self) -> None:
        self._definition.sidecar["Meta"][OWN_PROXY] = "suspended"
        await self._register()

    @override
    async def resume(self, deadline: Deadline) -> None:
        if self._is_suspended:
            self._definition.sidecar["Meta"].pop(OWN_PROXY, None)
            await deadline.wait(self._register)
        await super().resume(deadline)

    async def _register(self) -> str:
        await send_definition(self._agent, self._definition)
        return ""
