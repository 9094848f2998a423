"""Evaluation of questions, with one handler per question type.

Handlers read through a :class:`~lictor.registry.state.view.View`, which tracks dependencies.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from math import inf
from typing import Any, Final

from msgspec.structs import replace

from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.config_entries import WILDCARD
from lictor.connect.intentions.flows import Flow
from lictor.registry.filter import (
    CATALOG_SERVICE_FIELDS,
    CHECK_FIELDS,
    DUMP_FIELDS,
    ENTRY_FIELDS,
    FLOW_FIELDS,
    HEALTH_FIELDS,
    KEY_FIELDS,
    NODE_FIELDS,
    QUERY_FIELDS,
    SERVICE_FIELDS,
    SESSION_FIELDS,
    Fields,
    compile_filter,
)
from lictor.registry.limits.budget import ordered
from lictor.registry.model import questions as q
from lictor.registry.model.acl import ACLPolicy, ACLRole, ACLToken, AuthMethod, BindingRule
from lictor.registry.model.audit import AuditPage
from lictor.registry.model.history import (
    ChangePage,
    HistoryStatus,
    Retention,
    Revision,
    RollbackPlan,
    StatusChange,
)
from lictor.registry.model.prepared_query import (
    PreparedQuery,
    QueryFailover,
    QueryMatch,
    QueryService,
)
from lictor.registry.model.records import (
    AnyConfigEntry,
    AutopilotSettings,
    CAConfiguration,
    CheckServiceNode,
    HealthCheck,
    KVEntry,
    Node,
    NodeCoordinate,
    ServiceIntentions,
    Session,
    destination_key,
)
from lictor.registry.model.responses import (
    CARoots,
    CatalogService,
    KeySearch,
    NodeDump,
    NodeServiceList,
    NodeWithServices,
    Settled,
    Topology,
    Usage,
)
from lictor.registry.state import mesh_config, prepared_queries
from lictor.registry.state.gateway_status import Statuses
from lictor.registry.state.past import state_at
from lictor.registry.state.rollback import resolve as resolve_past
from lictor.registry.state.store import State
from lictor.registry.state.txn_reads import read, settle
from lictor.registry.state.view import View
from lictor.registry.state.weights import check_trees

from . import history
from .acl import (
    list_auth_methods,
    list_binding_rules,
    list_policies,
    list_roles,
    list_tokens,
    read_auth_method,
    read_binding_rule,
    read_own_token,
    read_policy,
    read_role,
    read_token,
)
from .acl_filter import Caller, denied_operations, filter_answer, is_filtered, key_filter
from .catalog import (
    checks_in_state,
    checks_on,
    dump_node,
    dump_nodes,
    dump_services,
    find_address,
    instances,
    kind_instances,
    list_node_services,
    list_nodes,
    name_services,
    node_checks,
    node_services,
    read_node,
    read_usage,
    read_virtual_address,
    service_checks,
    service_health,
    service_instances,
)
from .changes import read_changes
from .kv import is_part, list_keys, name_keys, select_keys
from .kv_search import search_keys
from .prepared.selection import objections
from .prepared.templates import interpolated
from .token_resolver import EVERYTHING, Granted, resolve_accessor
from .topology import read_topology

FILTERS: Final[dict[type[q.Question], Fields]] = {
    q.ServiceInstances: CATALOG_SERVICE_FIELDS,
    q.ServiceHealth: HEALTH_FIELDS,
    q.ListNodes: NODE_FIELDS,
    q.NodeServices: SERVICE_FIELDS,
    q.ListNodeServices: SERVICE_FIELDS,
    q.NodeChecks: CHECK_FIELDS,
    q.ServiceChecks: CHECK_FIELDS,
    q.ChecksInState: CHECK_FIELDS,
    q.ListConfigEntries: ENTRY_FIELDS,
    q.DumpNodes: DUMP_FIELDS,
    q.DumpServices: HEALTH_FIELDS,
    q.NameServices: CATALOG_SERVICE_FIELDS,
    q.ListKeys: KEY_FIELDS,
    q.NameKeys: KEY_FIELDS,
    q.ListSessions: SESSION_FIELDS,
    q.NodeSessions: SESSION_FIELDS,
    q.ListQueries: QUERY_FIELDS,
    q.ListFlows: FLOW_FIELDS,
}
"""The selectable fields of each question that supports filter expressions."""


NEAR: Final[dict[type[q.Question], Callable[[Any], str]]] = {
    q.ListNodes: lambda row: row.name,
    q.ServiceInstances: lambda row: row.node,
    q.ServiceHealth: lambda row: row.node.name,
    q.ServiceChecks: lambda row: row.node,
    q.ChecksInState: lambda row: row.node,
}
"""The questions whose answers can be sorted by distance, and the node of a row."""


def _near(view: View, question: q.Near) -> object:
    value: Any = ask(view, question.question)
    distance = _distance_from(view, question.node)
    node_of = NEAR[type(q.plain_question(question))]
    return ordered(value, key=lambda row: distance(node_of(row))) if value else value


def _distance_from(view: View, node: str) -> Callable[[str], float]:
    """A function for the round-trip seconds from ``node`` to another; infinite if unknown."""
    table = view.state.coordinates
    # not through the view: a coordinate update changes the order but must not wake watchers
    view.topics.add((table.name,))
    places = {row.segment: row.coord for row in table.by("node", node.lower())}

    def distance(other: str) -> float:
        if places:
            for row in table.by("node", other.lower()):
                if row.segment in places:
                    return places[row.segment].distance(row.coord)
        return inf

    return distance


def _filtered(view: View, question: q.Filtered) -> object:
    fields = FILTERS[type(q.plain_question(question))]
    matches = compile_filter(question.expression, fields)
    if isinstance(question.question, q.NameServices):
        return name_services(view, question.question, matches)
    if isinstance(question.question, q.ListKeys | q.NameKeys):
        return select_keys(view, question.question, matches=matches)
    return _matching(ask(view, question.question), matches)


def split_filter(question: q.Question) -> tuple[q.Question, Callable[[Any], object]] | None:
    """If ``question`` only filters the answer to another: that one, and the filter.

    Raises:
        Refused: the expression is invalid.
    """
    filtered = question.question if type(question) is q.WithToken else question
    if type(filtered) is not q.Filtered or isinstance(filtered.question, _FILTERED_WITHIN):
        return None
    whole = filtered.question
    matches = compile_filter(filtered.expression, FILTERS[type(q.plain_question(whole))])
    if type(question) is q.WithToken:
        whole = replace(question, question=whole)
    return whole, partial(_matching, matches=matches)


def _matching(value: Any, matches: Callable[[Any], bool]) -> object:
    if isinstance(value, NodeWithServices):
        kept = {name: service for name, service in value.services.items() if matches(service)}
        return NodeWithServices(node=value.node, services=kept)
    if isinstance(value, NodeServiceList):
        services = tuple(filter(matches, value.services or ())) if value.node is not None else None
        return NodeServiceList(node=value.node, services=services)
    return [row for row in value if matches(row)] if value is not None else None


def _read_key(view: View, question: q.ReadKey) -> Any:
    entry = view.get(view.state.kv, question.key)
    if entry is None:
        view.at_least(view.state.kv.index)
    return entry


def _read_session(view: View, question: q.ReadSession) -> list[Any]:
    session = view.get(view.state.sessions, question.id)
    if session is None:
        view.at_least(view.state.sessions.index)
        return []
    return [session]


def _node_sessions(view: View, question: q.NodeSessions) -> list[Any]:
    view.at_least(view.state.sessions.index)
    found = view.by(view.state.sessions, "node", question.node.lower())
    return ordered(found, key=lambda session: session.id)


def _list_sessions(view: View, _: q.ListSessions) -> list[Any]:
    return ordered(view.all(view.state.sessions), key=lambda session: session.id)


def _list_intentions(view: View, _: q.ListIntentions) -> list[Any]:
    return ordered(view.all(view.state.intentions), key=lambda entry: (entry.name, entry.namespace))


def _read_intention(view: View, question: q.ReadIntention) -> list[ServiceIntentions]:
    for entry in view.all(view.state.intentions):
        kept = tuple(source for source in entry.sources if source.legacy_id == question.id)
        if kept:
            return [replace(entry, sources=kept)]
    return []


def _list_queries(view: View, _: q.ListQueries) -> list[PreparedQuery]:
    return ordered(view.all(view.state.queries), key=lambda query: query.id)


def _read_query(view: View, question: q.ReadQuery) -> list[PreparedQuery]:
    query = view.get(view.state.queries, question.id)
    view.at_least(view.state.queries.index)
    return [] if query is None else [query]


def _explain_query(view: View, question: q.ExplainQuery) -> PreparedQuery | None:
    query = prepared_queries.find_query(view, question.name)
    return None if query is None else interpolated(query, question.name)


def _execute_query(view: View, question: q.ExecuteQuery) -> QueryMatch | None:
    query = _explain_query(view, q.ExplainQuery(question.name))
    if query is None:
        return None
    nodes = tuple(_wanted_instances(view, query.service, connect=question.connect))
    distances: tuple[float, ...] = ()
    if question.near:
        distance, own = _distance_from(view, question.near), question.near.lower()
        names = (found.node.name for found in nodes)
        distances = tuple(-1.0 if name.lower() == own else distance(name) for name in names)
    return QueryMatch(query=query, nodes=nodes, distances=distances)


def _find_instances(view: View, question: q.FindInstances) -> list[CheckServiceNode]:
    wanted = QueryService(
        service=question.service,
        failover=QueryFailover(nearest_n=0, datacenters=None),
        only_passing=question.only_passing,
        ignore_check_ids=question.ignore_check_ids,
        near="",
        tags=question.tags,
        node_meta=dict(question.node_meta),
        service_meta=dict(question.service_meta),
        connect=question.connect,
        filter=question.filter,
    )
    return list(_wanted_instances(view, wanted))


def _wanted_instances(
    view: View, wanted: QueryService, *, connect: bool = False
) -> Iterator[CheckServiceNode]:
    objection = objections(wanted)
    question = q.ServiceHealth(wanted.service, connect=connect or wanted.connect)
    for node, row in instances(view, question):
        checks = tuple(checks_on(view, node, row.service.id))
        found = CheckServiceNode(node=node, service=row.service, checks=checks)
        if not objection(found):
            yield found


def _read_autopilot(view: View, _: q.ReadAutopilot) -> AutopilotSettings | None:
    return view.get(view.state.autopilot, "settings")


def _match_intentions(view: View, question: q.MatchIntentions) -> list[ServiceIntentions]:
    view.at_least(view.state.intentions.index)
    ends = (
        (question.destination, question.namespace),
        (WILDCARD, question.namespace),
        (WILDCARD, WILDCARD),
    )
    keys = dict.fromkeys(destination_key(*end) for end in ends)
    found = (view.get(view.state.intentions, key) for key in keys)
    return [entry for entry in found if entry is not None]


def _read_config_entry(view: View, question: q.ReadConfigEntry) -> AnyConfigEntry | None:
    entry = mesh_config.read_entry(view, question.kind, question.name)
    return None if entry is None else Statuses(view).added_to(entry)


def _list_config_entries(view: View, question: q.ListConfigEntries) -> list[AnyConfigEntry]:
    return list(map(Statuses(view).added_to, mesh_config.list_entries(view, question.kind)))


def _compile_chain(view: View, question: q.CompileChain) -> Chain:
    return mesh_config.chain_of(
        view,
        question.service,
        datacenter=question.datacenter,
        overrides=question.overrides,
        home=question.home,
    )


def _list_gateway_services(
    view: View, question: q.ListGatewayServices
) -> list[mesh_config.GatewayService]:
    return mesh_config.gateway_services(view, question.gateway)


def _dump_gateway(view: View, question: q.DumpGateway) -> list[mesh_config.LinkedInstances]:
    return [
        mesh_config.LinkedInstances(
            link=link, instances=tuple(service_health(view, q.ServiceHealth(link.service.name)))
        )
        for link in mesh_config.gateway_services(view, question.gateway)
    ]


def _gateway_intentions(view: View, question: q.GatewayIntentions) -> list[ServiceIntentions]:
    found = {
        (entry.ns, entry.name): entry
        for link in mesh_config.gateway_services(view, question.gateway)
        for entry in _match_intentions(view, q.MatchIntentions(link.service.name))
    }
    return list(found.values())


def _name_exported(view: View, question: q.NameExported) -> list[str]:
    return mesh_config.exported(view, question.peer)


def _read_ca_roots(view: View, _: q.ReadCARoots) -> CARoots:
    roots = ordered(view.all(view.state.ca_roots), key=lambda root: root.id)
    active = next((root for root in roots if root.active), None)
    return CARoots(
        active_root_id=active.id if active else "",
        trust_domain=f"{active.external_trust_domain}.consul" if active else "",
        roots=tuple(roots),
    )


def _read_ca_configuration(view: View, _: q.ReadCAConfiguration) -> CAConfiguration | None:
    return next(iter(view.all(view.state.ca_config)), None)


def _read_operations(view: View, question: q.ReadOperations) -> Settled:
    check_trees(view.state, question.operations)
    return settle(question.operations, lambda operation: read(view, operation))


def _list_coordinates(view: View, question: q.ListCoordinates) -> list[NodeCoordinate]:
    rows = view.all(view.state.coordinates)
    wanted = [row for row in rows if question.segment in {"", row.segment}]
    return ordered(wanted, key=lambda row: (row.node.lower(), row.segment))


def _read_coordinates(view: View, question: q.ReadCoordinates) -> list[NodeCoordinate]:
    table = view.state.coordinates
    rows = view.by(table, "node", question.node.lower())
    view.at_least(table.index)
    wanted = [row for row in rows if question.segment in {"", row.segment}]
    return ordered(wanted, key=lambda row: row.segment)


def _list_flows(view: View, question: q.ListFlows) -> list[Flow]:
    found = (
        row
        for row in view.all(view.state.flows)
        if question.source in {"", row.source} and question.destination in {"", row.destination}
    )
    return ordered(found, key=lambda row: row.key)


def _read_rights(_: View, __: q.ReadRights) -> Granted:
    """A question without a token comes from a server, which may do everything."""
    return EVERYTHING


_FILTERED_WITHIN: Final = (q.NameServices, q.ListKeys, q.NameKeys)
"""Questions that must be filtered during evaluation: their answers are aggregated or truncated."""


_NOT_FILTERED_AFTERWARDS: Final = frozenset({
    q.Near, q.At, q.Filtered, q.WithToken, q.ListKeys, q.NameKeys, q.SearchKeys, q.ReadOperations,
    q.ReadRights,
})  # fmt: skip
"""Questions for which ACLs can do more than filter the answer."""


def _visible(reader: Caller, question: q.Question) -> object:
    """What ``reader`` may see of the answer to the plain ``question``."""
    value = ASK[type(question)](reader.view, question)
    shown = filter_answer(reader, question, value)
    if shown is not value and is_filtered(question, value, shown):
        reader.note_filtered()
    return shown


def _at(view: View, question: q.At) -> object:
    index = resolve_past(view.state, question.index, question.time)
    live, view.state = view.state, state_at(view.state, index)
    try:
        value = ask(view, question.question)
    finally:
        view.state = live
    resolve_past(live, index)  # a long evaluation may have been overtaken by eviction
    history.watch_history(view)
    view.index = index
    return value


def _with_token(view: View, question: q.WithToken) -> object:
    inner = question.question
    if type(inner) not in _NOT_FILTERED_AFTERWARDS:
        return _visible(Caller(view, question.secret, question.manner), inner)
    if isinstance(inner, q.Near | q.At) or (
        isinstance(inner, q.Filtered) and not isinstance(inner.question, _FILTERED_WITHIN)
    ):  # unreadable records must not affect the result
        return ask(view, replace(inner, question=replace(question, question=inner.question)))
    reader = Caller(view, question.secret, question.manner)
    asked = q.plain_question(question)
    if isinstance(asked, q.ListKeys | q.NameKeys) and (inner is not asked or is_part(asked)):
        text = inner.expression if isinstance(inner, q.Filtered) else ""
        matches = compile_filter(text, KEY_FIELDS) if text else None
        return select_keys(view, asked, sees=key_filter(reader, asked.prefix), matches=matches)
    if isinstance(asked, q.SearchKeys):
        return search_keys(view, asked, key_filter(reader, asked.prefix))
    if isinstance(asked, q.ReadOperations) and (refused := denied_operations(reader, asked)):
        return refused
    if not isinstance(asked, q.ReadRights):
        if inner is asked:
            return _visible(reader, asked)
        # not noted after ?filter, which could otherwise probe the content of hidden records
        return filter_answer(reader, asked, ask(view, inner))
    if not asked.accessor:
        return reader.granted
    reader.require("acl", "", "read")
    return resolve_accessor(view, asked.accessor, question.manner)


ASK: Final[dict[type[q.Question], Callable[[View, Any], object]]] = {
    q.ReadKey: _read_key,
    q.ListKeys: list_keys,
    q.NameKeys: name_keys,
    q.SearchKeys: search_keys,
    q.NameServices: name_services,
    q.ServiceInstances: service_instances,
    q.ServiceHealth: service_health,
    q.ListNodes: list_nodes,
    q.ReadNode: read_node,
    q.ReadUsage: read_usage,
    q.ReadVirtualAddress: read_virtual_address,
    q.NodeServices: node_services,
    q.ListNodeServices: list_node_services,
    q.NodeChecks: node_checks,
    q.ServiceChecks: service_checks,
    q.ChecksInState: checks_in_state,
    q.ReadSession: _read_session,
    q.NodeSessions: _node_sessions,
    q.ListSessions: _list_sessions,
    q.ListIntentions: _list_intentions,
    q.ReadIntention: _read_intention,
    q.ListQueries: _list_queries,
    q.ReadQuery: _read_query,
    q.ExplainQuery: _explain_query,
    q.ExecuteQuery: _execute_query,
    q.DumpNodes: dump_nodes,
    q.DumpNode: dump_node,
    q.DumpServices: dump_services,
    q.KindInstances: kind_instances,
    q.ReadAutopilot: _read_autopilot,
    q.MatchIntentions: _match_intentions,
    q.ReadConfigEntry: _read_config_entry,
    q.ListConfigEntries: _list_config_entries,
    q.CompileChain: _compile_chain,
    q.ListGatewayServices: _list_gateway_services,
    q.DumpGateway: _dump_gateway,
    q.GatewayIntentions: _gateway_intentions,
    q.ReadTopology: read_topology,
    q.NameExported: _name_exported,
    q.ReadCARoots: _read_ca_roots,
    q.ReadCAConfiguration: _read_ca_configuration,
    q.ReadOperations: _read_operations,
    q.FindAddress: find_address,
    q.FindInstances: _find_instances,
    q.ListCoordinates: _list_coordinates,
    q.ReadCoordinates: _read_coordinates,
    q.ListFlows: _list_flows,
    q.ReadToken: read_token,
    q.ReadOwnToken: read_own_token,
    q.ListTokens: list_tokens,
    q.ReadPolicy: read_policy,
    q.ListPolicies: list_policies,
    q.ReadRole: read_role,
    q.ListRoles: list_roles,
    q.ReadAuthMethod: read_auth_method,
    q.ListAuthMethods: list_auth_methods,
    q.ReadBindingRule: read_binding_rule,
    q.ListBindingRules: list_binding_rules,
    q.ReadRights: _read_rights,
    q.ReadHistoryStatus: history.read_status,
    q.ListRevisions: history.list_revisions,
    q.ReadTimeline: history.read_timeline,
    q.PlanRollback: history.plan_rollback,
    q.ReadAudit: history.read_audit,
    q.ReadChanges: read_changes,
    q.At: _at,
    q.WithToken: _with_token,
    q.Near: _near,
    q.Filtered: _filtered,
}
"""One row per question; ``tests/registry/queries/test_queries.py`` proves that none is missing."""


RESULTS: Final[dict[type[q.Question], Any]] = {
    q.ReadKey: KVEntry | None,
    q.ListKeys: list[KVEntry],
    q.NameKeys: list[str],
    q.SearchKeys: KeySearch,
    q.NameServices: dict[str, list[str]],
    q.ServiceInstances: list[CatalogService],
    q.ServiceHealth: list[CheckServiceNode],
    q.ListNodes: list[Node],
    q.ReadNode: Node | None,
    q.ReadUsage: Usage,
    q.ReadVirtualAddress: str,
    q.NodeServices: NodeWithServices | None,
    q.ListNodeServices: NodeServiceList,
    q.NodeChecks: list[HealthCheck],
    q.ServiceChecks: list[HealthCheck],
    q.ChecksInState: list[HealthCheck],
    q.ReadSession: list[Session],
    q.NodeSessions: list[Session],
    q.ListSessions: list[Session],
    q.ListIntentions: list[ServiceIntentions],
    q.ReadIntention: list[ServiceIntentions],
    q.ListQueries: list[PreparedQuery],
    q.ReadQuery: list[PreparedQuery],
    q.ExplainQuery: PreparedQuery | None,
    q.ExecuteQuery: QueryMatch | None,
    q.DumpNodes: list[NodeDump],
    q.DumpNode: NodeDump | None,
    q.DumpServices: list[CheckServiceNode],
    q.KindInstances: list[CheckServiceNode],
    q.ReadAutopilot: AutopilotSettings | None,
    q.MatchIntentions: list[ServiceIntentions],
    q.ReadConfigEntry: AnyConfigEntry | None,
    q.ListConfigEntries: list[AnyConfigEntry],
    q.CompileChain: Chain,
    q.ListGatewayServices: list[mesh_config.GatewayService],
    q.DumpGateway: list[mesh_config.LinkedInstances],
    q.GatewayIntentions: list[ServiceIntentions],
    q.ReadTopology: Topology,
    q.NameExported: list[str],
    q.ReadCARoots: CARoots,
    q.ReadCAConfiguration: CAConfiguration | None,
    q.ReadOperations: Settled,
    q.FindAddress: q.AddressOwner | None,
    q.FindInstances: list[CheckServiceNode],
    q.ListCoordinates: list[NodeCoordinate],
    q.ReadCoordinates: list[NodeCoordinate],
    q.ListFlows: list[Flow],
    q.ReadToken: ACLToken | None,
    q.ReadOwnToken: ACLToken | None,
    q.ListTokens: list[ACLToken],
    q.ReadPolicy: ACLPolicy | None,
    q.ListPolicies: list[ACLPolicy],
    q.ReadRole: ACLRole | None,
    q.ListRoles: list[ACLRole],
    q.ReadAuthMethod: AuthMethod | None,
    q.ListAuthMethods: list[AuthMethod],
    q.ReadBindingRule: BindingRule | None,
    q.ListBindingRules: list[BindingRule],
    q.ReadRights: Granted,
    q.ReadHistoryStatus: HistoryStatus,
    q.ListRevisions: list[Revision],
    q.ReadTimeline: list[StatusChange],
    q.PlanRollback: RollbackPlan,
    q.ReadAudit: AuditPage,
    q.ReadChanges: ChangePage,
}
"""The type of each answer, for decoding over RPC. :class:`Filtered`, :class:`Near` and
:class:`WithToken` have the type of the question that they wrap.
"""


_EMPTY: Final = State()
_EMPTY.retention = Retention(max_bytes=1)


def authorize(state: State, question: q.Question) -> None:
    """Refuse a caller who would be refused whatever the answer is, without evaluating it.

    Raises:
        PermissionDenied: the token is unknown, or may not ask that.
    """
    asked = q.plain_question(question)
    if isinstance(question, q.WithToken) and not isinstance(asked, q.ReadRights):
        reader = Caller(View(state), question.secret, question.manner)
        if isinstance(asked, q.DumpNodes | q.ListIntentions):
            reader.granted  # noqa: B018 - these resolve the token at their first row
        if isinstance(asked, q.ReadChanges | q.PlanRollback):  # an empty state lacks their index
            asked = (
                replace(asked, after=None)
                if isinstance(asked, q.ReadChanges)
                else replace(asked, index=0, time=0)
            )
        filter_answer(reader, asked, ask(View(_EMPTY), asked))


def ask(view: View, question: q.Question) -> object:
    """Evaluate ``question``; ``view`` records the dependencies."""
    return ASK[type(question)](view, question)
