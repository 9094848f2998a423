"""Catalog and health reads: nodes, service instances and checks.

Lists are ordered by node name, then by instance or check ID, unless stated otherwise.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from ipaddress import ip_address
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from lictor.registry.filter import (
    CATALOG_SERVICE_FIELDS,
    CHECK_FIELDS,
    DUMP_FIELDS,
    HEALTH_FIELDS,
    NODE_FIELDS,
    SERVICE_FIELDS,
)
from lictor.registry.limits.budget import metered, ordered
from lictor.registry.model import questions as q
from lictor.registry.model.records import (
    CRITICAL,
    PASSING,
    CheckServiceNode,
    HealthCheck,
    Node,
    NodeService,
    ServiceAddress,
    ServiceInstance,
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
from lictor.registry.queries.acl_filter import Caller, requires, rows_where
from lictor.registry.queries.declarations import During, Matches, query
from lictor.registry.state import mesh_config
from lictor.registry.state.view import View

from . import catalog_acl as acl
from . import central_config

_ONLY_PASSING: Final = frozenset({PASSING})
_status: Final = attrgetter("status")

VIRTUAL_TAG: Final = "consul-virtual"
"""The tagged address under which a mesh instance shows the virtual IP of its service."""


def _has_meta(node: Node | None, required: q.Meta) -> bool:
    if not required:
        return True
    meta = (node.meta if node else None) or {}
    return all(meta.get(key) == value for key, value in required)


def missing_tags(service: NodeService, wanted: frozenset[str]) -> frozenset[str]:
    """The tags in ``wanted`` (lower-cased) that ``service`` lacks, ignoring case."""
    return wanted and wanted.difference(tag.lower() for tag in service.tags or ())


def _readable_names(
    view: View, caller: Caller, question: q.NameServices, matches: Matches
) -> dict[str, list[str]]:
    names, allows = name_services(view, question, matches), caller.authorizer.allows
    shown = {name: tags for name, tags in names.items() if allows("service", name, "read")}
    # not noted after ?filter, which could otherwise probe the content of hidden records
    if matches is None and len(shown) < len(names):
        caller.note_filtered()
    return shown


@query(acl=During(_readable_names), filter=CATALOG_SERVICE_FIELDS)
def name_services(
    view: View, question: q.NameServices, matches: Matches = None
) -> dict[str, list[str]]:
    """See :class:`~.questions.NameServices`."""
    names: dict[str, dict[str, None]] = {}
    for row in metered(view.all(view.state.services)):
        if question.node_meta or matches:
            node = view.get(view.state.nodes, row.node.lower())
            if not _has_meta(node, question.node_meta):
                continue
            if matches and not (node and matches(catalog_service(node, row.service))):
                continue
        names.setdefault(row.service.name, {}).update(dict.fromkeys(row.service.tags or ()))
    return {name: list(tags) for name, tags in ordered(names.items())}


def instances(
    view: View, question: q.ServiceInstances | q.ServiceHealth
) -> Iterable[tuple[Node, ServiceInstance]]:
    """The wanted instances with their nodes, in order."""
    services = view.state.services
    if isinstance(question, q.ServiceHealth) and question.ingress:
        rows = _gateways(view, question.name, mesh_config.INGRESS)
    else:
        index = "connect" if question.connect else "name"
        rows = ordered(view.by(services, index, question.name.lower()), key=_instance_sort_key)
    if question.connect:  # the gateways come last
        rows += _gateways(view, question.name, mesh_config.TERMINATING)
    if not rows:
        view.raise_index(services.index)
    if question.merged:
        rows = _merged(view, rows)
    required = frozenset(tag.lower() for tag in question.tags)
    for row in rows:
        node = view.get(view.state.nodes, row.node.lower())
        is_short = len(required) > len(row.service.tags or ())  # bounds the cost by what is stored
        if not node or is_short or (required and missing_tags(row.service, required)):
            continue
        if not question.node_meta or _has_meta(node, question.node_meta):
            in_mesh = row.service.kind or row.service.connect.native
            yield node, _with_virtual_ip(view, row) if in_mesh else row


def _with_virtual_ip(view: View, row: ServiceInstance) -> ServiceInstance:
    """``row`` with the virtual IP of the service whose mesh traffic it accepts, if there is one."""
    service = row.service
    name = service.name if service.connect.native else service.proxy.destination_service_name
    found = view.get(view.state.virtual_addresses, name.lower()) if name else None
    if found is None:
        return row
    virtual = {VIRTUAL_TAG: ServiceAddress(address=found.address, port=service.port)}
    tagged = (service.tagged_addresses or {}) | virtual
    return replace(row, service=replace(service, tagged_addresses=tagged))


def _merged(view: View, rows: Iterable[ServiceInstance]) -> list[ServiceInstance]:
    entries = mesh_config.ViewEntries(view)
    return [
        ServiceInstance(node=row.node, service=central_config.merged(entries, row.service))
        for row in rows
    ]


def _instance_sort_key(row: ServiceInstance) -> tuple[str, str, str]:
    """The sort key of an instance: node and ID, ignoring case."""
    return row.node.lower(), row.service.id.lower(), row.service.id


def _gateways(view: View, service: str, kind: str) -> list[ServiceInstance]:
    """The instances of the gateways of ``kind`` that are linked to ``service``, each in order."""
    return [
        row
        for name in ordered(mesh_config.gateways_of(view, service, kind), key=str.lower)
        for row in ordered(
            view.by(view.state.services, "name", name.lower()), key=_instance_sort_key
        )
        if row.service.kind == kind
    ]


@query(
    acl=rows_where(lambda caller, row: caller.instance(row.node, row.service_name)),
    filter=CATALOG_SERVICE_FIELDS,
    near=attrgetter("node"),
)
def service_instances(view: View, question: q.ServiceInstances) -> list[CatalogService]:
    """See :class:`~.questions.ServiceInstances`."""
    return [catalog_service(node, row.service) for node, row in instances(view, question)]


@query(acl=rows_where(acl.may_read_instance), filter=HEALTH_FIELDS, near=attrgetter("node.name"))
def service_health(view: View, question: q.ServiceHealth) -> list[CheckServiceNode]:
    """See :class:`~.questions.ServiceHealth`."""
    result: list[CheckServiceNode] = []
    all_instances = not (question.tags or question.node_meta)
    for node, row in instances(view, question):
        checks = _checks_of(view, node, row, row.service.name if all_instances else "")
        if question.passing and not _ONLY_PASSING.issuperset(map(_status, checks)):
            continue
        result.append(
            CheckServiceNode(node=node, service=listed_service(row.service), checks=checks)
        )
    return result


def instance_health(view: View, node: Node, row: ServiceInstance) -> CheckServiceNode:
    """One instance as :func:`service_health` lists it."""
    if row.service.kind or row.service.connect.native:
        row = _with_virtual_ip(view, row)
    checks = _checks_of(view, node, row)
    return CheckServiceNode(node=node, service=listed_service(row.service), checks=checks)


def _checks_of(
    view: View, node: Node, row: ServiceInstance, service: str = ""
) -> tuple[HealthCheck, ...]:
    """The checks of an instance and its node, in list format."""
    return tuple(map(listed_check, checks_on(view, node, row.service.id, service)))


def checks_on(view: View, node: Node, instance: str, service: str = "") -> list[HealthCheck]:
    """The checks that affect an instance: its node's, then its own, each by ID.

    A caller that reads all instances of a ``service`` names it, and needs one topic for them.
    """
    name, checks = node.name.lower(), view.state.checks
    shared = (checks.name, "service", service.lower()) if service else None
    own = view.by(checks, "instance", (name, instance), within=shared)
    for check in own if service else ():
        if check.service_name != service:  # it keeps the name that it was written with
            view.by(checks, "instance", (name, instance))
    return _by_id(view.by(checks, "instance", (name, ""))) + _by_id(own)


def _by_id(checks: list[HealthCheck]) -> list[HealthCheck]:
    return sorted(checks, key=lambda check: check.check_id.lower()) if checks[1:] else checks


@query(acl=rows_where(acl.may_read_node), filter=NODE_FIELDS, near=attrgetter("name"))
def list_nodes(view: View, question: q.ListNodes) -> list[Node]:
    """See :class:`~.questions.ListNodes`."""
    nodes = [n for n in view.all(view.state.nodes) if _has_meta(n, question.node_meta)]
    return ordered(nodes, key=lambda node: node.name.lower())


@query(acl=acl.one_node)
def read_node(view: View, question: q.ReadNode) -> Node | None:
    """See :class:`~.questions.ReadNode`."""
    return view.get(view.state.nodes, question.node.lower())


@query(acl=acl.virtual_address, since_rpc=3)
def read_virtual_address(view: View, question: q.ReadVirtualAddress) -> str:
    """See :class:`~.questions.ReadVirtualAddress`."""
    found = view.get(view.state.virtual_addresses, question.service.lower())
    return found.address if found else ""


@query(acl=requires("operator"), since_rpc=3)
def read_usage(view: View, _: q.ReadUsage) -> Usage:
    """See :class:`~.questions.ReadUsage`."""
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
def node_services(view: View, question: q.NodeServices) -> NodeWithServices | None:
    """See :class:`~.questions.NodeServices`."""
    node, rows = _services_of(view, question.node)
    if node is None:
        return None
    return NodeWithServices(
        node=node, services={row.service.id: listed_service(row.service) for row in rows}
    )


@query(acl=acl.node_service_list, filter=SERVICE_FIELDS, nested=True)
def list_node_services(view: View, question: q.ListNodeServices) -> NodeServiceList:
    """See :class:`~.questions.ListNodeServices`."""
    node, rows = _services_of(view, question.node)
    if node is None:
        return NodeServiceList(node=None, services=None)
    if question.merged:
        rows = _merged(view, rows)
    services = tuple(listed_service(row.service) for row in rows)
    return NodeServiceList(node=node, services=services or None)


def _listed_checks(
    view: View, checks: Iterable[HealthCheck], node_meta: q.Meta = ()
) -> list[HealthCheck]:
    filtered = checks
    if node_meta:
        nodes = view.state.nodes
        filtered = [c for c in checks if _has_meta(view.get(nodes, c.node.lower()), node_meta)]
    in_order = ordered(filtered, key=lambda check: (check.node.lower(), check.check_id.lower()))
    return [listed_check(check) for check in metered(in_order)]


@query(acl=rows_where(acl.may_read_check), filter=CHECK_FIELDS)
def node_checks(view: View, question: q.NodeChecks) -> list[HealthCheck]:
    """See :class:`~.questions.NodeChecks`."""
    view.raise_index(view.state.checks.index)
    return _listed_checks(view, view.by(view.state.checks, "node", question.node.lower()))


@query(acl=rows_where(acl.may_read_check), filter=CHECK_FIELDS, near=attrgetter("node"))
def service_checks(view: View, question: q.ServiceChecks) -> list[HealthCheck]:
    """See :class:`~.questions.ServiceChecks`."""
    view.raise_index(view.state.checks.index)
    found = view.by(view.state.checks, "service", question.name.lower())
    return _listed_checks(view, found, question.node_meta)


@query(acl=rows_where(acl.may_read_check), filter=CHECK_FIELDS, near=attrgetter("node"))
def checks_in_state(view: View, question: q.ChecksInState) -> list[HealthCheck]:
    """See :class:`~.questions.ChecksInState`."""
    checks = view.state.checks
    view.raise_index(checks.index)
    if question.state == "any":
        return _listed_checks(view, view.all(checks), question.node_meta)
    return _listed_checks(view, view.by(checks, "state", question.state), question.node_meta)


@query(acl=acl.node_dumps, filter=DUMP_FIELDS, nested=True)
def dump_nodes(view: View, _: q.DumpNodes) -> list[NodeDump]:
    """See :class:`~.questions.DumpNodes`."""
    return [_dumped(view, node) for node in list_nodes(view, q.ListNodes())]


@query(acl=acl.node_dump, nested=True)
def dump_node(view: View, question: q.DumpNode) -> NodeDump | None:
    """See :class:`~.questions.DumpNode`."""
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


@query(acl=rows_where(acl.may_read_instance), filter=HEALTH_FIELDS)
def dump_services(view: View, _: q.DumpServices) -> list[CheckServiceNode]:
    """See :class:`~.questions.DumpServices`."""
    view.watch(view.state.nodes)
    view.watch(view.state.checks)
    return _with_checks(view, view.all(view.state.services))


@query(acl=rows_where(acl.may_read_instance), since_rpc=2)
def kind_instances(view: View, question: q.KindInstances) -> list[CheckServiceNode]:
    """See :class:`~.questions.KindInstances`."""
    return _with_checks(view, view.by(view.state.services, "kind", question.kind))


def _with_checks(view: View, rows: Iterable[ServiceInstance]) -> list[CheckServiceNode]:
    found: list[CheckServiceNode] = []
    for row in ordered(rows, key=_instance_sort_key):
        node = view.get(view.state.nodes, row.node.lower())
        if node is not None:
            checks = tuple(checks_on(view, node, row.service.id))
            found.append(CheckServiceNode(node=node, service=row.service, checks=checks))
    return found


@query(acl=acl.address_owner)
def find_address(view: View, question: q.FindAddress) -> q.AddressOwner | None:
    """See :class:`~.questions.FindAddress`."""
    address = ip_address(question.address)
    for node in metered(list_nodes(view, q.ListNodes())):
        if _is_address(node.address, address):
            return q.AddressOwner(node.name)
    for row in metered(view.all(view.state.services)):
        if _is_address(row.service.address, address):
            return q.AddressOwner(row.node, row.service.name)
    return None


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
