"""The rules that send a network namespace's TCP traffic through its proxy, or close ports. Pure.

The chains of iptables have Consul's names, which operators' scripts look for.

``lictor run`` closes a port with two tables. The *owned* table belongs to a socket, so no flush
removes it, and it ends with the run. Only this table trusts a user ID. The *lasting* table outlives
the run, and refuses every packet that an owned table has not let through.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import Final, TypeAlias

from .sources import FIXED_SOURCES, stand_in_prefixes

INBOUND: Final = "CONSUL_PROXY_INBOUND"
IN_REDIRECT: Final = "CONSUL_PROXY_IN_REDIRECT"
OUTPUT: Final = "CONSUL_PROXY_OUTPUT"
REDIRECT: Final = "CONSUL_PROXY_REDIRECT"
DNS: Final = "CONSUL_DNS_REDIRECT"

HOOKS: Final = (f"OUTPUT -j {DNS}", f"OUTPUT -p tcp -j {OUTPUT}", f"PREROUTING -p tcp -j {INBOUND}")
"""The rules in the built-in chains of the table ``nat``."""
PASSED: Final = "4c49:4354"
"""The packet priority with which an owned table marks what it lets through.

The packet mark is used by VPNs and Kubernetes, whereas loopback has no use for a priority.
"""
MESH_DSCP: Final = 0x17
"""Marks a call from one container's sidecar to another. Source: RFC 2474, a value for local use."""
UDP_LOG_GROUP: Final = 86
"""The group of the kernel's packet log to which a container's dropped UDP goes."""

OwnAddresses: TypeAlias = Sequence[str] | None
"""The host's addresses, for a kernel without ``fib``; ``None`` lets the kernel look them up."""

_SYN: Final = "tcp flags & (syn|ack) == syn"
_TRANSFER: Final = "tcp flags & (syn|rst) == 0 accept"
"""Spares most packets the rest of a chain that is only about the start of a connection."""
_REFUSAL: Final = "tcp flags & rst == rst tcp sequence 0"
"""Only the reset for a port without a listener has the number 0."""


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
    """Redirect DNS as Consul does: all queries to ``dns_ip``, or its queries to ``dns_port``."""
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


@dataclass(frozen=True, slots=True, kw_only=True)
class PortUse:
    """How a run uses its program's port. ``port`` is 0 while it is not chosen."""

    port: int
    is_closed: bool
    is_required: bool = False
    """Whether ``-close-port`` asks for the closed port, which is otherwise only the default."""
    has_program: bool
    """Whether the run starts the program, which then ends with it."""
    service: str
    unit: str = ""
    """The instance of ``lictor-run@``. Unlike a service, it has only one port on a host."""

    @property
    def claimant(self) -> str:
        """Who may open the port again, as a part of a table's name."""
        name = f"{self.unit}.unit" if self.unit else self.service
        return re.sub(r"[^\w.-]", "_", name, flags=re.ASCII)[-200:]

    @property
    def lasting_name(self) -> str:
        """The lasting table's name. Without a claimant, it stays while the port has a listener."""
        return f"lictor-closed-{self.port}" + ("" if self.has_program else f"-{self.claimant}")


def needs_lasting_table(hosts: Sequence[str], *, is_required: bool) -> bool:
    """Whether a program that listens at ``hosts`` must stay closed while ``lictor run`` is down.

    By default, a run leaves nothing behind for a program that no other host can reach.
    """
    return is_required or not hosts or not all(ip_address(each).is_loopback for each in hosts)


def owned_name(port: int, pid: int) -> str:
    """The owned table's name. ``pid`` keeps a saved ruleset from colliding with a later run."""
    return f"lictor-port-{port}-{pid}"


def owned_ports(listing: str) -> set[int]:
    """The ports that a run holds now. ``listing`` is the output of ``list tables``."""
    return set(map(int, re.findall(r"^table inet lictor-port-(\d+)-", listing, re.MULTILINE)))


def owned_tables(listing: str, port: int | None = None) -> list[str]:
    """The names of the owned tables in ``listing``; with a ``port``, of those that hold it."""
    number = r"\d+" if port is None else port
    return re.findall(rf"^table inet (lictor-port-{number}-\d+)$", listing, re.MULTILINE)


def admitted_users(table: str, port: int) -> set[int]:
    """The only users that an owned table lets reach ``port``, from the output of ``list table``."""
    rules = re.findall(rf"tcp dport {port} .*", table)
    return set(map(int, re.findall(r"skuid != (\d+)", " ".join(rules))))


def lasting_tables(listing: str) -> list[tuple[str, int, str]]:
    """The name, the port and the claimant of each lasting table in ``listing``."""
    found = re.findall(r"^table inet (lictor-closed-(\d+)(?:-(\S+))?)$", listing, re.MULTILINE)
    return [(name, int(port), claimant) for name, port, claimant in found]


def obsolete_tables(listing: str, use: PortUse, is_listening: Callable[[int], bool]) -> list[str]:
    """The lasting tables in ``listing`` that a run removes as it starts."""
    held = owned_ports(listing)

    def is_obsolete(name: str, port: int, claimant: str) -> bool:
        is_own = claimant == use.claimant
        if port == use.port and not use.has_program:
            if use.is_closed:
                return name != use.lasting_name  # which takes its place
            if is_own:
                return True  # the flag was taken off
        has_moved = is_own and (port == use.port or bool(use.unit))
        return (has_moved or not claimant) and not is_listening(port)

    return [it[0] for it in lasting_tables(listing) if it[1] not in held and is_obsolete(*it)]


def owned_table(name: str, port: int, addresses: OwnAddresses, *, users: Set[int]) -> str:
    """A table that lets only the local ``users`` reach ``port``. It belongs to its socket."""
    others = " ".join(f"meta skuid != {user}" for user in sorted(users))
    local = [f"{others} reject with tcp reset", f"meta priority set {PASSED}"]
    chains = _port_chains(port, addresses, local, 0)
    return "\n".join([f"table inet {name} {{", "flags owner", *chains, "}"])


def lasting_table(name: str, port: int, addresses: OwnAddresses) -> str:
    """A table that closes ``port`` to all, except for what an owned table has just let through."""
    chains = _port_chains(port, addresses, [f"meta priority != {PASSED} reject with tcp reset"], 1)
    return "\n".join([deletion(name), f"table inet {name} {{", *chains, "}"])


def private_upstreams(name: str, upstreams: Sequence[tuple[str, int]], *, user: int) -> str:
    """A chain for the owned table ``name``: only ``user`` and root reach these local addresses."""
    rules = "".join(
        f" {'ip6' if ':' in host else 'ip'} daddr {host} tcp dport {port}"
        f" oif lo meta skuid != {user} meta skuid != 0 reject with tcp reset;"
        for host, port in upstreams
    )
    chain = f"chain upstreams {{ type filter hook output priority filter;{rules} }}"
    return "\n".join([f"table inet {name} {{", "flags owner", chain, "}"])


def deletion(name: str) -> str:
    """Delete the table ``name``, if it exists."""
    return f"add table inet {name}\ndelete table inet {name}"


def _port_chains(port: int, addresses: OwnAddresses, local: Sequence[str], delay: int) -> list[str]:
    """Refuse other hosts, and apply the rules ``local`` to this one, in both IP versions.

    The chains keep no state, so they also end earlier connections. Packets are checked before and
    after NAT, which can lead them away from a closed port, as Docker does, or to one. ``delay``
    puts the chains after those of another table.
    """
    refuse = "reject with tcp reset"
    if addresses is None:
        to_this_host = ["fib daddr type local"]
    else:
        to_this_host = [f"{_family(each)} daddr {each}" for each in addresses]
    chains = (
        ("prerouting", "mangle", "iif != lo", [f"{_SYN} {each} {refuse}" for each in to_this_host]),
        ("input", "filter", "iif != lo", [refuse]),
        ("output", "mangle", "oif lo", local),
        ("output", "filter", "oif lo", local),
    )
    return [
        f"chain {hook}_{priority} {{ type filter hook {hook} priority {priority} + {delay};"
        f"{''.join(f' tcp dport {port} {callers} {rule} ;' for rule in rules)} }}"
        for hook, priority, callers, rules in chains
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerPorts:
    """Who reaches which ports of a container."""

    public: Sequence[tuple[int, str]] = ()
    """The ports that are open to all, each with its protocol."""
    for_host: Sequence[int] = ()
    """TCP ports that are open to the ``gateways``, from which the host's connections come."""
    gateways: Sequence[str] = ()
    sidecar: int = 0
    """The sidecar's listener for the declared port, if there is one."""
    other_ports: int = 0
    """The sidecar's listener for all other TCP ports; 0 if those are closed to the mesh too."""
    excluded: Sequence[int] = ()
    """The TCP ports that do not lead to the listener ``other_ports``."""
    declared: int = 0
    """A port of the application whose calls are redirected to the listener ``sidecar``."""
    needs_mark: bool = True
    """Whether only a call with :data:`MESH_DSCP` reaches the sidecar. A cloud may clear it."""


def container_inbound(
    ports: ContainerPorts, listening: Sequence[int] = (), *, logs_udp: bool = False
) -> str:
    """An nftables table that closes a container's ports, for the life of its network.

    The table drops a new connection instead of refusing it, so that a caller which has just started
    keeps trying until it has its own sidecar. A calling sidecar marks its first packet with
    :data:`MESH_DSCP`, which leads the call to this container's sidecar. The mark grants nothing:
    mutual TLS follows. Earlier connections to the ports ``listening`` are reset.
    """
    reset = "tcp flags & rst == 0 reject with tcp reset"
    marked = [f"{_SYN} {family} dscp {MESH_DSCP}" for family in ("ip", "ip6")]
    marked = marked if ports.needs_mark else [_SYN]
    hosts = [(_family(at), at, port) for at in ports.gateways for port in ports.for_host]
    from_host = [f"{family} saddr {at} tcp dport {port} accept" for family, at, port in hosts]
    own = [f"tcp dport {ports.sidecar}"] if ports.sidecar else []
    redirection = []
    if ports.other_ports:
        own.append(f"tcp dport {ports.other_ports} ct status dnat")
        direct = {*ports.excluded, *(port for port, kind in ports.public if kind == "tcp")}
        redirection = [
            # the sidecar dials the original address: neither loopback, nor another host
            "fib daddr type != local accept",
            "ip daddr 127.0.0.0/8 accept",
            *(f"tcp dport {port} accept" for port in sorted(direct)),
            *from_host,
            *(f"tcp dport {it} redirect to :{ports.sidecar}" for it in [ports.declared] if it),
            *(f"{each} redirect to :{ports.other_ports}" for each in marked),
        ]
    log = f"meta l4proto udp limit rate 20/second log group {UDP_LOG_GROUP} snaplen 64"
    return _replaced_table(
        "lictor-inbound",
        prerouting_nat=redirection,
        input_filter=[
            "iif lo accept",
            *(f"{listener} {_TRANSFER}" for listener in own),
            *(f"{protocol} dport {port} accept" for port, protocol in ports.public),
            *from_host,
            *(f"{listener} {each} ct mark set {MESH_DSCP}" for listener in own for each in marked),
            *(f"{listener} accept" for listener in own),
            *(f"{each} {reset}" for each in marked),
            f"{_SYN} drop",
            *(f"tcp dport {port} {reset}" for port in listening),
            "meta l4proto { 1, 6, 58 } accept",  # ICMP, TCP and ICMPv6
            "ct direction reply accept",
            *([log] if logs_udp else []),
            "drop",
        ],
        output_filter=[
            f"ct mark {MESH_DSCP} {_REFUSAL} drop",  # a neighbor retries while the sidecar starts
            "oif lo accept",
            "ct status dnat accept",
            "ct status snat accept",
            *(f"{family} daddr {at} tcp sport {port} accept" for family, at, port in hosts),
            *(f"tcp sport {port} {reset}" for port in listening),
        ],
    )


def container_outbound(
    user: int, port: int, name_server: str, dns_port: int, subnets: Sequence[str] = ()
) -> str:
    """A table that redirects the TCP calls and the DNS queries of all but ``user``.

    ``user`` is the sidecar, whose calls to the container's own ``subnets`` are marked. When the
    sidecar sends an empty datagram to an address, calls to that address are refused for a second.
    So the sidecar can have calls refused after it has given up its privileges.
    """
    sets = {"ip": "ipv4_addr", "ip6": "ipv6_addr"}
    return _replaced_table(
        "lictor-outbound",
        *(f"set gone_{it} {{ type {sets[it]}; flags dynamic; timeout 1s; }}" for it in sets),
        output_raw=[
            _TRANSFER,
            # While nothing listens, a call is retried and not refused.
            f"tcp sport {port} {_REFUSAL} drop",
            *(f"udp length 8 skuid {user} update @gone_{it} {{ {it} daddr }} drop" for it in sets),
            *(f"{_SYN} {it} daddr @gone_{it} reject with tcp reset" for it in sets),
            *(
                f"{_SYN} meta skuid {user} {_family(each)} daddr {each}"
                f" {_family(each)} dscp set {MESH_DSCP}"
                for each in subnets
            ),
        ],
        output_nat=[
            f"meta skuid {user} accept",
            f"ip daddr {name_server} udp dport 53 redirect to :{dns_port}",
            "oif lo accept",
            f"{_SYN} redirect to :{port}",
        ],
    )


def container_sources(user: int, sidecar_port: int, addresses: Sequence[str]) -> str:
    """A table by which the calls of ``user``, the sidecar, to the application never look local.

    Such a call gets no answer from a listener of the sidecar itself.
    """
    return _replaced_table(
        "lictor-sources",
        output_filter=[
            # two redirected calls from one port clash, so the kernel changes the source of one
            "ct status dnat accept",
            f"ct status snat ct direction reply meta l4proto tcp meta skuid {user} drop",
        ],
        postrouting_nat=[
            "oif != lo accept",
            "meta l4proto != tcp accept",
            "ip daddr 127.0.0.0/8 accept",
            "ip6 daddr ::1 accept",
            f"tcp dport {sidecar_port} accept",  # the container calls its own service
            *(
                f"meta skuid {user} ip saddr {stand_in}.0.0/16"
                f" snat ip to ip saddr & 0.0.255.255 | {prefix}.0.0"
                for prefix, stand_in in stand_in_prefixes(addresses).items()
            ),
            *(f"meta skuid {user} snat {_family(each)} to {each}" for each in FIXED_SOURCES),
        ],
    )


def _family(address: str) -> str:
    return "ip6" if ":" in address else "ip"


def _replaced_table(name: str, *sets: str, **chains: list[str]) -> str:
    """Commands that replace the table ``name``. A chain is named for its hook and priority."""
    lines = [deletion(name), f"table inet {name} {{", *sets]
    for chain, rules in chains.items():
        hook, place = chain.split("_")
        # NAT comes before Docker's, which redirects the queries to its resolver
        kind, priority = ("nat", "-110") if place == "nat" else ("filter", place)
        lines += [f"chain {chain} {{ type {kind} hook {hook} priority {priority};", *rules, "}"]
    return "\n".join([*lines, "}"])
