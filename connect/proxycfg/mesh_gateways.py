"""Finds the mesh gateways of a datacenter: first their service names, then their instances."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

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


def among(instances: Iterable[api.ServiceEntry]) -> Iterator[api.ServiceEntry]:
    """The mesh gateways among ``instances``."""
    for each in instances:
        if each.service.kind == KIND:
            yield each
