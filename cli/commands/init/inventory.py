"""The hosts and secrets of a cluster, as ``init.json`` stores them, and the rules for new hosts.

Sans-IO. Every secret is chosen when its host is added, so a folder is complete before the cluster
exists, and ``-finish`` only has to make the cluster accept its tokens.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Sequence
from random import Random
from typing import Final, Literal, override

import msgspec
from msgspec.structs import replace

from lictor import shell
from lictor.process.errors import Failure
from lictor.runtime.interfaces import uuid4

DOMAIN: Final = "consul"
HTTPS_PORT: Final = 8501
FIRST_SIDECAR_PORT: Final = 21000
SIDECAR_PORTS: Final = 256
LOOPBACK: Final = "127.0.0.1"
MAX_DATACENTER: Final = 50
"""``server.<datacenter>.consul`` must fit the 64 characters of a common name."""
MAX_HOST_NAME: Final = 253

_LABEL: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?")
_LABEL_RULE: Final = "use letters, digits and inner dashes"


class Token(msgspec.Struct, frozen=True):
    """An ACL token."""

    accessor: str
    secret: str

    @override
    def __repr__(self) -> str:
        return f"Token({self.accessor})"


class HostSpec(msgspec.Struct, frozen=True):
    """A host as the command line gives it."""

    name: str
    address: str
    datacenter: str
    is_server: bool

    @property
    def ip(self) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
        """The address; ``None`` if it is a host name."""
        try:
            return ipaddress.ip_address(self.address)
        except ValueError:
            return None

    @property
    def is_loopback(self) -> bool:
        """Whether the cluster runs on one machine."""
        return self.ip is not None and self.ip.is_loopback

    @property
    def role(self) -> str:
        """The word for it in flags and certificates."""
        return "server" if self.is_server else "client"

    @property
    def url(self) -> str:
        """Its HTTPS API."""
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"https://{host}:{HTTPS_PORT}"


class Host(HostSpec, frozen=True):
    """A host, with the tokens of its agent."""

    agent: Token
    dns: Token
    recovery: Token
    """Known only to this agent, so ``-finish`` sends no management token to a client agent."""
    sidecar_min_port: int = FIRST_SIDECAR_PORT


class Progress(msgspec.Struct, frozen=True):
    """What ``-finish`` has done. It repeats nothing, so a revoked token stays revoked."""

    cluster: str = ""
    """The creation time of the anonymous token, which differs in a rebuilt cluster."""
    tokens: tuple[str, ...] = ()
    """Accessors."""
    hosts: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()
    """Those of ``tokens`` that the last run did not find. A rebuilt cluster does not get them."""
    is_new: bool = False
    """Set from the first run on a cluster until its adoption. Others need ``host adopt``."""
    is_managed: bool = False
    """Together with ``is_new``: the servers of a managed cluster were rebuilt."""


class Inventory(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster."""

    lictor_init: Literal[1]
    """Marks the file, and is the version of its format."""
    primary: str
    gossip_key: str
    management: Token
    metrics: Token
    replication: dict[str, Token] = {}
    """By secondary datacenter."""
    hosts: tuple[Host, ...] = ()
    finished: Progress = Progress()
    removed: dict[str, str] = {}
    """The former owner of each token to delete, by accessor. A restore may bring one back."""
    next_management: Token | None = None
    """Set while the management token is being replaced."""
    retired: tuple[Token, ...] = ()
    """Former management tokens, to delete by secret: a leader chooses the accessor of the first."""
    leaving: tuple[Host, ...] = ()
    """The removed hosts, until ``-finish`` has told the cluster."""

    def servers(self, datacenter: str) -> list[Host]:
        """The servers of ``datacenter``."""
        return [host for host in self.hosts if host.is_server and host.datacenter == datacenter]

    def contacts(self) -> list[Host]:
        """The servers that may get the management token.

        A removed one may be stolen, so it is among them only if no other can admit its successor.
        """
        servers = [host for host in self.hosts if host.is_server]
        has_member = any(it.name in self.finished.hosts for it in self.servers(self.primary))
        if has_member:
            return servers
        former = (it for it in self.leaving if it.is_server and it.datacenter == self.primary)
        return [*servers, *(it for it in former if not self.has_name(it.name))]

    def has_name(self, name: str) -> bool:
        """Whether a host has ``name``, in any letter case."""
        return any(host.name.lower() == name.lower() for host in self.hosts)

    def accessors(self, host: Host) -> dict[str, str]:
        """Those of the tokens of ``host`` that the cluster stores, by kind."""
        found = {"agent": host.agent.accessor, "dns": host.dns.accessor}
        if host.is_server and (token := self.replication.get(host.datacenter)):
            found["replication"] = token.accessor
        return found

    @override
    def __repr__(self) -> str:
        return f"Inventory({self.primary})"


def new_inventory(primary: str, *, gossip_key: str, rng: Random) -> Inventory:
    """A cluster without hosts."""
    return Inventory(
        lictor_init=1,
        primary=primary,
        gossip_key=gossip_key,
        management=new_token(rng),
        metrics=new_token(rng),
    )


def parse_host(text: str, *, datacenter: str, is_server: bool) -> HostSpec:
    """Parse ``NAME=ADDRESS``. Raises Failure."""
    name, equals, address = text.partition("=")
    if not equals:
        raise Failure(f'Error: "{text}" is not NAME=ADDRESS, such as s1=10.0.0.1')
    if not _LABEL.fullmatch(name):
        raise Failure(f'Error: "{name}" is not a valid name: {_LABEL_RULE}, at most 63')
    if name != name.lower():  # the node identity of its token has no upper case
        raise Failure(f'Error: "{name}" is not a valid name: write it as {name.lower()}')
    if not _LABEL.fullmatch(datacenter) or len(datacenter) > MAX_DATACENTER:
        raise Failure(
            f'Error: "{datacenter}" is not a valid datacenter: {_LABEL_RULE}, '
            f"at most {MAX_DATACENTER}"
        )
    try:
        return HostSpec(name, _canonical(address), datacenter, is_server)
    except ValueError as error:
        raise Failure(f'Error: "{address}" is not a valid address for {name}: {error}') from error


def with_hosts(inventory: Inventory, specs: Sequence[HostSpec], rng: Random) -> Inventory:
    """``inventory`` with ``specs``. A host that it already has, exactly so, stays as it is.

    Raises:
        Failure: the hosts cannot form a cluster.
    """
    hosts = {host.name.lower(): host for host in inventory.hosts}
    named: set[str] = set()
    for spec in specs:
        key = spec.name.lower()
        if key in named:
            raise Failure(f"Error: the name {spec.name} is given twice")
        named.add(key)
        fields = msgspec.structs.astuple(spec)
        if (known := hosts.get(key)) is None:
            agent, dns, recovery = (new_token(rng) for _ in range(3))
            port = _free_sidecar_port(hosts.values()) if spec.is_loopback else FIRST_SIDECAR_PORT
            hosts[key] = Host(
                **msgspec.structs.asdict(spec),
                agent=agent,
                dns=dns,
                recovery=recovery,
                sidecar_min_port=port,
            )
        elif msgspec.structs.astuple(known)[: len(fields)] != fields:
            raise Failure(
                f"Error: the name {spec.name} is taken by the {known.role} {known.name} "
                f"at {known.address} in {known.datacenter}",
                f"To replace that host, delete its folder and add "
                f"-remove {shell.quote(known.name)}.",
            )
    present = {host.name for host in inventory.hosts}  # the user may have deleted one
    done = tuple(name for name in inventory.finished.hosts if name in present)
    grown = replace(
        inventory, hosts=tuple(hosts.values()), finished=replace(inventory.finished, hosts=done)
    )
    _check_addresses(grown.hosts)
    grown = _with_remaining_primary(grown)
    replication = dict(inventory.replication)
    for datacenter in dict.fromkeys([grown.primary, *(host.datacenter for host in grown.hosts)]):
        if not grown.servers(datacenter):
            raise Failure(f"Error: {datacenter} has no server; add one with -server NAME=ADDRESS")
        if datacenter != grown.primary and datacenter not in replication:
            replication[datacenter] = new_token(rng)
    removed = dict(grown.removed)
    for datacenter in inventory.replication:
        if datacenter == grown.primary or not grown.servers(datacenter):  # promoted, or removed
            removed[replication.pop(datacenter).accessor] = datacenter
    return replace(grown, replication=replication, removed=removed)


def without_hosts(inventory: Inventory, names: Sequence[str]) -> Inventory:
    """``inventory`` without these hosts, whose tokens ``-finish`` deletes. Raises Failure."""
    hosts = {host.name.lower(): host for host in inventory.hosts}
    removed = dict(inventory.removed)
    for name in dict.fromkeys(map(str.lower, names)):
        if (host := hosts.pop(name, None)) is None:
            raise Failure(f'Error: the cluster has no host "{name}"')
        removed |= {host.agent.accessor: host.name, host.dns.accessor: host.name}
    leaving = (*inventory.leaving, *(it for it in inventory.hosts if it.name.lower() not in hosts))
    return replace(inventory, hosts=tuple(hosts.values()), removed=removed, leaving=leaving)


def _with_remaining_primary(inventory: Inventory) -> Inventory:
    """If the whole primary is removed, a secondary was promoted. ``-finish`` checks that."""
    remaining = {host.datacenter for host in inventory.hosts}
    if inventory.primary in remaining or remaining.isdisjoint(inventory.replication):
        return inventory
    if len(remaining) > 1:
        raise Failure(
            f"Error: {inventory.primary} is the primary datacenter. Promote another, and run "
            "-finish, before you remove it."
        )
    return replace(inventory, primary=remaining.pop())


def _free_sidecar_port(hosts: Iterable[Host]) -> int:
    """Sidecars listen on all addresses, so the agents of one machine need a range each."""
    taken = {host.sidecar_min_port for host in hosts}
    for port in range(FIRST_SIDECAR_PORT, 2**16 - SIDECAR_PORTS, SIDECAR_PORTS):
        if port not in taken:
            return port
    raise Failure(f"Error: one machine has sidecar ports for only {len(taken)} agents")


def new_token(rng: Random) -> Token:
    """A token with random IDs."""
    return Token(uuid4(rng), uuid4(rng))


def _canonical(address: str) -> str:
    """The usual spelling of an IP address or a host name. Raises ValueError with the reason."""
    bare = address[1:-1] if address.startswith("[") and address.endswith("]") else address
    try:
        ip = ipaddress.ip_address(bare)
    except ValueError:
        return _host_name(address)
    ip = getattr(ip, "ipv4_mapped", None) or ip
    is_scoped = ip.version == 6 and (ip.is_link_local or "%" in bare)
    if ip.is_unspecified or ip.is_multicast or is_scoped or str(ip) == "255.255.255.255":
        raise ValueError("give the one at which the other hosts reach it")
    return str(ip)


def _host_name(address: str) -> str:
    name = address.removesuffix(".").lower()
    labels = name.split(".")
    is_valid = len(name) <= MAX_HOST_NAME and all(map(_LABEL.fullmatch, labels))
    if not address.isascii() or not is_valid or re.fullmatch(r"\d+|0x[0-9a-f]*", labels[-1]):
        raise ValueError("give an IP address or a host name, without a port")
    if labels[-1] == DOMAIN and len(labels) > 1:  # a certificate for it could pass as a server's
        raise ValueError(f"names under .{DOMAIN} belong to the cluster")
    return LOOPBACK if name == "localhost" else name


def _check_addresses(hosts: Sequence[Host]) -> None:
    owners: dict[str, Host] = {}
    for host in hosts:
        owner, first = owners.setdefault(host.address, host), hosts[0]
        if owner is not host:
            raise Failure(
                f"Error: {owner.name} and {host.name} have the same address {host.address}",
                "On one machine, use 127.0.0.1, 127.0.0.2, 127.0.0.3 and so on.",
            )
        if _network(host) != _network(first):
            raise Failure(
                f"Error: {first.name} ({first.address}) and {host.name} ({host.address}) cannot "
                f"reach each other: one is on {_network(first)}, the other on {_network(host)}"
            )


def _network(host: Host) -> str:
    """An agent binds one address. With a host name, that is its private IPv4 address."""
    family = "IPv6" if ":" in host.address else "IPv4"
    return f"{family} loopback" if host.is_loopback else family
