"""The legacy ACL endpoints, from before Consul 1.4: a token is a secret with its own rules."""

from __future__ import annotations

import hashlib
from typing import Any, Final

import msgspec

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.acl.legacy_rules import check_legacy_size, translated
from lictor.registry.acl.policy import rules_problem
from lictor.registry.compat.uuids import secret_uuid
from lictor.registry.errors import PermissionDenied, Refused
from lictor.registry.http.api.lists import records, sortable
from lictor.registry.http.routing.acl_precedence import require_acl_at_servers
from lictor.registry.http.routing.errors import bad_request, checked_uuid
from lictor.registry.http.routing.outcomes import Ask, IDResponse, Reply, Text
from lictor.registry.http.routing.pagination import Key
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import AUDIT_DENIED_SECRET_PATH, BLOCKING
from lictor.registry.limits import input_limits
from lictor.registry.model.acl import ANONYMOUS_SECRET, MANAGEMENT_ID, ACLToken, Link
from lictor.registry.model.commands.acl import DeleteToken, SetToken
from lictor.registry.model.questions.acl import ListTokens, ReadOwnToken, ReadToken
from lictor.registry.model.records import Record
from lictor.registry.queries.answer import Answer
from lictor.runtime.interfaces import uuid4

from .bodies import OldTokenBody
from .routes import NOT_FOUND, route

MISSING: Final = "the path must end in a legacy token's ID"
CLIENT: Final = "client"
MANAGEMENT: Final = "management"


class LegacyToken(Record, frozen=True, kw_only=True):
    """A legacy token in a response.

    Fields as in :class:`~lictor.registry.http.api.acl.bodies.OldTokenBody`.
    """

    id: str
    name: str
    type: str
    rules: str
    create_index: int
    modify_index: int


def _old(record: ACLToken) -> LegacyToken:
    return LegacyToken(
        id=record.secret_id,
        name=record.description,
        type=record.type,
        rules=record.rules,
        create_index=record.create_index,
        modify_index=record.modify_index,
    )


@route("PUT", "/v1/acl/create", acl="acl:write", body=OldTokenBody)
async def create_old_token(request: Request) -> Reply[IDResponse]:
    """Create a legacy token."""
    body = await request.process_body(request.decode, OldTokenBody, empty_is_null=True)
    return await _write(request, body, body.id or secret_uuid())


@route("PUT", "/v1/acl/update", acl="acl:write", body=OldTokenBody)
async def update_old_token(request: Request) -> Reply[IDResponse]:
    """Update a legacy token, or create it."""
    body = await request.process_body(request.decode, OldTokenBody)
    if not body.id:
        raise bad_request("an update needs the token's ID in the body")
    return await _write(request, body, body.id)


async def _write(request: Request, body: OldTokenBody, secret: str) -> Reply[IDResponse]:
    await require_acl_at_servers(request, "write")
    kind = body.type or CLIENT
    if kind not in {CLIENT, MANAGEMENT}:
        raise Refused(f'Type is "{kind}"; use client or management')
    if problem := await request.process_body(_legacy_problem, body.rules):
        raise Refused(problem)
    old = await _find_token(request, secret)
    record = ACLToken(
        accessor_id=old.accessor_id if old else uuid4(request.context.runtime.rng),
        secret_id=secret,
        description=body.name,
        policies=(Link(id=MANAGEMENT_ID),) if kind == MANAGEMENT else (),
        type=kind,
        rules=body.rules,
        local=False,
        create_index=0,
        modify_index=0,
    )
    await request.write(SetToken(record, exists=old is not None))
    return Reply.of(IDResponse(ID=secret))


def _legacy_problem(rules: str) -> str:
    """The validation error for a legacy token's ``rules``; empty if they are valid."""
    if problem := rules_problem(rules):
        return problem
    check_legacy_size(rules)
    try:
        input_limits.RULES.check(len(translated(rules)), "translated")
    except Refused as error:
        return str(error)
    return ""


async def _find_token(request: Request, secret: str) -> ACLToken | None:
    found: ACLToken | None = (await request.server.read(ReadOwnToken(secret))).value
    return found


@route("PUT", "/v1/acl/destroy/{id}", acl="acl:write", audit=AUDIT_DENIED_SECRET_PATH)
async def destroy_old_token(request: Request) -> Reply[bool]:
    """Delete a token by its secret; an unknown secret is not an error."""
    secret = request.required(MISSING)
    await require_acl_at_servers(request, "write")
    if secret == ANONYMOUS_SECRET:
        raise PermissionDenied(
            f"{phrases.PERMISSION_DENIED}: the anonymous token is built in, and cannot be deleted"
        )
    found = await _find_token(request, secret)
    if found is not None:
        await request.write(DeleteToken(found.accessor_id))
    return Reply.of(True)  # noqa: FBT003 - the answer


@route("GET", "/v1/acl/info/{id}", acl="public", reads=BLOCKING)
def read_old_token(request: Request) -> Ask[list[LegacyToken]]:
    """Read a legacy token by its secret, as a list."""

    def present(answer: Answer) -> Reply[list[LegacyToken]]:
        found = answer.value
        return Reply.of([_old(found)] if found is not None and found.type else [])

    return Ask(ReadOwnToken(request.required(MISSING)), present)


@route("PUT", "/v1/acl/clone/{id}", acl="acl:write", audit=AUDIT_DENIED_SECRET_PATH)
async def clone_old_token(request: Request) -> Reply[IDResponse]:
    """Clone a token, identified by its secret."""
    secret = request.required(MISSING)
    await require_acl_at_servers(request, "write")
    found = await _find_token(request, secret)
    if found is None:
        raise PermissionDenied(phrases.PERMISSION_DENIED)
    accessor = uuid4(request.context.runtime.rng)
    copy = msgspec.structs.replace(found, accessor_id=accessor, secret_id=secret_uuid())
    await request.write(SetToken(copy))
    return Reply.of(IDResponse(ID=copy.secret_id))


def _oldest(token: Any) -> Key:
    """A legacy token's ID is its secret, which must not appear in a cursor."""
    return (sortable(token["CreateIndex"]), hashlib.sha256(token["ID"].encode()).hexdigest())


@route(
    "GET",
    "/v1/acl/list",
    acl="acl:write",
    reads=BLOCKING,
    listing=records(_oldest, LegacyToken, "Name", "Type", "Rules"),
)
async def list_old_tokens(request: Request) -> Ask[list[LegacyToken]]:
    """List legacy tokens, including their secrets."""
    await require_acl_at_servers(request, "write")
    return Ask(
        ListTokens(),
        lambda answer: Reply.of([_old(found) for found in answer.value if found.type]),
    )


@route(
    "POST", "/v1/acl/rules/translate", acl="acl:read", local_acl=True, read_only=True, body=bytes
)
def translate_rules(request: Request) -> Reply[Text]:
    """Translate legacy rules to the current syntax."""
    request.require("acl", "", "read")  # translating costs CPU time
    text = request.body.decode("utf-8", "replace")
    check_legacy_size(text)
    try:
        return Reply(body=translated(text).encode())
    except Refused as error:
        raise bad_request(str(error)) from error


@route("GET", "/v1/acl/rules/translate/{accessor}", acl="acl:read", reads=BLOCKING)
def translate_rules_of(request: Request) -> Ask[Text]:
    """Translate a legacy token's rules to the current syntax."""

    def present(answer: Answer) -> Reply[Text]:
        if answer.value is None:
            return Reply(403, NOT_FOUND.encode(), code=ErrorCode.ACL_NOT_FOUND)
        if not answer.value.rules:
            return Reply(500, b"the token has no legacy Rules to translate")
        return Reply(body=translated(answer.value.rules).encode())

    accessor = request.required("the path must end in a token's AccessorID")
    return Ask(ReadToken(checked_uuid(accessor, "token")), present)
