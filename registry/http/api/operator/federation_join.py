"""``/v1/lictor/federation/plan`` and ``join``: join a secondary that has records of its own."""

from __future__ import annotations

from typing import Final, get_args, get_type_hints

from lictor.connect.records import recast
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import NOT_AUDITED
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.join import JoinChoices, JoinPlan
from lictor.registry.model.operator.federation import JoinPrimary, PlanJoin
from lictor.registry.model.records import Record

ACL: Final = "acl:write,operator:write"

route = RouteTable("lictor", since="lictor", forward="all", namespaced=False)


class JoinBody(Record, frozen=True, kw_only=True):
    """The operator's choices. ``PrimaryToken`` is by default the token of the request."""

    primary_token: str = ""
    """The ACL token to use in the primary datacenter. Default: the request's."""
    keep: str = ""
    """``primary`` or ``local``: the side that wins each conflict that the two lists do not name."""
    keep_local: tuple[str, ...] = ()
    """IDs of differences in which this datacenter wins."""
    keep_primary: tuple[str, ...] = ()
    """IDs of differences in which the primary wins."""
    tokens: str = ""
    """``local`` or ``global``: what the global tokens become that only this datacenter has.
    Default: global only if they came from a primary.
    """
    digest: str = ""
    """For a join, the ``Digest`` of the plan that you reviewed."""
    accept_changes: bool = False
    """Join although the plan lists ``Effects``."""


@route(
    "POST", "/v1/lictor/federation/plan", acl=ACL, body=JoinBody, read_only=True, audit=NOT_AUDITED
)
async def plan_join(request: Request) -> Reply[JoinPlan]:
    """Show how this datacenter differs from the primary, and what a join would do."""
    body = await request.process_body(_body, request)
    order = PlanJoin(body.primary_token or request.secret, _choices(body))
    return Reply.of(await request.server.operate(order))


@route("PUT", "/v1/lictor/federation/join", acl=ACL, body=JoinBody)
async def join_primary(request: Request) -> Reply[JoinPlan]:
    """Join this datacenter to the primary, if ``Digest`` is still that of its plan."""
    body = await request.process_body(_body, request)
    secret = body.primary_token or request.secret
    order = JoinPrimary(secret, _choices(body), body.digest, body.accept_changes, request.origin)
    return Reply.of(await request.server.operate(order))


def _body(request: Request) -> JoinBody:
    check_datacenter(request.query, request.config.datacenter)
    return request.decode(JoinBody) if request.body else JoinBody()


def _choices(body: JoinBody) -> JoinChoices:
    for name in ("keep", "tokens"):
        allowed = get_args(get_type_hints(JoinChoices)[name])
        if getattr(body, name) not in allowed:
            raise bad_request(f"{name.title()} must be {' or '.join(allowed[1:])}")
    return recast(body, JoinChoices)
