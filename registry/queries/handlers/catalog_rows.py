"""The rows of the catalog's lists, one record at a time: for their handlers and their sources."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter
from typing import Any, Final, override

from msgspec.structs import replace

from lictor.connect.records import OUTBOUND_ONLY
from lictor.registry.model.questions.base import Meta, Question
from lictor.registry.model.questions.catalog import (
    ChecksInState,
    KindInstances,
    NodeChecks,
    ServiceChecks,
    ServiceHealth,
    ServiceInstances,
)
from lictor.registry.model.records import (
    PASSING,
    CheckServiceNode,
    HealthCheck,
    Node,
    NodeService,
    ServiceAddress,
    ServiceInstance,
)
from lictor.registry.model.responses import catalog_service, listed_check, listed_service
from lictor.registry.queries.declarations import Matches
from lictor.registry.queries.row_source import Join, Range, RowSource, record, records
from lictor.registry.queries.rows import Key
from lictor.registry.state import mesh_config
from lictor.registry.state.view import View

from . import catalog_acl as acl
from . import central_config

VIRTUAL_TAG: Final = "consul-virtual"
"""The tagged address under which a mesh instance shows the virtual IP of its service."""

_ONLY_PASSING: Final = frozenset({PASSING})
_status: Final = attrgetter("status")

InstanceQuestion = ServiceInstances | ServiceHealth


def order_of(node: str, name: str) -> Key:
    """The sort key of an instance or a check with the ID ``name``: case matters last."""
    return node.lower(), name.lower(), name


def has_meta(node: Node | None, required: Meta) -> bool:
    """Whether ``node`` has all of the metadata ``required``."""
    if not required:
        return True
    meta = (node.meta if node else None) or {}
    return all(meta.get(key) == value for key, value in required)


def missing_tags(service: NodeService, wanted: frozenset[str]) -> frozenset[str]:
    """The tags in ``wanted`` (lower-cased) that ``service`` lacks, ignoring case."""
    return wanted and wanted.difference(tag.lower() for tag in service.tags or ())


def instance_ranges(view: View, question: InstanceQuestion) -> dict[Range, str]:
    """Where the instances of ``question`` are, in order, with the kind that a gateway must have."""
    is_ingress = isinstance(question, ServiceHealth) and question.ingress
    index = "connect" if question.connect else "name"
    found: dict[Range, str] = {} if is_ingress else {("services", index, question.name.lower()): ""}
    if is_ingress or question.connect:
        kind = mesh_config.INGRESS if is_ingress else mesh_config.TERMINATING
        for name in sorted(mesh_config.gateways_of(view, question.name, kind), key=str.lower):
            found["services", "name", name.lower()] = kind
    return found


def selected(
    view: View, question: InstanceQuestion, row: ServiceInstance, tags: frozenset[str]
) -> tuple[Node, ServiceInstance] | None:
    """The instance as lists show it, if it has the lower-cased ``tags`` and the node metadata."""
    if question.connect and OUTBOUND_ONLY in (row.service.meta or ()):
        return None
    if question.merged:
        row = merged(view, row)
    node = view.get(view.state.nodes, row.node.lower())
    is_short = len(tags) > len(row.service.tags or ())  # bounds the cost by what is stored
    if not node or is_short or (tags and missing_tags(row.service, tags)):
        return None
    if question.node_meta and not has_meta(node, question.node_meta):
        return None
    in_mesh = row.service.kind or row.service.connect.native
    return node, with_virtual_ip(view, row) if in_mesh else row


def with_virtual_ip(view: View, row: ServiceInstance) -> ServiceInstance:
    """``row`` with the virtual IP of the service whose mesh traffic it accepts, if there is one."""
    service = row.service
    name = service.name if service.connect.native else service.proxy.destination_service_name
    found = view.get(view.state.virtual_addresses, name.lower()) if name else None
    if found is None:
        return row
    virtual = {VIRTUAL_TAG: ServiceAddress(address=found.address, port=service.port)}
    tagged = (service.tagged_addresses or {}) | virtual
    return replace(row, service=replace(service, tagged_addresses=tagged))


def merged(view: View, row: ServiceInstance) -> ServiceInstance:
    """``row`` with the central configuration that applies to it."""
    service = central_config.merged(mesh_config.ViewEntries(view), row.service)
    return ServiceInstance(node=row.node, service=service)


def health_of(
    view: View, node: Node, row: ServiceInstance, *, passing: bool = False, service: str = ""
) -> CheckServiceNode | None:
    """The instance with its checks; with ``passing``, only if all pass. See :func:`checks_on`."""
    checks = tuple(map(listed_check, checks_on(view, node, row.service.id, service)))
    if passing and not _ONLY_PASSING.issuperset(map(_status, checks)):
        return None
    return CheckServiceNode(node=node, service=listed_service(row.service), checks=checks)


def dumped_instance(view: View, row: ServiceInstance) -> CheckServiceNode | None:
    """The instance with its node and checks, all as they are stored."""
    node = view.get(view.state.nodes, row.node.lower())
    if node is None:
        return None
    checks = tuple(checks_on(view, node, row.service.id))
    return CheckServiceNode(node=node, service=row.service, checks=checks)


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
    return by_id(view.by(checks, "instance", (name, ""))) + by_id(own)


def by_id(checks: list[HealthCheck]) -> list[HealthCheck]:
    """``checks`` in the order of lists."""
    return sorted(checks, key=check_order) if checks[1:] else checks


def check_order(check: HealthCheck) -> Key:
    """The sort key of a check."""
    return order_of(check.node, check.check_id)


class InstanceRows(RowSource):
    """The rows of ``ServiceInstances``."""

    guard = acl.CATALOG_SERVICES
    joins: tuple[Join, ...] = ("own", "node")

    def __init__(self, question: InstanceQuestion, matches: Matches = None) -> None:
        super().__init__(question, matches)
        self._tags = frozenset(tag.lower() for tag in question.tags)
        self._kinds: dict[Range, str] = {}
        if question.connect or getattr(question, "ingress", False):
            self.proxied = question.name

    @override
    def ranges(self, view: View) -> tuple[Range, ...]:
        self._kinds, services = instance_ranges(view, self.question), view.state.services
        found = [(records(view, each), kind) for each, kind in self._kinds.items()]
        if not any(
            not kind or services.rows[key].service.kind == kind
            for keys, kind in found
            for key in keys
        ):
            view.raise_index(services.index)
        return tuple(self._kinds)

    @override
    def rows(self, view: View, within: Range, key: Any) -> Iterator[tuple[Key, object]]:
        kind, row, found = self._kinds[within], record(view, within, key), None
        if row is not None and (not kind or row.service.kind == kind):
            found = selected(view, self.question, row, self._tags)
        gateway = within[2] if kind else ""  # the gateways come last
        yield (gateway, *order_of(*key)), found and self._shown(view, *found)

    def _shown(self, view: View, node: Node, row: ServiceInstance) -> object:
        return catalog_service(node, row.service)


class HealthRows(InstanceRows):
    """The rows of ``ServiceHealth``."""

    guard = acl.INSTANCES
    joins = ("own", "node", "checks")

    @override
    def _shown(self, view: View, node: Node, row: ServiceInstance) -> object:
        return health_of(view, node, row, passing=self.question.passing)


class DumpRows(RowSource):
    """The rows of ``DumpServices`` and ``KindInstances``."""

    guard = acl.INSTANCES
    joins = ("own", "node", "checks")

    @override
    def ranges(self, view: View) -> tuple[Range, ...]:
        within: Range = ("services",)
        if isinstance(self.question, KindInstances):
            within = ("services", "kind", self.question.kind)
        else:
            view.watch(view.state.nodes)
            view.watch(view.state.checks)
        records(view, within)
        return (within,)

    @override
    def rows(self, view: View, within: Range, key: Any) -> Iterator[tuple[Key, object]]:
        row = record(view, within, key)
        yield order_of(*key), row and dumped_instance(view, row)


class CheckRows(RowSource):
    """The rows of ``NodeChecks``, ``ServiceChecks`` and ``ChecksInState``."""

    guard = acl.CHECKS

    def __init__(self, question: Question, matches: Matches = None) -> None:
        super().__init__(question, matches)
        self._node_meta: Meta = getattr(question, "node_meta", ())
        self.joins = ("own", "node") if self._node_meta else ("own",)

    @override
    def ranges(self, view: View) -> tuple[Range, ...]:
        index_checks(view, self.question)
        return (check_range(self.question),)

    @override
    def rows(self, view: View, within: Range, key: Any) -> Iterator[tuple[Key, object]]:
        check, required = record(view, within, key), self._node_meta
        if check and required and not has_meta(view.get(view.state.nodes, key[0]), required):
            check = None
        yield order_of(*key), check and listed_check(check)


def index_checks(view: View, question: Question) -> None:
    """Give a list of checks its index.

    Load balancers such as fabio watch only the list of all checks, and read the addresses when its
    index moves. So that index follows instances and nodes too.
    """
    view.raise_index(view.state.checks.index)
    if isinstance(question, ChecksInState) and question.state == "any":
        view.watch(view.state.services)
        view.watch(view.state.nodes)


def check_range(question: NodeChecks | ServiceChecks | ChecksInState) -> Range:
    """Where the checks of ``question`` are."""
    if isinstance(question, NodeChecks):
        return "checks", "node", question.node.lower()
    if isinstance(question, ServiceChecks):
        return "checks", "service", question.name.lower()
    return ("checks",) if question.state == "any" else ("checks", "state", question.state)


class NodeRows(RowSource):
    """The rows of ``ListNodes``."""

    guard = acl.NODES

    @override
    def ranges(self, view: View) -> tuple[Range, ...]:
        view.raise_index(view.state.nodes.index)
        return (("nodes",),)

    @override
    def rows(self, view: View, within: Range, key: Any) -> Iterator[tuple[Key, object]]:
        node = record(view, within, key)
        yield (key,), node if has_meta(node, self.question.node_meta) else None
