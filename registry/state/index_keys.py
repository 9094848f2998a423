"""The entries that records have in the private indexes, which spare lookups a scan."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv6Address

from lictor.connect.discovery.config_entries import KIND_OF, AnyEntry, ServiceDefaults
from lictor.connect.discovery.gateway_entries import AnyRoute, APIGateway, HTTPRoute
from lictor.connect.intentions.match import providers_in
from lictor.registry.model.prepared_query import PreparedQuery
from lictor.registry.model.records import AnyConfigEntry, Node, ServiceInstance, ServiceIntentions


def address_group(address: str) -> str:
    """The same text for all spellings of an IP address, and for its few neighbours.

    An entry for each address would take several times the memory.
    """
    if ":" in address:
        with suppress(ValueError):  # any text can be registered
            parsed = IPv6Address(address)
            address = str(parsed.ipv4_mapped or parsed)
    return address[:-1]


def node_addresses(node: Node) -> Collection[str]:
    """The groups of a node's main and tagged addresses."""
    addresses = {node.address, *(node.tagged_addresses or {}).values()}
    return set(map(address_group, filter(None, addresses)))


def instance_addresses(row: ServiceInstance) -> Collection[str]:
    """The groups of an instance's own main and tagged addresses."""
    service = row.service
    if not service.tagged_addresses:
        return (address_group(service.address),) if service.address else ()
    addresses = {service.address, *(each.address for each in service.tagged_addresses.values())}
    return set(map(address_group, filter(None, addresses)))


def intention_ids(entry: ServiceIntentions) -> Collection[str]:
    """The IDs of those of a destination's intentions that have one."""
    return {source.legacy_id for source in entry.sources if source.legacy_id}


def providers_of(entry: AnyConfigEntry) -> list[str]:
    """The JWT providers that ``entry`` names, as it spells them."""
    if isinstance(entry, APIGateway | HTTPRoute):
        return [each.name for one in entry.requirements for each in one.providers]
    if not isinstance(entry, ServiceIntentions):
        return []
    permissions = (each for source in entry.sources for each in source.permissions or ())
    return providers_in(entry.jwt, permissions)


def provider_names(entry: AnyConfigEntry) -> Collection[str]:
    """:func:`providers_of`, lower-cased."""
    return set(map(str.lower, providers_of(entry)))


def external(entry: AnyEntry) -> Collection[str]:
    """One entry, the empty text, for all ``service-defaults`` with a ``Destination``."""
    return ("",) if isinstance(entry, ServiceDefaults) and entry.destination else ()


def template_prefix(query: PreparedQuery) -> Collection[str]:
    """The lower-cased name of a template, which may be empty."""
    return (query.name.lower(),) if query.template.type else ()


def route_rank(entry: AnyEntry) -> tuple[str, int] | None:
    """Routes by kind, the youngest first."""
    return (KIND_OF[type(entry)], -entry.create_index) if isinstance(entry, AnyRoute) else None
