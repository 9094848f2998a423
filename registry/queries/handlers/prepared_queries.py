"""Query handlers for prepared queries, and for the instance lookups that share their selection."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from lictor.registry.acl.check_credentials import without_credentials
from lictor.registry.acl.permissions import denial
from lictor.registry.errors import ReadElsewhere
from lictor.registry.filter import QUERY_FIELDS
from lictor.registry.limits.budget import ordered
from lictor.registry.model.prepared_query import (
    PreparedQuery,
    QueryFailover,
    QueryMatch,
    QueryService,
    is_named,
)
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.prepared_queries import (
    ExecuteQuery,
    ExplainQuery,
    FailOverQuery,
    FindInstances,
    ListQueries,
    ReadQuery,
)
from lictor.registry.model.records import CheckServiceNode
from lictor.registry.queries.acl_filter import HIDDEN, Caller
from lictor.registry.queries.declarations import query
from lictor.registry.queries.prepared.selection import exclusion_reasons
from lictor.registry.queries.prepared.templates import interpolated
from lictor.registry.state.commands import prepared_queries
from lictor.registry.state.view import View

from .catalog import instances
from .catalog_acl import INSTANCES, may_read_instance, may_read_service
from .catalog_rows import checks_on
from .coordinates import distance_from


def _may_see_query(caller: Caller, query: PreparedQuery) -> bool:
    """Whether a query is readable: by ACL rule if it is named, otherwise by knowing its ID."""
    return not is_named(query) or caller.authorizer.allows("query", query.name, "read")


def _without_token(caller: Caller, query: PreparedQuery) -> PreparedQuery:
    if not query.token or caller.authorizer.allows("acl", "", "write"):
        return query
    return replace(query, token=HIDDEN)


def _queries(caller: Caller, _: ListQueries, value: list[PreparedQuery]) -> list[PreparedQuery]:
    sees_all = caller.authorizer.allows("acl", "", "write")
    return [
        _without_token(caller, query)
        for query in value
        if sees_all or (is_named(query) and _may_see_query(caller, query))
    ]


def _query(caller: Caller, _: ReadQuery, value: list[PreparedQuery]) -> list[PreparedQuery]:
    if not all(_may_see_query(caller, query) for query in value):
        raise denial(caller.authorizer, "read", "query")
    return [_without_token(caller, query) for query in value]


def _explained(
    caller: Caller, _: ExplainQuery, query: PreparedQuery | None
) -> PreparedQuery | None:
    if query is None:
        return None
    if not _may_see_query(caller, query):
        raise denial(caller.authorizer, "read", "query")
    return _without_token(caller, query)


def _executed(
    caller: Caller, question: ExecuteQuery, match: QueryMatch | None
) -> QueryMatch | None:
    """Filter by the query's own token if it has one, otherwise by the caller's."""
    if match is None:
        return None
    token = match.query.token
    reader = Caller(caller.view, token, caller.settings) if token else caller
    reader.granted  # noqa: B018 - rejects an unknown token
    readable = [
        position for position, found in enumerate(match.nodes) if may_read_instance(reader, found)
    ]
    criteria = match.query.service
    if (question.connect or criteria.connect) and not may_read_service(reader, criteria.service):
        readable = []
    if len(readable) < len(match.nodes):
        caller.note_filtered()
    nodes = tuple(match.nodes[position] for position in readable)
    return QueryMatch(
        query=replace(match.query, token=""),
        nodes=without_credentials(nodes) if token else nodes,  # the caller may be anybody
        distances=tuple(match.distances[position] for position in readable)
        if match.distances
        else (),
        has_token=bool(token),
    )


@query(acl=_queries, filter=QUERY_FIELDS)
def list_queries(view: View, _: ListQueries) -> list[PreparedQuery]:
    """All prepared queries, by ID."""
    return ordered(view.all(view.state.queries), key=lambda query: query.id)


@query(acl=_query)
def read_query(view: View, question: ReadQuery) -> list[PreparedQuery]:
    """The prepared query with this ID, in a list of at most one."""
    query = view.get(view.state.queries, question.id)
    view.raise_index(view.state.queries.index)
    return [] if query is None else [query]


@query(acl=_explained)
def explain_query(view: View, question: ExplainQuery) -> PreparedQuery | None:
    """The query that a name resolves to, with its template interpolated."""
    query = prepared_queries.find_query(view, question.name)
    return None if query is None else interpolated(query, question.name)


@query(acl=_executed)
def execute_query(view: View, question: ExecuteQuery) -> QueryMatch | None:
    """The instances that a prepared query selects in this datacenter."""
    query = explain_query(view, ExplainQuery(question.name))
    if query is None:
        return None
    nodes = tuple(_matching_instances(view, query.service, connect=question.connect))
    distances: tuple[float, ...] = ()
    if question.near:
        distance, own = distance_from(view, question.near), question.near.lower()
        names = (found.node.name for found in nodes)
        distances = tuple(-1.0 if name.lower() == own else distance(name) for name in names)
    return QueryMatch(query=query, nodes=nodes, distances=distances)


def _failed_over(_caller: Caller, _: FailOverQuery, _value: object) -> object:
    """The stored token authorizes it, as in :func:`_executed`."""
    raise ReadElsewhere("a query fails over to another datacenter")


@query(acl=_failed_over)
def fail_over_query(_view: View, _: FailOverQuery) -> list[CheckServiceNode]:
    """Nothing: without ACLs, agents ask the other datacenter themselves."""
    return []


def _found(caller: Caller, question: FindInstances, value: list[CheckServiceNode]) -> object:
    if question.connect and not may_read_service(caller, question.service):
        return []
    return INSTANCES(caller, question, value)


@query(acl=_found)
def find_instances(view: View, question: FindInstances) -> list[CheckServiceNode]:
    """The instances that an unnamed query selects."""
    criteria = QueryService(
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
    return list(_matching_instances(view, criteria))


def _matching_instances(
    view: View, criteria: QueryService, *, connect: bool = False
) -> Iterator[CheckServiceNode]:
    objection = exclusion_reasons(criteria)
    question = ServiceHealth(criteria.service, connect=connect or criteria.connect)
    for node, row in instances(view, question):
        checks = tuple(checks_on(view, node, row.service.id))
        found = CheckServiceNode(node=node, service=row.service, checks=checks)
        if not objection(found):
            yield found
