"""The main process of the proxy for a node's containers. It has no privilege and no network.

Its parent, ``lictor.connect.units.parent``, sends it each container's sockets. It registers the
containers, answers their DNS queries, and configures the worker processes that carry their calls.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import Callable, Coroutine
from typing import Final

import lictor.process.structlog_import  # noqa: F401

# isort: split
import structlog

from lictor.connect.proxy.worker.units import ACCEPT, STAND_BY, serve
from lictor.connect.proxycfg.shared_agent import SharedAgent
from lictor.connect.sidecar.lifetime import stop_on_signal
from lictor.connect.sidecar.node_proxy_workers import WorkerPool
from lictor.connect.units import link
from lictor.connect.units.control import Process
from lictor.connect.units.model import TOKEN_PATH
from lictor.connect.units.reach import Peer
from lictor.process.event_loop import run_main
from lictor.process.log_output import LOGS
from lictor.run.agent import AgentLink, socket_address
from lictor.runtime.interfaces import Runtime
from lictor.runtime.system import system_runtime

from . import load
from .agent_log import log_outages
from .data_planes import DRAIN_TIMEOUT, BuiltinPlane
from .service import ContainerService, Shared

AGENT_CONNECTIONS: Final = 2048
"""Half of what an agent allows its own host. Further watches poll."""
IDLE_CONNECTIONS: Final = 32
MAX_WORKERS: Final = 16
LOAD_INTERVAL: Final = 1.0
"""Seconds over which the workers' load is measured."""
STARTING_INTERVAL: Final = 0.05
"""Seconds between two looks at the containers that are starting, or wait for one."""
LEAVE_TIMEOUT: Final = 2.0
"""Seconds for the deregistrations. The sync and the agent also clean up."""

log = structlog.get_logger("proxy")


class NodeProxy:
    """Serves the containers that the parent sends over ``to_parent``."""

    def __init__(self, runtime: Runtime, agent: AgentLink, to_parent: socket.socket) -> None:
        self._clock, self._to_parent = runtime.clock, to_parent
        size = min(os.process_cpu_count() or 1, MAX_WORKERS)
        self._pool = WorkerPool(size, grace=DRAIN_TIMEOUT, serve=serve, active=1)
        watches = SharedAgent(agent.http, runtime.clock, AGENT_CONNECTIONS)
        log_outages(watches)
        self._shared = Shared(runtime, agent, watches, self._pool, self._send, self._on_change)
        self._services: dict[Process, ContainerService] = {}
        self._tasks: dict[asyncio.Task[None], ContainerService] = {}
        """The task of each service, also while the service drains."""
        self._listed_at: dict[str, float] = {}
        """When the sync first listed each member of the mesh, by proxy ID."""
        self._stale: set[ContainerService] = set()
        self._changed = asyncio.Event()
        self._stopping = stop_on_signal()

    async def run(self) -> None:
        """Serve until a signal comes or the parent is gone."""
        asyncio.get_running_loop().add_reader(self._to_parent, self._receive)
        async with asyncio.TaskGroup() as tasks:
            loops = [tasks.create_task(each()) for each in self._loops()]
            await self._stopping.wait()
            await self._leave()
            for task in loops:
                task.cancel()
        await self._pool.close()

    def _loops(self) -> list[Callable[[], Coroutine[object, None, None]]]:
        return [self._refresh, self._follow_load]

    async def _leave(self) -> None:
        """Deregister the containers."""
        deadline = self._clock.now() + LEAVE_TIMEOUT
        for service in self._tasks.values():
            service.stopping.set()
        for service in tuple(self._tasks.values()):
            await self._clock.wait(service.has_left, until=deadline)

    # -- the parent --------------------------------------------------------------------------------

    def _send(self, message: link.Message) -> None:
        try:
            link.send(self._to_parent, message)
        except OSError as error:
            self._lose_parent(error)

    def _receive(self) -> None:
        try:
            message, sockets = link.receive(self._to_parent, link.MAX_SOCKETS)
        except OSError as error:
            self._lose_parent(error)
            return
        if isinstance(message, link.Opened):
            self._add(self._new_service(message, sockets))
        elif isinstance(message, link.Node):
            self._follow(message)

    def _lose_parent(self, error: OSError) -> None:
        if not self._stopping.is_set():
            log.error("parent lost", error=str(error))
        asyncio.get_running_loop().remove_reader(self._to_parent)
        self._stopping.set()

    def _new_service(self, opened: link.Opened, sockets: list[socket.socket]) -> ContainerService:
        return ContainerService(self._shared, opened, sockets)

    def _add(self, service: ContainerService) -> None:
        """An earlier start of the container has the same registration, and must leave first."""
        predecessor = None
        for earlier in self._tasks.values():
            if earlier.process.container == service.process.container:
                earlier.stopping.set()
                predecessor = earlier.has_left
        self._services[service.process] = service
        task = asyncio.ensure_future(service.run(predecessor))
        self._tasks[task] = service
        task.add_done_callback(self._tasks.pop)

    def _follow(self, node: link.Node) -> None:
        served, now = {each.process: each for each in node.units}, self._clock.now()
        for process in self._services.keys() - served.keys():
            self._services.pop(process).stopping.set()
        members = (member.proxy_id for member in node.table.members)
        self._listed_at = {proxy_id: self._listed_at.get(proxy_id, now) for proxy_id in members}
        units = (each.unit for each in node.units)
        callers = {address: unit.name for unit in units for address in unit.addresses}
        for process, service in self._services.items():
            service.follow(served[process], node.table, callers)
            self._on_change(service)
        self._changed.set()

    # -- the containers ----------------------------------------------------------------------------

    def _on_change(self, service: ContainerService) -> None:
        self._stale.add(service)
        self._changed.set()

    async def _refresh(self) -> None:
        """Refresh the services that have changed or are starting, and report those that serve."""
        clock, reported, report_at = self._clock, link.Serving(), 0.0
        while True:
            self._changed.clear()
            stale, self._stale, now = self._stale, set(), clock.now()
            protocols = {service: service.protocol for service in self._services.values()}
            peers = self._peers(protocols, now)
            unsettled = {each for each in protocols if each.plane and not each.plane.is_settled}
            for service in (stale & protocols.keys()) | unsettled:
                service.refresh(peers)
            serving = link.Serving(
                processes=frozenset(each.process for each in protocols if protocols[each]),
                registered=frozenset(each.process for each in protocols if each.plane),
                obstacles={it.process.container: it.obstacle for it in protocols if it.obstacle},
            )
            if serving != reported or now >= report_at:
                reported, report_at = serving, now + link.REPORT_INTERVAL
                self._send(serving)
            is_starting = any(each.plane and not each.plane.is_settled for each in protocols)
            until = now + STARTING_INTERVAL if is_starting else report_at
            await clock.wait(self._changed, until=until)

    def _peers(self, protocols: dict[ContainerService, str], now: float) -> dict[str, Peer]:
        peers = {proxy_id: Peer(now - since) for proxy_id, since in self._listed_at.items()}
        for service, protocol in protocols.items():
            peers[service.unit.proxy_id] = Peer(now - service.began, service.unit, protocol)
        return peers

    async def _follow_load(self) -> None:
        """Let as many workers take new connections as the load needs. Open connections stay."""
        clock, pool, accepting = self._clock, self._pool, 1
        while True:
            began, used, idle = clock.now(), pool.cpu_time(), load.idle_time()
            await clock.sleep(LOAD_INTERVAL)
            seconds = clock.now() - began
            wanted = load.workers_for(
                accepting,
                used_cores=(pool.cpu_time() - used) / seconds,
                idle_cores=(load.idle_time() - idle) / seconds,
            )
            accepting = min(wanted, pool.size)
            if accepting > pool.active:
                self._add_worker()
            for number in range(1, pool.active):  # each time, since a worker may be a replacement
                pool.notify(number, ACCEPT if number < accepting else STAND_BY)

    def _add_worker(self) -> None:
        self._pool.active += 1
        log.info("worker added", workers=self._pool.active)
        for service in self._services.values():
            if isinstance(service.plane, BuiltinPlane):
                service.plane.supervisor.add_worker()


def main(parent_descriptor: str, agent_socket: str, proxy: type[NodeProxy] = NodeProxy) -> None:
    """Run the proxy. ``parent_descriptor`` is the number of its link to the parent."""
    runtime = system_runtime(batched_udp=False)
    LOGS.configure("info", json=False, wall=runtime.clock.wall)
    address = socket_address(agent_socket, TOKEN_PATH)

    async def serve_node() -> None:
        agent = AgentLink(address, runtime, max_idle=IDLE_CONNECTIONS)
        await proxy(runtime, agent, socket.socket(fileno=int(parent_descriptor))).run()
        os._exit(0)  # what still drains has lost its worker

    run_main(serve_node())


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2])
