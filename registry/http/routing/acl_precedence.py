"""Error precedence: a request that is both invalid and unauthorized is denied, as in Consul.

Handlers validate without contacting a server. With ACLs enabled, a validation error is held back
until the token's permissions, read from the servers, pass :attr:`~.request.Request.deferred_check`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NoReturn

from msgspec import Struct

from lictor.error_codes import ErrorCode
from lictor.registry.acl.authorizer import Access
from lictor.registry.backend.interface import Reader
from lictor.registry.errors import PermissionDenied, Refused, RegistryError
from lictor.registry.model.questions.acl import ReadRights

from .options import UnknownDatacenter
from .outcomes import Ask, Outcome
from .request import Request

ACL_PERMISSIONS: Final[dict[str, Access]] = {"acl:read": "read", "acl:write": "write"}
"""Permissions without a resource name, for which the route alone determines the ACL check."""


async def here_or_in_primary[T](request: Request, read: Callable[[Reader], Awaitable[T]]) -> T:
    """Run ``read`` for a write that the primary authorizes: there, if it is denied here.

    Raises:
        PermissionDenied: the primary denies it too, or does not answer.
    """
    try:
        return await read(request.server)
    except PermissionDenied:
        name = request.config.current_primary
        if name not in {"", request.config.datacenter}:
            primary = request.server.for_datacenter(name)
            if primary is not None:
                with suppress(RegistryError):
                    return await read(primary)
        raise


async def run_deferred_check(request: Request, *, in_primary: bool) -> None:
    """Raise ``PermissionDenied`` unless the token passes the request's deferred check, if any."""

    async def check(servers: Reader) -> None:
        if request.deferred_check is not None:
            request.deferred_check((await servers.read(ReadRights())).value.authorizer)

    await (here_or_in_primary(request, check) if in_primary else check(request.server))


def call_with_acls(request: Request) -> Outcome | Awaitable[Outcome]:
    """Call the route's handler with ACLs enabled, so that a denial precedes a validation error."""
    route = request.route
    if route.acl in ACL_PERMISSIONS:
        request.defer_authorization("acl", "", ACL_PERMISSIONS[route.acl])
    try:
        outcome = route.handler(request)
    except Refused as refusal:
        return _refuse(request, refusal)
    # the last test is slow
    if type(outcome) is Ask or isinstance(outcome, Struct) or not isinstance(outcome, Awaitable):
        return outcome
    return _awaited(request, outcome)


async def _awaited(request: Request, outcome: Awaitable[Outcome]) -> Outcome:
    try:
        return await outcome
    except Refused as refusal:
        await _refuse(request, refusal)


async def _refuse(request: Request, refusal: Refused) -> NoReturn:
    """Raise ``refusal``, or the ACL denial that takes precedence."""
    route = request.route
    is_first = isinstance(refusal, PermissionDenied | UnknownDatacenter)
    is_first |= refusal.code is ErrorCode.OWNED_BY_CONSUL  # Consul authorizes it
    if not is_first:
        await run_deferred_check(request, in_primary=route.in_primary and route.method != "GET")
    raise refusal
