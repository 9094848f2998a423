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
from typing import Final, NamedTuple, TypeAlias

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

OwnAddresses: TypeAlias = Sequence[str] | None
"""The host's addresses, for a kernel without ``fib``; ``None`` lets the kernel look them up."""

SYN: Final = "tcp flags & (syn|ack) == syn"
"""Matches the first packet of a connection."""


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


class LastingTable(NamedTuple):
    """The table that keeps ``port`` closed. See :attr:`PortUse.claimant`."""

    name: str
    port: int
    claimant: str


def lasting_tables(listing: str) -> list[LastingTable]:
    """The lasting tables in ``listing``."""
    found = re.findall(r"^table inet (lictor-closed-(\d+)(?:-(\S+))?)$", listing, re.MULTILINE)
    return [LastingTable(name, int(port), claimant) for name, port, claimant in found]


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

    unheld = (table for table in lasting_tables(listing) if table.port not in held)
    return [table.name for table in unheld if is_obsolete(*table)]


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
        to_this_host = [f"{family_of(each)} daddr {each}" for each in addresses]
    chains = (
        ("prerouting", "mangle", "iif != lo", [f"{SYN} {each} {refuse}" for each in to_this_host]),
        ("input", "filter", "iif != lo", [refuse]),
        ("output", "mangle", "oif lo", local),
        ("output", "filter", "oif lo", local),
    )
    return [
        f"chain {hook}_{priority} {{ type filter hook {hook} priority {priority} + {delay};"
        f"{''.join(f' tcp dport {port} {callers} {rule} ;' for rule in rules)} }}"
        for hook, priority, callers, rules in chains
    ]


def family_of(address: str) -> str:
    """How a rule names the header that has ``address``."""
    return "ip6" if ":" in address else "ip"
