"""``/v1/query``: prepared queries."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple

import structlog
from msgspec import structs

from lictor.registry.agent.validation import meta_problem
from lictor.registry.compat import durations
from lictor.registry.compat.encoding import pack
from lictor.registry.compat.json_decode import Uint
from lictor.registry.compat.unsupported import PEERING
from lictor.registry.compat.url import BadNumber, parse_int, quoted
from lictor.registry.errors import Refused
from lictor.registry.filter import HEALTH_FIELDS, QUERY_FIELDS, compile_filter
from lictor.registry.http.api.lists import by
from lictor.registry.http.routing.datacenter import RPC_ERROR_PREFIX
from lictor.registry.http.routing.errors import StatusError, checked_uuid
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Ask, Empty, IDResponse, Propose, Reply
from lictor.registry.http.routing.pagination import Listing
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import cache_headers, index_headers
from lictor.registry.http.routing.route_options import (
    AUDIT_DENIED,
    AUDIT_DENIED_SECRET_PATH,
    BLOCKING,
    RPC_WITH_CONSISTENCY,
    VALIDATES_OPTIONS,
    ConsulQuirks,
    Reads,
)
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits import input_limits
from lictor.registry.model.commands.prepared_queries import DeleteQuery, SetQuery
from lictor.registry.model.prepared_query import (
    PreparedQuery,
    QueryDNS,
    QueryFailover,
    QueryService,
    QueryTemplate,
)
from lictor.registry.model.questions.prepared_queries import ExplainQuery, ListQueries, ReadQuery
from lictor.registry.model.records import CheckServiceNode, Record
from lictor.registry.queries.acl_filter import HIDDEN
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.prepared.execute import Execution
from lictor.registry.queries.prepared.templates import problem
from lictor.registry.state.commands.prepared_queries import no_such_query
from lictor.runtime.interfaces import uuid4

from . import query_execute

log = structlog.get_logger("http")

NOT_FOUND: Final = "Query not found"

INSTANCE_BYTES: Final = 1200
"""Estimated bytes of an instance in memory, beyond its encoded size."""

route = RouteTable("query", forward="all", quirks=RPC_WITH_CONSISTENCY)
one = RouteTable(
    "query",
    {"connect": ("boolean", "Return only mesh-capable instances.")},
    forward="all",
    audit=AUDIT_DENIED,
    quirks=ConsulQuirks(
        rpc_prefix=True, index_on_failure=True, shows_consistency=True, checks_method=True
    ),
)


class QueryBody(Record, frozen=True, kw_only=True):
    """A prepared query in a request.

    Fields as in :class:`~lictor.registry.model.prepared_query.PreparedQuery`.
    """

    id: str = ""
    name: str = ""
    session: str = ""
    token: str = ""
    template: QueryTemplate
    service: QueryService
    dns: QueryDNS
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


class QueryExplanation(Record, frozen=True, kw_only=True):
    """A rendered prepared query, with query metadata."""

    query: PreparedQuery
    """The query, with a template's variables filled in."""
    index: int
    """The index at which the state was read."""
    last_contact: int
    """Nanoseconds since the answering server heard from the leader."""
    known_leader: bool
    """Whether the cluster had a leader."""
    consistency_level: str
    """The consistency mode of the read, if it is reported."""


class Found(NamedTuple):
    """An execution and the instances that are returned from it."""

    execution: Execution
    nodes: Sequence[CheckServiceNode]

    def size_bytes(self) -> int:
        """The estimated size of the instances, judged by the first."""
        nodes = self.execution.nodes
        return len(nodes) * (INSTANCE_BYTES + len(pack(nodes[:1])))


class QueryExecution(Record, frozen=True, kw_only=True):
    """The result of a prepared query, with query metadata.

    Fields as in :class:`QueryExplanation`.
    """

    service: str
    """The service that was looked up."""
    nodes: Sequence[CheckServiceNode]
    """The instances that match."""
    dns: QueryDNS
    """The query's DNS settings."""
    datacenter: str
    """The datacenter that the instances are from."""
    failovers: int
    """How many other datacenters were tried."""
    index: int
    last_contact: int
    """Nanoseconds since the answering server heard from the leader."""
    known_leader: bool
    consistency_level: str


@route(
    "GET", "/v1/query", acl="query:read", reads=BLOCKING, listing=Listing(by("ID"), QUERY_FIELDS)
)
def list_queries(_: Request) -> ListQueries:
    """List prepared queries."""
    return ListQueries()


@route(
    "POST", "/v1/query", acl="query:write", audit=AUDIT_DENIED, acl_optional=True, body=QueryBody
)
def create_query(request: Request) -> Propose[IDResponse]:
    """Create a prepared query and return its ID."""
    body = _body(request)
    check_datacenter(request.query, request.config.datacenter)
    if body.id:
        raise Refused("remove ID, which the server assigns; to update a query, PUT to its ID")
    _defer_write_check(request, body)
    query = _query(body, uuid4(request.context.runtime.secure_rng))
    command = SetQuery(query, problem=problem(query))
    return Propose(command, lambda made: Reply.of({"ID": str(made)}))


@one("GET", "/v1/query/{query}", acl="query:read", reads=BLOCKING)
def read_query(request: Request) -> Ask[list[PreparedQuery]]:
    """Read a prepared query by ID, as a list."""
    check_datacenter(request.query, request.config.datacenter)
    id_ = checked_uuid(request.rest, "query")
    return Ask(ReadQuery(id_), partial(_present_found, request))


def _body(request: Request, *, empty_is_null: bool = False) -> QueryBody:
    input_limits.PREPARED_QUERY.check(len(request.body))
    return request.decode(QueryBody, empty_is_null=empty_is_null)


def _present_found(request: Request, answer: Answer) -> Reply[list[PreparedQuery]]:
    if not answer.value:
        raise _unknown(request)
    return Reply.of(answer.value)


def _unknown(request: Request) -> StatusError:
    """The 404 for an unknown query; a client agent adds the RPC prefix."""
    return StatusError(
        404, NOT_FOUND if request.config.server else f"{RPC_ERROR_PREFIX}{NOT_FOUND}"
    )


@one(
    "PUT",
    "/v1/query/{query}",
    acl="query:write",
    audit=AUDIT_DENIED_SECRET_PATH,
    acl_optional=True,
    body=QueryBody,
)
async def replace_query(request: Request) -> Reply[Empty]:
    """Update a prepared query."""
    body = await request.process_body(_body, request, empty_is_null=True)
    _defer_write_check(request, body)
    id_ = await _existing(request)
    query = _query(body, id_)
    command = SetQuery(query, exists=True, problem=await request.process_body(problem, query))
    await request.write(command)
    return Reply()


@one(
    "DELETE",
    "/v1/query/{query}",
    acl="query:write",
    audit=AUDIT_DENIED_SECRET_PATH,
    acl_optional=True,
)
def delete_query(request: Request) -> Propose[Empty]:
    """Delete a prepared query."""
    check_datacenter(request.query, request.config.datacenter)
    request.defer_token_check()
    return Propose(DeleteQuery(_id_to_change(request)), lambda _: Reply())


@one(
    "GET",
    "/v1/query/{query}/execute",
    acl="service:read",
    local_acl=True,
    reads=Reads(validates_options=True, cacheable=True),
    query=("near", "limit", "connect"),
)
def execute_query(request: Request) -> Reply[QueryExecution] | Awaitable[Reply[QueryExecution]]:
    """Execute a prepared query by ID or name."""
    input_limits.NAME.check(len(request.rest), "query")
    limit = _limit(request)
    connect = _connect(request)
    check_datacenter(request.query, request.config.datacenter)
    if request.read_options.cached and request.config.use_cache:
        return _execute_cached(request, connect=connect, limit=limit)
    return query_execute.run(
        request,
        connect=connect,
        present=lambda found: _present_executed(request, _picked(request, found, limit)),
    )


async def _execute_cached(request: Request, *, connect: bool, limit: int) -> Reply[QueryExecution]:
    """Execute through the agent's cache, which serves a result that is fresh enough."""

    async def fetch() -> Found:
        found = query_execute.run(
            request, connect=connect, present=lambda found: _picked(request, found, limit)
        )
        return await found if isinstance(found, Awaitable) else found

    # the authorizer is part of the key, as the cache is not notified of permission changes
    key = ("query", request.rest, limit, connect, request.token, request.authorizer)
    try:
        fetched = await request.context.cache.fetch(
            key, fetch, request.read_options.terms, Found.size_bytes
        )
    except StatusError as error:
        raise Refused(
            str(error), code=error.code
        ) from error  # Consul's cache turns every error into a 500
    reply = _present_executed(request, fetched.value)
    cache = cache_headers(hit=fetched.hit, age=fetched.age)
    return structs.replace(reply, headers={**reply.headers, **cache})


@one("GET", "/v1/query/{query}/explain", acl="query:read", reads=VALIDATES_OPTIONS)
def explain_query(request: Request) -> Ask[QueryExplanation]:
    """Show a prepared query, by ID or name, with its template rendered."""
    input_limits.NAME.check(len(request.rest), "query")
    return Ask(ExplainQuery(request.rest), partial(_present_explained, request), once=True)


def _present_explained(request: Request, answer: Answer) -> Reply[QueryExplanation]:
    if answer.value is None:
        raise _unknown(request)
    return _reply(QueryExplanation(query=answer.value, **_freshness(request)))


def _picked(request: Request, found: Execution | None, limit: int) -> Found:
    """Order the instances and apply ``limit`` if it is above 0; a 404 if the query is unknown."""
    if found is None:
        raise _unknown(request)
    nodes = found.arranged(partial(_shuffled, request.context.runtime.rng))
    return Found(found, nodes[:limit] if limit > 0 else nodes)


def _present_executed(request: Request, found: Found) -> Reply[QueryExecution]:
    execution = found.execution
    reply = _reply(
        QueryExecution(
            service=execution.query.service.service,
            nodes=found.nodes,
            dns=execution.query.dns,
            datacenter=execution.datacenter,
            failovers=execution.failovers,
            **_freshness(request),
        )
    )
    server, read = request.server, request.read_options
    headers = index_headers(
        0,
        known_leader=server.known_leader,
        last_contact=_last_contact(request),
        filtered=execution.filtered,
    )
    headers["X-Consul-Effective-Consistency"] = read.effective
    return structs.replace(reply, headers={**headers, **reply.headers})


def _shuffled(rng: Random, nodes: Sequence[CheckServiceNode]) -> Sequence[CheckServiceNode]:
    return rng.sample(nodes, len(nodes))


def _last_contact(request: Request) -> float:
    """Seconds that the result may lag behind the leader; 0 except for stale reads."""
    return request.server.last_contact if request.read_options.mode == "stale" else 0.0


def _freshness(request: Request) -> dict[str, Any]:
    """The query metadata that Consul embeds in the response body."""
    return {
        "index": 0,
        "last_contact": round(_last_contact(request) * 1e9),
        "known_leader": request.server.known_leader,
        "consistency_level": request.read_options.effective,
    }


def _reply[T](result: T) -> Reply[T]:
    return Reply.of(result, headers={"X-Consul-Index": "1"})


# -- parts ----------------------------------------------------------------------------------------


def _limit(request: Request) -> int:
    text = request.query.get("limit")
    if not text:
        return 0
    try:
        return parse_int(text)
    except BadNumber as error:
        raise StatusError(500, f"?limit: {error}") from error


def _connect(request: Request) -> bool:
    text = request.query.get("connect")
    if not text:
        return False
    flag = request.flag("connect")
    if flag is None:
        message = f"?connect is {quoted(text)}; use true or false"
        raise StatusError(500, message)
    return flag


def _defer_write_check(request: Request, body: QueryBody) -> None:
    if body.name or body.template.type:
        request.defer_authorization("query", body.name)
    else:
        request.defer_token_check()


def _id_to_change(request: Request) -> str:
    return checked_uuid(request.rest, "query")


async def _existing(request: Request) -> str:
    """The ID in the path; raises ``Refused`` if there is no such query."""
    check_datacenter(request.query, request.config.datacenter)
    id_ = _id_to_change(request)
    if not (await request.server.read(ReadQuery(id_))).value:
        raise Refused(no_such_query(request.rest))
    return id_


def _query(body: QueryBody, id_: str) -> PreparedQuery:
    """Build the prepared query from ``body``; raises ``Refused`` if it is invalid."""
    _check(body)
    if any(target.peer for target in body.service.failover.targets or ()):
        log.warning("Failover.Targets[].Peer is skipped", query=id_, reason=PEERING.reason)
    return PreparedQuery(
        id=id_,
        name=body.name,
        session=body.session.lower(),
        token=body.token,
        template=body.template,
        service=body.service,
        dns=body.dns,
        create_index=0,
        modify_index=0,
    )


def _check(body: QueryBody) -> None:
    wrong = ""
    service = body.service
    if not (body.name or body.session or body.template.type):
        wrong = "it needs a Name, a Session or a Template"
    elif not service.service:
        wrong = "it needs the name of a service in Service.Service"
    elif body.token == HIDDEN:
        wrong = f"Token is {HIDDEN}, as a read without acl:write shows it. Give the secret, or none"
    elif service.failover.nearest_n < 0:
        wrong = f"NearestN is {service.failover.nearest_n}, and cannot be negative"
    else:
        wrong = (
            meta_problem(service.node_meta or {}, reserved=True)
            or _targets_problem(service.failover)
            or _ttl_problem(body.dns.ttl)
            or _filter_problem(service.filter)
        )
    if wrong:
        raise Refused(f"invalid query: {wrong}")


def _targets_problem(failover: QueryFailover) -> str:
    if failover.targets and (failover.nearest_n or failover.datacenters):
        return "Failover has Targets, so remove its NearestN and Datacenters"
    for at, target in enumerate(failover.targets or ()):
        if not (target.peer or target.datacenter):
            return f"Targets[{at}] must have either a Peer or a Datacenter"
    return ""


def _filter_problem(text: str) -> str:
    try:
        compile_filter(text, HEALTH_FIELDS)
    except Refused as error:
        return f"Filter '{text}': {error}"
    return ""


def _ttl_problem(text: str) -> str:
    if not text:
        return ""
    try:
        ttl = durations.parse_ns(text)
    except durations.InvalidDuration as error:
        return f"DNS.TTL: {error}"
    return f"DNS.TTL is {text}, and cannot be negative" if ttl < 0 else ""
