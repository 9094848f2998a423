"""Takes over the network of a container that is already running. It needs CAP_NET_ADMIN."""

from __future__ import annotations

import re
import socket
import sys
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

from lictor.connect.firewall import connections
from lictor.connect.firewall.kernel import Nftables
from lictor.connect.firewall.rules import container_inbound, container_outbound
from lictor.sync.docker.sidecar_settings import CLOSED, SIDECAR_PORT, Settings

USER: Final = 60086
"""Its calls are not redirected. An application that takes this ID only meets closed ports."""
OUTBOUND_PORT: Final = 15001
DNS_PORT: Final = 15053


class Sockets(NamedTuple):
    """Where the application's calls and queries wait until the proxy is ready."""

    outbound: list[socket.socket]
    dns: socket.socket
    name_server: str


def capture(settings: Settings) -> Sockets | None:
    """``None`` if it only closes the ports. Raises FirewallError or OSError."""
    with closing(Nftables()) as firewall:
        _close_ports(firewall, settings)
        sys.stderr.write(f"{CLOSED}\n")
        if not settings.name:
            return None
        sockets = Sockets([] if settings.needs_envoy else _listen_for_calls(), *_listen_for_dns())
        firewall.run(container_outbound(USER, OUTBOUND_PORT, sockets.name_server, DNS_PORT))
    # A call to a closed port is still being retried, and the next attempt must meet the new rules.
    for each in connections.tcp_sockets(connections.CONNECTING):
        connections.forget(each)
    return sockets


def _close_ports(firewall: Nftables, settings: Settings) -> None:
    public = [*settings.public, *([(SIDECAR_PORT, "tcp")] if settings.port else [])]
    firewall.run(container_inbound(public))
    listeners = connections.tcp_sockets(connections.LISTENING)
    closed = {it.port for it in listeners if (it.port, "tcp") not in public}
    firewall.run(container_inbound(public, sorted(closed)))
    for each in connections.tcp_sockets(connections.CONNECTED):
        if each.port in closed and not each.is_local and not connections.reset(each):
            sys.stderr.write("This kernel ends an earlier connection only at its next packet.\n")


def _listen_for_calls() -> list[socket.socket]:
    outbound = [socket.create_server(("127.0.0.1", OUTBOUND_PORT), backlog=socket.SOMAXCONN)]
    with suppress(OSError):  # without IPv6; the proxy reports any other cause
        at = "::1", OUTBOUND_PORT
        outbound.append(socket.create_server(at, family=socket.AF_INET6, backlog=socket.SOMAXCONN))
    for each in outbound:  # accepted sockets inherit it
        each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return outbound


def _listen_for_dns() -> tuple[socket.socket, str]:
    dns = socket.socket(type=socket.SOCK_DGRAM)
    dns.bind(("127.0.0.1", DNS_PORT))
    # the application can write this file
    text = Path("/etc/resolv.conf").read_text(errors="replace")
    first = re.search(r"^nameserver\s+([0-9]+(\.[0-9]+){3})\s*$", text, re.MULTILINE)
    return dns, first[1] if first else "127.0.0.11"
