"""The main process of the proxy for a node's pods. It differs from that for containers at its end.

The pods outlast it. So it leaves their registrations and their listeners to the next proxy, and
only finishes the open connections.
"""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import Callable, Coroutine
from typing import Final, override

from lictor.run.container.node import NodeProxy, log, main

# isort: split
from lictor.connect.proxycfg.agent_api import (
    NOT_FOUND,
    AgentFailure,
    AgentRefusal,
    Question,
    Reply,
    watch,
)
from lictor.connect.records import MeshAddresses
from lictor.connect.units import link
from lictor.connect.units.directory import Directory
from lictor.connect.units.model import RETIRE_TIMEOUT, Table
from lictor.connect.units.reach import Peer
from lictor.run.agent import AgentLink
from lictor.run.container.data_planes import BuiltinPlane
from lictor.run.container.service import ContainerService
from lictor.runtime.interfaces import Runtime

from .data_planes import PodEnvoyPlane
from .login import remove_other_logins
from .service import PodService

ADDRESSES: Final = Question("/v1/lictor/mesh-addresses")
DETOUR_TIME: Final = 0.5
"""Seconds for the calls within the node to begin taking the network, and so the next proxy."""
POLL_INTERVAL: Final = 0.1


class PodProxy(NodeProxy):
    """Serves the pods that the parent sends over ``to_parent``."""

    def __init__(self, runtime: Runtime, agent: AgentLink, to_parent: socket.socket) -> None:
        super().__init__(runtime, agent, to_parent)
        self._others: tuple[MeshAddresses, ...] = ()
        self._directory = Directory(Table(), ())
        self._has_table = False
        self._local: set[str] = set()
        """The proxy IDs of the pods that take calls in one hop."""
        self._failure = ""
        self._has_agent = asyncio.Event()
        """Set once the agent has shown that it is of this release, by knowing the addresses."""

    @override
    def _loops(self) -> list[Callable[[], Coroutine[object, None, None]]]:
        return [*super()._loops(), self._follow_addresses]

    @override
    def _new_service(self, opened: link.Opened, sockets: list[socket.socket]) -> ContainerService:
        return PodService(self._shared, opened, sockets, lambda: self._directory, self._has_agent)

    @override
    def _follow(self, node: link.Node) -> None:
        if not self._has_table:
            self._has_table = True
            remove_other_logins({each.process.container for each in node.units})
        if node.table != self._directory.table:
            self._directory = Directory(node.table, self._others)
        for service in self._services.values():
            assert isinstance(service, PodService)
            service.has_successor = node.has_successor
        super()._follow(node)

    @override
    def _peers(self, protocols: dict[ContainerService, str], now: float) -> dict[str, Peer]:
        if self._stopping.is_set():
            return {}
        # one that is not served here yet may still be served by a former proxy
        served = (service for service, protocol in protocols.items() if protocol)
        peers = {each.unit.proxy_id: Peer(now - each.began, each.unit) for each in served}
        if peers.keys() != self._local:
            self._local = set(peers)
            self._refresh_all()
        return peers

    async def _follow_addresses(self) -> None:
        """Watch the addresses of the services that Kubernetes does not know."""

        def on_reply(reply: Reply) -> None:
            self._others, self._failure = reply.decode(tuple[MeshAddresses, ...]), ""
            self._directory = Directory(self._directory.table, self._others)
            self._has_agent.set()
            self._refresh_all()

        def on_failure(failure: AgentFailure) -> None:
            if isinstance(failure, AgentRefusal) and failure.status != NOT_FOUND:
                self._has_agent.set()
            before, self._failure = self._failure, str(failure)
            if self._failure != before:
                log.warning("the catalog's addresses are not current", error=self._failure)

        runtime, agent = self._shared.runtime, self._shared.agent.http
        while not agent.credential().token:  # without the node's token, the list would be empty
            await runtime.clock.sleep(POLL_INTERVAL)
        await watch(agent, runtime.clock, runtime.rng, ADDRESSES, on_reply, on_failure)

    def _refresh_all(self) -> None:
        for service in self._services.values():
            self._on_change(service)

    @override
    async def _leave(self) -> None:
        """Stop accepting, and wait for the open connections. Intentions still apply to them."""
        clock, deadline = self._clock, self._clock.now() + RETIRE_TIMEOUT
        self._refresh_all()
        planes = [service.plane for service in self._tasks.values()]
        envoys = (plane.admin for plane in planes if isinstance(plane, PodEnvoyPlane))
        stops = (envoy.stop_accepting() for envoy in envoys)
        # an Envoy that does not answer has ended already
        await asyncio.gather(clock.sleep(DETOUR_TIME), *stops, return_exceptions=True)
        supervisors = [plane.supervisor for plane in planes if isinstance(plane, BuiltinPlane)]
        for supervisor in supervisors:
            supervisor.retire(deadline - clock.now())
        while any(supervisor.configured for supervisor in supervisors) and clock.now() < deadline:
            await clock.sleep(POLL_INTERVAL)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], PodProxy)
