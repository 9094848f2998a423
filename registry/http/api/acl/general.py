"""The ACL replication status and ``/v1/internal/acl/authorize``."""

from __future__ import annotations

from typing import Final, cast, get_args

from lictor.registry.acl.authorizer import Access, Resource
from lictor.registry.acl.permissions import is_allowed
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.http.api.intentions.responses import go_time
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.limits import input_limits
from lictor.registry.model.operator.federation import ReadReplication, Replication
from lictor.registry.model.records import Record

from .routes import route


class ReplicationStatus(Record, frozen=True, kw_only=True):
    """The status of ACL replication from the primary datacenter."""

    enabled: bool
    """Whether this datacenter copies ACLs from a primary."""
    running: bool
    """Whether the leader is copying them now."""
    source_datacenter: str
    """The primary datacenter."""
    replication_type: str
    """``policies`` for policies and roles, or ``tokens`` if global tokens are copied too."""
    replicated_index: int
    """The primary's index up to which policies are copied."""
    replicated_role_index: int
    """The same for roles."""
    replicated_token_index: int
    """The same for tokens."""
    last_success: str
    """When a round last succeeded, in RFC 3339; the year 1 for never."""
    last_error: str
    """When a round last failed, in the same form."""
    last_error_message: str = ""
    """Why that round failed."""


MAX_CHECKS: Final = input_limits.AUTHORIZATIONS.maximum
"""The most authorization checks in one request. Source: Consul."""

LISTING: Final = ("key", "list")
"""The only valid resource and access pair besides read and write."""

RESOURCES: Final[dict[str, Resource]] = {
    "intention": "intentions",
    **{name: name for name in get_args(Resource) if name != "intentions"},
}
"""ACL resources by their names in the request."""


@route("GET", "/v1/acl/replication", acl="public", rate_limited=False)
async def read_replication(request: Request) -> Reply[ReplicationStatus]:
    """Read the status of token, policy and role replication from the primary datacenter."""
    check_datacenter(request.query, request.config.datacenter)
    anybody = request.server.with_token("")
    found: Replication = await anybody.operate(ReadReplication())
    kind = "policies" if found.without_tokens else "tokens"
    return Reply.of(
        ReplicationStatus(
            enabled=bool(found.source),
            running=found.is_running,
            source_datacenter=found.source,
            replication_type=kind if found.source else "",
            replicated_index=found.indexes.get("policies", 0),
            replicated_role_index=found.indexes.get("roles", 0),
            replicated_token_index=found.indexes.get("tokens", 0),
            last_success=go_time(found.last_success * NANOSECONDS),
            last_error=go_time(found.last_error * NANOSECONDS),
            last_error_message=found.last_error_message,
        )
    )


class PermissionCheck(Record, frozen=True, kw_only=True):
    """A permission to check."""

    resource: str = ""
    """Required. An ACL resource such as ``key`` or ``service``. Intentions are ``intention``."""
    segment: str = ""
    """The key, service or other name, for a resource that has names."""
    access: str = ""
    """Required. ``read`` or ``write``; for ``key`` also ``list``."""


class PermissionDecision(PermissionCheck, frozen=True, kw_only=True):
    """A permission with its decision."""

    allow: bool
    """Whether the request's token has that access."""


@route(
    "POST",
    "/v1/internal/acl/authorize",
    acl="public",
    local_acl=True,
    read_only=True,
    body=list[PermissionCheck],
)
def authorize(request: Request) -> Reply[list[PermissionDecision]]:
    """Check a list of permissions against the request's token."""
    permissions = request.decode(tuple[PermissionCheck, ...])
    if len(permissions) > MAX_CHECKS:
        message = (
            f"the body has {len(permissions)} permissions; ask for up to {MAX_CHECKS} at a time"
        )
        raise bad_request(message)
    return Reply.of([_answered(request, one) for one in permissions])


def _answered(request: Request, permission: PermissionCheck) -> PermissionDecision:
    if permission.resource not in RESOURCES:
        raise bad_request(
            f'Resource is "{permission.resource}"; choose from {", ".join(RESOURCES)}'
        )
    if (
        permission.access not in {"read", "write"}
        and (permission.resource, permission.access) != LISTING
    ):
        wrong = f'Access to {permission.resource} is "{permission.access}"; use read or write'
        raise bad_request(wrong)
    resource, access = RESOURCES[permission.resource], cast(Access, permission.access)
    return PermissionDecision(
        resource=permission.resource,
        segment=permission.segment,
        access=permission.access,
        allow=is_allowed(request.authorizer, resource, permission.segment, access),
    )
