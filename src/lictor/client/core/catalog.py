"""Reads of the catalog and of health, and changes of instances without an agent."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache, partial
from typing import Literal

from msgspec import Raw

from .api import API, Async, Sync, operation, watching
from .outage import log
from .records import (
    HealthCheck,
    Instance,
    Node,
    NodeService,
    NodeServices,
    Record,
    Status,
    TagsAndMeta,
)
from .requests import Read, as_records, as_tags, convert, get, required, switch
from .response import Response, decode
from .service_changes import change_service
from .steps import Steps


class _Row(Record, frozen=True):
    node: Node
    service: NodeService
    checks: tuple[HealthCheck, ...] = ()


_rows = as_records(list[_Row])


def _instance(row: _Row) -> Instance:
    service, others = row.service, {check.status for check in row.checks} - {"passing"}
    status: Status = "critical" if others - {"warning"} else "warning" if others else "passing"
    weights = {"passing": service.weights.passing, "warning": service.weights.warning}
    return Instance(
        id=service.id,
        name=service.name,
        address=service.address or row.node.address,
        port=service.port,
        tags=service.tags,
        meta=service.meta,
        status=status,
        weight=weights.get(status, 0),
        node=row.node,
        checks=row.checks,
    )


def _instances(service: str, response: Response) -> list[Instance]:
    instances = [_instance(row) for row in _rows(response)]
    if not instances and response.is_filtered:
        _warn_of_hidden(service)
    return instances


@lru_cache(maxsize=256)
def _warn_of_hidden(service: str) -> None:
    """Once for each service, however often it is read."""
    needs = "service:read on it, and node:read on the nodes of its instances"
    log("warning", "ACLs hide the instances of the service %s: the token needs %s", service, needs)


def read_instances(
    service: str, tags: Sequence[str], where: str, datacenter: str, *, passing: bool
) -> Read[list[Instance]]:
    """The read of a service's instances."""
    query = {"passing": switch(passing), "tag": as_tags(tags), "filter": where or None}
    if datacenter:
        query["dc"] = datacenter
    path = f"/v1/health/service/{required(service, 'service')}"
    return Read(path, partial(_instances, service), query)


def _services(response: Response) -> dict[str, tuple[str, ...]]:
    # Consul's tags come in any order, which a watch would take for a change.
    found = response.decode(dict[str, list[str] | None])
    return {name: tuple(sorted(tags or ())) for name, tags in found.items()}


SERVICES = Read("/v1/catalog/services", _services)


class _NodeParts(Record, frozen=True):
    node: Raw = Raw(b"null")
    services: Raw = Raw(b"null")


def _node_services(response: Response) -> NodeServices:
    """In two parts: a node often has a null, which would slow the decoding of every instance."""
    parts = _NodeParts() if response.body.strip() == b"null" else response.decode(_NodeParts)
    node = decode(bytes(parts.node), object)
    services = as_records(tuple[NodeService, ...])(Response(bytes(parts.services), {}))
    return NodeServices(node=None if node is None else convert(node, Node), services=services)


def _read_node(node: str) -> Read[NodeServices]:
    path = f"/v1/catalog/node-services/{required(node, 'node')}"
    return Read(path, _node_services)


def _read_node_checks(node: str) -> Read[list[HealthCheck]]:
    return Read(f"/v1/health/node/{required(node, 'node')}", as_records(list[HealthCheck]))


class Catalog[Mode: (Sync, Async)](API[Mode]):
    """Datacenters, nodes and the names of services."""

    @operation
    def datacenters(self) -> Steps[list[str]]:
        """List the datacenters, nearest first."""
        return get(Read("/v1/catalog/datacenters", as_records(list[str])))

    @operation
    def nodes(self, *, where: str = "") -> Steps[list[Node]]:
        """List the nodes that match the filter expression ``where``."""
        return get(Read("/v1/catalog/nodes", as_records(list[Node]), {"filter": where or None}))

    @operation
    def services(self) -> Steps[dict[str, tuple[str, ...]]]:
        """List the services, each with the tags of its instances."""
        return get(SERVICES)

    @watching
    def watch_services(self, *, where: str = "") -> Read[dict[str, tuple[str, ...]]]:
        """Watch what :meth:`services` returns, for the instances that match ``where``."""
        return SERVICES._replace(query={"filter": where or None})

    @operation
    def node(self, node: str) -> Steps[NodeServices]:
        """Read a node with the instances that are registered on it."""
        return get(_read_node(node))

    @watching
    def watch_node(self, node: str) -> Read[NodeServices]:
        """Watch what :meth:`node` returns."""
        return _read_node(node)

    @operation
    def update_service(
        self,
        node: str,
        service_id: str,
        *,
        add_tags: Sequence[str] = (),
        remove_tags: Sequence[str] = (),
        set_meta: Mapping[str, str] | None = None,
        remove_meta: Sequence[str] = (),
    ) -> Steps[TagsAndMeta]:
        """Change the tags and metadata of an instance on a ``node`` that has no agent.

        Raises:
            Refused: with the status 409, another agent or a sync maintains the instance.
        """
        return change_service(
            f"/v1/lictor/catalog/service/{required(service_id, 'service_id')}",
            {"node": required(node, "node")},
            add_tags=add_tags,
            remove_tags=remove_tags,
            set_meta=set_meta,
            remove_meta=remove_meta,
        )


class Health[Mode: (Sync, Async)](API[Mode]):
    """Instances and checks, whatever their status."""

    @operation
    def service(
        self, service: str, *, tags: Sequence[str] = (), where: str = "", datacenter: str = ""
    ) -> Steps[list[Instance]]:
        """List the instances that have all ``tags`` and match the filter expression ``where``."""
        return get(read_instances(service, tags, where, datacenter, passing=False))

    @operation
    def checks(self, status: Status | Literal["any"] = "any") -> Steps[list[HealthCheck]]:
        """List the checks that have ``status``."""
        path = f"/v1/health/state/{required(status, 'status')}"
        return get(Read(path, as_records(list[HealthCheck])))

    @watching
    def watch(
        self, service: str, *, tags: Sequence[str] = (), where: str = "", datacenter: str = ""
    ) -> Read[list[Instance]]:
        """Watch what :meth:`service` returns."""
        return read_instances(service, tags, where, datacenter, passing=False)

    @operation
    def node(self, node: str) -> Steps[list[HealthCheck]]:
        """List the checks of a node and of its instances."""
        return get(_read_node_checks(node))

    @watching
    def watch_node(self, node: str) -> Read[list[HealthCheck]]:
        """Watch what :meth:`node` returns."""
        return _read_node_checks(node)
