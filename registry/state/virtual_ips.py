"""Virtual IPs: an address in 240.0.0.0/4 for each service that transparent proxies can dial.

Invariants
    V1  A service has one exactly while an instance accepts its mesh traffic, and such an instance,
        its ``service-defaults`` or the ``proxy-defaults`` set ``Mode = "transparent"``.
    V2  Addresses are unique, and do not change while assigned.
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Network
from typing import Final
from zlib import crc32

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import ProxyDefaults, ServiceDefaults
from lictor.registry.model.commands import SetManualVirtualIPs
from lictor.registry.model.records import VirtualAddress

from .declarations import command
from .permissions.check import requires
from .store import State, Transaction

NETWORK: Final = IPv4Network("240.0.0.0/4")
"""Reserved and unroutable. Source: Consul since 1.11; RFC 1112, section 4."""


def follow(tx: Transaction, services: Iterable[str], *, mode: str = "") -> None:
    """Assign or release the addresses of ``services`` (lower-cased) to restore V1.

    ``mode`` is the proxy mode of the instance just written, if any.
    """
    state, table = tx.state, tx.state.virtual_addresses
    for name in sorted(services):
        if _is_transparent(state, name):
            is_due = any(state.services.by("connect", name))
        else:  # V1: without an address, no earlier instance is transparent
            is_due = (mode == "transparent" or name in table.rows) and any(
                row.service.proxy.mode == "transparent"
                for row in state.services.by("connect", name)
            )
        if not is_due:
            tx.delete(table, name)
        elif name not in table.rows:
            tx.put(table, VirtualAddress(service=name, address=_free(state, name)))


def follow_entry(tx: Transaction, entry: object) -> None:
    """Update the addresses after a config entry was written or deleted."""
    if isinstance(entry, ProxyDefaults):
        follow(tx, map(str, tx.state.services.entries("connect")))
    elif isinstance(entry, ServiceDefaults):
        follow(tx, [entry.name.lower()])


@command(acl=requires("mesh"))
def set_manual(tx: Transaction, command: SetManualVirtualIPs) -> list[str] | None:
    """Give the addresses to the service, and take them from any other; see the command."""
    table = tx.state.virtual_addresses
    own = table.rows.get(command.service)
    if own is None:
        return None
    taken = set(command.addresses)
    owners = {row.service for each in taken for row in table.by("address", each)} - {own.service}
    for name in sorted(owners):
        row = table.rows[name]
        tx.put(table, replace(row, manual=tuple(each for each in row.manual if each not in taken)))
    tx.put(table, replace(own, manual=command.addresses))
    return sorted(owners)


def _is_transparent(state: State, name: str) -> bool:
    entries = map(
        state.config_entries.rows.get, [("service-defaults", name), ("proxy-defaults", "global")]
    )
    return any(
        isinstance(entry, ProxyDefaults | ServiceDefaults) and entry.mode == "transparent"
        for entry in entries
    )


def _free(state: State, name: str) -> str:
    """The first free address from the name's hash, so a returning service tends to keep its own."""
    number = crc32(name.encode())
    while True:
        address = str(NETWORK[1 + number % (NETWORK.num_addresses - 2)])
        if not any(state.virtual_addresses.by("address", address)):  # V2
            return address
        number += 1
