"""A container as a service instance: its registration, its protocol and its health."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, Final

import msgspec

from lictor.client.core.registration import KeptRegistration
from lictor.client.errors import AgentError
from lictor.connect.firewall.connections import LISTENING, tcp_sockets
from lictor.connect.proxycfg.neighbors import NEIGHBORS, Neighbors
from lictor.connect.proxycfg.snapshot import TRANSPARENT, Address
from lictor.run.agent import AgentLink
from lictor.run.definition import Definition
from lictor.run.health import Health, Result, probe
from lictor.run.options import RunFailed
from lictor.run.protocol import Declaration
from lictor.run.registration import TTL, report_health
from lictor.run.sockets import is_listening, listening_hosts
from lictor.run.waiting import Deadline
from lictor.runtime.interfaces import Runtime
from lictor.sync.docker.sidecar_settings import SIDECAR_PORT, UNREACHED_PORT, Settings, Table

from .network import OUTBOUND_PORT

RETRY_INTERVAL: Final = 3.0


def neighbors_of(settings: Settings, table: Table) -> Neighbors:
    """The places in the container's own networks."""
    services: dict[str, tuple[Address, ...]] = defaultdict(tuple)
    sidecars: dict[str, Address] = {}
    for it in sorted(table.places, key=lambda it: ":" in it.address):
        if it.network in settings.networks and not it.is_hidden:
            services[it.service] += (Address(host=it.address, port=it.port),)
            if it.proxy_id:
                sidecars.setdefault(it.proxy_id, Address(host=it.address, port=SIDECAR_PORT))
    return Neighbors(dict(services), sidecars)


def application_host(listening: list[str], own: str) -> str:
    """Where to call the application. Some, such as PostgreSQL, ask no password on loopback."""
    hosts = (own if ip_address(each).is_unspecified else each for each in listening)
    return min(hosts, key=lambda each: (ip_address(each).is_loopback, each != own))


class ContainerInstance:
    """The instance that ``settings`` describe."""

    def __init__(self, agent: AgentLink, runtime: Runtime, settings: Settings) -> None:
        self._agent, self._runtime, self._settings = agent, runtime, settings
        host, port = settings.advertised
        proxy = {
            "Mode": TRANSPARENT,
            "TransparentProxy": {"OutboundListenerPort": OUTBOUND_PORT},
            "LocalServiceAddress": settings.address if settings.port else "",
            "Config": {"bind_port": SIDECAR_PORT},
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
        """Say why it must get no traffic, whatever its check finds; empty if it may."""
        if failure != self._failure:
            self._failure = failure
            self._changed.set()

    async def register_neighbors(self, neighbors: Neighbors) -> None:
        """For Envoy, whose configuration the agent builds."""
        config = self._definition.sidecar["Proxy"]["Config"]
        await self._change(config, NEIGHBORS, msgspec.json.encode(neighbors).decode())

    async def keep_healthy(self) -> None:
        """Declare the protocol, check and report, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            # before the first call, unless the servers are down
            await asyncio.wait([tasks.create_task(self._declare_protocol())], timeout=1)
            self._health.result = await self._check()  # the catalog is slow to change an output
            tasks.create_task(self._health.run_reports())
            while True:
                self._changed.clear()
                probing = tasks.create_task(self._health.run_probes())
                await self._changed.wait()
                probing.cancel()

    async def report_listener(self) -> None:
        """For a container without a port: many images listen, and do not say so."""
        while True:
            await self._runtime.clock.sleep(self._settings.check_interval)
            for each in tcp_sockets(LISTENING):
                is_public = (each.port, "tcp") in self._settings.public
                if not (is_public or ip_address(each.addresses[0]).is_loopback):
                    await self._change(self._body["Meta"], UNREACHED_PORT, str(each.port))
                    return

    async def _declare_protocol(self) -> None:
        """A conflict is a warning of the check, since the container is running anyway."""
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
        if not (listening := listening_hosts(own.port)):
            return Result("critical", f"Nothing listens on port {own.port}.")
        if not listening_hosts(SIDECAR_PORT):
            return Result("critical", "The sidecar does not listen yet.")
        host = application_host(listening, own.address)
        if listening == ["::"] and not is_listening(Address(host=host, port=own.port)):
            host = "::1"  # its socket takes no IPv4
        await self._change(self._definition.sidecar["Proxy"], "LocalServiceAddress", host)
        result = Result("passing", f"The application listens on port {own.port}.")
        if own.check:
            result = await probe(self._runtime, Address(host=host, port=own.port), own.check)
        is_warned = result.gets_traffic and self._protocol_error
        return Result("warning", self._protocol_error) if is_warned else result
