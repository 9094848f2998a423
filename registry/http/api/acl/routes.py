"""The route table of ``/v1/acl``, and code that its handlers share."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.errors import Overloaded, PermissionDenied, Refused, Unavailable
from lictor.registry.http.routing.acl_precedence import here_or_in_primary
from lictor.registry.http.routing.errors import StatusError
from lictor.registry.http.routing.outcomes import Ask, Propose, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import AUDIT_DENIED, RPC_WITH_INDEX
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits.rate_limits import retry_overloaded
from lictor.registry.model.acl import ACLToken
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.questions.acl import ReadOwnToken, ReadPolicy, ReadRole, ReadToken
from lictor.registry.model.questions.base import Question
from lictor.registry.queries.answer import Answer

DISABLED: Final = phrases.ACL_DISABLED
NOT_FOUND: Final = phrases.ACL_NOT_FOUND

READ_TRIES: Final = 10
"""Attempts to read back a write while a rate limit rejects the read."""


def require_acls_enabled(request: Request) -> None:
    """Reject every request with 401 if ACLs are disabled."""
    if not request.config.acl_enabled:
        raise StatusError(401, DISABLED, code=ErrorCode.ACL_DISABLED)


route = RouteTable(
    "acl",
    {
        "authmethod": ("string", "Only items that belong to this auth method."),
        "policy": ("string", "Only items linked to the policy with this ID."),
        "role": ("string", "Only tokens linked to the role with this ID."),
        "servicename": ("string", "Only tokens with this service identity."),
        "expanded": ("boolean", "Include the token's policies and roles, with their rules."),
    },
    forward="all",
    audit=AUDIT_DENIED,
    in_primary=True,
    quirks=RPC_WITH_INDEX,
    gate=require_acls_enabled,
)


def one[T](question: Question, show: Callable[[Any], T], *, status: int, subject: str) -> Ask[T]:
    """Query one record; a missing one is a ``status`` that says ``ACL not found``."""

    def present(answer: Answer) -> Reply[T]:
        if answer.value is None:
            missing = f"{subject} {phrases.NO_ACL_RECORD}"
            return Reply(status, missing.encode(), code=ErrorCode.ACL_NOT_FOUND)
        return Reply.of(show(answer.value))

    return Ask(question, present)


def one_or_none[T](question: Question, show: Callable[[Any], T]) -> Ask[T]:
    """Query one record; a missing one is a 404."""

    def present(answer: Answer) -> Reply[T]:
        if answer.value is None:
            raise StatusError(404, "")
        return Reply.of(show(answer.value))

    return Ask(question, present)


def read_list[T](question: Question, show: Callable[[Any], T]) -> Ask[list[T]]:
    """Query a list of records."""
    return Ask(question, lambda answer: Reply.of([show(row) for row in answer.value]))


async def written[T](
    request: Request,
    command: AnyCommand,
    record: object,
    question: Callable[[str], Question],
    show: Callable[[Any], T],
) -> Reply[T]:
    """Propose ``command``, then read its ``record`` back with ``question`` and return that."""
    key = await request.write(command)
    read = partial(_stored_record, request, question(str(key)))
    try:
        found = await retry_overloaded(read, request.context.runtime.clock, tries=READ_TRIES)
    except Overloaded as error:  # a 429 would imply that nothing was written
        raise Unavailable(f"{key} was written, and could not be read back: {error}") from error
    except (
        PermissionDenied
    ):  # the write took the caller's access; a 403 would deny that it was made
        found = await _own_token(request, str(key)) or record
    if found is None:  # deleted concurrently
        raise PermissionDenied(NOT_FOUND, code=ErrorCode.ACL_NOT_FOUND)
    return Reply.of(show(found))


async def _own_token(request: Request, accessor: str) -> ACLToken | None:
    """The request's token, which needs no permission to read, if it has this accessor ID."""
    with suppress(PermissionDenied):  # it was deleted meanwhile
        token: ACLToken | None = (await request.server.read(ReadOwnToken(request.secret))).value
        if token is not None and token.accessor_id == accessor:
            return token
    return None


async def deleted(
    request: Request, command: AnyCommand, question: Question, what: str
) -> Propose[bool]:
    """Propose the deletion ``command``; a 404 if ``question`` finds no record before.

    The command is proposed in either case, because a secondary datacenter may lag.
    """
    existed = True
    with suppress(Refused):  # the deletion reports it, as a write
        existed = await _stored_record(request, question) is not None
    if existed:
        return Propose(command)
    return Propose(
        command, lambda _: Reply(404, phrases.NOTHING_TO_DELETE.format(what=what).encode())
    )


async def _stored_record(request: Request, question: Question) -> Any:
    """The record that ``question`` reads; from the primary if it is missing or denied here."""
    if not isinstance(question, ReadPolicy | ReadRole | ReadToken):
        return (await request.server.read(question)).value
    found = (await here_or_in_primary(request, lambda servers: servers.read(question))).value
    config = request.config
    if found is None and config.current_primary not in {"", config.datacenter}:
        primary = request.server.for_datacenter(config.current_primary)
        return None if primary is None else (await primary.read(question)).value
    return found
