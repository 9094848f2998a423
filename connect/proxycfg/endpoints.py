"""Converts service instances to endpoints. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, override

import msgspec

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.hosts import HOST_NAME
from lictor.connect.records import VIRTUAL_TAGS, AddressDefinition

from . import agent_responses as api
from . import mesh_gateways
from .agent_api import Question
from .snapshot import Endpoint, Locality
from .spec import locality_of
from .watches import TERMINATING, Reader

GOSSIP_CHECK: Final = "serfHealth"
"""The ID of a node's liveness check. A proxy does not load the registry's records."""
MAINTENANCE: Final = ("_node_maintenance", "_service_maintenance:")
"""How the IDs of the checks of maintenance mode begin."""


class Conversion(msgspec.Struct, frozen=True):
    """How instances become the endpoints of one cluster. Critical ones get none."""

    trust_domain: str
    datacenter: str
    service: str = ""
    """Their expected identity; by default each one's own."""
    sni: str = ""
    """The name to ask a gateway for."""
    near: Locality = Locality()
    """The caller's locality, if nearer endpoints have priority."""
    wan: bool = False
    """Whether they are dialed from another datacenter."""

    def __call__(self, instance: api.ServiceEntry) -> Endpoint | None:
        """The endpoint of ``instance``."""
        statuses = {check.status for check in instance.checks or ()}
        service, node = instance.service, instance.node
        weight = service.weights.passing if statuses <= {"passing"} else service.weights.warning
        if "critical" in statuses or weight < 1:
            return None
        proxied = service.proxy and service.proxy.destination_service_name
        is_gateway = service.kind in {TERMINATING, mesh_gateways.KIND}
        where = self.datacenter if is_gateway else node.datacenter or self.datacenter
        name = self.service or proxied or service.service
        locality = locality_of(service.locality or node.locality)
        host, port = _wan_address(instance) if self.wan else (service.address, service.port)
        return Endpoint(
            host=host or node.address,
            port=port,
            identity=ServiceIdentity(self.trust_domain, where, name).uri,
            node=node.node,
            service_id=service.id,
            weight=weight,
            locality=locality,
            priority=self._priority(locality),
            sni=self.sni if is_gateway and HOST_NAME.fullmatch(self.sni) else "",
        )

    def _priority(self, locality: Locality) -> int:
        if self.near in (locality, Locality()):
            return 0
        return 1 if locality.region == self.near.region else 2

    def of(self, instances: Iterable[api.ServiceEntry]) -> tuple[Endpoint, ...]:
        """The endpoints of a short list, in order."""
        return tuple(sorted(filter(None, map(self, instances)), key=_sort_key))

    def watched(self, reader: Reader, question: Question) -> tuple[Endpoint, ...]:
        """The endpoints of a health query, in order. Only changed instances are converted."""
        return reader.projected(question, self, key=_sort_key)


class DirectConversion(Conversion, frozen=True):
    """Converts only the instances that a transparent proxy may dial by their own address."""

    @override
    def __call__(self, instance: api.ServiceEntry) -> Endpoint | None:
        """The endpoint of ``instance``, whatever its health: the caller chose it."""
        proxy = instance.service.proxy
        if proxy and proxy.transparent_proxy and proxy.transparent_proxy.dialed_directly:
            return super().__call__(msgspec.structs.replace(instance, checks=None))
        return None


class CriticalConversion(Conversion, frozen=True):
    """Converts an instance whatever its health, unless an operator has put it into maintenance."""

    @override
    def __call__(self, instance: api.ServiceEntry) -> Endpoint | None:
        """The endpoint of ``instance``."""
        if id_in_maintenance(instance):
            return None
        found = super().__call__(msgspec.structs.replace(instance, checks=None))
        return found and msgspec.structs.replace(found, is_critical=True)


def virtual_addresses(instance: api.ServiceEntry) -> tuple[str, ...]:
    """The virtual IPs among the tagged addresses of ``instance``."""
    tagged = (instance.service.tagged_addresses or {}).items()
    return tuple(each.address for tag, each in tagged if tag in VIRTUAL_TAGS and each.address)


def id_on_failed_node(instance: api.ServiceEntry) -> str | None:
    """The ID of ``instance``, if gossip has declared its node failed."""
    checks = {(check.check_id, check.status) for check in instance.checks or ()}
    return instance.service.id if (GOSSIP_CHECK, "critical") in checks else None


def id_in_maintenance(instance: api.ServiceEntry) -> str | None:
    """The ID of ``instance``, if an operator has taken it or its node out."""
    is_out = any(check.check_id.startswith(MAINTENANCE) for check in instance.checks or ())
    return instance.service.id if is_out else None


def _wan_address(instance: api.ServiceEntry) -> tuple[str, int]:
    """Its host and port for other datacenters; without a host if the node's address is that."""
    service = instance.service
    tagged = (service.tagged_addresses or {}).get("wan") or AddressDefinition()
    of_node = (instance.node.tagged_addresses or {}).get("wan", "")
    return tagged.address or service.address or of_node, tagged.port or service.port


def _sort_key(endpoint: Endpoint) -> tuple[object, ...]:
    return (endpoint.key, endpoint.service_id, endpoint.node.lower())
