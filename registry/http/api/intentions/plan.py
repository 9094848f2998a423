"""``/v1/lictor/intentions/plan``: a dry run of draft intentions against observed flows."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import INTENTIONS
from lictor.connect.intentions.match import WILDCARD
from lictor.connect.intentions.plan import (
    Plan,
    changes,
    declared_changes,
    merge_flows,
    sort_changes,
)
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.compat import json_decode
from lictor.registry.config_entries.bodies import IntentionsBody
from lictor.registry.config_entries.validation import kind_of, read_intentions
from lictor.registry.doctor.containers import AllowLabels
from lictor.registry.errors import InvalidRequest
from lictor.registry.http.api.mesh.config import as_entry, decoding_entries
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import FILTERED
from lictor.registry.http.routing.route_options import VALIDATES_OPTIONS
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits import input_limits
from lictor.registry.limits.budget import metered
from lictor.registry.model.questions.mesh import ListIntentions
from lictor.registry.model.records import ServiceIntentions
from lictor.registry.queries.answer import Answer

from .responses import intentions
from .usage import SINCE, Usage, read_usage, since_of

MAX_DRAFT: Final = input_limits.DRAFT_ENTRIES.maximum
MAX_UNKNOWN: Final = 100
CONSUL_SERVICE: Final = "consul"

route = RouteTable(
    "lictor",
    {
        "since": ("duration", SINCE),
        "delete": ("string", "A destination whose entry the draft deletes; may be repeated."),
    },
)


@route(
    "POST",
    "/v1/lictor/intentions/plan",
    acl="intentions:read",
    local_acl=True,
    reads=VALIDATES_OPTIONS,
    namespaced=False,
    since="lictor",
    read_only=True,
    query=("since", "delete"),
    body=list[IntentionsBody],
)
async def plan_intentions(request: Request) -> Reply[Plan]:
    """Dry run: list the flows and declared calls that the given entries would deny or allow."""
    check_datacenter(request.query, request.config.datacenter)
    answer = await request.server.read(ListIntentions(), mode=request.read_options.mode)
    drafted = await request.offload(_drafted, request)
    for entry in drafted.values():
        request.require("intentions", entry.name, "read")
    plan = await plan_of(request, answer, drafted, since=since_of(request))
    is_partial = WILDCARD in drafted and not request.authorizer.allows_all("intentions", "", "read")
    return Reply.of(plan, headers=FILTERED if is_partial else {})


async def plan_of(
    request: Request, stored: Answer, drafted: Mapping[str, ServiceIntentions], *, since: int
) -> Plan:
    """The plan of ``drafted``, by destination in lower case, against all ``stored`` intentions."""
    usage, default = await read_usage(request, since), await request.context.default_allow()
    acl = request.authorizer
    return await request.offload(
        lambda: _plan(usage, stored.value, drafted, acl, index=stored.index, default=default)
    )


def no_intentions(destination: str) -> ServiceIntentions:
    """The draft that deletes the entry of ``destination``."""
    return ServiceIntentions(name=destination, sources=(), create_index=0, modify_index=0)


def _plan(
    usage: Usage,
    current: list[ServiceIntentions],
    drafted: Mapping[str, ServiceIntentions],
    acl: Authorizer,
    *,
    index: int,
    default: bool,
) -> Plan:
    """What changes if ``drafted`` replaces ``current``."""

    def is_drafted(destination: str) -> bool:
        return WILDCARD in drafted or destination.lower() in drafted

    labels = AllowLabels(usage.instances)  # no intention opens or breaks a call that they deny
    flows = merge_flows(
        flow
        for flow in usage.expected_flows()
        if is_drafted(flow.destination) and not labels.excludes(*flow.pair)
    )
    declared = [each for each in usage.declared() if any(map(is_drafted, each.targets))]
    # entries for other destinations are irrelevant
    concerned = {flow.destination.lower() for flow in flows} | {WILDCARD}
    concerned |= {name.lower() for each in declared for name in each.targets}
    before = [entry for entry in current if entry.name.lower() in concerned]
    after = [entry for entry in before if not (_is_here(entry) and entry.name.lower() in drafted)]
    after += [entry for name, entry in drafted.items() if name in concerned]
    old, new, opened = intentions(before), intentions(after), usage.open_connections()
    seen = sort_changes(changes(flows, before=old, after=new, default_allow=default))
    needed = declared_changes(metered(declared), before=old, after=new, default_allow=default)
    replaced = [entry for entry in current if _is_here(entry) and entry.name.lower() in drafted]
    return Plan(
        index=index,
        judged=len(flows),
        changes=tuple(replace(it, open=opened.get((it.source, it.destination), 0)) for it in seen),
        declared=tuple(
            change
            for change in needed
            if acl.allows("intentions", change.destination, "read")
            and not labels.refusal(change.source, change.destination).is_total
        ),
        unseen=tuple(usage.unseen),
        unknown_added=_unknown(usage, acl, drafted.values(), replaced),
        unknown_removed=_unknown(usage, acl, replaced, drafted.values()),
    )


def _unknown(
    usage: Usage,
    acl: Authorizer,
    entries: Iterable[ServiceIntentions],
    others: Iterable[ServiceIntentions],
) -> tuple[str, ...]:
    """The names that no service has, in the intentions that are in ``entries`` but not ``others``.

    There are none while no service is registered, as when the intentions are written first.
    """
    has_services = any(instance.service.name != CONSUL_SERVICE for instance in usage.instances)
    if not has_services or not acl.allows_all("node", "", "read"):
        return ()
    known = usage.service_names()
    destinations = {name.lower() for name in known}
    kept = {
        (entry.name.lower(), source.name): source
        for entry in others
        for source in metered(entry.sources)
    }
    names: set[str] = set()
    for entry in entries:
        for source in metered(entry.sources):
            other = kept.get((entry.name.lower(), source.name))
            if other and (other.action, other.permissions) == (source.action, source.permissions):
                continue
            if source.name not in known:
                names.add(source.name)
            if entry.name.lower() not in destinations:
                names.add(entry.name)
    readable = (name for name in names - {WILDCARD} if acl.allows("service", name, "read"))
    return tuple(sorted(readable)[:MAX_UNKNOWN])


def _drafted(request: Request) -> dict[str, ServiceIntentions]:
    """The body's entries as if written in order, keyed by destination in lower case.

    A destination in ``?delete`` has an entry without sources.

    Raises:
        StatusError: 400, they cannot be decoded.
        Refused: they are invalid.
    """
    found = {name.lower(): no_intentions(name) for name in request.query.all("delete")}
    with decoding_entries():
        body = json_decode.decode_any(request.body)
        documents: list[Any] = body if isinstance(body, list) else [body]
        if len(documents) > MAX_DRAFT:
            raise InvalidRequest(f"{len(documents)} entries in one draft, the limit is {MAX_DRAFT}")
        for document in documents:
            kind, rest = kind_of(as_entry(document))
            if kind != INTENTIONS:
                raise InvalidRequest(f"only {INTENTIONS} entries can be planned, not {kind}")
            entry = read_intentions(rest)
            found[entry.name.lower()] = entry
    return found


def _is_here(entry: ServiceIntentions) -> bool:
    """Whether a draft entry with the same name would replace ``entry``."""
    return not entry.namespace
