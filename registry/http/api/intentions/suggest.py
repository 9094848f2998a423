"""``/v1/lictor/intentions/suggest``: intentions that allow only the seen and declared calls.

Invariant
    The entries allow nothing that is denied today. A service can report and declare what it likes,
    so a call only ever gets a copy of the wildcard rule, or of the default, that allows it already.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import IngressGateway
from lictor.connect.intentions import stopped_services
from lictor.connect.intentions.flows import Pair
from lictor.connect.intentions.match import DEFAULT_NS, WILDCARD, precedence
from lictor.connect.intentions.plan import Rules
from lictor.connect.records import DOCKER_MESH_SERVICE
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.acl.permissions import is_allowed
from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.config_entries.intentions import CONSUL
from lictor.registry.doctor.calls import Call
from lictor.registry.doctor.cluster import first_names
from lictor.registry.doctor.containers import containers_in
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import VALIDATES_OPTIONS
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits.budget import metered, ordered
from lictor.registry.model.questions.mesh import ListIntentions
from lictor.registry.model.records import Record, ServiceIntentions, SourceIntention

from .responses import intentions
from .suggested_labels import SuggestedLabel, suggest_labels
from .usage import SINCE, Usage, read_usage

ALLOW: Final = "allow"
NO_CALLS: Final = "no call was seen or declared"

route = RouteTable(
    "lictor",
    {
        "since": ("duration", SINCE),
        "force": ("flag", "Deny all other calls even if there are ``Risks``."),
        "labels": ("flag", "Suggest labels ``lictor.allow`` for containers, and no entries."),
    },
)


class Suggestion(Record, frozen=True, kw_only=True):
    """Intentions for least privilege."""

    entries: tuple[ServiceIntentions, ...]
    """The whole entry of each service that is called, and that of ``*``."""
    notes: tuple[str, ...]
    """What to review: how far back the flows go, and calls that were left out or never seen."""
    risks: tuple[str, ...]
    """Why a deny of all other calls could break some. Without ``?force``, it is then left out."""
    labels: tuple[SuggestedLabel, ...] = ()
    """With ``?labels``: one for each service of containers. A label denies all other calls, so
    there are none if there are ``Risks``, unless ``?force`` is given.
    """


@route(
    "GET",
    "/v1/lictor/intentions/suggest",
    acl="intentions:read",
    local_acl=True,
    reads=VALIDATES_OPTIONS,
    namespaced=False,
    since="lictor",
    query=("since", "force", "labels"),
)
async def suggest_intentions(request: Request) -> Reply[Suggestion]:
    """Suggest entries that allow the calls that were seen or declared, and deny the others."""
    check_datacenter(request.query, request.config.datacenter)
    request.require("intentions", WILDCARD, "read")  # its entry can deny any call
    current = await request.server.read(ListIntentions(), mode=request.read_options.mode)
    found = await request.offload(
        _suggest_labels if "labels" in request.query else _suggest_entries,
        await read_usage(request),
        current.value,
        request.authorizer,
        default_allow=await request.context.default_allow(),
        force="force" in request.query,
    )
    return Reply.of(found)


def _suggest_entries(
    usage: Usage,
    current: Sequence[ServiceIntentions],
    acl: Authorizer,
    *,
    default_allow: bool,
    force: bool,
) -> Suggestion:
    seen, possible = _pairs(usage)
    draft = _Draft(current, default_allow=default_allow)
    for pair in _readable(seen | possible, acl):
        draft.allow(*pair, is_seen=pair in seen)
    risks = [*usage.unseen, *draft.risks]
    if not (seen or possible):
        risks.append(NO_CALLS)
    draft.close(denies=force or not risks)
    notes = _notes(usage, seen, draft.notes, acl)
    return Suggestion(entries=tuple(draft.entries()), notes=notes, risks=tuple(risks))


def _suggest_labels(
    usage: Usage,
    current: Sequence[ServiceIntentions],
    acl: Authorizer,
    *,
    default_allow: bool,
    force: bool,
) -> Suggestion:
    seen, possible = _pairs(usage)
    rules = Rules(intentions(current))
    calls = [
        pair
        for pair in _readable(seen | possible, acl)
        if rules.decide(*pair, default_allow=default_allow).access.allows_any
    ]
    labels, omissions = suggest_labels(usage.instances, calls)
    risks = [*usage.unseen, *omissions]
    if not (seen or possible):
        risks.append(NO_CALLS)
    remarks = ["flows have no ports, so a new caller is listed for all ports"]
    if not labels:
        remarks = ["no container is in the mesh"]
    services = {label.service for label in labels}
    remarks += (_unseen(*pair) for pair in calls if pair not in seen and pair[1] in services)
    return Suggestion(
        entries=(),
        notes=_notes(usage, seen, remarks, acl),
        risks=tuple(risks),
        labels=tuple(labels) if force or not risks else (),
    )


def _readable(pairs: set[Pair], acl: Authorizer) -> Iterator[Pair]:
    """The calls between named services whose intentions the token may read, ascending."""
    for pair in ordered(pairs):
        is_named = all(name and WILDCARD not in name for name in pair)
        if is_named and is_allowed(acl, "intentions", pair[1], "read"):
            yield pair


def _unseen(source: str, destination: str) -> str:
    return f"{source} => {destination} was not seen, but an upstream or a route leads there"


def _notes(
    usage: Usage, seen: set[Pair], remarks: Sequence[str], acl: Authorizer
) -> tuple[str, ...]:
    """The notes of every suggestion, around the ``remarks`` on this one."""
    period = "no flows are recorded for this period"
    if starts := [max(flow.first_seen, usage.since) for flow in usage.flows()]:
        period = f"the flows go back to {rfc3339(min(starts))}"
    notes = [f"{period}; earlier calls are included only if they are declared", *remarks]
    notes += (
        f"{name} keeps only the targets that were seen" for name in sorted({*_open_ended(usage)})
    )
    return (*notes, *_silent_callers(usage, seen, acl))


def _silent_callers(usage: Usage, seen: set[Pair], acl: Authorizer) -> Iterator[str]:
    """A note on each service that may make calls, but has none in ``seen``."""
    callers = {source for source, _ in metered(seen)}
    containers: dict[str, set[str]] = defaultdict(set)
    for container in containers_in(usage.instances):
        containers[container.service].add(container.name)
    stopped: set[str] = set()
    for instance in metered(usage.instances):
        if instance.service.name == DOCKER_MESH_SERVICE:
            names, is_cut = stopped_services.from_meta(instance.service.meta or {})
            stopped.update(name for name in metered(names) if acl.allows("service", name, "read"))
            if is_cut:
                yield f"{instance.node.name} has too many stopped containers to name them all"
    earlier = {flow.source for flow in metered(usage.recorded) if flow.allowed}
    for service in ordered((containers.keys() | (stopped - earlier)) - callers):
        which = first_names(list(containers.get(service, ()))) or "a stopped container"
        yield (
            f"no allowed call from {service} ({which}) was seen; "
            "if it makes calls, as at its start, add them"
        )
    for service in sorted(earlier - callers - containers.keys()):
        yield f"{service} made calls only before this period; if it runs again, add them"
    if containers:
        yield "a removed container or ended pod is known only by its flows; check your jobs"


def _open_ended(usage: Usage) -> Iterator[str]:
    """The declarations that name no service."""
    for entry in metered(usage.entries):
        if isinstance(entry, IngressGateway) and WILDCARD in entry.linked_services():
            yield f"the * of the gateway {entry.name}"
    for proxy in (it.service.proxy for it in metered(usage.instances)):
        if any(it.destination_type == "prepared_query" for it in proxy.upstreams):
            yield f"a prepared query of {proxy.destination_service_name}"


def _pairs(usage: Usage) -> tuple[set[Pair], set[Pair]]:
    """The calls that were seen, and those that the configuration can lead to."""
    seen = {flow.pair for flow in usage.flows() if flow.allowed}
    declared = usage.declared()
    possible = {(it.source, name) for it in metered(declared) for name in it.targets}
    redirected = {(it.source, it.name) for it in declared} - possible
    registered = {it.service.name for it in usage.instances}
    registered |= {it.service for it in containers_in(usage.instances)}
    seen |= {  # the figures are newer than the flows, but have a destination's declared name
        (it.source, it.destination)
        for it in metered(usage.edges)
        if it.destination in registered and (it.open or it.success_rate)
    } - redirected
    # a transparent proxy declares nothing, but follows routes and fails over too
    implied = usage.resolve(Call(*pair, usage.datacenter) for pair in ordered(seen - possible))
    return seen, possible | {(it.source, name) for it in implied for name in it.targets}


class _Draft:
    """The current entries, and the sources that the suggested ones have."""

    def __init__(self, current: Sequence[ServiceIntentions], *, default_allow: bool) -> None:
        self._rules = Rules(intentions(current))
        self._default_allow = default_allow
        self._entries = {it.name.lower(): it for it in current if it.ns == DEFAULT_NS}
        self._sources: dict[str, dict[tuple[str, str], SourceIntention]] = {}
        self.risks: list[str] = []
        self.notes = [
            f"{source.name} => {entry.name} stays allowed; delete it if it is too wide"
            for entry in self._entries.values()
            for source in metered(entry.sources)
            if source.action == ALLOW and (source.name, entry.name).count(WILDCARD) == 1
        ]

    def allow(self, source: str, destination: str, *, is_seen: bool) -> None:
        """Let a call keep exactly the access that it has."""
        pair = f"{source} => {destination}"
        verdict = self._rules.decide(source, destination, default_allow=self._default_allow)
        rule, sources = verdict.rule, self._sources_of(destination)
        if rule and rule.permissions:
            return
        if not verdict.access.allows_rest:
            self.notes.append(f"{pair} is left out, because it is denied: {verdict.reason}")
            return
        if not is_seen:
            self.notes.append(_unseen(source, destination))
        required = verdict.access.jwt
        jwt = required[0] if required else None
        entry = self._entries.setdefault(destination.lower(), replace(_empty(destination), jwt=jwt))
        new = _source(source, destination, ALLOW)
        if entry.jwt != jwt or len(required) > 1:
            self.risks.append(f"{pair} cannot be added: the entry has another JWT requirement")
        elif (other := sources.setdefault((DEFAULT_NS, source.lower()), new).name) != source:
            self.risks.append(f"{pair} cannot be added: it differs only in case from {other}")

    def close(self, *, denies: bool) -> None:
        """Include the entry of ``*``. With ``denies``, it denies whatever has no intention."""
        sources = self._sources_of(WILDCARD)
        verdict = self._rules.decide(WILDCARD, WILDCARD, default_allow=self._default_allow)
        if denies and verdict.access.allows_rest:
            self._entries.setdefault(WILDCARD, _empty(WILDCARD))
            sources[DEFAULT_NS, WILDCARD] = _source(WILDCARD, WILDCARD, "deny")

    def entries(self) -> Iterator[ServiceIntentions]:
        """The suggested entries. That of ``*`` is the last, so they can be written in order."""
        for name in sorted(self._sources, key=lambda name: (name == WILDCARD, name)):
            if sources := self._sources[name].values():
                undated = (
                    replace(it, legacy_create_time=0, legacy_update_time=0) for it in sources
                )
                yield replace(self._entries[name], sources=tuple(metered(undated)))

    def _sources_of(self, destination: str) -> dict[tuple[str, str], SourceIntention]:
        if (name := destination.lower()) not in self._sources:
            sources = self._entries.get(name, _empty(name)).sources
            self._sources[name] = {(it.ns, it.name.lower()): it for it in sources}
        return self._sources[name]


def _empty(name: str) -> ServiceIntentions:
    return ServiceIntentions(name=name, sources=(), create_index=0, modify_index=0)


def _source(name: str, destination: str, action: str) -> SourceIntention:
    rank = precedence(name, destination)
    return SourceIntention(name=name, action=action, precedence=rank, type=CONSUL)
