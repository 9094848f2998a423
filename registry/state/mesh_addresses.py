"""The addresses that mean a mesh service to a transparent proxy.

Every node watches this list, and few of the writes to instances and config entries change it. So
the list depends on :data:`TOPIC` in place of those tables, and the commands touch that topic.

Invariant
    I1  A write that changes :func:`_of_instance` or :func:`_of_entry` touches :data:`TOPIC`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

from lictor.connect.discovery.config_entries import GLOBAL, AnyEntry, ProxyDefaults, ServiceDefaults
from lictor.connect.discovery.hosts import canonical_host, is_ip
from lictor.connect.records import OUTBOUND_ONLY, VIRTUAL_TAGS, MeshAddresses
from lictor.registry.limits.budget import metered, ordered
from lictor.registry.model.records import NodeService, ServiceInstance

from .mesh_config import TERMINATING, gateway_services
from .store import State, Transaction
from .table import Topic
from .view import View

TOPIC: Final[Topic] = ("mesh-addresses",)


class _Addressed(NamedTuple):
    """What an instance adds to the list."""

    service: str
    """The service whose mesh traffic it accepts, or its own name if it is a gateway."""
    is_gateway: bool
    hosts: frozenset[str]
    node: str
    """The lower-cased node whose address counts too; empty if none does."""


def follow_instance(
    tx: Transaction, old: ServiceInstance | None, new: ServiceInstance | None
) -> None:
    """Invalidate the list if it changes when the instance ``old`` is replaced by ``new``."""
    if (old and _of_instance(tx.state, old)) != (new and _of_instance(tx.state, new)):
        tx.touch(TOPIC)


def follow_entry(tx: Transaction, old: AnyEntry | None, new: AnyEntry | None) -> None:
    """Invalidate the list if it changes when the config entry ``old`` is replaced by ``new``."""
    if _of_entry(old) != _of_entry(new):
        tx.touch(TOPIC)


def all_addresses(view: View) -> list[MeshAddresses]:
    """The addresses of each service that has any, by service."""
    state = view.state
    view.topics.add(TOPIC)
    view.raise_index(max(state.services.index, state.config_entries.index))
    addresses: dict[str, set[str]] = defaultdict(set)
    ports: dict[str, tuple[int, ...]] = {}
    for virtual in view.all(state.virtual_addresses):
        addresses[virtual.service].update((virtual.address,), _ips(*virtual.manual))
    for row in metered(state.services.rows.values()):
        if (instance := _of_instance(state, row)) is not None:
            node = view.get(state.nodes, instance.node) if instance.node else None
            found = _ips(*instance.hosts, node.address if node else "")
            for name in _services_of(view, instance) if found else ():
                addresses[name.lower()].update(found)
    for entry in metered(state.config_entries.by("external", "")):
        assert isinstance(entry, ServiceDefaults)
        assert entry.destination is not None
        hosts = set(filter(None, map(canonical_host, entry.destination.addresses)))
        addresses[entry.name.lower()].update(filter(is_ip, hosts))
        if not all(map(is_ip, hosts)):
            ports[entry.name.lower()] = (entry.destination.port,)
    listed = (
        MeshAddresses(_spelling(state, name), tuple(sorted(found)), ports.get(name, ()))
        for name, found in metered(addresses.items())
    )
    return ordered(listed, key=lambda row: row.service.lower())


def _of_instance(state: State, row: ServiceInstance) -> _Addressed | None:
    service = row.service
    name, is_gateway = _mesh_name(service), service.kind == TERMINATING
    if not name or OUTBOUND_ONLY in (service.meta or ()):
        return None
    tagged = service.tagged_addresses or {}
    hosts = [tagged[tag].address for tag in VIRTUAL_TAGS if tag in tagged]
    node = ""
    if service.kind and _is_dialed_directly(state, service, name):
        hosts.append(service.address)
        node = "" if service.address else row.node.lower()
    # an instance with capitals also gives the spelling of its service
    return (
        _Addressed(name, is_gateway, frozenset(hosts), node)
        if hosts or name != name.lower()
        else None
    )


def _of_entry(entry: AnyEntry | None) -> object:
    destination = entry.destination if isinstance(entry, ServiceDefaults) else None
    is_direct = _sets_dialed_directly(entry)
    return (entry.name, destination, is_direct) if entry and (destination or is_direct) else None


def _mesh_name(service: NodeService) -> str:
    """The name under which an instance accepts mesh traffic; empty if it accepts none."""
    if service.kind == "connect-proxy":
        return service.proxy.destination_service_name
    return service.name if service.connect.native or service.kind == TERMINATING else ""


def _is_dialed_directly(state: State, service: NodeService, name: str) -> bool:
    own, entries = service.proxy.transparent_proxy, state.config_entries.rows
    return (
        bool(own and own.dialed_directly)
        or _sets_dialed_directly(entries.get(("service-defaults", name.lower())))
        or _sets_dialed_directly(entries.get(("proxy-defaults", GLOBAL)))
    )


def _sets_dialed_directly(entry: AnyEntry | None) -> bool:
    if not isinstance(entry, ProxyDefaults | ServiceDefaults):
        return False
    return entry.transparent_proxy.dialed_directly


def _services_of(view: View, instance: _Addressed) -> Iterator[str]:
    if not instance.is_gateway:
        yield instance.service
        return
    for link in gateway_services(view, instance.service):
        if link.gateway_kind == TERMINATING:
            yield link.service.name


def _ips(*hosts: str) -> list[str]:
    """The IP addresses among ``hosts``, as they are compared."""
    return list(filter(is_ip, map(canonical_host, filter(None, hosts))))


def _spelling(state: State, name: str) -> str:
    """The lower-cased service ``name`` as it was written. An identity's name is case-sensitive."""
    if names := [_mesh_name(row.service) for row in state.services.by("connect", name)]:
        return min(names)
    if names := [row.service.name for row in state.services.by("name", name)]:
        return min(names)
    kinds = ("service-defaults", "service-resolver", "service-splitter", "service-router")
    entries = (state.config_entries.rows.get((kind, name)) for kind in kinds)
    return next((entry.name for entry in entries if entry is not None), name)
