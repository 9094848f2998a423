"""Takes over the network of a pod, from inside. Installing the rules needs CAP_NET_ADMIN."""

from __future__ import annotations

import socket
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from lictor.connect.firewall.kernel import Nftables
from lictor.connect.units.model import DNS_PORT, OUTBOUND_PORT, Unit
from lictor.connect.units.network import add_source_routes, name_server_in
from lictor.connect.units.rules import UnitRules, lasting_table


class Sockets(NamedTuple):
    """Where the application's calls and queries wait until the proxy is ready."""

    outbound: list[socket.socket]
    dns: socket.socket
    name_server: str


def capture_pod(pod: Unit) -> None:
    """Install the rules before any program of the pod runs. Raises FirewallError or OSError."""
    with closing(Nftables()) as firewall:
        firewall.run(
            lasting_table(UnitRules(unit=pod, name_server=_name_server(), marks_calls=False))
        )
    add_source_routes(pod)


def listen(pod: Unit) -> Sockets:
    """Open the sockets to which the rules lead. Raises OSError."""
    dns = socket.socket(type=socket.SOCK_DGRAM)
    dns.bind(("127.0.0.1", DNS_PORT))
    return Sockets([] if pod.needs_envoy else _listen_for_calls(), dns, _name_server())


def _listen_for_calls() -> list[socket.socket]:
    outbound = [socket.create_server(("127.0.0.1", OUTBOUND_PORT), backlog=socket.SOMAXCONN)]
    with suppress(OSError):  # without IPv6; the proxy reports any other cause
        at = "::1", OUTBOUND_PORT
        outbound.append(socket.create_server(at, family=socket.AF_INET6, backlog=socket.SOMAXCONN))
    for each in outbound:  # accepted sockets inherit it
        each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return outbound


def _name_server() -> str:
    return name_server_in(Path("/etc/resolv.conf").read_text(errors="replace"))
