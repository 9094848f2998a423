"""``/v1/session``."""

from __future__ import annotations

from typing import Final

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.compat import durations
from lictor.registry.compat.json_decode import LockDelay, Uint
from lictor.registry.compat.uuids import uuid_problem
from lictor.registry.errors import NotFound, Refused
from lictor.registry.filter import SESSION_FIELDS
from lictor.registry.http.routing.errors import StatusError
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import IDResponse, Propose, Reply
from lictor.registry.http.routing.pagination import Listing
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import (
    AUDIT_DENIED,
    BLOCKING,
    NOT_AUDITED,
    RPC_WITH_INDEX,
    VALIDATES_OPTIONS,
)
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.commands.base import Command
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.questions.sessions import ListSessions, NodeSessions, ReadSession
from lictor.registry.model.records import SERF_HEALTH, Record, Session, SessionServiceCheck
from lictor.runtime.interfaces import uuid4

from .lists import by

TTL_MAX: Final = 86_400.0
"""Seconds."""

DEFAULT_LOCK_DELAY: Final = LockDelay(15 * durations.NANOSECONDS)

NO_SESSION: Final = "00000000-0000-0000-0000-000000000000"
"""No session has this ID, because session IDs are UUIDs of version 4."""

route = RouteTable("session", forward="all", audit=AUDIT_DENIED, quirks=RPC_WITH_INDEX)


class ServiceCheckBody(Record, frozen=True, kw_only=True):
    """A service check that a session depends on.

    Fields as in :class:`~lictor.registry.model.records.SessionServiceCheck`.
    """

    id: str = ""
    namespace: str = ""


class SessionBody(Record, frozen=True, kw_only=True):
    """The body of ``/v1/session/create``.

    Fields as in :class:`~lictor.registry.model.records.Session`.
    """

    id: str = ""
    """Ignored."""
    name: str = ""
    node: str | None = None
    """The catalog node that the session belongs to. Default: the agent's node."""
    lock_delay: LockDelay = DEFAULT_LOCK_DELAY
    """How long its keys cannot be locked again after the session ends; more than ``60s`` counts as
    ``60s``. A number below 1000 is seconds. Default: ``15s``.
    """
    behavior: str = ""
    ttl: str = ""
    """Renew the session within this time, from ``session_ttl_min`` (``10s``) to ``24h``. Without a
    renewal it ends after twice this time. Default: no expiry.
    """
    node_checks: tuple[str, ...] | None = (SERF_HEALTH,)
    service_checks: tuple[ServiceCheckBody, ...] | None = None
    checks: tuple[str, ...] | None = (SERF_HEALTH,)
    """The older name of ``NodeChecks``. Both apply, but an empty list in either clears both."""
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


@route("PUT", "/v1/session/create", acl="session:write", body=SessionBody)
def create_session(request: Request) -> Propose[IDResponse]:
    """Create a session; without a body, for this agent's node."""
    body = request.decode(SessionBody, strict=False, empty_is_null=True)
    check_datacenter(request.query, request.config.datacenter)
    node = request.config.node_name if body.node is None else body.node
    if not node:
        raise Refused("Node needs the name of a node")
    request.defer_authorization("session", node)
    if body.behavior not in {"", "release", "delete"}:
        raise Refused(f'Behavior is "{body.behavior}"; use release or delete')
    _check_ttl(body.ttl, request.config.session_ttl_min)
    session = Session(
        id=uuid4(request.context.runtime.secure_rng),
        name=body.name,
        node=node,
        lock_delay=body.lock_delay,
        behavior=body.behavior or "release",
        ttl=body.ttl,
        node_checks=body.node_checks if body.checks else (),
        service_checks=None
        if body.service_checks is None
        else tuple(
            SessionServiceCheck(id=check.id, namespace=check.namespace)
            for check in body.service_checks
        ),
        checks=_older_checks(body),
        create_index=0,
        modify_index=0,
    )
    return Propose(CreateSession(session), lambda created: Reply.of({"ID": str(created)}))


def _older_checks(body: SessionBody) -> tuple[str, ...] | None:
    """The checks that ``Checks`` adds; none for its default. Source: observed on Consul 1.8."""
    checks = body.checks or ()
    return checks if checks and body.node_checks and checks != (SERF_HEALTH,) else None


def _check_ttl(text: str, shortest: float) -> None:
    """Reject a TTL that is malformed or out of range; it may be empty."""
    if not text:
        return
    try:
        ttl = durations.parse_ns(text)
    except durations.InvalidDuration as error:
        raise Refused(f"TTL: {error}") from error
    if ttl and not shortest * durations.NANOSECONDS <= ttl <= TTL_MAX * durations.NANOSECONDS:
        message = (
            f"{phrases.INVALID_SESSION_TTL} {text}: choose one from {durations.format(shortest)} "
            f"(session_ttl_min) to {durations.format(TTL_MAX)}"
        )
        raise Refused(message)


@route("PUT", "/v1/session/destroy/{session}", acl="session:write")
def destroy_session(request: Request) -> Command:
    """Destroy a session; an unknown ID is not an error."""
    return DestroySession(_session_id(request))


@route(
    "PUT",
    "/v1/session/renew/{session}",
    acl="session:write",
    reads=VALIDATES_OPTIONS,
    namespaced=False,
    audit=NOT_AUDITED,
)
async def renew_session(request: Request) -> Reply[list[Session]]:
    """Renew a session's TTL."""
    request.refuse_namespace()  # unusually, after the read options
    try:
        return Reply.of([await request.server.renew_session(_session_id(request))])
    except NotFound as error:
        message = phrases.NO_SESSION_TO_RENEW.format(id=request.rest)
        raise StatusError(404, message, code=ErrorCode.INVALID_SESSION) from error


@route("GET", "/v1/session/info/{session}", acl="session:read", reads=BLOCKING, namespaced=False)
def read_session(request: Request) -> ReadSession:
    """Read a session, as a list."""
    request.refuse_namespace()  # unusually, after the read options
    return ReadSession(_session_id(request))


_SESSIONS: Final = Listing(by("ID"), SESSION_FIELDS)


@route(
    "GET",
    "/v1/session/node/{node}",
    acl="session:read",
    reads=BLOCKING,
    namespaced=False,
    listing=_SESSIONS,
)
def list_node_sessions(request: Request) -> NodeSessions:
    """List a node's sessions."""
    request.refuse_namespace()  # unusually, after the read options
    return NodeSessions(request.required("the path must end in a node name"))


@route(
    "GET",
    "/v1/session/list",
    acl="session:read",
    reads=BLOCKING,
    namespaced=False,
    listing=_SESSIONS,
)
def list_sessions(request: Request) -> ListSessions:
    """List sessions."""
    request.refuse_namespace()  # unusually, after the read options
    return ListSessions()


def _session_id(request: Request) -> str:
    """The session ID in the path. A malformed one counts as unknown."""
    session = request.required("the path must end in a session ID")
    check_datacenter(request.query, request.config.datacenter)
    return NO_SESSION if uuid_problem(session) else session.lower()
