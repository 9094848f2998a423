"""Virtual IPs: an address in 240.0.0.0/4 for each service that transparent proxies can dial.

Invariants
    V1  A service has one while it is transparent and reachable. It is transparent if a proxy of it,
        its ``service-defaults`` or the ``proxy-defaults`` set ``Mode = "transparent"``. It is
        reachable if an instance accepts its mesh traffic or, with :data:`FOR_ENTRIES`, if config
        entries lead somewhere; such a service also keeps its address when its last proxy goes.
        With :data:`FOR_MANUAL`, a service that has manual addresses counts as transparent.
        With :data:`FOR_ANY_MODE`, every service does. The other rules remain for older logs.
        Once format 13 is recorded, a service that has manual addresses always has one.
    V2  Addresses are unique, and do not change while assigned.
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Network
from typing import Final
from zlib import crc32

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import (
    KIND_OF,
    WILDCARD,
    AnyEntry,
    ProxyDefaults,
    ServiceDefaults,
    TerminatingGateway,
    links,
)
from lictor.registry.model.commands.mesh import EnableEntryVirtualIPs, SetManualVirtualIPs
from lictor.registry.model.format_version import Since
from lictor.registry.model.records import Feature, ServiceInstance, VirtualAddress
from lictor.registry.state import mesh_addresses
from lictor.registry.state.commands.format_hold import recorded_format
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management, requires
from lictor.registry.state.quota import growth
from lictor.registry.state.store import State, Transaction, mesh_names

NETWORK: Final = IPv4Network("240.0.0.0/4")
"""Reserved and unroutable. Source: Consul since 1.11; RFC 1112, section 4."""
FOR_ENTRIES: Final = "virtual-ips-for-entries"
"""The feature without which only instances count, as on servers before format version 6."""
FOR_MANUAL: Final = "virtual-ips-for-manual"
"""The feature that manual addresses need no transparent mode; since format version 10."""
FOR_ANY_MODE: Final = "virtual-ips-for-any-mode"
"""The feature that a service's own mode does not matter; since format version 11."""
ROUTING_KINDS: Final = ("service-resolver", "service-splitter", "service-router")


def follow(
    tx: Transaction, services: Iterable[str], *, mode: str = "", release: bool = False
) -> None:
    """Assign or release the addresses of ``services`` (lower-cased) to restore V1.

    ``mode`` is the proxy mode of the instance just written, if any. With ``release``, a service
    without proxies does not keep its address: the entry that made it transparent has changed.
    """
    state, table = tx.state, tx.state.virtual_addresses
    for name in sorted(services):
        has_manual = name in table.rows and bool(table.rows[name].manual)
        if has_manual and _manual_lasts(state):
            is_due = True
        elif has_manual and FOR_MANUAL in state.features.rows:
            is_due = _is_reachable(state, name)
        elif FOR_ANY_MODE in state.mesh_features.rows or _is_transparent(state, name):
            is_due = any(state.services.by("connect", name)) or _has_entries(state, name)
        elif any(state.services.by("connect", name)):
            # V1: without an address, no earlier instance is transparent
            is_due = (mode == "transparent" or name in table.rows) and any(
                row.service.proxy.mode == "transparent"
                for row in state.services.by("connect", name)
            )
        else:
            is_due = name in table.rows and not release and _has_entries(state, name)
        if not is_due:
            tx.delete(table, name)
        elif name not in table.rows:
            tx.put(table, VirtualAddress(service=name, address=_free(state, name)))


def follow_instances(tx: Transaction, *rows: ServiceInstance | None, mode: str = "") -> None:
    """Update the addresses after these versions of an instance were written or deleted."""
    names = {name for row in rows if row for name in mesh_names(row)}
    if FOR_ENTRIES in tx.state.features.rows:
        names.update(row.service.name.lower() for row in rows if row)
    follow(tx, names, mode=mode)


def follow_entry(tx: Transaction, old: AnyEntry | None, new: AnyEntry | None) -> None:
    """Update the addresses after the config entry ``old`` was replaced by ``new``."""
    mesh_addresses.follow_entry(tx, old, new)
    entry, state = new or old, tx.state
    release = _sets_transparent(old)
    if isinstance(entry, ProxyDefaults):
        follow(tx, candidates(state), release=release)
    elif isinstance(entry, ServiceDefaults):
        follow(tx, [entry.name.lower()], release=release)
    elif entry is None or state.features.rows.keys().isdisjoint({FOR_ENTRIES, FOR_MANUAL}):
        return
    elif isinstance(entry, TerminatingGateway):
        names = {name.lower() for each in (old, new) if each for name in links(each)}
        follow(tx, candidates(state) if WILDCARD in names else names)
    elif KIND_OF[type(entry)] in ROUTING_KINDS:
        follow(tx, [entry.name.lower()])


def candidates(state: State) -> set[str]:
    """Every service that may have an address, or be due one."""
    names = set(map(str, state.services.entries("connect")))
    if FOR_ENTRIES in state.features.rows:
        names.update(map(str, state.virtual_addresses.rows))
        for entry in state.config_entries.rows.values():
            if isinstance(entry, TerminatingGateway):
                names.update(name.lower() for name in links(entry))
            elif KIND_OF[type(entry)] in ROUTING_KINDS:
                names.add(entry.name.lower())
        if WILDCARD in names:
            names.update(map(str, state.services.entries("name")))
    return names - {WILDCARD}


def are_used(state: State) -> bool:
    """Whether a service has an address or is transparent, or would be."""
    entries = state.config_entries.rows.values()
    return bool(state.virtual_addresses.rows) or any(map(_sets_transparent, entries))


@command(
    acl=management,
    growth=None,
    consul_owns=None,
    timing=None,
    weight=lambda state, _: len(state.config_entries.rows) + len(state.services.rows),
)
def enable_for_entries(tx: Transaction, write: EnableEntryVirtualIPs) -> bool:
    """Enable the features, and assign the addresses that are due."""
    tx.put(tx.state.features, Feature(name=FOR_ENTRIES))
    if write.any_mode:
        tx.put(tx.state.mesh_features, Feature(name=FOR_ANY_MODE))
    follow(tx, candidates(tx.state))
    return True


@command(acl=requires("mesh"), growth=growth.of_manual_ips, consul_owns=None, timing=None)
def set_manual(tx: Transaction, command: SetManualVirtualIPs) -> list[str] | None:
    """Give the addresses to the service, and take them from any other; see the command."""
    table = tx.state.virtual_addresses
    own = table.rows.get(command.service)
    if own is None:
        if not (command.assigns and _is_reachable(tx.state, command.service)):
            return None
        if not command.addresses:
            return []
        tx.put(tx.state.features, Feature(name=FOR_MANUAL))
        own = VirtualAddress(service=command.service, address=_free(tx.state, command.service))
    taken = set(command.addresses)
    owners = {row.service for each in taken for row in table.by("address", each)} - {own.service}
    for name in sorted(owners):
        row = table.rows[name]
        tx.put(table, replace(row, manual=tuple(each for each in row.manual if each not in taken)))
    tx.put(table, replace(own, manual=command.addresses))
    if _manual_lasts(tx.state):
        follow(tx, {own.service, *owners})
    return sorted(owners)


def _manual_lasts(state: State) -> bool:
    """See V1. Every server records the format at the same index, and a restore keeps it."""
    return recorded_format(state) >= Since.LASTING_MANUAL_IPS


def _is_reachable(state: State, name: str) -> bool:
    """See V1. It does not wait for :data:`FOR_ENTRIES`, which the first address brings about."""
    is_routed = any((kind, name) in state.config_entries.rows for kind in ROUTING_KINDS)
    return is_routed or any(state.services.by("connect", name)) or _has_entries(state, name)


def _is_transparent(state: State, name: str) -> bool:
    keys = [("service-defaults", name), ("proxy-defaults", "global")]
    return any(_sets_transparent(state.config_entries.rows.get(key)) for key in keys)


def _sets_transparent(entry: object) -> bool:
    return isinstance(entry, ProxyDefaults | ServiceDefaults) and entry.mode == "transparent"


def _has_entries(state: State, name: str) -> bool:
    """Whether routing entries or a terminating gateway lead somewhere for the service."""
    if FOR_ENTRIES not in state.features.rows:
        return False
    entries = state.config_entries.rows
    is_registered = any(not row.service.kind for row in state.services.by("name", name))
    defaults = entries.get(("service-defaults", name))
    if isinstance(defaults, ServiceDefaults) and defaults.destination and not is_registered:
        return False  # it is dialed at its own addresses
    return (
        any((kind, name) in entries for kind in ROUTING_KINDS)
        or _is_linked(state, name)
        or (is_registered and name != "consul" and _is_linked(state, WILDCARD))
    )


def _is_linked(state: State, name: str) -> bool:
    linking = state.config_entries.by("link", name)
    return any(isinstance(entry, TerminatingGateway) for entry in linking)


def _free(state: State, name: str) -> str:
    """The first free address from the name's hash, so a returning service tends to keep its own."""
    number = crc32(name.encode())
    while True:
        address = str(NETWORK[1 + number % (NETWORK.num_addresses - 2)])
        if not any(state.virtual_addresses.by("address", address)):  # V2
            return address
        number += 1
