"""What a token may read of the catalog: the ACL rules of the queries in ``catalog.py``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from lictor.registry.acl.permissions import is_allowed
from lictor.registry.limits.budget import metered
from lictor.registry.model.questions.catalog import (
    AddressOwner,
    DumpNode,
    DumpNodes,
    FindAddress,
    ListNodeServices,
    NodeServices,
    ReadNode,
    ReadVirtualAddress,
    ServiceHealth,
    ServiceInstances,
)
from lictor.registry.model.records import CheckServiceNode, Node, NodeService
from lictor.registry.model.responses import NodeDump, NodeServiceList, NodeWithServices
from lictor.registry.queries.acl_filter import ACLFilter, Caller, RowsNamed
from lictor.registry.state import mesh_config
from lictor.registry.state.view import View

NODES: Final = RowsNamed(node=attrgetter("name"))
CHECKS: Final = RowsNamed(node=attrgetter("node"), service=lambda check: check.service_name or None)
INSTANCES: Final = RowsNamed(node=attrgetter("node.name"), service=attrgetter("service.name"))
CATALOG_SERVICES: Final = RowsNamed(node=attrgetter("node"), service=attrgetter("service_name"))


def may_read_instance(caller: Caller, found: CheckServiceNode) -> bool:
    """Whether the instance's node and service are readable."""
    return INSTANCES.allows(caller, found)


def of_readable_service(rows: RowsNamed) -> ACLFilter:
    """The rule ``rows``, which also hides the proxies and gateways of an unreadable service."""

    def apply(
        caller: Caller, question: ServiceInstances | ServiceHealth, value: Iterable[object]
    ) -> object:
        lists_proxies = question.connect or getattr(question, "ingress", False)
        if lists_proxies and not may_read_service(caller, question.name):
            return []
        return rows(caller, question, value)

    return apply


def may_read_service(caller: Caller, name: str) -> bool:
    """Whether the service that ``name`` finds is readable. Lookups ignore case; rules do not."""
    readable = caller.authorizer.readable("service")
    if readable.has_caseless(name):
        return True
    return all(each in readable for each in set(_spellings(caller.view, name.lower())) or {name})


def _spellings(view: View, key: str) -> Iterator[str]:
    """The name of a service in its instances and proxies, or else in the links of gateways."""
    table = view.state.services
    own = [row.service.name for row in view.by(table, "name", key)]
    own += [row.service.proxy.destination_service_name for row in view.by(table, "connect", key)]
    if not own:
        own = [
            link.service.name
            for kind in (mesh_config.INGRESS, mesh_config.TERMINATING)
            for gateway in mesh_config.gateways_of(view, key, kind)
            for link in mesh_config.gateway_services(view, gateway, only=key)
        ]
    return (name for name in own if name.lower() == key)


def address_owner(
    caller: Caller, _: FindAddress, owner: AddressOwner | None
) -> AddressOwner | None:
    """The owner, if its node and service are readable."""
    if owner is None or not caller.authorizer.allows("node", owner.node, "read"):
        return None
    is_seen = not owner.service or caller.authorizer.allows("service", owner.service, "read")
    return owner if is_seen else None


def _services(caller: Caller, services: Iterable[NodeService]) -> tuple[NodeService, ...]:
    return tuple(
        each for each in services if caller.authorizer.allows("service", each.name, "read")
    )


def one_node(caller: Caller, _: ReadNode, node: Node | None) -> Node | None:
    """The node, if it is readable."""
    return node if caller.authorizer.allows("node", node.name if node else "", "read") else None


def virtual_address(caller: Caller, question: ReadVirtualAddress, address: str) -> str:
    """The address, if its service is readable."""
    name = question.service.lower()
    return address if is_allowed(caller.authorizer, "service", name, "read") else ""


def node_services(
    caller: Caller, _: NodeServices, value: NodeWithServices | None
) -> NodeWithServices | None:
    """The node with its readable services; ``None`` if it is not readable itself."""
    allows = caller.authorizer.allows
    if value is None or not NODES.allows(caller, value.node):
        return None
    filtered = {
        id_: each for id_, each in value.services.items() if allows("service", each.name, "read")
    }
    return NodeWithServices(node=value.node, services=filtered)


def node_service_list(
    caller: Caller, _: ListNodeServices, value: NodeServiceList
) -> NodeServiceList:
    """As :func:`node_services`, for the list form."""
    authorizer = caller.authorizer
    if value.node is None or not authorizer.allows("node", value.node.name, "read"):
        return NodeServiceList(node=None, services=None)
    return NodeServiceList(
        node=value.node,
        services=None if value.services is None else _services(caller, value.services),
    )


def _dumped(caller: Caller, dump: NodeDump) -> NodeDump | None:
    allows = caller.authorizer.allows
    if not allows("node", dump.node, "read"):
        return None
    return replace(
        dump,
        services=_services(caller, dump.services),
        checks=tuple(check for check in dump.checks if CHECKS.allows(caller, check)),
    )


def node_dump(caller: Caller, _: DumpNode, value: NodeDump | None) -> NodeDump | None:
    """The node, if it is readable, with its readable services and checks."""
    caller.granted  # noqa: B018 - rejects an unknown token
    return None if value is None else _dumped(caller, value)


def node_dumps(caller: Caller, question: DumpNodes, value: list[NodeDump]) -> list[NodeDump]:
    """As :func:`node_dump`, for each node; but an operator sees the whole overview."""
    if question.overview and caller.authorizer.allows("operator", "", "read"):
        return value
    return [shown for dump in metered(value) if (shown := _dumped(caller, dump)) is not None]
