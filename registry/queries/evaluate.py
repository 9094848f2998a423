"""Evaluation of questions, with one handler per question type.

Handlers read through a :class:`~lictor.registry.state.view.View`, which tracks dependencies.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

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
from lictor.registry.model.history import (
    Retention,
)
from lictor.registry.model.records import (
    AutopilotSettings,
)
from lictor.registry.model.responses import (
    NodeServiceList,
    NodeWithServices,
    Settled,
)
from lictor.registry.state.past import state_at
from lictor.registry.state.rollback import resolve as resolve_past
from lictor.registry.state.store import State
from lictor.registry.state.txn_reads import read, settle
from lictor.registry.state.view import View
from lictor.registry.state.weights import check_trees

from .acl_filter import (
    Caller,
    denied_operations,
    filter_answer,
    is_filtered,
    key_filter,
    may_read_below,
)
from .handlers import history
from .handlers.acl import (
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
from .handlers.catalog import (
    checks_in_state,
    dump_node,
    dump_nodes,
    dump_services,
    find_address,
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
from .handlers.changes import read_changes
from .handlers.coordinates import distance_from, list_coordinates, read_coordinates
from .handlers.kv import is_part, list_keys, name_keys, select_keys
from .handlers.kv_search import search_keys
from .handlers.mesh import (
    compile_chain,
    dump_gateway,
    gateway_intentions,
    list_config_entries,
    list_flows,
    list_gateway_services,
    list_intentions,
    match_intentions,
    name_exported,
    read_ca_configuration,
    read_ca_roots,
    read_config_entry,
    read_intention,
)
from .handlers.prepared_queries import (
    execute_query,
    explain_query,
    find_instances,
    list_queries,
    read_query,
)
from .handlers.topology import read_topology
from .token_resolver import EVERYTHING, Granted, resolve_accessor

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
    distance = distance_from(view, question.node)
    node_of = NEAR[type(q.plain_question(question))]
    return ordered(value, key=lambda row: distance(node_of(row))) if value else value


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


def _read_autopilot(view: View, _: q.ReadAutopilot) -> AutopilotSettings | None:
    return view.get(view.state.autopilot, "settings")


def _read_operations(view: View, question: q.ReadOperations) -> Settled:
    check_trees(view.state, question.operations)
    return settle(question.operations, lambda operation: read(view, operation))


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
    if isinstance(asked, q.ListKeys | q.NameKeys) and (
        inner is not asked or is_part(asked) or (isinstance(asked, q.NameKeys) and asked.separator)
    ):
        text = inner.expression if isinstance(inner, q.Filtered) else ""
        matches = compile_filter(text, KEY_FIELDS) if text else None
        sees, below = key_filter(reader, asked.prefix), partial(may_read_below, reader)
        return select_keys(view, asked, sees=sees, sees_below=below, matches=matches)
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
    q.ListIntentions: list_intentions,
    q.ReadIntention: read_intention,
    q.ListQueries: list_queries,
    q.ReadQuery: read_query,
    q.ExplainQuery: explain_query,
    q.ExecuteQuery: execute_query,
    q.DumpNodes: dump_nodes,
    q.DumpNode: dump_node,
    q.DumpServices: dump_services,
    q.KindInstances: kind_instances,
    q.ReadAutopilot: _read_autopilot,
    q.MatchIntentions: match_intentions,
    q.ReadConfigEntry: read_config_entry,
    q.ListConfigEntries: list_config_entries,
    q.CompileChain: compile_chain,
    q.ListGatewayServices: list_gateway_services,
    q.DumpGateway: dump_gateway,
    q.GatewayIntentions: gateway_intentions,
    q.ReadTopology: read_topology,
    q.NameExported: name_exported,
    q.ReadCARoots: read_ca_roots,
    q.ReadCAConfiguration: read_ca_configuration,
    q.ReadOperations: _read_operations,
    q.FindAddress: find_address,
    q.FindInstances: find_instances,
    q.ListCoordinates: list_coordinates,
    q.ReadCoordinates: read_coordinates,
    q.ListFlows: list_flows,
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
