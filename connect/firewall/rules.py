"""The rules that send a network namespace's TCP traffic through its proxy, or close ports. Pure.

The chains of iptables have Consul's names, which operators' scripts look for.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import Final

INBOUND: Final = "CONSUL_PROXY_INBOUND"
IN_REDIRECT: Final = "CONSUL_PROXY_IN_REDIRECT"
OUTPUT: Final = "CONSUL_PROXY_OUTPUT"
REDIRECT: Final = "CONSUL_PROXY_REDIRECT"
DNS: Final = "CONSUL_DNS_REDIRECT"

HOOKS: Final = (f"OUTPUT -j {DNS}", f"OUTPUT -p tcp -j {OUTPUT}", f"PREROUTING -p tcp -j {INBOUND}")
"""The rules in the built-in chains of the table ``nat``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Redirection:
    """What is redirected where. A port to exclude may be a range, as in ``8000:8999``."""

    proxy_uid: str
    inbound_port: int
    outbound_port: int
    dns_ip: IPv4Address | IPv6Address | None = None
    dns_port: int = 0
    exclude_inbound_ports: tuple[str, ...] = ()
    exclude_outbound_ports: tuple[str, ...] = ()
    exclude_outbound_cidrs: tuple[IPv4Network | IPv6Network, ...] = ()
    exclude_uids: tuple[str, ...] = ()


def restore_input(redirection: Redirection, version: int, hooks: list[str]) -> str:
    """The input of ``iptables-restore --noflush`` for IP ``version``, adding ``hooks``.

    Declaring a chain empties it, so this replaces earlier rules in one step.
    """
    networks = [each for each in redirection.exclude_outbound_cidrs if each.version == version]
    rules = [
        # without --syn, a connection that is already open would be redirected in midstream
        f"{REDIRECT} -p tcp --syn -j REDIRECT --to-ports {redirection.outbound_port}",
        f"{IN_REDIRECT} -p tcp --syn -j REDIRECT --to-ports {redirection.inbound_port}",
        *(
            f"{OUTPUT} -m owner --uid-owner {uid} -j RETURN"
            for uid in (redirection.proxy_uid, *redirection.exclude_uids)
        ),
        *(
            f"{OUTPUT} -p tcp --dport {port} -j RETURN"
            for port in redirection.exclude_outbound_ports
        ),
        *(
            f"{OUTPUT} -d {network} -j RETURN"
            for network in ("127.0.0.0/8" if version == 4 else "::1/128", *networks)
        ),
        f"{OUTPUT} -j {REDIRECT}",
        *(
            f"{INBOUND} -p tcp --dport {port} -j RETURN"
            for port in redirection.exclude_inbound_ports
        ),
        f"{INBOUND} -p tcp -j {IN_REDIRECT}",
        *_dns_rules(redirection, version),
        *hooks,
    ]
    chains = (f":{name} - [0:0]" for name in (INBOUND, IN_REDIRECT, OUTPUT, REDIRECT, DNS))
    return "\n".join(["*nat", *chains, *(f"-A {rule}" for rule in rules), "COMMIT", ""])


def _dns_rules(redirection: Redirection, version: int) -> list[str]:
    """As in Consul: an address alone gets all queries; with a port, only its own move there."""
    address = redirection.dns_ip or (IPv4Address("127.0.0.1") if redirection.dns_port else None)
    if address is None or address.version != version:
        return []
    match, target = "", str(address)
    if redirection.dns_port:
        match = f" -d {address}"
        target = f"{address if version == 4 else f'[{address}]'}:{redirection.dns_port}"
    return [
        f"{DNS} -p {protocol}{match} --dport 53 -j DNAT --to-destination {target}"
        for protocol in ("udp", "tcp")
    ]


def closed_ports_table(
    name: str, ports: Sequence[str], *, user: int, upstreams: Sequence[tuple[str, int]] = ()
) -> str:
    """An nftables table that lets only the local ``user`` reach ``ports``, in both IP versions.

    A port may be a range, as in ``8000-8999``. The table belongs to the socket that installs it.
    It keeps no state, so it also ends earlier connections. Packets are checked before and after
    NAT, which can lead them away from a closed port, as Docker does, or to one.

    Of the local users, only that one and root reach the IP addresses and ports in ``upstreams``.
    """
    remote, local = "iif != lo", f"oif lo meta skuid != {user}"
    chains = (
        ("prerouting", "mangle", f"{remote} tcp flags & (syn|ack) == syn fib daddr type local"),
        ("input", "filter", remote),
        ("output", "mangle", local),
        ("output", "filter", local),
    )
    lines = (
        f"chain {hook}_{priority} {{ type filter hook {hook} priority {priority};"
        f" tcp dport {{ {', '.join(ports)} }} {callers} reject with tcp reset; }}"
        for hook, priority, callers in chains
    )
    private = "".join(
        f" {'ip6' if ':' in host else 'ip'} daddr {host} tcp dport {port}"
        f" {local} meta skuid != 0 reject with tcp reset;"
        for host, port in upstreams
    )
    last = f"chain upstreams {{ type filter hook output priority filter;{private} }}"
    return "\n".join([f"table inet {name} {{", "flags owner", *lines, last, "}"])


def container_inbound(public: Sequence[tuple[int, str]], listening: Sequence[int] = ()) -> str:
    """An nftables table that closes all but the ``public`` ports, for the life of the network.

    It drops a new connection instead of refusing it, so that a caller which has just started keeps
    trying until it has its own sidecar. The earlier connections to ``listening`` carry no more.
    """
    reset = "tcp flags & rst == 0 reject with tcp reset"
    return _replaced_table(
        "lictor-inbound",
        input_filter=[
            "iif lo accept",
            *(f"{protocol} dport {port} accept" for port, protocol in public),
            "tcp flags & (syn|ack) == syn drop",
            *(f"tcp dport {port} {reset}" for port in listening),
            "meta l4proto { 1, 6, 58 } accept",  # ICMP, TCP and ICMPv6
            "ct direction reply accept",
            "drop",
        ],
        output_filter=[
            "oif lo accept",
            "ct status dnat accept",
            *(f"tcp sport {port} {reset}" for port in listening),
        ],
    )


def container_outbound(user: int, port: int, name_server: str, dns_port: int) -> str:
    """A table that redirects the TCP calls and the DNS queries of all but ``user``."""
    return _replaced_table(
        "lictor-outbound",
        # While nothing listens, a call is retried and not refused. Only such a reset has number 0.
        output_raw=[f"tcp sport {port} tcp flags & rst == rst tcp sequence 0 drop"],
        output_nat=[
            f"meta skuid {user} accept",
            f"ip daddr {name_server} udp dport 53 redirect to :{dns_port}",
            "oif lo accept",
            f"tcp flags & (syn|ack) == syn redirect to :{port}",
        ],
    )


def _replaced_table(name: str, **chains: list[str]) -> str:
    """Each chain is named for its hook and its place there."""
    lines = [f"add table inet {name}", f"delete table inet {name}", f"table inet {name} {{"]
    for chain, rules in chains.items():
        hook, place = chain.split("_")
        # NAT comes before Docker's, which redirects the queries to its resolver
        kind, priority = ("nat", "-110") if place == "nat" else ("filter", place)
        lines += [f"chain {chain} {{ type {kind} hook {hook} priority {priority};", *rules, "}"]
    return "\n".join([*lines, "}"])
