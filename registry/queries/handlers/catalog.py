"""Catalog and health reads: nodes, service instances and checks.

Lists are ordered by node name, then by instance or check ID, unless stated otherwise.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from ipaddress import ip_address
from operator import attrgetter

from lictor.registry.filter import (
    CATALOG_SERVICE_FIELDS,
    CHECK_FIELDS,
    DUMP_FIELDS,
    HEALTH_FIELDS,
    NODE_FIELDS,
    SERVICE_FIELDS,
)
from lictor.registry.limits.budget import metered, ordered
from lictor.registry.model.questions.base import Meta
from lictor.registry.model.questions.catalog import (
    AddressOwner,
    ChecksInState,
    DumpNode,
    DumpNodes,
    DumpServices,
    FindAddress,
    KindInstances,
    ListNodes,
    ListNodeServices,
    NodeChecks,
    NodeServices,
    ReadNode,
    ReadUsage,
    ReadVirtualAddress,
    ServiceChecks,
    ServiceHealth,
    ServiceInstances,
)
from lictor.registry.model.records import (
    CRITICAL,
    PASSING,
    CheckDefinition,
    CheckServiceNode,
    HealthCheck,
    Node,
    ServiceInstance,
    bare_service,
)
from lictor.registry.model.responses import (
    CatalogService,
    NodeDump,
    NodeServiceList,
    NodeWithServices,
    Usage,
    catalog_service,
    listed_check,
    listed_service,
)
from lictor.registry.queries.acl_filter import requires
from lictor.registry.queries.declarations import query
from lictor.registry.queries.rows import Key
from lictor.registry.state import mesh_config
from lictor.registry.state.index_keys import address_group
from lictor.registry.state.view import View

from . import catalog_acl as acl
from .catalog_rows import (
    CheckRows,
    DumpRows,
    HealthRows,
    InstanceQuestion,
    InstanceRows,
    NodeRows,
    check_order,
    check_range,
    dumped_instance,
    has_meta,
    health_of,
    index_checks,
    instance_ranges,
    merged,
    order_of,
    selected,
    with_virtual_ip,
)


def instances(view: View, question: InstanceQuestion) -> Iterable[tuple[Node, ServiceInstance]]:
    """The wanted instances with their nodes, in order."""
    services, rows = view.state.services, list[ServiceInstance]()
    for within, kind in instance_ranges(view, question).items():
        found = ordered(view.by(services, *within[1:]), key=_instance_sort_key)
        rows += [row for row in found if row.service.kind == kind] if kind else found
    if not rows:
        view.raise_index(services.index)
    tags = frozenset(tag.lower() for tag in question.tags)
    return filter(None, (selected(view, question, row, tags) for row in rows))


def _instance_sort_key(row: ServiceInstance) -> Key:
    return order_of(row.node, row.service.id)


@query(
    acl=acl.of_readable_service(acl.CATALOG_SERVICES),
    filter=CATALOG_SERVICE_FIELDS,
    near=attrgetter("node"),
    rows=InstanceRows,
)
def service_instances(view: View, question: ServiceInstances) -> list[CatalogService]:
    """See :class:`ServiceInstances`."""
    return [catalog_service(node, row.service) for node, row in instances(view, question)]


@query(
    acl=acl.of_readable_service(acl.INSTANCES),
    filter=HEALTH_FIELDS,
    near=attrgetter("node.name"),
    rows=HealthRows,
)
def service_health(view: View, question: ServiceHealth) -> list[CheckServiceNode]:
    """See :class:`ServiceHealth`."""
    result: list[CheckServiceNode] = []
    all_instances = not (question.tags or question.node_meta)
    for node, row in instances(view, question):
        service = row.service.name if all_instances else ""
        if found := health_of(view, node, row, passing=question.passing, service=service):
            result.append(found)
    return result


def instance_health(view: View, node: Node, row: ServiceInstance) -> CheckServiceNode:
    """One instance as :func:`service_health` lists it."""
    if row.service.kind or row.service.connect.native:
        row = with_virtual_ip(view, row)
    found = health_of(view, node, row)
    assert found is not None
    return found


@query(acl=acl.NODES, filter=NODE_FIELDS, near=attrgetter("name"), rows=NodeRows)
def list_nodes(view: View, question: ListNodes) -> list[Node]:
    """See :class:`ListNodes`."""
    nodes = [n for n in view.all(view.state.nodes) if has_meta(n, question.node_meta)]
    return ordered(nodes, key=lambda node: node.name.lower())


@query(acl=acl.one_node, lookup=True)
def read_node(view: View, question: ReadNode) -> Node | None:
    """See :class:`ReadNode`."""
    return view.get(view.state.nodes, question.node.lower())


@query(acl=acl.virtual_address, lookup=True)
def read_virtual_address(view: View, question: ReadVirtualAddress) -> str:
    """See :class:`ReadVirtualAddress`."""
    found = view.get(view.state.virtual_addresses, question.service.lower())
    return found.address if found else ""


@query(acl=requires("operator"))
def read_usage(view: View, _: ReadUsage) -> Usage:
    """See :class:`ReadUsage`."""
    services = [row.service for row in view.all(view.state.services)]
    kinds = Counter("connect-native" if each.connect.native else each.kind for each in services)
    reported = (
        "api-gateway",
        "connect-native",
        "connect-proxy",
        mesh_config.INGRESS,
        "mesh-gateway",
        mesh_config.TERMINATING,
    )
    return Usage(
        nodes=len(view.all(view.state.nodes)),
        services=len({each.name.lower() for each in services}),
        service_instances=len(services),
        connect_service_instances={kind: kinds[kind] for kind in reported},
        billable_service_instances=sum(
            not each.kind and each.name != "consul" for each in services
        ),
    )


def _services_of(view: View, node_name: str) -> tuple[Node | None, list[ServiceInstance]]:
    """The node called ``node_name``, else the one of that UUID, and its instances by id."""
    node = view.get(view.state.nodes, node_name.lower())
    if node is None:
        node = next(iter(view.by(view.state.nodes, "id", node_name.lower())), None)
    if node is None:
        return None, []
    rows = view.by(view.state.services, "node", node.name.lower())
    return node, ordered(rows, key=_instance_sort_key)


@query(acl=acl.node_services, filter=SERVICE_FIELDS, nested=True)
def node_services(view: View, question: NodeServices) -> NodeWithServices | None:
    """See :class:`NodeServices`."""
    node, rows = _services_of(view, question.node)
    if node is None:
        return None
    return NodeWithServices(
        node=node, services={row.service.id: listed_service(row.service) for row in rows}
    )


@query(acl=acl.node_service_list, filter=SERVICE_FIELDS, nested=True)
def list_node_services(view: View, question: ListNodeServices) -> NodeServiceList:
    """See :class:`ListNodeServices`."""
    node, rows = _services_of(view, question.node)
    if node is None:
        return NodeServiceList(node=None, services=None)
    if question.merged:
        rows = [merged(view, row) for row in rows]
    services = tuple(listed_service(row.service) for row in rows)
    return NodeServiceList(node=node, services=services or None)


def _listed_checks(
    view: View, question: NodeChecks | ServiceChecks | ChecksInState, node_meta: Meta = ()
) -> list[HealthCheck]:
    table, nodes, entry = view.state.checks, view.state.nodes, check_range(question)[1:]
    index_checks(view, question)
    checks = view.by(table, *entry) if entry else view.all(table)
    if node_meta:
        checks = [c for c in checks if has_meta(view.get(nodes, c.node.lower()), node_meta)]
    return [listed_check(check) for check in metered(ordered(checks, key=check_order))]


@query(acl=acl.CHECKS, filter=CHECK_FIELDS, rows=CheckRows)
def node_checks(view: View, question: NodeChecks) -> list[HealthCheck]:
    """See :class:`NodeChecks`."""
    return _listed_checks(view, question)


@query(acl=acl.CHECKS, filter=CHECK_FIELDS, near=attrgetter("node"), rows=CheckRows)
def service_checks(view: View, question: ServiceChecks) -> list[HealthCheck]:
    """See :class:`ServiceChecks`."""
    return _listed_checks(view, question, question.node_meta)


@query(acl=acl.CHECKS, filter=CHECK_FIELDS, near=attrgetter("node"), rows=CheckRows)
def checks_in_state(view: View, question: ChecksInState) -> list[HealthCheck]:
    """See :class:`ChecksInState`."""
    return _listed_checks(view, question, question.node_meta)


@query(acl=acl.node_dumps, filter=DUMP_FIELDS, nested=True)
def dump_nodes(view: View, question: DumpNodes) -> list[NodeDump]:
    """See :class:`DumpNodes`."""
    dumps = (_dumped(view, node) for node in list_nodes(view, ListNodes()))
    return list(map(_outline, dumps) if question.overview else dumps)


def _outline(dump: NodeDump) -> NodeDump:
    """``dump`` with only what the overview counts, and the names by which ACLs filter it."""
    services = tuple(bare_service(it.id, it.name) for it in metered(dump.services))
    checks = tuple(
        HealthCheck(
            node=it.node,
            check_id="",
            name=it.name,
            status=it.status,
            notes="",
            output="",
            service_id=it.service_id,
            service_name=it.service_name,
            service_tags=None,
            type="",
            definition=CheckDefinition(),
            create_index=0,
            modify_index=0,
        )
        for it in metered(dump.checks)
    )
    return NodeDump(
        id="",
        node=dump.node,
        address="",
        tagged_addresses=None,
        meta=None,
        services=services,
        checks=checks,
    )


@query(acl=acl.node_dump, nested=True)
def dump_node(view: View, question: DumpNode) -> NodeDump | None:
    """See :class:`DumpNode`."""
    for table in (view.state.nodes, view.state.services, view.state.checks):
        view.raise_index(table.index)
    node = view.get(view.state.nodes, question.node.lower())
    return None if node is None else _dumped(view, node)


def _dumped(view: View, node: Node) -> NodeDump:
    for table in (view.state.services, view.state.checks):
        view.raise_index(table.index)
    name = node.name.lower()
    rows = view.by(view.state.services, "node", name)
    checks = view.by(view.state.checks, "node", name)
    return NodeDump(
        id=node.id,
        node=node.name,
        address=node.address,
        tagged_addresses=node.tagged_addresses,
        meta=node.meta,
        locality=node.locality,
        services=tuple(row.service for row in ordered(rows, key=_instance_sort_key)),
        checks=tuple(ordered(checks, key=lambda check: check.check_id.lower())),
    )


@query(acl=acl.INSTANCES, filter=HEALTH_FIELDS, rows=DumpRows)
def dump_services(view: View, _: DumpServices) -> list[CheckServiceNode]:
    """See :class:`DumpServices`."""
    view.watch(view.state.nodes)
    view.watch(view.state.checks)
    return _with_checks(view, view.all(view.state.services))


@query(acl=acl.INSTANCES, rows=DumpRows)
def kind_instances(view: View, question: KindInstances) -> list[CheckServiceNode]:
    """See :class:`KindInstances`."""
    return _with_checks(view, view.by(view.state.services, "kind", question.kind))


def _with_checks(view: View, rows: Iterable[ServiceInstance]) -> list[CheckServiceNode]:
    found = (dumped_instance(view, row) for row in ordered(rows, key=_instance_sort_key))
    return list(filter(None, found))


@query(acl=acl.address_owner)
def find_address(view: View, question: FindAddress) -> AddressOwner | None:
    """See :class:`FindAddress`. A main address wins over any tagged one."""
    address = ip_address(question.address)
    tagged: AddressOwner | None = None
    state, group = view.state, address_group(str(address))
    nodes = view.find(state.nodes, "address", group)
    for node in metered(ordered(nodes, key=lambda node: node.name.lower())):
        if _is_address(node.address, address):
            return AddressOwner(node.name)
        others = set((node.tagged_addresses or {}).values()) - {node.address}
        if tagged is None and any(_is_address(each, address) for each in others):
            tagged = AddressOwner(node.name)
    instances = view.find(state.services, "address", group)
    for row in metered(ordered(instances, key=state.services.created)):
        service = row.service
        if _is_address(service.address, address):
            return AddressOwner(row.node, service.name)
        others = {each.address for each in (service.tagged_addresses or {}).values()}
        if tagged is None and any(_is_address(one, address) for one in others - {service.address}):
            tagged = AddressOwner(row.node, service.name)
    return tagged


def _is_address(text: str, address: object) -> bool:
    try:
        found = ip_address(text)
    except ValueError:
        return False
    return address in {found, getattr(found, "ipv4_mapped", None)}


def worst(checks: Iterable[HealthCheck]) -> str:
    """The aggregate status of ``checks``: critical, else warning, else passing."""
    status = PASSING
    for check in checks:
        if check.status == CRITICAL:
            return CRITICAL
        if check.status == "warning":
            status = "warning"
    return status
