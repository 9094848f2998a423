"""Error precedence: a request that is both invalid and unauthorized is denied, as in Consul.

Handlers validate without contacting a server. With ACLs enabled, a validation error is held back
until the token's permissions, read from the servers, pass :attr:`~.request.Request.deferred_check`.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final, NoReturn

from lictor.error_codes import ErrorCode
from lictor.registry.acl.authorizer import Access
from lictor.registry.acl.permissions import require
from lictor.registry.errors import PermissionDenied, Refused
from lictor.registry.model.commands import Command
from lictor.registry.model.questions import ReadRights

from .options import UnknownDatacenter
from .outcomes import Ask, Outcome
from .request import Request
from .routes import Route

ACL_PERMISSIONS: Final[dict[str, Access]] = {"acl:read": "read", "acl:write": "write"}
"""Permissions without a resource name, for which the route alone determines the ACL check."""


async def require_acl_at_servers(request: Request, access: Access) -> None:
    """Require ``acl:<access>`` now: before a lookup by secret, or before rules are parsed.

    Permissions are read in the default consistency mode, so ``down_policy`` and the recovery token
    grant none.

    Raises:
        PermissionDenied: the token lacks the permission.
    """
    require((await request.server.read(ReadRights())).value.authorizer, "acl", "", access)


def call_with_acls(route: Route, request: Request) -> Outcome | Awaitable[Outcome]:
    """Call the route's handler with ACLs enabled, so that a denial precedes a validation error."""
    if route.acl in ACL_PERMISSIONS:
        request.defer_authorization("acl", "", ACL_PERMISSIONS[route.acl])
    try:
        outcome = route.handler(request)
    except Refused as refusal:
        return _refuse(request, refusal)
    # the last test is slow
    if type(outcome) is Ask or isinstance(outcome, Command) or not isinstance(outcome, Awaitable):
        return outcome
    return _awaited(request, outcome)


async def _awaited(request: Request, outcome: Awaitable[Outcome]) -> Outcome:
    try:
        return await outcome
    except Refused as refusal:
        await _refuse(request, refusal)


async def _refuse(request: Request, refusal: Refused) -> NoReturn:
    """Raise ``refusal``, or the ACL denial that takes precedence."""
    is_first = isinstance(refusal, PermissionDenied | UnknownDatacenter)
    is_first |= refusal.code is ErrorCode.OWNED_BY_CONSUL  # Consul authorizes it
    if request.deferred_check is not None and not is_first:
        request.deferred_check((await request.server.read(ReadRights())).value.authorizer)
    raise refusal
