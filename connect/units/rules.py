"""The nftables rules in a unit's network. Pure.

They close the unit's ports, lead the mesh's calls to its proxy, and redirect its own calls. Nothing
here trusts a caller: a mark or the proxy's user only chooses a listener, which then authorizes.

The *lasting* table stays for the life of the network. The *guard* is a copy that belongs to the
parent's socket, so a flush inside the unit leaves it, and no second Lictor can take the unit.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import (
    IPv4Network,
    IPv6Network,
    collapse_addresses,
    ip_address,
    ip_interface,
    ip_network,
)
from typing import Final, NamedTuple

from lictor.connect.firewall.rules import SYN, deletion, family_of
from lictor.connect.firewall.sources import (
    FIXED_SOURCES,
    MESH_DSCP,
    MESH_SEGMENT_SIZE,
    PROBE_DSCP,
    stand_in_prefixes,
)

from .model import (
    DNS_PORT,
    OTHER_PORTS,
    OUTBOUND_PORT,
    PATH_PROBE_PORT,
    PROBE_PORT,
    SIDECAR_PORT,
    USER,
    Unit,
)

LASTING: Final = "lictor-unit"
GUARD: Final = "lictor-unit-guard"
SIDECAR_TABLES: Final = ("lictor-inbound", "lictor-outbound", "lictor-sources")
"""The tables of a sidecar of 0.6.0, which the lasting table replaces in one transaction."""
UDP_LOG_GROUP: Final = 86
"""The group of the kernel's packet log to which a container's dropped UDP goes."""
QUERY_ZONE: Final = 86
"""The zone of connection tracking for the proxy's own DNS queries."""

_ADDRESS_TYPES: Final = {"ip": "ipv4_addr", "ip6": "ipv6_addr"}
_TRANSFER: Final = "tcp flags & (syn|rst) == 0"
"""The packets that neither begin nor reset a connection."""
_REFUSAL: Final = "tcp flags & rst == rst tcp sequence 0"
"""Only the reset for a port without a listener has the number 0."""
_RESET: Final = "tcp flags & rst == 0 reject with tcp reset"
_FROM_PROXY: Final = f"meta skuid {USER}"


class Redirected(NamedTuple):
    """The destinations of the calls that go to the unit's proxy. Others need no proxy."""

    networks: tuple[str, ...] = ("0.0.0.0/0", "::/0")
    ports: tuple[int, ...] = ()
    """Redirected at any address."""
    places: tuple[tuple[str, int], ...] = ()
    """Addresses that are redirected at one port only."""
    held: tuple[str, ...] = ()
    """The networks to which a pod's calls wait, because its Envoy does not know them yet."""
    name_servers: tuple[str, ...] = ()
    """Further addresses of a pod's name server, to which some network plugins send its queries."""

    @classmethod
    def at_first(cls, unit: Unit) -> Redirected:
        """Until the proxy has told: no call goes around it."""
        everywhere = cls().networks
        return cls((), held=everywhere) if unit.pod and unit.needs_envoy else cls()


class Earlier(NamedTuple):
    """What happens to the connections that the unit had accepted before its ports closed."""

    ports: tuple[int, ...] = ()
    """The closed ports that had a listener."""
    spared: tuple[str, ...] = ()
    """The addresses of the callers whose connections go on."""
    is_deciding: bool = False
    """Whether the other connections only stall, because their callers may yet turn out labelled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnitRules:
    """All that the rules of one unit depend on. A ``unit`` without a name is only closed."""

    unit: Unit
    name_server: str = ""
    redirected: Redirected = Redirected()  # noqa: RUF009 - immutable
    earlier: Earlier = Earlier()  # noqa: RUF009
    marks_calls: bool = True
    """Whether a rule marks the proxy's calls with ``MESH_DSCP``. In a user namespace, none may."""
    unmarked_callers: tuple[str, ...] = ()
    """The addresses whose calls reach the proxy without that mark. A pod takes those of all, since
    a cloud may clear it."""
    logs_udp: bool = False
    has_zones: bool = True
    """Whether the kernel can track connections in separate zones."""


def lasting_table(rules: UnitRules) -> str:
    """The commands that replace the lasting table."""
    deletions = map(deletion, (*SIDECAR_TABLES, LASTING))
    return "\n".join([*deletions, _table(LASTING, rules, logs_udp=rules.logs_udp)])


def guard_table(rules: UnitRules, *, exists: bool) -> str:
    """The commands that create the guard, or replace it if it ``exists``."""
    table = _table(GUARD, rules, "flags owner")
    return f"delete table inet {GUARD}\n{table}" if exists else table


def redirection(table: str, rules: UnitRules) -> str:
    """The commands that replace the redirected destinations. Raises ValueError for a bad one."""
    commands = []
    for name, (_, elements) in _redirected_sets(rules).items():
        commands.append(f"flush set inet {table} {name}")
        if elements:
            commands.append(f"add element inet {table} {name} {_set_of(elements)}")
    return "\n".join(commands)


def _redirected_sets(rules: UnitRules) -> dict[str, tuple[str, list[str]]]:
    """The type and the elements of each set, by its name."""
    redirected = rules.redirected
    groups = {"mesh": redirected.networks}
    groups |= {"held": redirected.held, "dns": redirected.name_servers} if rules.unit.pod else {}
    if any("%" in text for texts in (*groups.values(), dict(redirected.places)) for text in texts):
        raise ValueError("an address has a zone, which can be any text")
    sets = {}
    for name, texts in groups.items():
        networks = [ip_network(text) for text in texts]
        ipv4 = collapse_addresses(each for each in networks if isinstance(each, IPv4Network))
        ipv6 = collapse_addresses(each for each in networks if isinstance(each, IPv6Network))
        for (family, kind), merged in zip(_ADDRESS_TYPES.items(), (ipv4, ipv6), strict=True):
            sets[f"{name}_{family}"] = f"{kind}; flags interval", [*map(str, merged)]
    ports = [f"{port:d}" for port in sorted({*redirected.ports}) if 0 < port < 65536]
    sets["mesh_ports"] = "inet_service", ports
    for family, kind in _ADDRESS_TYPES.items():
        places = [
            f"{ip_address(host)} . {port:d}"
            for host, port in sorted({*redirected.places})
            if 0 < port < 65536 and family_of(host) == family
        ]
        sets[f"places_{family}"] = f"{kind} . inet_service", places
    return sets


def _table(name: str, rules: UnitRules, *flags: str, logs_udp: bool = False) -> str:
    chains = {
        "prerouting nat": _to_listeners(rules),
        "input filter": _closed_ports(rules, logs_udp=logs_udp),
        "output filter": _answers(rules),
    }
    lines = [f"table inet {name} {{", *flags]
    if rules.unit.name:
        chains |= {
            "output raw": _marks(rules),
            "output nat": _to_proxy(rules),
            "postrouting nat": _sources(rules.unit),
        }
        for set_name, (kind, elements) in _redirected_sets(rules).items():
            content = f" elements = {_set_of(elements)};" if elements else ""
            lines.append(f"set {set_name} {{ type {kind};{content} }}")
    for title, chain in chains.items():
        hook, place = title.split()
        # NAT comes before Docker's, which redirects the queries to its resolver
        kind, priority = ("nat", "-110") if place == "nat" else ("filter", place)
        head = f"chain {hook}_{place} {{ type {kind} hook {hook} priority {priority};"
        lines += [head, *chain, "}"] if chain else []
    return "\n".join([*lines, "}"])


# -- calls to the unit -----------------------------------------------------------------------------


def _to_listeners(rules: UnitRules) -> list[str]:
    """Lead a neighbor's proxy to this unit's proxy, whichever port it calls."""
    unit = rules.unit
    if not unit.name or unit.is_job:
        return []
    direct = {*unit.closed, SIDECAR_PORT, *(port for port, kind in _public(unit) if kind == "tcp")}
    declared = 0 if unit.is_undeclared else unit.port
    if not unit.pod:
        # as plain TCP, the declared port would get the headers that only a proxy may set
        direct, declared = direct | {declared}, 0
    to_declared = f"tcp dport {declared} redirect to :{SIDECAR_PORT}"
    marked = f"tcp option maxseg size {MESH_SEGMENT_SIZE}"
    return [
        # the proxy dials the original address, which must be neither loopback nor another host
        *_unless_to(unit.addresses, "accept"),
        *(f"{probe} redirect to :{PATH_PROBE_PORT}" for probe in _probes(unit)),
        # the mesh calls a public port by its own number, so that a NetworkPolicy for it applies
        *([f"{marked} {to_declared}"] if (declared, "tcp") in unit.public else []),
        f"tcp dport {_set_of(sorted(direct - {0}))} accept",
        *_from_host(unit, "saddr", "dport"),
        *([to_declared] if declared else []),
        *(f"{call} redirect to :{OTHER_PORTS}" for call in _mesh_calls(rules)),
    ]


def _closed_ports(rules: UnitRules, *, logs_udp: bool) -> list[str]:
    """Admit the proxy's listeners, the public ports and answers, and nothing else."""
    unit, mesh_calls = rules.unit, _mesh_calls(rules)
    listeners = [f"tcp dport {SIDECAR_PORT}"] if unit.name and unit.port else []
    if unit.name and not unit.is_job:
        listeners.append(f"tcp dport {OTHER_PORTS} ct status dnat")
    probe = f"tcp dport {PATH_PROBE_PORT} ct status dnat"
    log = f"meta l4proto udp limit rate 20/second log group {UDP_LOG_GROUP} snaplen 64"
    return [
        "iif lo accept",
        # a probe never completes, so that nothing has to accept it, and no queue can fill
        *([f"{probe} {_TRANSFER} drop", f"{probe} accept"] if _probes(unit) else []),
        _transfers(rules.earlier, "dport"),
        *(f"{protocol} dport {port} accept" for port, protocol in _public(unit)),
        *_from_host(unit, "saddr", "dport"),
        *(f"{each} {call} ct mark set {MESH_DSCP}" for each in listeners for call in mesh_calls),
        *(f"{listener} accept" for listener in listeners),
        # a proxy learns at once that a port is closed to the mesh
        *(f"{call} {_RESET}" for call in mesh_calls),
        # a caller that has just started keeps trying, until its calls go to its own proxy
        f"{SYN} drop",
        *_earlier_connections(rules.earlier, "saddr", "dport"),
        "meta l4proto { 1, 6, 58 } accept",  # ICMP, TCP and ICMPv6
        "ct direction reply accept",
        *([log] if logs_udp else []),
        "drop",
    ]


def _answers(rules: UnitRules) -> list[str]:
    """Stop what the unit sends over its earlier connections, and the answers that would mislead."""
    return [
        _transfers(rules.earlier, "sport"),
        # a neighbor's proxy retries while this unit's proxy is starting
        f"ct mark {MESH_DSCP} {_REFUSAL} drop",
        # a DNS query is repeated, and not refused, while the parent restarts
        "oif lo icmp type destination-unreachable ct status dnat drop",
        # two redirected calls from one port clash, so the kernel changes the source of one
        "ct status dnat accept",
        # a call that the proxy makes for a neighbor never reaches a listener of the proxy itself
        f"ct status snat ct direction reply meta l4proto tcp {_FROM_PROXY} drop",
        "oif lo accept",
        "ct status snat accept",
        *_from_host(rules.unit, "daddr", "sport"),
        *_earlier_connections(rules.earlier, "daddr", "sport"),
    ]


def _transfers(earlier: Earlier, port: str) -> str:
    """Spare most packets the other rules, which have decided at the start of their connection."""
    others = f"tcp {port} != {_set_of(earlier.ports)} " if earlier.ports else ""
    return f"{others}{_TRANSFER} accept"


def _earlier_connections(earlier: Earlier, address: str, port: str) -> list[str]:
    if not earlier.ports:
        return []
    ports = f"tcp {port} {_set_of(earlier.ports)}"
    spared = [f"{ports} {family_of(host)} {address} {host} accept" for host in earlier.spared]
    return [*spared, f"{ports} {'drop' if earlier.is_deciding else _RESET}"]


def _public(unit: Unit) -> Sequence[tuple[int, str]]:
    return (*unit.public, (PROBE_PORT, "tcp")) if unit.pod else unit.public


def _from_host(unit: Unit, address: str, port: str) -> list[str]:
    """Accept the host's packets at the ports that are published only on its loopback."""
    return [
        f"{family_of(gateway)} {address} {gateway} tcp {port} {_set_of(unit.for_host)} accept"
        for gateway in (unit.gateways if unit.for_host else ())
    ]


def _mesh_calls(rules: UnitRules) -> list[str]:
    unmarked = (f"{SYN} {family_of(host)} saddr {host}" for host in rules.unmarked_callers)
    return [SYN] if rules.unit.pod else [*_marked(MESH_DSCP), *unmarked]


def _probes(unit: Unit) -> list[str]:
    return _marked(PROBE_DSCP) if unit.takes_local_calls else []


def _marked(dscp: int) -> list[str]:
    return [f"{SYN} {family} dscp {dscp}" for family in _ADDRESS_TYPES]


def _unless_to(addresses: Sequence[str], verdict: str) -> list[str]:
    """Rules for the packets to other addresses. Some kernels lack ``fib``, which would know."""
    rules = []
    for family, version in (("ip", "ipv4"), ("ip6", "ipv6")):
        own_addresses = [address for address in addresses if family_of(address) == family]
        others = f"{family} daddr != {_set_of(own_addresses)}"
        rules.append(f"{others if own_addresses else f'meta nfproto {version}'} {verdict}")
    return rules


# -- calls from the unit ---------------------------------------------------------------------------


def _marks(rules: UnitRules) -> list[str]:
    """Mark the proxy's calls to the unit's own networks, so that they reach a neighbor's proxy."""
    subnets = [str(ip_interface(interface).network) for interface in rules.unit.interfaces]
    own_queries = f"{_FROM_PROXY} udp dport 53 ct original zone set {QUERY_ZONE}"
    return [
        f"{_TRANSFER} accept",
        # else a program's query from the same port would follow the proxy's, and miss the resolver
        *([own_queries] if rules.has_zones else []),
        # while nothing listens, a call is retried and not refused
        f"tcp sport {OUTBOUND_PORT} {_REFUSAL} drop",
        *(f"{probe} accept" for probe in _marked(PROBE_DSCP)),
        *(
            f"{SYN} {_FROM_PROXY} {family_of(subnet)} daddr {subnet}"
            f" {family_of(subnet)} dscp set {MESH_DSCP}"
            for subnet in (subnets if rules.marks_calls else ())
        ),
    ]


def _to_proxy(rules: UnitRules) -> list[str]:
    """Redirect the programs' DNS queries, and their calls to the mesh."""
    to_resolver = f"udp dport 53 redirect to :{DNS_PORT}"
    own = family_of(rules.name_server)
    # Envoy runs outside the container, and so takes the host's name server for the container's
    for_envoy = [f"{_FROM_PROXY} {own} daddr != {rules.name_server} {to_resolver}"]
    holds = [f"{SYN} {family} daddr @held_{family} drop" for family in _ADDRESS_TYPES]
    destinations = ["ip daddr @mesh_ip", "ip6 daddr @mesh_ip6", "tcp dport @mesh_ports"]
    destinations += (f"{family} daddr . tcp dport @places_{family}" for family in _ADDRESS_TYPES)
    return [
        *(for_envoy if rules.unit.needs_envoy else []),
        f"{_FROM_PROXY} accept",
        f"{own} daddr {rules.name_server} {to_resolver}",
        *([f"{own} daddr @dns_{own} {to_resolver}"] if rules.unit.pod else []),
        "oif lo accept",
        *(holds if rules.unit.pod else []),
        *(f"{SYN} {destination} redirect to :{OUTBOUND_PORT}" for destination in destinations),
    ]


def _sources(unit: Unit) -> list[str]:
    """Give the proxy's calls to the program their caller's address, and never a local one."""
    return [
        "oif != lo accept",
        "meta l4proto != tcp accept",
        "ip daddr 127.0.0.0/8 accept",
        "ip6 daddr ::1 accept",
        f"tcp dport {SIDECAR_PORT} accept",  # the unit calls its own service
        *(
            f"{_FROM_PROXY} ip saddr {stand_in}.0.0/16"
            f" snat ip to ip saddr & 0.0.255.255 | {prefix}.0.0"
            for prefix, stand_in in stand_in_prefixes(unit.addresses).items()
        ),
        *(f"{_FROM_PROXY} snat {family_of(source)} to {source}" for source in FIXED_SOURCES),
    ]


def _set_of(elements: Iterable[object]) -> str:
    return f"{{ {', '.join(map(str, elements))} }}"
