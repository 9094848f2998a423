"""Has a server forward a request that was refused because Consul owns its records.

The route's handler has validated the request by then. This module is loaded by the first refusal.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from lictor.error_classifier import code_of_response
from lictor.error_codes import ErrorCode
from lictor.registry.errors import NoLeader, NoServers, Refused, RegistryError, Unavailable
from lictor.registry.filter import KEY_FIELDS
from lictor.registry.http.api.lists import by, by_text
from lictor.registry.http.routing import audited, pagination
from lictor.registry.http.routing.outcomes import Render, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import canonical
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    SetConfigEntry,
    SetServiceIntentions,
)
from lictor.registry.model.commands.sessions import CreateSession
from lictor.registry.model.migration.forwarding import (
    FORWARDED,
    KEY,
    NOT_COPIED,
    ForwardedRequest,
    ForwardedResponse,
    ForwardedSession,
)
from lictor.registry.model.operator.migration import ForwardToConsul
from lictor.registry.model.records import Session
from lictor.registry.state.commands.mesh.dry_run import target_of
from lictor.runtime.backoff import Backoff

RETRY_PERIOD: Final = 15.0
"""Seconds from a request's first failure to its last attempt. Consul's elections can take ten."""

LICTOR_ONLY: Final = ("at", "filter", "path-rest")
"""Parameters of the forwarded reads that Consul would ignore."""

_TRANSIENT: Final = frozenset({ErrorCode.NO_LEADER, ErrorCode.UNAVAILABLE})
_CLASSIFIED_BYTES: Final = 4096


async def forward(request: Request, refusal: RegistryError) -> Render[Any] | None:
    """Consul's response to ``request``; ``None`` if the migration has finished meanwhile.

    Raises:
        RegistryError: ``refusal`` with the reason why it cannot be forwarded, or a failure.
    """
    route, forwarded = request.route, _translate(request, refusal)
    is_repeatable = not forwarded.is_write or (route.transaction and request.command is None)
    reply = await _send(request, forwarded, is_repeatable=is_repeatable)
    if reply is None:
        if forwarded.index:  # a second full wait could outlast the client's timeout
            request.end_wait()
        return None
    is_copied = FORWARDED[route.method, route.path].copy is not None
    if is_copied and reply.status == 200 and route.audit.reports == "denied":  # it had no command
        with_rest = not route.audit.secret_in_path
        audited.report_request(request, route.path, denied=False, with_rest=with_rest)
    if canonical(NOT_COPIED) in reply.headers:
        raise Unavailable(
            "Consul has applied this write, but Lictor has not copied it, so it does not hold on "
            "moved hosts yet; see `lictor migrate status`"
        )
    return Render(partial(_page, request, reply))


def _translate(request: Request, refusal: RegistryError) -> ForwardedRequest:
    route, query, command = request.route, request.query, request.command
    declared = FORWARDED.get((route.method, route.path))
    if declared is None:
        raise _not_forwarded(refusal, f"{route.method} {route.path}")
    for name in LICTOR_ONLY:
        if query.get(name):
            raise _not_forwarded(refusal, f"?{name}")
    parameters = {name: query.get(name) for name in declared.parameters if name in query}
    forwarded = ForwardedRequest(route.method, route.path, request.rest, parameters)
    if route.method == "GET":
        read = request.read_options
        stale = read.mode == "stale" and not read.max_stale
        return replace(forwarded, index=read.index, wait=read.wait, stale=stale)
    if isinstance(command, CreateSession):
        return replace(forwarded, body=_session_body(command.session))
    if isinstance(command, SetConfigEntry | SetServiceIntentions | DeleteConfigEntry):
        forwarded = replace(forwarded, entry="/".join(target_of(command)) if command.cas else "")
    return replace(forwarded, body=request.body)


def _not_forwarded(refusal: RegistryError, what: str) -> Refused:
    return Refused(f"{refusal}; {what} cannot be forwarded to Consul", code=refusal.code)


def _session_body(session: Session) -> bytes:
    services = session.service_checks
    return msgspec.json.encode(
        ForwardedSession(
            name=session.name,
            node=session.node,
            lock_delay=f"{session.lock_delay}ns",
            behavior=session.behavior,
            ttl=session.ttl,
            node_checks=session.node_checks or (),
            service_checks=None if services is None else tuple({"ID": it.id} for it in services),
            checks=session.checks,
        )
    )


async def _send(
    request: Request, forwarded: ForwardedRequest, *, is_repeatable: bool
) -> Reply | None:
    """Retry through an election on either side; a write only if it certainly had no effect."""
    clock, backoff = request.context.runtime.clock, Backoff(0.05, 1.0)
    blocks_until, retries_until = clock.now() + forwarded.wait, None
    while True:
        began = clock.now()
        attempt = replace(forwarded, wait=max(blocks_until - began, 0.0))
        failure: Reply | RegistryError
        try:
            response = await request.server.operate(ForwardToConsul(attempt))
        except (NoLeader, Unavailable) as error:
            if isinstance(error, NoServers) or not (is_repeatable or isinstance(error, NoLeader)):
                raise
            failure = error.detached()
        else:
            reply = None if response is None else _reply(response)
            if reply is None or not is_repeatable or reply.code not in _TRANSIENT:
                return reply
            failure = reply
        has_blocked = attempt.wait > 0 and clock.now() - began > RETRY_PERIOD
        if retries_until is None or has_blocked:
            retries_until = clock.now() + RETRY_PERIOD
        if clock.now() >= retries_until:
            if isinstance(failure, Reply):
                return failure
            raise failure.detached()
        await clock.sleep(backoff.next())


def _reply(response: ForwardedResponse) -> Reply:
    headers = {canonical(name): value for name, value in response.headers.items()}
    content_type, code = headers.pop("Content-Type", ""), None
    if response.status >= 400:
        text = response.body[:_CLASSIFIED_BYTES].decode(errors="replace")
        code = code_of_response(response.status, text, {})
    return Reply(response.status, response.body, content_type, headers, code)


def _page(request: Request, reply: Reply) -> Reply:
    """The requested page of a list of keys. The dispatcher cuts other lists itself."""
    query = request.query
    is_list = (request.method, request.route.path) == ("GET", KEY) and query.any("keys", "recurse")
    if not (is_list and pagination.is_requested(query)):
        return reply
    listing = pagination.Listing(by_text if "keys" in query else by("Key"), KEY_FIELDS)
    return pagination.SplitList(reply, listing, query).part(pagination.parse_part(query))
