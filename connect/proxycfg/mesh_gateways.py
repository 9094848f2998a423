"""Finds the mesh gateways of a datacenter: first their service names, then their instances."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from lictor.connect.records import AddressDefinition

from . import agent_responses as api
from .agent_api import Question

KIND: Final = "mesh-gateway"


def names_question(datacenter: str) -> Question:
    """The watch for the service names of the mesh gateways in ``datacenter``."""
    query = (("dc", datacenter), ("filter", f'ServiceKind == "{KIND}"'))
    return Question("/v1/catalog/services", query)


def instances_question(name: str, datacenter: str) -> Question:
    """The watch for the instances of one of them."""
    return Question(f"/v1/health/service/{name}", (("dc", datacenter),))


def addressed(instances: Iterable[api.ServiceEntry], *, wan: bool) -> Iterator[api.ServiceEntry]:
    """The gateways among ``instances``; with ``wan``, at their addresses for other datacenters."""
    for each in instances:
        service = each.service
        if service.kind != KIND:
            continue
        if wan:
            tagged = (service.tagged_addresses or {}).get("wan") or AddressDefinition()
            of_node = (each.node.tagged_addresses or {}).get("wan", "")
            address = tagged.address or service.address or of_node
            service = replace(service, address=address, port=tagged.port or service.port)
        yield replace(each, service=service)
