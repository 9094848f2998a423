"""The three kinds of sidecar: the built-in proxy in this process, Envoy, and the node proxy."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from msgspec.structs import replace
from typing_extensions import override

from lictor.client.core.registration import REGISTER
from lictor.connect.proxy.parent.supervisor import Process
from lictor.connect.proxycfg.registrations import OWN_PROXY
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.proxycfg.watcher import ConfigWatcher
from lictor.connect.sidecar.access_log import AccessLogger
from lictor.connect.sidecar.admin import serve_admin
from lictor.connect.sidecar.sidecar import KILL_AFTER, Proxy, log_agent_status
from lictor.connect.sidecar.workers import Workers
from lictor.process.interpreter import python_command
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .agent import AgentLink
from .credentials import agent_variables
from .definition import Definition
from .envoy_probes import envoy_probes
from .options import RunFailed, RunPlan
from .processes import Child
from .sockets import is_listening
from .upstreams import Upstreams
from .waiting import Deadline

SIGNAL_GAP: Final = 0.5
"""Seconds between two signals that must not merge."""
SETTLE_TIME: Final = 1.0
"""Seconds for other proxies to learn of an instance or an intention that we have just seen."""
LICTOR: Final = (*python_command(), "-m", "lictor.cli.main")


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
        await self._agent.request("PUT", REGISTER, body=self._definition.body())
        return ""


class EnvoySidecar(Sidecar):
    """``lictor connect envoy``, as a child."""

    label = "Envoy"
    _envoy: Child

    @override
    async def run(self, stopping: asyncio.Event) -> None:
        async with envoy_probes(self._plan.proxy.admin) as admin:
            await self._run_envoy(stopping, admin)

    async def _run_envoy(self, stopping: asyncio.Event, admin: Address) -> None:
        plan, flags = self._plan, (f"-proxy-id={self._definition.proxy_id}", f"-admin-bind={admin}")
        envoy = self._envoy = Child(
            [*LICTOR, "connect", "envoy", *flags, *plan.envoy_flags],
            agent_variables(self._agent.address.settings),
            self._owned,
            grace=plan.proxy.drain_timeout + KILL_AFTER,
            is_program=False,
        )
        envoy.exited.add_done_callback(lambda _: stopping.set())
        try:
            await stopping.wait()
            if envoy.exited.done():
                raise RunFailed(f"Envoy ended with status {envoy.exited.result()}")
        finally:
            await envoy.stop()

    @override
    def send_callers_away(self) -> None:
        from lictor.connect.envoy.parent import LEAVE

        self._envoy.send(LEAVE)

    @override
    async def resume(self, deadline: Deadline) -> None:
        from lictor.connect.envoy.parent import RETURN

        self._envoy.send(RETURN)
        await super().resume(deadline)

    @override
    async def _cut_off(self) -> None:
        await self._runtime.clock.sleep(SIGNAL_GAP)
        self._envoy.send(signal.SIGTERM)  # the second one ends its drain

    @override
    async def _listeners(self) -> str:
        closed = await super()._listeners()
        return closed and f"{closed} (it must reach the agent at -grpc-addr, with https:// for TLS)"


class BuiltinSidecar(Sidecar):
    """The built-in proxy. This process is the parent of its workers."""

    _proxy: Proxy | None = None
    _workers: Workers | None = None

    @override
    async def run(self, stopping: asyncio.Event) -> None:
        plan = replace(self._plan.proxy, proxy=self._definition.proxy_id)
        self._workers = self._workers or Workers(plan.workers, grace=plan.drain_timeout + 1.0)
        workers, exits = self._workers, TaskSet()

        async def start(
            talk: asyncio.Protocol, *, number: int
        ) -> tuple[Process, asyncio.WriteTransport]:
            process, link = await workers.start(talk, number=number)
            with suppress(ProcessLookupError):  # the supervisor replaces it
                os.setpgid(process.pid, 0)  # out of the reach of Ctrl-C
            exits.start(self._own(process))
            return process, link

        with closing(AccessLogger(self._runtime.clock, plan.access_log)) as logger:
            proxy = Proxy(
                self._agent.http, self._runtime, plan, start, logger, on_status=log_agent_status
            )
            admin = None
            if plan.admin:
                admin = await serve_admin(plan.admin, proxy.feed, proxy.supervisor)
            self._proxy = proxy
            try:
                await proxy.run(stopping)
            finally:
                self._proxy = None
                if admin is not None:
                    admin.close()

    @override
    async def _cut_off(self) -> None:
        if self._proxy is not None:
            self._proxy.supervisor.drain(0.0)

    async def _own(self, process: Process) -> None:
        self._owned.add(process.pid)
        await process.wait()
        self._owned.discard(process.pid)

    @override
    async def wait_until_ready(self, deadline: Deadline) -> None:
        async def started() -> str:
            return "" if self._proxy else self.label

        await deadline.wait(started)
        assert self._proxy is not None
        await self._wait_for(self._proxy.feed, deadline)

    @override
    async def _listeners(self) -> str:
        if self._proxy is None:
            return self.label
        supervisor, version = self._proxy.supervisor, self._proxy.feed.status().version
        workers = supervisor.configured.values()
        if supervisor.ready and all(each.version >= version for each in workers):
            return await super()._listeners()
        return ": ".join([self.label, *sorted({it for w in workers for it in w.failing.values()})])


SIDECARS: Final[dict[str, type[Sidecar]]] = {
    "builtin": BuiltinSidecar,
    "envoy": EnvoySidecar,
    "node-proxy": NodeProxySidecar,
}
