"""A container or pod as a service instance: its registration, its protocol and its health."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from ipaddress import ip_address
from typing import Any, Final

import msgspec

from lictor.client.core.registration import KeptRegistration
from lictor.client.errors import AgentError
from lictor.connect.firewall.connections import (
    LISTENING,
    InetSocket,
    tcp_sockets,
    waiting_udp_sockets,
)
from lictor.connect.firewall.netlink import logged_ports
from lictor.connect.intentions import allow_label
from lictor.connect.proxycfg.neighbors import (
    IS_POD,
    NEIGHBORS,
    OWN_ADDRESSES,
    SHARES_PORTS,
    Neighbors,
)
from lictor.connect.proxycfg.snapshot import TRANSPARENT, Address
from lictor.connect.records import INBOUND_PORT
from lictor.connect.units.model import (
    DROPPED_UDP,
    OTHER_PORTS,
    OUTBOUND_PORT,
    PROBE_PORT,
    PROXY_PORTS,
    SIDECAR_PORT,
    Unit,
)
from lictor.run.agent import AgentLink
from lictor.run.definition import Definition
from lictor.run.health import Health, Result, probe
from lictor.run.options import RunFailed
from lictor.run.protocol import Declaration
from lictor.run.registration import TTL, report_health
from lictor.run.waiting import Deadline
from lictor.runtime.interfaces import Runtime

RETRY_INTERVAL: Final = 3.0
MAX_DROPPED: Final = 16


def listening_addresses(listeners: Sequence[InetSocket], addresses: Sequence[str]) -> list[str]:
    """The ``addresses`` of a unit at which one of ``listeners`` takes calls."""

    def takes(listener: InetSocket, address: str) -> bool:
        if not ip_address(listener.host).is_unspecified:
            return listener.host == address
        if listener.family == socket.AF_INET:
            return ":" not in address
        return ":" in address or not listener.is_ipv6_only

    return [address for address in addresses if any(takes(each, address) for each in listeners)]


def application_host(listeners: Sequence[InetSocket], addresses: Sequence[str]) -> str:
    """The host at which to call the application. Loopback comes last: such a call looks local."""
    hosts = ["::1" if listener.host == "::" else listener.host for listener in listeners]
    hosts.sort(key=lambda host: ip_address(host).is_loopback)
    return [*listening_addresses(listeners, addresses), *hosts][0]


def missing_listener(port: int, listeners: Sequence[InetSocket], *, is_pod: bool = False) -> str:
    """The output of the check if none of a unit's ``listeners`` is at its declared ``port``."""
    reachable = {each.port for each in listeners if not ip_address(each.host).is_loopback}
    unit, setting = ("pod", "annotation") if is_pod else ("container", "label")
    advice = f"If the {unit} only calls, give it the {setting} lictor.port: none."
    if others := sorted(reachable - PROXY_PORTS - {PROBE_PORT}):
        ports = ", ".join(map(str, others[:MAX_DROPPED]))
        advice = f"The program listens on {ports}: name its port in the {setting} lictor.port."
    return f"Nothing listens on port {port}. {advice}"


class ContainerInstance:
    """Registers and checks the instance of ``unit``. ``diagnostics`` lists the unit's sockets."""

    def __init__(
        self, agent: AgentLink, runtime: Runtime, unit: Unit, diagnostics: socket.socket
    ) -> None:
        self._agent, self._runtime, self.diagnostics = agent, runtime, diagnostics
        self.unit, self.proxy_id = unit, unit.proxy_id
        host, port = unit.advertised
        proxy = {
            "Mode": TRANSPARENT,
            "TransparentProxy": {"OutboundListenerPort": OUTBOUND_PORT},
            "LocalServiceAddress": unit.address if unit.port else "",
            "Config": {
                "bind_port": SIDECAR_PORT,
                INBOUND_PORT: 0 if unit.is_job else OTHER_PORTS,
                OWN_ADDRESSES: " ".join(unit.addresses),
                **({} if unit.allow is None else {allow_label.CONFIG_KEY: unit.allow}),
                **({IS_POD: True, SHARES_PORTS: True} if unit.pod else {}),
            },
        }
        service: dict[str, Any] = {
            "Name": unit.name,
            "Port": unit.port,
            "Tags": unit.tags,
            "Meta": unit.meta,
            "Connect": {"SidecarService": {"Port": port, "Proxy": proxy}},
        }
        data_plane: Final = "envoy" if unit.needs_envoy else "builtin"
        definition = Definition(service, data_plane, suffix=unit.suffix, address=host)
        body = definition.body() or {}
        self._proxy: dict[str, Any] = definition.sidecar["Proxy"] if unit.port else body["Proxy"]
        self._proxy_meta: dict[str, Any] = definition.sidecar["Meta"] if unit.port else body["Meta"]
        """The sync reads this."""
        self.kept = KeptRegistration(body, ttl=TTL, sidecar_id=self.proxy_id if unit.port else "")
        self._health = Health(
            runtime.clock,
            self._check,
            lambda result: report_health(agent, definition, self.kept, result),
            interval=unit.check_interval,
        )
        self._failure = "The proxy is starting."
        self._protocol_error = ""
        self._changed = asyncio.Event()
        self._is_outdated = asyncio.Event()
        self.listening = tuple(address for address in unit.addresses if ":" not in address)
        """The unit's addresses at which the program takes calls to its declared port."""
        self.on_listening: Callable[[], None] = lambda: None
        """Called after ``listening`` has changed."""
        self.is_carried: Callable[[], bool] = lambda: True
        """Whether the proxy takes the unit's calls."""

    def follow(self, unit: Unit, failure: str) -> None:
        """Take the unit's addresses, and why it must get no traffic, whatever its check finds."""
        if (unit, failure) != (self.unit, self._failure):
            self.unit, self._failure = unit, failure
            self._change(self._proxy["Config"], OWN_ADDRESSES, " ".join(unit.addresses))
            self._changed.set()

    def set_neighbors(self, neighbors: Neighbors) -> None:
        """Put ``neighbors`` into the registration, from which the agent configures Envoy."""
        self._change(self._proxy["Config"], NEIGHBORS, msgspec.json.encode(neighbors).decode())

    def listeners(self) -> list[InetSocket]:
        """The listening TCP sockets in the unit's network, also those of its proxy."""
        return tcp_sockets(self.diagnostics, LISTENING)

    def has_listeners(self) -> bool:
        """Whether a proxy that opens its own listeners, such as Envoy, has done so."""
        needed = {OUTBOUND_PORT} if self.unit.is_job else {OUTBOUND_PORT, OTHER_PORTS}
        return needed <= {listener.port for listener in self.listeners()}

    async def register(
        self, held: AsyncExitStack, on_failure: Callable[[AgentError], None] = lambda _: None
    ) -> None:
        """Wait for the agent and for a valid token. It stays registered until ``held`` closes."""

        async def obstacle() -> str:
            self._is_outdated.clear()
            try:
                await held.enter_async_context(self._agent.driver.hold(self.kept))
            except AgentError as error:
                on_failure(error)
                return f"the agent to accept the registration: {error}"
            return ""

        await Deadline(self._runtime.clock, 0).wait(obstacle)

    async def run(self, udp_log: socket.socket | None = None) -> None:
        """Keep the registration current and checked, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            if self.unit.port:
                tasks.create_task(self._keep_healthy())
            if udp_log is not None:
                tasks.create_task(self._report_dropped_udp(udp_log))
            while await self._is_outdated.wait():
                self._is_outdated.clear()
                self.kept.mark_incomplete()
                with suppress(AgentError):  # the heartbeat repeats it
                    await self._agent.driver.run(self.kept.register())

    async def _keep_healthy(self) -> None:
        """Declare the protocol, check and report."""
        async with asyncio.TaskGroup() as tasks:
            # before the first call, unless the servers are down
            if not self.unit.is_undeclared:
                await asyncio.wait([tasks.create_task(self._declare_protocol())], timeout=1)
            self._health.result = await self._check()  # the catalog is slow to change an output
            tasks.create_task(self._health.run_reports())
            while True:
                self._changed.clear()
                probing = tasks.create_task(self._health.run_probes())
                await self._changed.wait()
                probing.cancel()

    async def _report_dropped_udp(self, udp_log: socket.socket) -> None:
        """Report each port at which the application waits for UDP that the kernel drops."""
        udp_log.settimeout(0.0)
        dropped: set[int] = set()
        while len(dropped) < MAX_DROPPED:
            with suppress(OSError):  # the log has overflowed
                packets = await asyncio.get_running_loop().sock_recv(udp_log, 65536)
                if called := set(logged_ports(packets)) - dropped:
                    waiting = waiting_udp_sockets(self.diagnostics)
                    dropped |= called & {
                        each.port for each in waiting if not ip_address(each.host).is_loopback
                    }
            if dropped:
                ports = ",".join(f"{port}/udp" for port in sorted(dropped)[:MAX_DROPPED])
                self._change(self._proxy_meta, DROPPED_UDP, ports)

    async def _declare_protocol(self) -> None:
        """Declare the service's protocol. A conflict is only a warning: the container runs."""
        unit, clock = self.unit, self._runtime.clock
        declaration = Declaration(self._agent, unit.name, unit.protocol, setting="lictor.mesh")
        while True:
            try:
                if await declaration.make(Deadline(clock, 0)):
                    self._protocol_error = ""
                    return
            except RunFailed as error:
                self._protocol_error = str(error)
            await clock.sleep(RETRY_INTERVAL)

    def _change(self, part: dict[str, Any], key: str, value: str) -> None:
        """Set a value in a ``part`` of the registration, which :meth:`run` then sends again."""
        if part.get(key) != value:
            part[key] = value
            self._is_outdated.set()

    async def _check(self) -> Result:
        unit = self.unit
        if unit.is_undeclared:
            result = Result("passing", f"The {'pod' if unit.pod else 'container'} is running.")
        else:
            result = self._find_program()
        if self._failure:
            return Result("critical", self._failure)
        if result.gets_traffic and not self.is_carried():
            return Result("critical", "The proxy does not take calls yet.")
        if result.gets_traffic and unit.check:
            program = Address(host=self._proxy["LocalServiceAddress"], port=unit.port)
            result = await probe(self._runtime, program, unit.check)
        is_warned = result.gets_traffic and self._protocol_error
        return Result("warning", self._protocol_error) if is_warned else result

    def _find_program(self) -> Result:
        """Learn where the program listens on its declared port."""
        unit, listeners = self.unit, self.listeners()
        if not (at_port := [listener for listener in listeners if listener.port == unit.port]):
            return Result("critical", missing_listener(unit.port, listeners, is_pod=bool(unit.pod)))
        self._change(self._proxy, "LocalServiceAddress", application_host(at_port, unit.addresses))
        if (listening := tuple(listening_addresses(at_port, unit.addresses))) != self.listening:
            self.listening = listening
            self.on_listening()
        return Result("passing", f"The application listens on port {unit.port}.")
