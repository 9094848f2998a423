"""``/v1/connect/intentions``."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final, TypedDict, cast

import msgspec

from lictor.connect.intentions import match as rules
from lictor.error_codes import ErrorCode
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.acl.permissions import DENIED
from lictor.registry.compat.error_text import problem_list
from lictor.registry.compat.unsupported import NAMESPACES
from lictor.registry.compat.uuids import uuid_problem
from lictor.registry.config_entries.intentions import check_permissions
from lictor.registry.errors import NotFound, PermissionDenied, Refused
from lictor.registry.http.api.filters import INTENTION_FIELDS
from lictor.registry.http.api.filters import rules as wanted
from lictor.registry.http.routing.datacenter import RPC_ERROR_PREFIX
from lictor.registry.http.routing.errors import (
    StatusError,
    bad_request,
    checked_uuid,
)
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Ask, IDResponse, Propose, Reply
from lictor.registry.http.routing.pagination import Listing
from lictor.registry.http.routing.past import at
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import (
    AUDIT_DENIED,
    BLOCKING_WITH_HISTORY,
    RPC_WITH_INDEX,
    Reads,
)
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits import input_limits
from lictor.registry.model.commands.base import Command
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.mesh import (
    DeleteIntention,
    Ends,
    ReplaceIntention,
    SetIntention,
)
from lictor.registry.model.questions.mesh import ListIntentions, MatchIntentions, ReadIntention
from lictor.registry.model.records import ServiceIntentions, SourceIntention
from lictor.registry.queries.answer import Answer
from lictor.runtime.interfaces import uuid4

from .allow_labels import read_refusal
from .bodies import CONSUL, IntentionBody, problems
from .responses import Intention, intentions, intentions_from, most_specific

PATH: Final = "/v1/connect/intentions"
DEFAULT_NAMESPACES: Final = (rules.DEFAULT_NS, rules.DEFAULT_NS)
"""The default source and destination namespaces, the only ones in which services exist."""

OFFLOAD_THRESHOLD: Final = 1000
"""Intentions above which a response is built off the event loop."""

route = RouteTable(
    "intentions",
    {
        "by": ("string", "`source` or `destination`."),
        "name": ("string", "A service; may be repeated."),
    },
    forward="all",
    audit=AUDIT_DENIED,
    in_primary=True,
    quirks=RPC_WITH_INDEX,
)


@route(
    "GET",
    PATH,
    acl="intentions:read",
    reads=BLOCKING_WITH_HISTORY,
    listing=Listing(most_specific, INTENTION_FIELDS),
)
def list_intentions(request: Request) -> Ask[list[Intention]]:
    """List intentions in order of precedence."""
    return Ask(
        ListIntentions(),
        lambda answer: Reply.of(wanted(request, intentions(answer.value))),
    )


@route("POST", PATH, acl="intentions:write", body=IntentionBody)
async def create_intention(request: Request) -> Propose[IDResponse]:
    """Create an intention and return its ID."""
    body = await request.process_body(_decode, request, 500)
    _refuse_other_namespaces(_ends_of(body))
    check_datacenter(request.query, request.config.datacenter)
    _defer_write_check(request, body)
    if body.id:
        raise Refused("remove ID, which the server assigns; to update an intention, PUT to its ID")
    body = await _validated(request, body)
    id_ = uuid4(request.context.runtime.rng)
    now = int(request.context.runtime.clock.wall() * 1e9)
    made = _source(body, id_=id_, created=now, updated=now)
    return Propose(_set(body, made, only_new=True), lambda _: Reply.of({"ID": id_}))


@route(
    "GET", PATH + "/{id}", acl="intentions:read", reads=Reads(validates_options=True, history=True)
)
async def read_intention(request: Request) -> Reply[Intention]:
    """Read an intention by ID."""
    check_datacenter(request.query, request.config.datacenter)
    if problem := uuid_problem(request.rest):
        rpc = "" if request.config.server else RPC_ERROR_PREFIX
        raise bad_request(
            f"{rpc}malformed intention ID: {problem}",
            code=ErrorCode.INVALID_ID,
        )
    found = await _find(request)
    if found is None:
        raise StatusError(404, "Intention not found")
    return Reply.of(found)


@route("PUT", PATH + "/{id}", acl="intentions:write", body=IntentionBody)
async def replace_intention(request: Request) -> Reply[IDResponse]:
    """Update an intention by ID; its source and destination may change."""
    body = await request.process_body(_decode, request)
    _refuse_other_namespaces(_ends_of(body))
    _defer_write_check(request, body)
    old = await _existing(request, "modify")
    body = await _validated(request, body)
    source = _source(
        body,
        id_=old.id,
        created=await _created(request, old),
        updated=int(request.context.runtime.clock.wall() * 1e9),
    )
    if _is_for(old, _ends_of(body)):
        await _write(request, _set(body, source))
    else:
        await _write(request, _replace_command(body, source, only_new=True, old_id=old.id))
    return Reply.of({"ID": old.id})


@route("DELETE", PATH + "/{id}", acl="intentions:write")
async def delete_intention(request: Request) -> Reply[bool]:
    """Delete an intention by ID."""
    request.defer_token_check()
    old: Intention | None = await _existing(request, "delete")
    while old is not None:  # a concurrent update may have changed its source or destination
        await _write(request, _delete(_ends_of(old)))
        old = await _find(request)
    return Reply.of(True)  # noqa: FBT003 - the value is the answer


@route(
    "GET",
    PATH + "/exact",
    acl="intentions:read",
    since="1.9",
    query=("source", "destination"),
    reads=Reads(history=True),
)
async def read_exact(request: Request) -> Reply[Intention]:
    """Read the intention with exactly this source and destination."""
    found = await _stored(request, ends(request))
    if found is None:
        raise NotFound("Intention not found")
    return Reply.of(intentions([found])[0])


@route(
    "PUT",
    PATH + "/exact",
    acl="intentions:write",
    since="1.9",
    query=("source", "destination"),
    body=IntentionBody,
)
async def write_exact(request: Request) -> Reply[bool]:
    """Create or update the intention with this source and destination; its ID is preserved."""
    pair = ends(request)
    _refuse_other_namespaces(pair)
    body = await request.process_body(_decode, request)
    merged = msgspec.structs.replace(
        body,
        source_ns=pair.source_ns,
        source_name=pair.source,
        destination_ns=pair.destination_ns,
        destination_name=pair.destination,
    )
    merged = await _validated(request, merged)
    check_datacenter(request.query, request.config.datacenter)
    now = int(request.context.runtime.clock.wall() * 1e9)
    id_, created = uuid4(request.context.runtime.rng), now
    if (stored := await _stored(request, pair)) is not None:
        [old] = stored.sources
        id_, created = old.legacy_id or id_, int(old.legacy_create_time) or now
    made = _source(merged, id_=id_, created=created, updated=now)
    return Reply.of(cast(bool, await _write(request, _set(merged, made))))


@route(
    "DELETE", PATH + "/exact", acl="intentions:write", since="1.9", query=("source", "destination")
)
def delete_exact(request: Request) -> Command:
    """Delete the intention with this source and destination, if there is one."""
    gone = ends(request)
    check_datacenter(request.query, request.config.datacenter)
    return _delete(gone)


@route(
    "GET",
    PATH + "/match",
    acl="intentions:read",
    local_acl=True,
    reads=Reads(handler_blocks=True, validates_options=True, history=True),
    query=("by", "name"),
)
async def match_intentions(request: Request) -> Reply[dict[str, list[Intention] | None]]:
    """List the intentions that match each named service, in evaluation order.

    For a single destination, ``?index`` makes it a blocking query; Consul returns no index here.
    The header ``X-Lictor-Default-Intention-Policy`` then has the default policy, ``allow`` or
    ``deny``, and a change of that also ends the wait.
    """
    if len(request.query.all("by")) != 1:
        raise StatusError(500, "give ?by once: source or destination")
    by = request.query.get("by")
    if by not in {"source", "destination"}:
        raise StatusError(500, f'?by is "{by}"; use source or destination')
    names = request.query.all("name")
    if not names:
        raise StatusError(500, "give ?name for each service to match")
    requested = {name: _service(name) for name in names}
    for _, name in requested.values():
        request.require("intentions", name, "read")
    if by == "destination" and len(names) == 1 and "index" in request.query:
        return await _watched(request, names[0], *requested[names[0]])
    if by == "source":
        matched = await request.offload(_by_source, (await _answer(request)).value, requested)
    else:
        matched = await _by_destination(request, requested)
    return Reply.of({text: found or None for text, found in matched.items()})


class IntentionCheck(TypedDict):
    """Whether the connection is allowed."""

    Allowed: bool
    """Whether a TCP connection is allowed. An intention with HTTP permissions denies it."""


@route(
    "GET",
    PATH + "/check",
    acl="service:read",
    local_acl=True,
    reads=Reads(validates_options=True, history=True),
    query=("source", "destination"),
)
async def check_intention(request: Request) -> Reply[IntentionCheck]:
    """Check whether one service may connect to another."""
    pair = ends(request)
    check_datacenter(request.query, request.config.datacenter)
    source_type = request.query.get("source-type")
    if source_type not in {"", CONSUL}:
        raise Refused(f'?source-type is "{source_type}"; use consul, or omit it')
    request.require("service", pair.destination, "read")
    answer = await read_matching(request, pair.destination, pair.destination_ns)
    verdict = rules.decide(
        intentions_from(answer.value, pair.source, for_decision=True),
        source=pair.source,
        destination=pair.destination,
        default_allow=await request.context.default_allow(),
        index=answer.index,
        source_ns=pair.source_ns,
        destination_ns=pair.destination_ns,
    )
    if not verdict.allowed:
        return Reply.of({"Allowed": False})
    source = rules.qualified(pair.source, pair.source_ns)
    label = await read_refusal(request, source, pair.destination, pair.destination_ns)
    return Reply.of({"Allowed": not label.is_total})


# -- parts ----------------------------------------------------------------------------------------


def _decode(request: Request, status: int = 400) -> IntentionBody:
    """Decode the intention, defaulting its namespaces."""
    try:
        body = request.decode(IntentionBody)
    except StatusError as error:
        raise StatusError(status, str(error), code=error.code) from error
    return msgspec.structs.replace(
        body,
        source_ns=body.source_ns or rules.DEFAULT_NS,
        destination_ns=body.destination_ns or rules.DEFAULT_NS,
    )


def _refuse_other_namespaces(pair: Ends) -> None:
    """A 400 for the write of an intention that can match no service of the default namespace."""
    for field, name in (("SourceNS", pair.source_ns), ("DestinationNS", pair.destination_ns)):
        if name.lower() not in {rules.DEFAULT_NS, "*"}:
            raise bad_request(f'{field} must be "default" or "*": {NAMESPACES.reason}')


async def _validated(request: Request, body: IntentionBody) -> IntentionBody:
    """As :func:`_normal`; offloaded if there are permissions, whose patterns are compiled."""
    return await request.offload(_normal, body) if body.permissions else _normal(body)


def _defer_write_check(request: Request, body: IntentionBody) -> None:
    """Report validation errors only to writers of the destination; without one, to no caller."""

    def deny(_: Authorizer) -> None:
        raise PermissionDenied(DENIED)

    if body.destination_name:
        request.defer_authorization("intentions", body.destination_name)
    else:
        request.deferred_check = deny


def _normal(body: IntentionBody) -> IntentionBody:
    """Validate ``body`` and normalize its permissions; ``Refused`` lists every problem."""
    if found := list(problems(body)):
        raise Refused(problem_list(found))
    permissions = check_permissions(
        body.permissions, action=body.action, destination=body.destination_name, where="Intention"
    )
    return msgspec.structs.replace(body, permissions=permissions)


def _source(body: IntentionBody, *, id_: str, created: int, updated: int) -> SourceIntention:
    return SourceIntention(
        name=body.source_name,
        namespace="" if body.source_ns == rules.DEFAULT_NS else body.source_ns,
        action=body.action,
        precedence=rules.precedence(
            body.source_name,
            body.destination_name,
            source_ns=body.source_ns,
            destination_ns=body.destination_ns,
        ),
        type=body.source_type or CONSUL,
        description=body.description,
        permissions=body.permissions,
        legacy_id=id_,
        legacy_meta=body.meta,
        legacy_create_time=created,
        legacy_update_time=updated,
    )


def _set(
    body: IntentionBody, source: SourceIntention, *, only_new: bool = False
) -> SetIntention | ReplaceIntention:
    """The command that writes ``source`` for the destination of ``body``."""
    if (body.source_ns, body.destination_ns) == DEFAULT_NAMESPACES:
        return SetIntention(body.destination_name, source, only_new=only_new)
    return _replace_command(body, source, only_new=only_new)


def _replace_command(
    body: IntentionBody,
    source: SourceIntention,
    *,
    only_new: bool,
    old_id: str = "",
) -> ReplaceIntention:
    return ReplaceIntention(
        destination=body.destination_name,
        destination_ns=body.destination_ns,
        source=source,
        only_new=only_new,
        old_id=old_id,
    )


def _delete(gone: Ends) -> DeleteIntention | ReplaceIntention:
    if (gone.source_ns, gone.destination_ns) == DEFAULT_NAMESPACES:
        return DeleteIntention(gone.destination, gone.source)
    return ReplaceIntention(old=gone)


def _ends_of(rule: IntentionBody | Intention) -> Ends:
    return Ends(rule.source_name, rule.destination_name, rule.source_ns, rule.destination_ns)


def ends(request: Request) -> Ends:
    """Parse ``?source`` and ``?destination``; a missing or malformed one is a 500, as in Consul."""
    for name in ("source", "destination"):
        if len(request.query.all(name)) != 1:
            raise StatusError(500, f"give ?{name} once, with a service name")
    source_ns, source = _service(request.query.get("source"), "source")
    destination_ns, destination = _service(request.query.get("destination"), "destination")
    return Ends(source, destination, source_ns, destination_ns)


def _service(text: str, parameter: str = "name") -> tuple[str, str]:
    """Split the value of ``parameter``, ``[[default/]namespace/]name``, into namespace and name."""
    partitioned = text.count("/") == 2 and text.startswith("default/")
    namespace, slash, name = (text.removeprefix("default/") if partitioned else text).partition("/")
    if "/" in name:
        raise StatusError(500, f'?{parameter} is "{text}"; write service or namespace/service')
    return (namespace, name) if slash else (rules.DEFAULT_NS, text)


async def _answer(request: Request, only: tuple[str, str] | None = None) -> Answer:
    check_datacenter(request.query, request.config.datacenter)
    mode = request.read_options.mode if request.method == "GET" else "default"
    return await request.server.read(at(request, ListIntentions(only)), mode=mode)


async def _watched(
    request: Request, text: str, namespace: str, name: str
) -> Reply[dict[str, list[Intention] | None]]:
    """A blocking query for the intentions that match one destination."""
    check_datacenter(request.query, request.config.datacenter)
    read, context = request.read_options, request.context
    reading = partial(
        request.server.read, at(request, MatchIntentions(name, namespace)), mode=read.mode
    )
    answer = None
    if read.index:
        blocking = reading(index=read.index, wait=read.wait)
        answer = await context.servers_default.unless_changed(blocking)
    answer = answer or await reading()
    found = await matching_intentions(request, answer, namespace, name)
    headers = {
        "X-Consul-Index": str(max(answer.index, 1)),
        "X-Lictor-Default-Intention-Policy": "allow" if await context.default_allow() else "deny",
    }
    return Reply.of({text: found or None}, headers=headers)


async def matching_intentions(
    request: Request, answer: Answer, namespace: str, name: str
) -> list[Intention]:
    """The intentions in ``answer`` that match a destination; offloaded if there are many."""
    return (await _sorted(request, {name: answer.value}, {name: (namespace, name)}))[name]


async def read_matching(request: Request, destination: str, namespace: str) -> Answer:
    """Query the intentions that match ``destination``."""
    check_datacenter(request.query, request.config.datacenter)
    question = at(request, MatchIntentions(destination, namespace))
    return await request.server.read(question, mode=request.read_options.mode)


async def _stored(request: Request, pair: Ends) -> ServiceIntentions | None:
    """The intention with this source and destination, as an entry with that one source."""
    answer = await _answer(request, (pair.destination, pair.destination_ns))
    name = pair.source.lower()
    for entry in cast("list[ServiceIntentions]", answer.value):
        for source in (each for each in entry.sources if each.name.lower() == name):
            if Ends(source.name, entry.name, source.ns, entry.ns).folded == pair.folded:
                return msgspec.structs.replace(entry, sources=(source,))
    return None


async def _by_destination(
    request: Request, requested: Mapping[str, tuple[str, str]]
) -> dict[str, list[Intention]]:
    found: dict[str, list[ServiceIntentions]] = {}
    total = 0
    for text, (space, name) in requested.items():
        found[text] = (await read_matching(request, name, space)).value
        total += sum(len(entry.sources) for entry in found[text])
        if len(requested) > 1:  # wildcard intentions are repeated for each name
            input_limits.MATCHED.check(total)
    return await _sorted(request, found, requested)


async def _sorted(
    request: Request,
    found: Mapping[str, list[ServiceIntentions]],
    requested: Mapping[str, tuple[str, str]],
) -> dict[str, list[Intention]]:
    """For each wanted destination, the matching intentions among its entries in ``found``."""

    def matched() -> dict[str, list[Intention]]:
        return {
            text: rules.matching(
                intentions(found[text]), by="destination", name=name, namespace=space
            )
            for text, (space, name) in requested.items()
        }

    total = sum(len(entry.sources) for entries in found.values() for entry in entries)
    return await request.offload(matched) if total > OFFLOAD_THRESHOLD else matched()


def _by_source(
    entries: Iterable[ServiceIntentions], requested: Mapping[str, tuple[str, str]]
) -> dict[str, list[Intention]]:
    by_name: defaultdict[str, list[Intention]] = defaultdict(list)
    for rule in intentions_from(entries, *(name for _, name in requested.values())):
        by_name[rule.source.lower()].append(rule)
    matched: dict[str, list[Intention]] = {}
    total = 0
    for text, (space, name) in requested.items():
        among = [rule for key in {name.lower(), rules.WILDCARD} for rule in by_name[key]]
        total += len(among)
        if len(requested) > 1:
            input_limits.MATCHED.check(total)
        matched[text] = rules.matching(among, by="source", name=name, namespace=space)
    return matched


async def _existing(request: Request, verb: str) -> Intention:
    check_datacenter(request.query, request.config.datacenter)
    checked_uuid(request.rest, "intention")
    found = await _find(request)
    if found is None:
        raise Refused(f"there is no intention {request.rest} to {verb}")
    return found


async def _created(request: Request, rule: Intention) -> int:
    """The creation time of ``rule``, in nanoseconds."""
    for entry in (await request.server.read(ReadIntention(rule.id))).value:
        for source in entry.sources:
            if source.legacy_id == rule.id:
                return int(source.legacy_create_time)
    return 0


def _is_for(rule: Intention, pair: Ends) -> bool:
    """Whether ``rule`` has this source and destination, ignoring case."""
    return _ends_of(rule).folded == pair.folded


async def _find(request: Request) -> Intention | None:
    """The intention whose ID is in the path."""
    question = at(request, ReadIntention(request.rest.lower()))
    mode = request.read_options.mode if request.method == "GET" else "default"
    return next(iter(intentions((await request.server.read(question, mode=mode)).value)), None)


async def _write(request: Request, command: AnyCommand) -> object:
    return await request.write(command)
