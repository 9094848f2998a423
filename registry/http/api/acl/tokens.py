"""Tokens: ``/v1/acl/token`` and ``/v1/acl/bootstrap``."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final

import msgspec

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.compat.json_decode import utc_offset
from lictor.registry.compat.uuids import secret_uuid, uuid_problem
from lictor.registry.errors import PermissionDenied, Refused
from lictor.registry.http.api.lists import by, records
from lictor.registry.http.routing.acl_precedence import here_or_in_primary
from lictor.registry.http.routing.errors import bad_request, checked_uuid
from lictor.registry.http.routing.outcomes import Ask, Propose, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import BLOCKING
from lictor.registry.model.acl import ACLToken
from lictor.registry.model.commands.acl import DeleteToken, SetToken
from lictor.registry.model.operator.tokens import BootstrapToken
from lictor.registry.model.questions.acl import ListTokens, ReadOwnToken, ReadToken
from lictor.registry.state.commands.acl.tokens import MAX_TOKEN_TTL
from lictor.runtime.interfaces import uuid4

from .bodies import (
    BootstrapBody,
    TokenBody,
    links,
    node_identities,
    service_identities,
    templated_policies,
)
from .expanded import read_expanded
from .responses import GRANT_SELECTORS, ExpandedToken, Token, listed_token, token
from .routes import NOT_FOUND, deleted, one, read_list, route, written

NO_ID: Final = "the path must end in a token's AccessorID"
MAX_INSTANT: Final = 2**63 - 1
"""The last expiration time that a command can carry, in nanoseconds since the Unix epoch."""


@route("PUT", "/v1/acl/bootstrap", acl="public", body=BootstrapBody, forward="none")
async def bootstrap_acls(request: Request) -> Reply[Token]:
    """Bootstrap ACLs: create the initial management token. Succeeds only once."""
    body = BootstrapBody()
    if b"bootstrapsecret" in request.body.lower():  # Consul 1.8 ignores the body
        body = await request.process_body(request.decode, BootstrapBody)
    if body.bootstrap_secret and uuid_problem(body.bootstrap_secret):
        raise bad_request("BootstrapSecret must be a UUID")
    made = await request.server.operate(BootstrapToken(request.origin, body.bootstrap_secret))
    return Reply.of(msgspec.structs.replace(token(made), id=made.secret_id))


_TOKENS: Final = records(
    by("AccessorID"),
    Token,
    "AccessorID",
    "Description",
    "Local",
    "AuthMethod",
    "Roles.ID",
    "Roles.Name",
    *GRANT_SELECTORS,
)


@route(
    "GET",
    "/v1/acl/tokens",
    acl="acl:read",
    reads=BLOCKING,
    query=("policy", "role", "authmethod", "servicename"),
    listing=_TOKENS,
)
def list_tokens(request: Request) -> Ask[list[Token]]:
    """List tokens, optionally by ``?policy``, ``?role``, ``?authmethod`` or ``?servicename``."""
    selectors = [
        request.query.get(name) for name in ("policy", "role", "authmethod", "servicename")
    ]
    if sum(map(bool, selectors)) > 1:
        raise Refused(
            f"a token list {phrases.ONE_TOKEN_FILTER} ?authmethod, ?policy, ?role and ?servicename"
        )
    policy, role, method, service = selectors
    return read_list(ListTokens(policy, role, method, service), listed_token)


@route("PUT", "/v1/acl/token", acl="acl:write", body=TokenBody)
def create_token(request: Request) -> Awaitable[Reply[Token]]:
    """Create a token."""
    return _written(request, _creation(request, request.decode(TokenBody)))


@route("GET", "/v1/acl/token/self", acl="public", reads=BLOCKING)
def read_own_token(request: Request) -> Ask[Token]:
    """Read the request's own token."""
    return one(ReadOwnToken(request.secret), token, status=403, subject="token")


@route("GET", "/v1/acl/token/{accessor}", acl="acl:read", reads=BLOCKING, query=("expanded",))
def read_token(request: Request) -> Ask[Token] | Awaitable[Reply[ExpandedToken]]:
    """Read a token by accessor ID; with ``?expanded``, also its policies and roles."""
    question = ReadToken(checked_uuid(request.required(NO_ID), "token"))
    if "expanded" in request.query and request.flag("expanded") is not False:
        return read_expanded(request, question)
    return one(question, token, status=403, subject="token")


@route("PUT", "/v1/acl/token/{accessor}", acl="acl:write", body=TokenBody)
def change_token(request: Request) -> Awaitable[Reply[Token]]:
    """Update a token."""
    body = request.decode(TokenBody)
    _check_accessor(body, request.rest)
    return _written(request, token_write(request, body, request.rest))


def _check_accessor(body: TokenBody, accessor: str) -> None:
    if body.accessor_id and body.accessor_id != accessor:
        raise bad_request("AccessorID in the body differs from that in the path")


def token_write(request: Request, body: TokenBody, accessor: str) -> SetToken:
    """The command that updates the token ``accessor``, or creates one if that is empty."""
    if not accessor:
        return _creation(request, body)
    _check_accessor(body, accessor)
    return _command(request, _record(body, _accessor(accessor), body.secret_id), body, old=True)


@route("DELETE", "/v1/acl/token/{accessor}", acl="acl:write")
async def delete_token(request: Request) -> Propose[bool]:
    """Delete a token by its accessor ID; an unknown ID is a 404."""
    command = await token_deletion(request, request.required(NO_ID))
    return await deleted(request, command, ReadToken(command.accessor), "token")


async def token_deletion(request: Request, accessor: str) -> DeleteToken:
    """The command that deletes a token other than the request's."""
    if uuid_problem(accessor):
        raise Refused("the AccessorID in the path is not a UUID")
    caller = (await request.server.read(ReadOwnToken(request.secret))).value
    if caller is not None and caller.accessor_id == accessor.lower():
        raise Refused("a token cannot delete itself; send the request with another token")
    return DeleteToken(accessor.lower())


@route("PUT", "/v1/acl/token/{accessor}/clone", acl="acl:write", body=TokenBody)
async def clone_token(request: Request) -> Reply[Token]:
    """Clone a token."""
    body = await request.process_body(request.decode, TokenBody)
    accessor = checked_uuid(request.rest, "token")
    old = (await here_or_in_primary(request, lambda it: it.read(ReadToken(accessor)))).value
    if old is None:
        raise PermissionDenied(NOT_FOUND, code=ErrorCode.ACL_NOT_FOUND)
    if old.auth_method:
        raise Refused("a token from a login cannot be cloned; log in again for another")
    copy = msgspec.structs.replace(
        old,
        accessor_id=uuid4(request.context.runtime.rng),
        secret_id=secret_uuid(),
        name=body.name or old.name,
        description=body.description or old.description,
    )
    command = SetToken(copy, long_lived=_is_long_lived(request, copy, 0), keeps_order=True)
    return await _written(request, command)


def _is_long_lived(request: Request, record: ACLToken, ttl: int) -> bool:
    """Whether a new token is to live longer than earlier releases allow."""
    now = int(request.context.runtime.clock.wall() * NANOSECONDS)
    return max(ttl, record.expires_at - now) > MAX_TOKEN_TTL


def _creation(request: Request, body: TokenBody) -> SetToken:
    new = uuid4(request.context.runtime.rng)
    accessor = _accessor(body.accessor_id) if body.accessor_id else new
    record = _record(body, accessor, body.secret_id or secret_uuid())
    if body.auth_method:
        raise Refused("remove AuthMethod, which only a login sets")
    return _command(request, record, body, old=False)


def _accessor(text: str) -> str:
    return checked_uuid(text, "accessor")


def _record(body: TokenBody, accessor: str, secret: str) -> ACLToken:
    """The token that ``body`` describes."""
    return ACLToken(
        accessor_id=accessor,
        secret_id=secret,
        name=body.name,
        description=body.description,
        policies=links(body.policies),
        roles=links(body.roles),
        service_identities=service_identities(body.service_identities),
        node_identities=node_identities(body.node_identities),
        templated_policies=templated_policies(body.templated_policies),
        local=body.local,
        auth_method=body.auth_method,
        expires_at=int(min(body.expiration_time, MAX_INSTANT)),
        expiration_offset=utc_offset(body.expiration_time),
        create_index=0,
        modify_index=0,
    )


def _command(request: Request, record: ACLToken, body: TokenBody, *, old: bool) -> SetToken:
    if body.rules:
        raise Refused("Rules is only for legacy tokens; put them in a policy, and link that")
    ttl = body.expiration_ttl
    long_lived = not old and _is_long_lived(request, record, ttl)
    return SetToken(record, exists=old, ttl=ttl, long_lived=long_lived, keeps_order=True)


def _written(request: Request, command: SetToken) -> Awaitable[Reply[Token]]:
    return written(request, command, command.token, ReadToken, token)
