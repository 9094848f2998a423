"""A container as a service instance: its registration, its protocol and its health."""

from __future__ import annotations

import asyncio
import re
import socket
from collections import defaultdict
from contextlib import suppress
from hashlib import sha256
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

import msgspec

from lictor.client.core.registration import KeptRegistration
from lictor.client.errors import AgentError
from lictor.connect.firewall.connections import LISTENING, diagnostics_socket, tcp_sockets
from lictor.connect.firewall.netlink import logged_ports
from lictor.connect.proxycfg.neighbors import (
    ALLOW,
    INBOUND_PORT,
    IS_POD,
    NEIGHBORS,
    OWN_ADDRESSES,
    Neighbors,
    ProxyFrontend,
)
from lictor.connect.proxycfg.snapshot import TRANSPARENT, Address, Neighbor, Snapshot
from lictor.connect.units.model import (
    DROPPED_UDP,
    OTHER_PORTS,
    SIDECAR_PORT,
    Frontend,
    Table,
    Unit,
)
from lictor.run.agent import AgentLink
from lictor.run.definition import Definition
from lictor.run.health import Health, Result, probe
from lictor.run.options import RunFailed
from lictor.run.protocol import Declaration
from lictor.run.registration import TTL, report_health
from lictor.run.sockets import is_listening
from lictor.run.waiting import Deadline
from lictor.runtime.interfaces import Runtime

from .network import OUTBOUND_PORT

RETRY_INTERVAL: Final = 3.0
MAX_DROPPED: Final = 16


def neighbors_of(settings: Unit, table: Table) -> Neighbors:
    """The addresses at which this container calls others of the mesh, in its own networks."""
    services: dict[str, tuple[Address, ...]] = defaultdict(tuple)
    sidecars: dict[str, Address] = {}
    for it in sorted(table.places, key=lambda it: ":" in it.address):
        if it.port and it.network in settings.networks and not it.is_hidden:
            services[it.service] += (Address(host=it.address, port=it.port),)
            if it.proxy_id:
                sidecars.setdefault(it.proxy_id, Address(host=it.address, port=SIDECAR_PORT))
    containers: dict[str, tuple[Neighbor, ...]] = defaultdict(tuple)
    for one in table.members:
        shared = (address for network, address in one.addresses if network in settings.networks)
        if hosts := tuple(sorted(shared, key=lambda it: ":" in it)):
            services.setdefault(one.service, ())
            sidecars.setdefault(one.proxy_id, Address(host=hosts[0], port=SIDECAR_PORT))
            neighbor = Neighbor(
                proxy_id=one.proxy_id,
                hosts=hosts,
                port=one.port,
                is_balanced=one.is_balanced,
                other_ports=one.other_ports,
                public=(*one.public, SIDECAR_PORT),
            )
            containers[one.service] += (neighbor,)
    frontends: dict[str, tuple[ProxyFrontend, ...]] = defaultdict(tuple)
    for frontend in table.frontends:
        frontends[frontend.service] += (_for_proxy(frontend, settings.proxy_id),)
    return Neighbors(dict(services), sidecars, dict(containers), dict(frontends))


def _for_proxy(frontend: Frontend, own: str) -> ProxyFrontend:
    """A port of a Kubernetes Service, as the sidecar with the proxy ID ``own`` calls it.

    Within its own pod, a sidecar can call only its public listener.
    """
    backends = [it for it in frontend.backends if it[0] != own]
    if len(backends) < len(frontend.backends):
        if frontend.is_declared:
            backends += [(own, it[1], SIDECAR_PORT) for it in frontend.backends if it[0] == own]
        elif not backends:  # the node sends the call back through the pod's interface
            backends = [(own, frontend.hosts[0], frontend.port)]
    if frontend.is_sticky and backends:
        backends = [max(backends, key=lambda it: sha256(f"{own} {it[0]}".encode()).digest())]
    addresses = tuple(Address(host=it, port=frontend.port) for it in frontend.hosts)
    return ProxyFrontend(addresses, tuple(backends), frontend.is_declared)


def gone_hosts(settings: Unit, table: Table, snapshot: Snapshot | None) -> set[str]:
    """The addresses of former neighbors for which no other instance answers.

    Without a ``snapshot``, any service may have an instance on another host.
    """
    places = [it for it in table.places if it.network in settings.networks]
    empty = {
        it.name
        for it in (snapshot.upstreams if snapshot else ())
        if not (it.containers or any(each.endpoints for each in it.clusters.values()))
    }
    used = {it.address for it in places if it.is_hidden or (it.port and it.service not in empty)}
    used |= {address for it in table.members for _, address in it.addresses}
    return {it.address for it in places} - used


def listening_hosts_by_netlink(port: int) -> list[str]:
    """The addresses with a listener on ``port``. ``/proc/net/tcp`` would take 10 ms to read."""
    found = (
        it.addresses[0] for it in tcp_sockets(diagnostics_socket(), LISTENING) if it.port == port
    )
    return sorted({str(ip_address(it)) for it in found})


def application_host(listening: list[str], own: str) -> str:
    """The host at which to call the application. Loopback comes last: such a call looks local."""
    hosts = (own if ip_address(each).is_unspecified else each for each in listening)
    return min(hosts, key=lambda each: (ip_address(each).is_loopback, each != own))


def _udp_ports() -> set[int]:
    """The ports of the UDP sockets that have no peer, and listen beyond loopback."""
    tables = (it for it in map(Path, ("/proc/net/udp", "/proc/net/udp6")) if it.exists())
    rows = (line.split() for table in tables for line in table.read_text().splitlines()[1:])
    loopback = re.compile(r"(.{6}7F|0{24}01000000):")
    return {
        int(it[1][-4:], 16) for it in rows if it[2].endswith(":0000") and not loopback.match(it[1])
    }


class ContainerInstance:
    """Registers and checks the service instance that ``settings`` describe."""

    def __init__(self, agent: AgentLink, runtime: Runtime, settings: Unit) -> None:
        self._agent, self._runtime, self._settings = agent, runtime, settings
        host, port = settings.advertised
        proxy = {
            "Mode": TRANSPARENT,
            "TransparentProxy": {"OutboundListenerPort": OUTBOUND_PORT},
            "LocalServiceAddress": settings.address if settings.port else "",
            "Config": {
                "bind_port": SIDECAR_PORT,
                INBOUND_PORT: 0 if settings.is_job else OTHER_PORTS,
                OWN_ADDRESSES: " ".join(settings.addresses),
                **({} if settings.allow is None else {ALLOW: settings.allow}),
                **({IS_POD: True} if settings.pod else {}),
            },
        }
        service: dict[str, Any] = {
            "Name": settings.name,
            "Port": settings.port,
            "Tags": settings.tags,
            "Meta": settings.meta,
            "Connect": {"SidecarService": {"Port": port, "Proxy": proxy}},
        }
        own = self._definition = Definition(
            service,
            "envoy" if settings.needs_envoy else "builtin",
            suffix=settings.suffix,
            address=host,
        )
        sidecar_id = own.proxy_id if settings.port else ""
        self._body = own.body() or {}
        self._reported = own.sidecar if settings.port else self._body
        """The registration of the proxy, whose metadata the sync reads."""
        self.kept = KeptRegistration(self._body, ttl=TTL, sidecar_id=sidecar_id)
        self._health = Health(
            runtime.clock,
            self._check,
            lambda result: report_health(agent, own, self.kept, result),
            interval=settings.check_interval,
        )
        self._failure = "The sidecar is starting."
        self._protocol_error = ""
        self._changed = asyncio.Event()

    def set_failure(self, failure: str) -> None:
        """Say why the container must get no traffic, whatever its check finds; empty if it may."""
        if failure != self._failure:
            self._failure = failure
            self._changed.set()

    async def register_neighbors(self, neighbors: Neighbors) -> None:
        """Put ``neighbors`` into the registration, from which the agent configures Envoy."""
        config = self._definition.sidecar["Proxy"]["Config"]
        await self._change(config, NEIGHBORS, msgspec.json.encode(neighbors).decode())

    async def keep_healthy(self) -> None:
        """Declare the protocol, check and report, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            # before the first call, unless the servers are down
            if not self._settings.is_undeclared:
                await asyncio.wait([tasks.create_task(self._declare_protocol())], timeout=1)
            self._health.result = await self._check()  # the catalog is slow to change an output
            tasks.create_task(self._health.run_reports())
            while True:
                self._changed.clear()
                probing = tasks.create_task(self._health.run_probes())
                await self._changed.wait()
                probing.cancel()

    async def report_dropped_udp(self, log: socket.socket) -> None:
        """Report each port at which the application waits for UDP that the kernel drops."""
        log.setblocking(False)  # noqa: FBT003
        dropped: set[int] = set()
        while len(dropped) < MAX_DROPPED:
            with suppress(OSError):  # the log has overflowed
                called = set(logged_ports(await asyncio.get_running_loop().sock_recv(log, 65536)))
                dropped |= (called - dropped) and called & _udp_ports()
            if dropped:
                ports = ",".join(f"{each}/udp" for each in sorted(dropped)[:MAX_DROPPED])
                await self._change(self._reported["Meta"], DROPPED_UDP, ports)

    async def _declare_protocol(self) -> None:
        """Declare the service's protocol. A conflict is only a warning: the container runs."""
        own, clock = self._settings, self._runtime.clock
        declaration = Declaration(self._agent, own.name, own.protocol, setting="lictor.mesh")
        while True:
            try:
                if await declaration.make(Deadline(clock, 0)):
                    self._protocol_error = ""
                    return
            except RunFailed as error:
                self._protocol_error = str(error)
            await clock.sleep(RETRY_INTERVAL)

    async def _change(self, part: dict[str, Any], key: str, value: str) -> None:
        """Set a value in a ``part`` of the registration."""
        if part.get(key) != value:
            part[key] = value
            self.kept.mark_incomplete()
            with suppress(AgentError):  # the heartbeat repeats it
                await self._agent.driver.run(self.kept.register())

    async def _check(self) -> Result:
        own = self._settings
        if self._failure:
            return Result("critical", self._failure)
        if not (own.is_undeclared or (listening := listening_hosts_by_netlink(own.port))):
            advice = "If the container only calls, give it the label lictor.port: none."
            return Result("critical", f"Nothing listens on port {own.port}. {advice}")
        if not listening_hosts_by_netlink(SIDECAR_PORT):
            return Result("critical", "The sidecar does not listen yet.")
        if own.is_undeclared:
            return Result("passing", "The container is running.")
        host = application_host(listening, own.address)
        if listening == ["::"] and not is_listening(Address(host=host, port=own.port)):
            host = "::1"  # its socket takes no IPv4
        await self._change(self._definition.sidecar["Proxy"], "LocalServiceAddress", host)
        result = Result("passing", f"The application listens on port {own.port}.")
        if own.check:
            result = await probe(self._runtime, Address(host=host, port=own.port), own.check)
        is_warned = result.gets_traffic and self._protocol_error
        return Result("warning", self._protocol_error) if is_warned else result
