"""Runs a pod's proxy, its resolver and its instance, until the pod's network is gone."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

import msgspec

import lictor.process.structlog_import  # noqa: F401
from lictor.client.http import agent_socket
from lictor.connect.firewall.connections import diagnostics_socket
from lictor.connect.proxycfg.snapshot import Snapshot
from lictor.connect.sidecar.admin import readiness
from lictor.connect.sidecar.lifetime import is_connected, stop_on_signal
from lictor.connect.sidecar.options import AgentAddress
from lictor.connect.units import model as shared
from lictor.connect.units.model import Table, Unit
from lictor.connect.units.reach import neighbors_of
from lictor.process.log_output import LOGS
from lictor.run.agent import AgentLink, socket_address
from lictor.run.container.instance import ContainerInstance
from lictor.run.container.resolver import Resolver
from lictor.runtime.credentials import FollowedFiles
from lictor.runtime.interfaces import Clock, Runtime
from lictor.runtime.system import system_runtime

from .network import Sockets

TABLE: Final = Path(shared.SYNC_FOLDER, shared.TABLE_FILE)
POLL_INTERVAL: Final = 0.1
RESTART_PAUSE: Final = 2.0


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
    """The sidecar of one pod."""

    def __init__(self, agent: AgentLink, runtime: Runtime, unit: Unit, sockets: Sockets) -> None:
        self._agent, self._clock, self._unit, self._sockets = agent, runtime.clock, unit, sockets
        self.instance = ContainerInstance(agent, runtime, unit, diagnostics_socket())
        self._builtin = None
        if not unit.needs_envoy:
            from .builtin_proxy import BuiltinProxy  # 5 MB, which the sidecar of an Envoy saves

            self._builtin = BuiltinProxy(agent, runtime, unit.proxy_id, sockets.outbound)

    def is_serving(self) -> bool:
        """Whether the proxy has loaded its configuration, and listens."""
        if self._builtin is not None:
            return bool(readiness(self._builtin.feed, self._builtin.supervisor)["Ready"])
        return self.instance.has_listeners()

    async def run(self, stopping: asyncio.Event) -> None:
        """Wait for the agent and for a valid token, and then serve until ``stopping`` is set."""
        agent, clock, builtin = self._agent, self._clock, self._builtin
        resolver = Resolver(agent, clock, self._snapshot, may_forward=True)
        async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:

            def start(work: Coroutine[object, None, None]) -> None:
                stack.callback(tasks.create_task(work).cancel)

            start(resolver.serve(self._sockets.dns, (self._sockets.name_server, 53)))
            await self.instance.register(stack)
            start(self._follow_table(stopping))
            start(self.instance.run())
            if builtin is not None:
                await builtin.run(stopping)
            else:
                start(keep_envoy(agent, clock, self._unit.proxy_id))
                await stopping.wait()

    def _snapshot(self) -> Snapshot | None:
        return self._builtin.feed.snapshot if self._builtin else None

    async def _follow_table(self, stopping: asyncio.Event) -> None:
        file, known, unit = FollowedFiles([TABLE], read_table), None, self._unit
        while True:
            if (table := file.current()) is not known:
                known, neighbors = table, neighbors_of(unit, table)
                self.instance.follow(unit, table.failures.get(unit.container, "The pod is gone."))
                if table.names.get(unit.container, unit.name) != unit.name:
                    stopping.set()  # the kubelet starts a sidecar with the pod's new name
                if self._builtin is not None:
                    self._builtin.feed.set_neighbors(neighbors)
                else:
                    self.instance.set_neighbors(neighbors)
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


def agent_address(unit: Unit, token_file: str = "") -> AgentAddress:
    """The agent's socket in the mounted folder."""
    return socket_address(f"{shared.AGENT_FOLDER}/{unit.agent_socket}", token_file)
