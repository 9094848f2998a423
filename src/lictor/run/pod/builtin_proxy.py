"""A pod's built-in proxy. The application shares its network."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterable
from typing import Final

from lictor.connect.firewall.connections import (
    CONNECTED,
    CONNECTING,
    diagnostics_socket,
    tcp_sockets,
)
from lictor.connect.proxy.handover import Borrow
from lictor.connect.proxy.io.sockets import address_of
from lictor.connect.proxy.parent.supervisor import Process
from lictor.connect.proxycfg.snapshot import Upstream
from lictor.connect.sidecar.access_log import AccessLogger
from lictor.connect.sidecar.handover.worker_sockets import WorkerSockets
from lictor.connect.sidecar.options import Plan
from lictor.connect.sidecar.proxy import Proxy, log_agent_status
from lictor.connect.sidecar.workers import Workers
from lictor.run.agent import AgentLink
from lictor.runtime.interfaces import Runtime

DRAIN_TIMEOUT: Final = 0.5
"""Seconds. A sidecar ends after its application."""
POLL_INTERVAL: Final = 0.02
NEIGHBOR_WAIT: Final = 5.0
"""Seconds that the first calls wait for a neighbor, whose sidecar may be starting too."""


def calls_unready_neighbor(upstreams: Iterable[Upstream]) -> bool:
    """Whether a socket of this network calls a container that is not yet healthy.

    In the part for one container, an endpoint with a priority is another instance. After the
    agent's restart, the catalog lists such instances of removed containers for some seconds.
    """
    with diagnostics_socket() as diagnostics:
        calls = tcp_sockets(diagnostics, CONNECTING | CONNECTED)
    called = {(call.peer_host, call.peer_port) for call in calls if not call.is_local}
    unready = [
        upstream
        for upstream in upstreams
        if all(each.is_critical or (upstream.part and each.priority) for each in upstream.endpoints)
    ]
    addresses = [(at.host, at.port) for upstream in unready for at in upstream.neighbor_addresses]
    pods = (pod for upstream in unready for pod in upstream.containers)
    addresses += [(host, port) for pod in pods for host in pod.hosts for port in pod.other_ports]
    return not called.isdisjoint(addresses)


class BuiltinProxy(Proxy):
    """Lictor's own proxy, without admin port or handover. Serves the calls at ``listeners``."""

    def __init__(
        self, agent: AgentLink, runtime: Runtime, proxy_id: str, listeners: list[socket.socket]
    ) -> None:
        self._listeners = {
            str(address_of(listener.getsockname())): listener for listener in listeners
        }
        self._workers = Workers(1, grace=DRAIN_TIMEOUT)
        self._lender = WorkerSockets(1, self._lend)
        plan = Plan.embedded(proxy_id, workers=1, drain_timeout=DRAIN_TIMEOUT)
        logger = AccessLogger(runtime.clock, "")
        super().__init__(agent.http, runtime, plan, self._start, logger, on_status=log_agent_status)

    async def _start(
        self, talk: asyncio.Protocol, *, number: int
    ) -> tuple[Process, asyncio.WriteTransport]:
        with self._lender.connect(number) as channel:
            return await self._workers.start(talk, number=number, sockets=channel.fileno())

    async def _lend(self, request: Borrow) -> list[socket.socket]:
        """Give the worker its listeners, once the worker knows the upstreams' endpoints."""
        feed, clock = self.feed, self._clock
        while not (feed.loaded_version and feed.snapshot):
            await clock.sleep(POLL_INTERVAL)
        until = clock.now() + NEIGHBOR_WAIT
        while clock.now() < until and calls_unready_neighbor(feed.snapshot.upstreams):
            await clock.sleep(POLL_INTERVAL)
        version = feed.snapshot.version
        while not any(version <= worker.version for worker in self.supervisor.configured.values()):
            await clock.sleep(POLL_INTERVAL)
        return [
            listener.dup()
            for address, listener in self._listeners.items()
            if address == request.address
        ]
