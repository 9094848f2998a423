"""``/v1/lictor/acl/explain``: an ACL decision and the rule that made it."""

from __future__ import annotations

from typing import cast, get_args

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.acl.authorizer import Access, Resource
from lictor.registry.compat.url import quoted
from lictor.registry.http.routing.errors import StatusError, bad_request
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.questions.acl import ReadRights
from lictor.registry.model.records import Record
from lictor.registry.queries.token_resolver import Granted

route = RouteTable(
    "lictor",
    {
        "resource": ("string", "The ACL resource, such as `service`."),
        "name": ("string", "The name of the ACL resource."),
        "access": ("string", "`read`, `list` or `write`."),
        "accessor": ("string", "Use the token with this accessor ID instead of the request's."),
    },
)


class ACLExplanation(Record, frozen=True, kw_only=True):
    """A decision with its reason."""

    accessor: str = ""
    """The token's accessor ID; empty if there is no token."""
    resource: str
    """The resource that was asked about, such as ``key``."""
    name: str
    """The key, service or other name that was asked about."""
    access: str
    """The level that was asked about."""
    allowed: bool
    """Whether the token has that access."""
    policy: str
    """The policy whose rule decided; empty if no rule matches."""
    rule: str
    """The rule that decided, or the default policy."""


@route(
    "GET",
    "/v1/lictor/acl/explain",
    acl="public",
    namespaced=False,
    since="lictor",
    query=("resource", "name", "access", "accessor"),
)
async def explain_access(request: Request) -> Reply[ACLExplanation]:
    """Explain whether the request's token, or ``accessor``, has ``access`` to a ``resource``."""
    if request.context.tokens is None:
        raise StatusError(401, phrases.ACL_DISABLED, code=ErrorCode.ACL_DISABLED)
    resource = _one_of("resource", request.query.get("resource"), get_args(Resource))
    access = _one_of("access", request.query.get("access"), ("read", "list", "write"))
    name = request.query.get("name")
    answer = await request.server.read(ReadRights(request.query.get("accessor")))
    granted: Granted = answer.value
    permission = (cast(Resource, resource), name, cast(Access, access))
    decision = granted.authorizer.decide(*permission)
    if decision.allowed:
        decision = granted.authorizer.denied_spelling(*permission) or decision
    return Reply.of(
        ACLExplanation(
            accessor=granted.accessor,
            resource=resource,
            name=name,
            access=access,
            allowed=decision.allowed,
            policy=decision.policy,
            rule=decision.rule,
        )
    )


def _one_of(parameter: str, value: str, known: tuple[str, ...]) -> str:
    """Return ``value``; raise a 400 if it is not one of ``known``."""
    if value not in known:
        raise bad_request(f"{parameter} is {quoted(value)}, and must be one of {', '.join(known)}")
    return value
