"""Query handlers for prepared queries, and for the instance lookups that share their selection."""

from __future__ import annotations

from collections.abc import Iterator

from lictor.registry.limits.budget import ordered
from lictor.registry.model import questions as q
from lictor.registry.model.prepared_query import (
    PreparedQuery,
    QueryFailover,
    QueryMatch,
    QueryService,
)
from lictor.registry.model.records import (
    CheckServiceNode,
)
from lictor.registry.queries.prepared.selection import objections
from lictor.registry.queries.prepared.templates import interpolated
from lictor.registry.state import prepared_queries
from lictor.registry.state.view import View

from .catalog import (
    checks_on,
    instances,
)
from .coordinates import distance_from


def list_queries(view: View, _: q.ListQueries) -> list[PreparedQuery]:
    """All prepared queries, by ID."""
    return ordered(view.all(view.state.queries), key=lambda query: query.id)


def read_query(view: View, question: q.ReadQuery) -> list[PreparedQuery]:
    """The prepared query with this ID, in a list of at most one."""
    query = view.get(view.state.queries, question.id)
    view.at_least(view.state.queries.index)
    return [] if query is None else [query]


def explain_query(view: View, question: q.ExplainQuery) -> PreparedQuery | None:
    """The query that a name resolves to, with its template interpolated."""
    query = prepared_queries.find_query(view, question.name)
    return None if query is None else interpolated(query, question.name)


def execute_query(view: View, question: q.ExecuteQuery) -> QueryMatch | None:
    """The instances that a prepared query selects in this datacenter."""
    query = explain_query(view, q.ExplainQuery(question.name))
    if query is None:
        return None
    nodes = tuple(_wanted_instances(view, query.service, connect=question.connect))
    distances: tuple[float, ...] = ()
    if question.near:
        distance, own = distance_from(view, question.near), question.near.lower()
        names = (found.node.name for found in nodes)
        distances = tuple(-1.0 if name.lower() == own else distance(name) for name in names)
    return QueryMatch(query=query, nodes=nodes, distances=distances)


def find_instances(view: View, question: q.FindInstances) -> list[CheckServiceNode]:
    """The instances that an unnamed query selects."""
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
