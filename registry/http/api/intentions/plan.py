"""``/v1/lictor/intentions/plan``: a dry run of draft intentions against observed flows."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from lictor.connect.discovery.config_entries import INTENTIONS
from lictor.connect.intentions.flows import Flow
from lictor.connect.intentions.match import WILDCARD
from lictor.connect.intentions.plan import Change, changes, merge_flows, sort_changes
from lictor.registry.compat import durations, json_decode
from lictor.registry.config_entries.bodies import IntentionsBody
from lictor.registry.config_entries.validation import kind_of, read_intentions
from lictor.registry.errors import InvalidRequest
from lictor.registry.http.api.mesh.config import as_entry, decoding_entries
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import FILTERED
from lictor.registry.http.routing.route_options import VALIDATES_OPTIONS
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits import input_limits
from lictor.registry.model.questions.mesh import ListFlows, ListIntentions
from lictor.registry.model.records import Record, ServiceIntentions

from .responses import intentions

MAX_DRAFT: Final = input_limits.DRAFT_ENTRIES.maximum

route = RouteTable(
    "lictor",
    {
        "since": ("duration", "Only flows seen within this duration."),
        "delete": ("string", "A destination whose entry the draft deletes; may be repeated."),
    },
)


class Plan(Record, frozen=True, kw_only=True):
    """The result of a dry run."""

    index: int
    """The index at which the current intentions were read."""
    judged: int
    """The number of flows that the draft concerns."""
    changes: tuple[Change, ...]
    """The flows whose verdict would change, most severe first."""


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
    """Dry run: list the observed flows that the given entries would deny or allow."""
    check_datacenter(request.query, request.config.datacenter)
    mode = request.read_options.mode
    answer = await request.server.read(ListIntentions(), mode=mode)
    current: list[ServiceIntentions] = answer.value
    drafted = await request.offload(_drafted, request)
    for entry in drafted.values():
        request.require("intentions", entry.name, "read")
    recorded = (await request.server.read(ListFlows(), mode=mode)).value
    flows = await request.offload(_concerned, recorded, drafted, since=_since(request))
    found = await request.offload(
        _changes, flows, current, drafted, default_allow=request.config.default_allow
    )
    is_partial = WILDCARD in drafted and not request.authorizer.allows_all("intentions", "", "read")
    plan = Plan(index=answer.index, judged=len(flows), changes=tuple(found))
    return Reply.of(plan, headers=FILTERED if is_partial else {})


def _changes(
    flows: list[Flow],
    current: list[ServiceIntentions],
    drafted: Mapping[str, ServiceIntentions],
    *,
    default_allow: bool,
) -> list[Change]:
    """The changes to ``flows`` if ``drafted`` replaces ``current``, most severe first."""
    # entries for other destinations are irrelevant
    concerned = {flow.destination.lower() for flow in flows} | {WILDCARD}
    before = [entry for entry in current if entry.name.lower() in concerned]
    after = [entry for entry in before if not (_is_here(entry) and entry.name.lower() in drafted)]
    after += [entry for name, entry in drafted.items() if name in concerned]
    return sort_changes(
        changes(
            flows, before=intentions(before), after=intentions(after), default_allow=default_allow
        )
    )


def _drafted(request: Request) -> dict[str, ServiceIntentions]:
    """The body's entries as if written in order, keyed by destination in lower case.

    A destination in ``?delete`` has an entry without sources.

    Raises:
        StatusError: 400, they cannot be decoded.
        Refused: they are invalid.
    """
    found = {
        name.lower(): ServiceIntentions(name=name, sources=(), create_index=0, modify_index=0)
        for name in request.query.all("delete")
    }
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


def _since(request: Request) -> int:
    """The start of ``?since``, in seconds since the Unix epoch; 0 for all flows."""
    text = request.query.get("since")
    if not text:
        return 0
    input_limits.NAME.check(len(text), "since")
    try:
        age = durations.parse(text)
    except durations.InvalidDuration as error:
        raise bad_request(f"Invalid since: {error}") from error
    return int(request.context.runtime.clock.wall() - age)


def _concerned(
    flows: list[Flow], drafted: Mapping[str, ServiceIntentions], *, since: int
) -> list[Flow]:
    """The flows that the draft concerns."""
    return merge_flows(
        flow
        for flow in flows
        if flow.last_seen >= since and (WILDCARD in drafted or flow.destination.lower() in drafted)
    )


def _is_here(entry: ServiceIntentions) -> bool:
    """Whether a draft entry with the same name would replace ``entry``."""
    return not entry.namespace
