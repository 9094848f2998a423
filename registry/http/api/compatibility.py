"""What ``api_compatibility = "1.22"`` changes: the answers that Consul changed after 1.8.

Handlers give the answers of 1.8. With the setting, :func:`adapted` wraps the routes in
:data:`CHANGES` and drops those in :data:`REMOVED`, so the default pays nothing for it, and the
servers need not know it. ``docs/reference/deviations.md`` has the same rows.

The setting selects only the form of answers, and what a released value means is fixed. A correction
of access, of lost data or of a client's crash belongs in the handler.

Source: status codes of Consul 1.16 and later.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial, wraps
from inspect import isawaitable
from typing import Any, Final, TypeAlias

import msgspec
from msgspec import structs

from lictor import phrases
from lictor.connect.discovery.config_entries import KIND_OF, WILDCARD, ServiceDefaults
from lictor.error_codes import ErrorCode
from lictor.registry.acl.authorizer import Access, Authorizer
from lictor.registry.agent.acl.cache import DENY_ALL
from lictor.registry.compat.encoding import encode_json, units_of
from lictor.registry.compat.json_decode import decode_any
from lictor.registry.compat.json_syntax import InvalidJson
from lictor.registry.compat.url import quoted
from lictor.registry.compat.uuids import uuid_problem
from lictor.registry.errors import (
    NotBootstrapped,
    NotFound,
    NoToken,
    PermissionDenied,
    Refused,
    RegistryError,
    TooLarge,
)
from lictor.registry.http.routing.errors import StatusError
from lictor.registry.http.routing.outcomes import JSON, Ask, Outcome, Propose, Render, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import Handler, Route
from lictor.registry.limits.budget import spend
from lictor.registry.limits.input_limits import KIB
from lictor.registry.model.commands.base import Command
from lictor.registry.model.operator.cluster import HealthReport, ReadHealth
from lictor.registry.model.questions.acl import (
    ReadAuthMethod,
    ReadBindingRule,
    ReadPolicy,
    ReadRole,
    ReadToken,
)
from lictor.registry.model.questions.base import Question
from lictor.registry.queries.answer import Answer

from .acl.routes import stored_record
from .agent.merged_service import read_merged_service
from .intentions.crud import refuse_other_namespaces
from .mesh import own_form

Change: TypeAlias = Callable[[Handler, Request], "Outcome | Awaitable[Outcome]"]
"""Gives the newer answer to a request, with the help of its route's handler."""

MAX_EVENT: Final = 300
MAX_AGENT_BODY: Final = 512 * KIB
NO_SESSION: Final = "00000000-0000-0000-0000-000000000000"
"""No session has this ID: theirs are of version 4."""


def adapted(route: Route) -> Route | None:
    """``route`` as today's Consul has it; ``None`` if it has removed it."""
    if route.path.startswith(REMOVED):
        return None
    own = route.reword
    route = replace(route, reword=(lambda error: own(_reworded(error))) if own else _reworded)
    change = CHANGES.get(f"{route.method} {route.path.partition('{')[0]}")
    if change is None:
        return route
    handler = wraps(route.handler)(partial(change, route.handler))
    return replace(route, handler=handler, local_acl=route.local_acl or change is _needs_read)


def _reworded(error: RegistryError) -> RegistryError:
    if isinstance(error, NotBootstrapped):
        return NoToken(f"{phrases.BOOTSTRAP_FIRST}: {error}")
    if error.code is ErrorCode.TOKEN_REQUIRED and isinstance(error, PermissionDenied):
        return error.reworded(f"{error}{phrases.ANONYMOUS_HINT}")
    return error


async def _outcome(handler: Handler, request: Request) -> Outcome:
    outcome = handler(request)
    return await outcome if isawaitable(outcome) else outcome


# -- the agent's services and checks ---------------------------------------------------------------


async def _needs_service(handler: Handler, request: Request) -> Outcome:
    is_known = request.agent.name_of(request.rest) is not None
    return await _or_unknown(handler, request, "service", is_known=is_known)


def _read_service(handler: Handler, request: Request) -> Outcome | Awaitable[Outcome]:
    """Our own proxies merge the defaults, and would take these for the registration's."""
    return (
        handler(request) if own_form.wants_registration(request) else read_merged_service(request)
    )


async def _needs_check(handler: Handler, request: Request) -> Outcome:
    is_known = request.agent.owner_of(request.rest) is not None
    return await _or_unknown(handler, request, "check", is_known=is_known)


async def _or_unknown(handler: Handler, request: Request, what: str, *, is_known: bool) -> Outcome:
    """A 404 for an unknown ID, unless the request is malformed or denied."""
    if is_known or not request.rest:
        return await _outcome(handler, request)
    try:
        await _outcome(handler, request)
    except PermissionDenied:
        raise
    except (Refused, NotFound):
        pass  # 1.8's way to say the same
    raise NotFound(
        f"{phrases.UNKNOWN_ID.format(what=what)} {quoted(request.rest)}. "
        f"GET /v1/agent/{what}s lists the IDs at this agent.",
        code=ErrorCode.UNKNOWN_CHECK if what == "check" else ErrorCode.UNKNOWN_SERVICE,
    )


async def _register_check(handler: Handler, request: Request) -> Outcome:
    try:
        return await _outcome(partial(_limited, MAX_AGENT_BODY, handler), request)
    except Refused as error:
        if error.code is ErrorCode.UNKNOWN_SERVICE:
            raise NotFound(str(error), code=error.code) from error
        raise


def _limited(limit: int, handler: Handler, request: Request) -> Outcome | Awaitable[Outcome]:
    if len(request.body) > limit:
        size = len(request.body)
        raise TooLarge(
            f"the body {phrases.TOO_LARGE}: it has {size} bytes, and the limit is {limit}"
        )
    return handler(request)


def _needs_read(handler: Handler, request: Request) -> Outcome | Awaitable[Outcome]:
    """Deny what 1.8 filters. Without a resolved token, in an outage, the read itself decides."""
    outcome = handler(request)
    if isinstance(request.resolved, Authorizer) and request.resolved is not DENY_ALL:
        request.require("service", request.rest, "read")
    return outcome


# -- ACLs ------------------------------------------------------------------------------------------


async def _read_acl(status: int, subject: str, handler: Handler, request: Request) -> Outcome:
    """Answer with ``status`` for a missing record."""
    outcome = await _outcome(handler, request)
    if not isinstance(outcome, Ask):
        return outcome
    missing = Reply(
        status, f"{subject} {phrases.NO_ACL_RECORD}".encode(), code=ErrorCode.ACL_NOT_FOUND
    )
    show = _presenter(outcome)
    return structs.replace(
        outcome, present=lambda found: missing if found.value is None else show(found)
    )


async def _delete_acl(
    what: str, question: Callable[[str], Question], handler: Handler, request: Request
) -> Outcome:
    """A 404 if there was no such record. It is deleted anyway: a replica may be behind."""
    existed = True
    with suppress(Refused):  # the deletion reports it, as a write
        existed = await stored_record(request, question(request.rest.lower())) is not None
    outcome = await _outcome(handler, request)
    if existed:
        return outcome
    missing = Reply(404, phrases.NOTHING_TO_DELETE.format(what=what).encode())
    return Propose(outcome, lambda _: missing) if isinstance(outcome, Command) else missing


def _list_tokens(handler: Handler, request: Request) -> Outcome | Awaitable[Outcome]:
    selectors = ("policy", "role", "authmethod", "servicename")
    if sum(bool(request.query.get(name)) for name in selectors) > 1:
        raise Refused(
            f"a token list {phrases.ONE_TOKEN_FILTER} ?authmethod, ?policy, ?role and ?servicename"
        )
    return handler(request)


def _needs_keyring(
    access: Access, handler: Handler, request: Request
) -> Outcome | Awaitable[Outcome]:
    request.require("keyring", "", access)
    return handler(request)


def _log_out(handler: Handler, request: Request) -> Outcome | Awaitable[Outcome]:
    if not request.secret:
        raise StatusError(
            401, "send the token to log out in X-Consul-Token", code=ErrorCode.ACL_NOT_FOUND
        )
    return handler(request)


# -- sessions and config entries -------------------------------------------------------------------


async def _any_session_id(handler: Handler, request: Request) -> Outcome:
    """Treat a malformed ID as an unknown one."""
    given = request.rest
    if not given or not uuid_problem(given):
        return await _outcome(handler, request)
    request.rest = NO_SESSION
    try:
        return await _outcome(handler, request)
    except StatusError as error:
        raise error.reworded(str(error).replace(NO_SESSION, given)) from error


async def _write_entry(handler: Handler, request: Request) -> Outcome:
    kind, name = await request.process_body(_kind_and_name, request.body)
    if (kind, name) == (KIND_OF[ServiceDefaults], WILDCARD):
        request.defer_authorization("service", WILDCARD)
        raise Refused(
            'service-defaults cannot have the Name "*"; use proxy-defaults for all services'
        )
    return await _outcome(handler, request)


async def _write_intention(handler: Handler, request: Request) -> Outcome:
    await request.process_body(refuse_other_namespaces, request)
    return await _outcome(handler, request)


def _kind_and_name(body: bytes) -> tuple[object, object]:
    try:
        document = decode_any(body)
    except InvalidJson:
        return None, None  # the handler reports it
    fields = {k.lower(): v for k, v in document.items()} if isinstance(document, dict) else {}
    return fields.get("kind"), fields.get("name")


# -- response bodies -------------------------------------------------------------------------------


async def _edited(edit: Callable[[bytes], bytes], handler: Handler, request: Request) -> Outcome:
    """Apply ``edit`` to the JSON of a successful response."""

    def changed(reply: Reply) -> Reply:
        if reply.status != 200:
            return reply
        spend(units_of(len(reply.body)))
        return Reply(200, edit(reply.body), reply.content_type, reply.headers)

    outcome = await _outcome(handler, request)
    if isinstance(outcome, Ask):
        show = _presenter(outcome)
        return structs.replace(outcome, present=lambda answer: changed(show(answer)))
    assert isinstance(outcome, Reply), f"{request.path} has no body to edit"
    return Render(partial(changed, outcome))


def _presenter(ask: Ask) -> Callable[[Answer], Reply]:
    return ask.present or (lambda answer: Reply(200, answer.body, JSON))


def _without_empty_meta(body: bytes) -> bytes:
    return body.replace(b',"Meta":{}', b"")  # in a string, the quotes would be escaped


def _without_rotation_period(body: bytes) -> bytes:
    """The CA's initial configuration has none. One that a client wrote is read back."""
    shown = msgspec.json.decode(body)
    if shown["CreateIndex"] != shown["ModifyIndex"] or not shown["Config"]:
        return body
    shown["Config"].pop("RotationPeriod", None)
    return encode_json(shown, sort=False)


def _without_disabled_acls(body: bytes) -> bytes:
    old = f'"Reason":"{phrases.ALLOWED_WITHOUT_ACLS}"'
    new = f'"Reason":"{phrases.DECIDED_BY_ACLS}"'
    return body.replace(old.encode(), new.encode())


def _authorize(handler: Handler, request: Request) -> Awaitable[Outcome]:
    return _edited(_without_disabled_acls, partial(_limited, MAX_AGENT_BODY, handler), request)


async def _raft_configuration(handler: Handler, request: Request) -> Outcome:
    """Add each server's ``LastIndex``, which takes a second call; 0 if it is not known."""
    outcome = await _outcome(handler, request)
    indexes: dict[str, int] = {}
    if request.read_options.mode != "stale":  # only the leader knows them
        with suppress(RegistryError):
            health: HealthReport = await request.server.operate(ReadHealth())
            indexes = {server.id: server.last_index for server in health.servers or ()}

    def with_indexes(body: bytes) -> bytes:
        shown = msgspec.json.decode(body)
        for server in shown["Servers"]:
            server["LastIndex"] = indexes.get(server["ID"], 0)
        return encode_json(shown, sort=False)

    return await _edited(with_indexes, lambda _: outcome, request)


def _chain(handler: Handler, request: Request) -> Outcome | Awaitable[Outcome]:
    """Our own proxies keep their names, which are in their metrics and in their status."""
    if own_form.wants_text(request):
        return handler(request)
    return _edited(_with_partitions, handler, request)


def _with_partitions(body: bytes) -> bytes:
    """A discovery chain with the partition, also in the names of its nodes and targets."""
    chain = msgspec.json.decode(body)["Chain"]
    targets, nodes = chain["Targets"].values(), chain["Nodes"].values()
    names = {}
    for target in targets:
        datacenter = target["Datacenter"]
        name = f"{target['ID'].removesuffix(datacenter)}default.{datacenter}"
        names[target["ID"]] = name
        target |= {"ID": name, "Partition": "default"}
    keys = {}
    for key, node in chain["Nodes"].items():
        node["Name"] = names[node["Name"]] if "Resolver" in node else f"{node['Name']}.default"
        keys[key] = f"{node['Type']}:{node['Name']}"
    for node in nodes:
        _relink(node, keys, names)
    chain |= {
        "Partition": "default",
        "StartNode": keys[chain["StartNode"]],
        "Nodes": dict(zip(keys.values(), nodes, strict=True)),
        "Targets": dict(zip(names.values(), targets, strict=True)),
    }
    return encode_json({"Chain": chain}, sort=False)


def _relink(node: dict[str, Any], keys: dict[str, str], names: dict[str, str]) -> None:
    """Point ``node`` at the new ``keys`` of other nodes and the new ``names`` of targets."""
    for edge in (*node.get("Routes", ()), *node.get("Splits", ())):
        edge |= {link: keys[edge[link]] for link in ("NextNode", "MirrorNode") if link in edge}
    if resolver := node.get("Resolver"):
        resolver["Target"] = names[resolver["Target"]]
        if failover := resolver.get("Failover"):
            failover["Targets"] = [names[each] for each in failover["Targets"]]


# -- the tables ------------------------------------------------------------------------------------

REMOVED: Final = tuple(
    f"/v1/acl/{name}"
    for name in ("create", "update", "destroy/", "info/", "clone/", "list", "rules/translate")
)
"""The paths of legacy tokens, as prefixes."""

_read_policy: Final = partial(_read_acl, 404, "Requested policy")
_read_token: Final = partial(_read_acl, 403, "token")
_intentions: Final = partial(_edited, _without_empty_meta)

CHANGES: Final[dict[str, Change]] = {
    "GET /v1/agent/service/": _read_service,
    "PUT /v1/agent/service/register": partial(_limited, MAX_AGENT_BODY),
    "PUT /v1/agent/service/deregister/": _needs_service,
    "PUT /v1/agent/service/maintenance/": _needs_service,
    "PUT /v1/agent/check/register": _register_check,
    "PUT /v1/agent/check/deregister/": _needs_check,
    "PUT /v1/agent/check/pass/": _needs_check,
    "PUT /v1/agent/check/warn/": _needs_check,
    "PUT /v1/agent/check/fail/": _needs_check,
    "PUT /v1/agent/check/update/": _needs_check,
    "POST /v1/agent/connect/authorize": _authorize,
    "PUT /v1/event/fire/": partial(_limited, MAX_EVENT),
    "GET /v1/health/connect/": _needs_read,
    "GET /v1/health/ingress/": _needs_read,
    "GET /v1/session/info/": _any_session_id,
    "PUT /v1/session/renew/": _any_session_id,
    "PUT /v1/session/destroy/": _any_session_id,
    "GET /v1/acl/tokens": _list_tokens,
    "GET /v1/acl/token/": _read_token,
    "GET /v1/acl/token/self": _read_token,
    "GET /v1/acl/policy/": _read_policy,
    "GET /v1/acl/policy/name/": _read_policy,
    "DELETE /v1/acl/token/": partial(_delete_acl, "token", ReadToken),
    "DELETE /v1/acl/policy/": partial(_delete_acl, "policy", ReadPolicy),
    "DELETE /v1/acl/role/": partial(_delete_acl, "role", ReadRole),
    "DELETE /v1/acl/binding-rule/": partial(_delete_acl, "binding rule", ReadBindingRule),
    "DELETE /v1/acl/auth-method/": partial(_delete_acl, "auth method", ReadAuthMethod),
    "POST /v1/acl/logout": _log_out,
    "PUT /v1/config": _write_entry,
    "GET /v1/discovery-chain/": _chain,
    "POST /v1/discovery-chain/": _chain,
    "GET /v1/connect/intentions": _intentions,
    "GET /v1/connect/intentions/": _intentions,
    "GET /v1/connect/intentions/exact": _intentions,
    "GET /v1/connect/intentions/match": _intentions,
    "POST /v1/connect/intentions": _write_intention,
    "PUT /v1/connect/intentions/": _write_intention,
    "PUT /v1/connect/intentions/exact": _write_intention,
    "GET /v1/connect/ca/configuration": partial(_edited, _without_rotation_period),
    "GET /v1/operator/raft/configuration": _raft_configuration,
    "GET /v1/operator/keyring": partial(_needs_keyring, "read"),
    "POST /v1/operator/keyring": partial(_needs_keyring, "write"),
    "PUT /v1/operator/keyring": partial(_needs_keyring, "write"),
    "DELETE /v1/operator/keyring": partial(_needs_keyring, "write"),
}
"""By method and path, without the path's ``{name}``."""
