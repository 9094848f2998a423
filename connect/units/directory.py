"""Which services a pod's call can mean, and which of them the pod has called. Pure.

A cluster has thousands of services, and a pod calls few. So a node knows the addresses of all, and
follows only those that its pods call.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import cached_property, lru_cache
from ipaddress import ip_address, ip_network
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.hosts import is_ip
from lictor.connect.proxy.policy.transparent import VIRTUAL_NETWORK
from lictor.connect.proxycfg.neighbors import Neighbors
from lictor.connect.records import MeshAddresses

from .model import Frontend, Member, Table, Unit
from .reach import neighbors_of

IDLE_TIME: Final = 600.0
"""Seconds without a call, after which a pod stops following a service."""


class Directory:
    """The addresses of the mesh: those of the pods in ``table``, and ``others`` of the catalog."""

    def __init__(self, table: Table, others: Sequence[MeshAddresses]) -> None:
        self.table = table
        self._by_host: dict[str, set[str]] = defaultdict(set)
        self._by_port: dict[int, set[str]] = defaultdict(set)
        self._members: dict[str, list[Member]] = defaultdict(list)
        self._frontends: dict[str, list[Frontend]] = defaultdict(list)
        for member in table.members:
            self._members[member.service].append(member)
            for _, host in member.addresses:
                self._by_host[host].add(member.service)
        for frontend in table.frontends:
            self._frontends[frontend.service].append(frontend)
            for host in frontend.hosts:
                self._by_host[host] |= {frontend.service, *dict(frontend.others)}
        for other in others:
            for host in other.addresses:
                self._by_host[host].add(other.service)
            for port in other.ports:
                self._by_port[port].add(other.service)

    @cached_property
    def hosts(self) -> frozenset[str]:
        """All IP addresses that mean a service."""
        return frozenset(filter(_network_around, self._by_host))

    @cached_property
    def networks(self) -> tuple[str, ...]:
        """Wide networks that have all :attr:`hosts`, and so seldom change."""
        return tuple(sorted({str(VIRTUAL_NETWORK), *map(_network_around, self.hosts)}))

    @property
    def ports(self) -> tuple[int, ...]:
        """The ports at which any address can mean a service."""
        return tuple(sorted(self._by_port))

    def services_at(self, destination: str | int) -> set[str]:
        """The services that a call to a host, or to one of :attr:`ports`, can mean."""
        if isinstance(destination, int):
            return self._by_port.get(destination, set())
        return self._by_host.get(destination, set())

    def hosts_of(self, services: set[str]) -> set[str]:
        """The :attr:`hosts` that mean only ``services``."""
        return {host for host in self.hosts if self._by_host[host] <= services}

    def neighbors(self, unit: Unit, services: Iterable[str]) -> Neighbors:
        """What ``unit`` must know to call ``services``."""
        names = sorted(services)
        members = (member for name in names for member in self._members.get(name, ()))
        frontends = (frontend for name in names for frontend in self._frontends.get(name, ()))
        found = neighbors_of(unit, Table(members=tuple(members), frontends=tuple(frontends)))
        services_ = dict.fromkeys(found.frontends, ()) | found.services  # its pods may just be gone
        beyond = tuple(name for name in names if name not in services_)
        return replace(found, services=services_, followed=beyond)


@lru_cache(maxsize=1 << 16)
def _network_around(host: str) -> str:
    """Empty if ``host`` is no IP address that a rule can have."""
    if not is_ip(host) or "%" in host:
        return ""
    if ip_address(host) in VIRTUAL_NETWORK:  # Lictor's addresses are spread all over it
        return str(VIRTUAL_NETWORK)
    return str(ip_network(f"{host}/{48 if ':' in host else 16}", strict=False))


class Called:
    """The services that one pod calls. Times are seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._destinations: dict[str | int, float] = {}
        self._services: dict[str, float] = {}
        """Both with the time of the last call. A service outlasts the address of its pod."""

    def note(self, directory: Directory, host: str, port: int, *, now: float) -> set[str]:
        """Record a call; return the services that it can mean."""
        for destination in (host, port):
            if services := directory.services_at(destination):
                self._destinations[destination] = now
                self._services |= dict.fromkeys(services, now)
                return services
        return set()

    def expire(self, *, now: float) -> None:
        """Forget the old calls. Those that are still open must just have been noted."""
        since = now - IDLE_TIME
        self._destinations = {key: at for key, at in self._destinations.items() if at > since}
        self._services = {name: at for name, at in self._services.items() if at > since}

    def services(self, directory: Directory) -> set[str]:
        """The services to follow, also those that a called address has come to mean."""
        for destination, at in self._destinations.items():
            for name in directory.services_at(destination):
                self._services[name] = max(at, self._services.get(name, at))
        return set(self._services)
