"""Takes over the network of a container or a pod. Installing the rules needs CAP_NET_ADMIN."""

from __future__ import annotations

import re
import socket
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from ipaddress import ip_interface
from pathlib import Path
from typing import Final, NamedTuple

from lictor.connect.firewall import connections, netlink, rules
from lictor.connect.firewall.kernel import FirewallError, Nftables
from lictor.connect.firewall.sources import FIXED_SOURCES
from lictor.connect.units.model import (
    CLOSED,
    OTHER_PORTS,
    PROBE_PORT,
    SIDECAR_PORT,
    USER,
    Unit,
)

OUTBOUND_PORT: Final = 15001
DNS_PORT: Final = 15053


class Sockets(NamedTuple):
    """Where the application's calls and queries wait until the proxy is ready."""

    outbound: list[socket.socket]
    dns: socket.socket
    name_server: str
    dropped: socket.socket | None
    """Receives the UDP packets that are dropped."""


def capture(settings: Unit) -> Sockets | None:
    """Close the container's ports, and redirect its calls to the sockets that are returned.

    A sidecar without a service only closes the ports, and gets ``None``.

    Raises:
        FirewallError, OSError: the rules or the sockets could not be set up.
    """
    with closing(Nftables()) as firewall:
        ports, listening = _close_ports(firewall, settings)
        sys.stderr.write(f"{CLOSED}\n")
        if not settings.name:
            return None
        sockets = listen(settings)
        subnets = [str(ip_interface(it).network) for it in settings.interfaces]
        try:
            _redirect(firewall, settings, subnets)
        except FirewallError:  # in a user namespace, recent kernels let no rule mark a packet
            _redirect(firewall, settings, ())
            ports = replace(ports, needs_mark=False)
            firewall.run(rules.container_inbound(ports, listening))
        try:
            firewall.run(rules.container_inbound(ports, listening, logs_udp=True))
            dropped = netlink.packet_log(rules.UDP_LOG_GROUP)
        except (FirewallError, OSError) as error:
            sys.stderr.write(f"This kernel cannot report the UDP that is dropped: {error}\n")
            dropped = None
    return sockets._replace(dropped=dropped)


def capture_pod(own: Unit) -> None:
    """Install the rules before any program of the pod runs. Raises FirewallError or OSError."""
    ports = rules.ContainerPorts(
        public=[*own.public, (PROBE_PORT, "tcp")],
        sidecar=SIDECAR_PORT if own.port else 0,
        other_ports=0 if own.is_job else OTHER_PORTS,
        excluded=[*own.closed, SIDECAR_PORT],
        declared=0 if own.is_undeclared else own.port,
        needs_mark=False,
    )
    with closing(Nftables()) as firewall:
        firewall.run(rules.container_inbound(ports))
        _redirect(firewall, own, ())


def listen(settings: Unit) -> Sockets:
    """Open the sockets to which the rules lead. Raises OSError."""
    dns = socket.socket(type=socket.SOCK_DGRAM)
    dns.bind(("127.0.0.1", DNS_PORT))
    return Sockets([] if settings.needs_envoy else _listen_for_calls(), dns, _name_server(), None)


def _redirect(firewall: Nftables, settings: Unit, subnets: Sequence[str]) -> None:
    firewall.run(rules.container_outbound(USER, OUTBOUND_PORT, _name_server(), DNS_PORT, subnets))
    # A call to a closed port is being retried, and the next attempt must meet the new rules.
    for each in connections.tcp_sockets(connections.diagnostics_socket(), connections.CONNECTING):
        connections.forget(each)
    # The application's answers need a route, and an internal network has no default one.
    netlink.route_locally(FIXED_SOURCES[0])
    if any(":" in each for each in settings.addresses):
        netlink.route_locally(FIXED_SOURCES[1])
    firewall.run(rules.container_sources(USER, SIDECAR_PORT, settings.addresses))


def refuse_calls(host: str) -> None:
    """Have the kernel refuse the calls to ``host`` for a second. No privilege is needed."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    # the rule drops the datagram, which fails the call
    with socket.socket(family, socket.SOCK_DGRAM) as link, suppress(OSError):
        link.sendto(b"", (host, 9))


def _close_ports(firewall: Nftables, own: Unit) -> tuple[rules.ContainerPorts, list[int]]:
    """Close the ports. Return who may still reach which, and the closed ones with a listener."""
    ports = rules.ContainerPorts(
        public=own.public,
        for_host=own.for_host,
        gateways=own.gateways,
        sidecar=SIDECAR_PORT if own.port else 0,
        other_ports=OTHER_PORTS if own.name and not own.is_job else 0,
        # as plain TCP, the declared port would get the headers that only a sidecar may set
        excluded=[*own.closed, SIDECAR_PORT, *([] if own.is_undeclared else [own.port])],
    )
    firewall.run(rules.container_inbound(ports))
    listeners = connections.tcp_sockets(connections.diagnostics_socket(), connections.LISTENING)
    closed = sorted({it.port for it in listeners if (it.port, "tcp") not in own.public})
    firewall.run(rules.container_inbound(ports, closed))
    for each in connections.tcp_sockets(connections.diagnostics_socket(), connections.CONNECTED):
        is_host = each.port in own.for_host and each.peer[0] in own.gateways
        if each.port in closed and not (each.is_local or is_host or connections.reset(each)):
            sys.stderr.write("This kernel ends an earlier connection only at its next packet.\n")
    return ports, closed


def _listen_for_calls() -> list[socket.socket]:
    outbound = [socket.create_server(("127.0.0.1", OUTBOUND_PORT), backlog=socket.SOMAXCONN)]
    with suppress(OSError):  # without IPv6; the proxy reports any other cause
        at = "::1", OUTBOUND_PORT
        outbound.append(socket.create_server(at, family=socket.AF_INET6, backlog=socket.SOMAXCONN))
    for each in outbound:  # accepted sockets inherit it
        each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return outbound


def _name_server() -> str:
    # the application can write this file
    text = Path("/etc/resolv.conf").read_text(errors="replace")
    first = re.search(r"^nameserver\s+([0-9]+(\.[0-9]+){3})\s*$", text, re.MULTILINE)
    return first[1] if first else "127.0.0.11"
