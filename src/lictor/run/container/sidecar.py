"""Runs the proxy, the resolver and the instance, until the container's network is gone."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

import msgspec

import lictor.process.structlog_import  # noqa: F401
from lictor.client.errors import AgentError
from lictor.client.http import agent_socket
from lictor.client.http.settings import ConnectionSettings
from lictor.connect.proxycfg.snapshot import Snapshot
from lictor.connect.proxycfg.watcher import ConfigWatcher
from lictor.connect.sidecar.admin import readiness
from lictor.connect.sidecar.lifetime import is_connected, stop_on_signal
from lictor.connect.sidecar.options import AgentAddress
from lictor.connect.units import model as shared
from lictor.connect.units.model import Table, Unit
from lictor.process.log_output import LOGS
from lictor.run.agent import AgentLink
from lictor.run.waiting import Deadline
from lictor.runtime.credentials import FollowedFiles
from lictor.runtime.interfaces import Clock, Runtime
from lictor.runtime.system import system_runtime

from .instance import ContainerInstance, gone_hosts, listening_hosts_by_netlink, neighbors_of
from .network import OUTBOUND_PORT, Sockets, refuse_calls
from .resolver import Resolver

TABLE: Final = Path(shared.SYNC_FOLDER, shared.TABLE_FILE)
POLL_INTERVAL: Final = 0.1
RESTART_PAUSE: Final = 2.0
LEAVE_TIMEOUT: Final = 1.0
"""Seconds for the last report and the deregistration. The sync and the agent also clean up."""


def run(settings: Unit, sockets: Sockets | None) -> None:
    """Run the sidecar. Without ``sockets``, only wait, so that the sync sees the ports closed."""

    async def work(runtime: Runtime, stopping: asyncio.Event) -> None:
        if sockets is None:
            await stopping.wait()
        else:
            address = agent_address(settings, f"{shared.SYNC_FOLDER}/{shared.TOKEN_FILE}")
            await Sidecar(AgentLink(address, runtime), runtime, settings, sockets).run(stopping)

    run_process(work, LEAVE_TIMEOUT)


def run_process(
    work: Callable[[Runtime, asyncio.Event], Coroutine[object, None, None]], leave_timeout: float
) -> None:
    """Run ``work``. After a signal or the end of the network, it has ``leave_timeout`` seconds."""
    runtime = system_runtime(batched_udp=False)
    LOGS.configure("info", json=False, wall=runtime.clock.wall)

    async def serve() -> None:
        stopping, clock = stop_on_signal(), runtime.clock
        async with asyncio.TaskGroup() as tasks:
            serving = tasks.create_task(work(runtime, stopping))
            serving.add_done_callback(lambda _: stopping.set())
            while is_connected() and not await clock.wait(stopping, until=clock.now() + 0.25):
                pass
            stopping.set()
            await asyncio.wait([serving], timeout=leave_timeout)
            if serving.cancel():  # it is still starting, and may have to log out
                await asyncio.wait([serving], timeout=leave_timeout)
            os._exit(0)  # the worker ends with the container

    asyncio.run(serve())


def read_table() -> Table:
    """The sync's latest table. Raises OSError or ValueError."""
    return msgspec.json.decode(TABLE.read_bytes(), type=Table)


class Sidecar:
    """The sidecar of one container or pod."""

    def __init__(
        self, agent: AgentLink, runtime: Runtime, settings: Unit, sockets: Sockets
    ) -> None:
        self._clock, self._settings, self._sockets = runtime.clock, settings, sockets
        self._agent = agent
        self.instance = ContainerInstance(agent, runtime, settings)
        self._builtin = None
        if not settings.needs_envoy:
            from .builtin_proxy import BuiltinProxy  # 5 MB, which the sidecar of an Envoy saves

            self._builtin = BuiltinProxy(agent, runtime, settings.proxy_id, sockets.outbound)
        self._watcher = ConfigWatcher(
            agent.http,
            runtime.clock,
            runtime.rng,
            settings.proxy_id,
            lambda _: None,
            built_in=False,
        )
        """Tells the sidecar of an Envoy whether another instance answers for a former neighbor."""
        self._has_lost_neighbor = asyncio.Event()

    def is_serving(self) -> bool:
        """Whether the proxy has loaded its configuration, and listens."""
        if self._builtin is not None:
            return bool(readiness(self._builtin.feed, self._builtin.supervisor)["Ready"])
        ports = [OUTBOUND_PORT, *([] if self._settings.is_job else [shared.OTHER_PORTS])]
        return all(map(listening_hosts_by_netlink, ports))

    async def run(self, stopping: asyncio.Event) -> None:
        """Wait for the agent and for a valid token, and then serve until ``stopping`` is set."""
        agent, clock, builtin = self._agent, self._clock, self._builtin
        resolver = Resolver(agent, clock, self._snapshot, may_forward=bool(self._settings.pod))
        async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:

            def start(work: Coroutine[object, None, None]) -> None:
                stack.callback(tasks.create_task(work).cancel)

            async def register() -> str:
                try:
                    await stack.enter_async_context(agent.driver.hold(self.instance.kept))
                except AgentError as error:
                    return f"the agent to accept the registration: {error}"
                return ""

            start(resolver.serve(self._sockets.dns, (self._sockets.name_server, 53)))
            await Deadline(clock, 0).wait(register)
            start(self._follow_table(stopping))
            if self._settings.port:
                start(self.instance.keep_healthy())
            if self._sockets.dropped is not None:
                start(self.instance.report_dropped_udp(self._sockets.dropped))
            if builtin is not None:
                await builtin.run(stopping)
            else:
                start(keep_envoy(agent, clock, self._settings.proxy_id))
                start(self._watch_upstreams())
                await stopping.wait()

    async def _watch_upstreams(self) -> None:
        """The watches repeat those of the agent for Envoy, so they begin only when needed."""
        await self._has_lost_neighbor.wait()
        await self._watcher.run()

    def _snapshot(self) -> Snapshot | None:
        return self._builtin.feed.snapshot if self._builtin else None

    async def _follow_table(self, stopping: asyncio.Event) -> None:
        file, known, own = FollowedFiles([TABLE], read_table), None, self._settings
        while True:
            if (table := file.current()) is not known:
                known, neighbors = table, neighbors_of(own, table)
                failure = table.failures.get(own.container, "The container is gone.")
                self.instance.set_failure(failure)
                if table.names.get(own.container, own.name) != own.name:
                    stopping.set()  # the kubelet starts a sidecar with the pod's new name
                if self._builtin is not None:
                    self._builtin.feed.set_neighbors(neighbors)
                else:
                    await self.instance.register_neighbors(neighbors)
                    if any(it.port and not it.proxy_id for it in table.places):
                        self._has_lost_neighbor.set()
            snapshot = self._watcher.snapshot if self._watcher.settled else self._snapshot()
            for host in gone_hosts(own, table, snapshot):
                refuse_calls(host)  # the proxy would accept them, and so pass a TCP check
            await self._clock.sleep(POLL_INTERVAL)


async def keep_envoy(agent: AgentLink, clock: Clock, proxy_id: str) -> None:
    """Start Envoy, and again whenever it ends. It ends with the container."""
    from lictor.connect.envoy.thread import EnvoyThread

    settings = agent.address.settings
    flags = (
        f"-proxy-id={proxy_id}",
        *(f"-http-addr={settings.address}", f"-token-file={settings.token_file}"),
        f"-grpc-addr=unix://{agent_socket.grpc_socket(agent.address.path)}",
        *("-admin-bind=127.0.0.1:0", "--", "--concurrency", "1", "--log-level", "error"),
    )
    while True:
        await EnvoyThread(flags, {}, set()).exited  # it has logged the cause
        await clock.sleep(RESTART_PAUSE)


def agent_address(settings: Unit, token_file: str = "") -> AgentAddress:
    """The agent's socket in the mounted folder."""
    path = f"{shared.AGENT_FOLDER}/{settings.agent_socket}"
    return AgentAddress(
        host="",
        port=0,
        path=path,
        target_prefix="",
        headers={"Host": "localhost"},
        query={},
        stale=False,
        http_proxy=None,
        server_name=None,
        settings=ConnectionSettings(address=f"unix://{path}", token_file=token_file),
    )
