"""``/v1/lictor/traffic/services``, ``/paths`` and ``/history``: whether services work."""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from itertools import zip_longest
from operator import attrgetter
from typing import Final

from msgspec.structs import asdict, replace

from lictor.connect.discovery.release import generated
from lictor.connect.discovery.rollout_history import Entries, Rollout, is_by_rollout, rollouts
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter
from lictor.connect.traffic.paths import PathTraffic
from lictor.connect.traffic.service_figures import ConfigChange, ServiceTraffic, TrafficHistory
from lictor.registry.errors import PermissionDenied
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import FILTERED
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.history import Revision
from lictor.registry.model.operator.mesh import (
    ReadPathTraffic,
    ReadServiceTraffic,
    ReadTrafficHistory,
    VisibleServiceTraffic,
)
from lictor.registry.model.questions.history import ListRevisions, ReadHistoryStatus
from lictor.registry.model.records import AnyConfigEntry

KINDS: Final = (
    "service-defaults",
    "service-intentions",
    "service-resolver",
    "service-router",
    "service-splitter",
)
GLOBAL_ENTRIES: Final = (("proxy-defaults", "global"), ("service-intentions", "*"))
MAX_REVISIONS: Final = 50
"""Of each entry."""
CHANGES_SECONDS: Final = 900.0

route = RouteTable(
    "lictor", {"service": ("string", "Only this service.")}, since="lictor", forward="reads"
)


class AttributedChange(ConfigChange, frozen=True, kw_only=True):
    """A write to a config entry that governs a service's traffic."""

    by_rollout: bool = False
    """Whether it is one of the writes of ``lictor rollout``."""


class ServiceHistory(TrafficHistory, frozen=True, kw_only=True):
    """The traffic of one service over time, and what was done to the service."""

    changes: tuple[AttributedChange, ...] = ()
    """The changes of its configuration in the last 15 minutes, oldest first."""
    rollouts: tuple[Rollout, ...] = ()
    """Its rollouts in that time, oldest first."""
    versions: dict[str, str] | None = None
    """The version of each subset that a rollout made, also if the subset is gone."""


@route("GET", "/v1/lictor/traffic/services", acl="service:read", query=("service",))
async def read_traffic_by_service(request: Request) -> Reply[ServiceTraffic]:
    """Read rate, success and P95 of each service over the last minute."""
    check_datacenter(request.query, request.config.datacenter)
    service = request.query.get("service")
    found: VisibleServiceTraffic = await request.server.operate(ReadServiceTraffic(service))
    hidden = {**FILTERED, "X-Lictor-Hidden": found.hidden} if found.hidden and not service else {}
    return Reply.of(found.traffic, headers=hidden)


@route("GET", "/v1/lictor/traffic/paths/{service}", acl="service:read,intentions:read")
async def read_traffic_by_path(request: Request) -> Reply[PathTraffic]:
    """Read rate, success and latency of a service by method and path, over the last minute."""
    check_datacenter(request.query, request.config.datacenter)
    service = request.required("the path must end in a service name")
    return Reply.of(await request.server.operate(ReadPathTraffic(service)))


@route("GET", "/v1/lictor/traffic/history/{service}", acl="service:read")
async def read_traffic_history(request: Request) -> Reply[ServiceHistory]:
    """Read a service's traffic of the last 15 minutes, and the changes of its configuration."""
    check_datacenter(request.query, request.config.datacenter)
    service = request.required("the path must end in a service name")
    found = ServiceHistory(**asdict(await request.server.operate(ReadTrafficHistory(service))))
    if not (await request.server.read(ReadHistoryStatus())).value.enabled:
        return Reply.of(found)
    since = found.end - CHANGES_SECONDS
    changes: list[AttributedChange] = []
    revisions: dict[str, Sequence[Revision]] = {}
    for kind, name in (*((kind, service) for kind in KINDS), *GLOBAL_ENTRIES):
        try:
            answer = await request.server.read(ListRevisions(kind, name, MAX_REVISIONS))
        except PermissionDenied:
            continue  # intentions have a permission of their own
        changes += _changes(kind, name, answer.value, since=since)
        revisions[kind] = answer.value
    changes.sort(key=attrgetter("time"))
    past = list(_entries(revisions))
    versions = dict(ChainMap(*(generated(it.resolver) for it in past if it.resolver))) or None
    recent = (it for it in rollouts(past) if it.end is None or it.end >= since)
    return Reply.of(
        replace(found, changes=tuple(changes), rollouts=tuple(recent), versions=versions)
    )


def _entries(revisions: Mapping[str, Sequence[Revision]]) -> Iterator[Entries]:
    resolver = splitter = None
    kinds = ("service-resolver", "service-splitter")
    writes = [(kind, each) for kind in kinds for each in revisions.get(kind, ())]
    for kind, each in sorted(writes, key=lambda write: write[1].index):
        if kind == "service-resolver":
            resolver = each.entry if isinstance(each.entry, ServiceResolver) else None
        else:
            splitter = each.entry if isinstance(each.entry, ServiceSplitter) else None
        yield Entries(_time(each), resolver, splitter)


def _time(revision: Revision) -> float:
    """Zero for the value that an entry had when the history began."""
    return datetime.fromisoformat(revision.time).timestamp() if revision.time else 0


def _changes(
    kind: str, name: str, revisions: Sequence[Revision], *, since: float
) -> Iterator[AttributedChange]:
    """Without the writes of only ``Meta``, which a running rollout repeats."""
    for revision, before in zip_longest(revisions, revisions[1:]):
        if not revision.time or (time := _time(revision)) < since:
            return
        new, old = revision.entry, before.entry if before else None
        if new is None or old is None or _settings(new) != _settings(old):
            weights = _weights(new) if isinstance(new, ServiceSplitter) else None
            yield AttributedChange(
                time=time,
                kind=kind,
                name=name,
                action=revision.action,
                weights=weights,
                by_rollout=is_by_rollout(old, new),
            )


def _settings(entry: AnyConfigEntry) -> AnyConfigEntry:
    return replace(entry, meta=None, modify_index=0)


def _weights(splitter: ServiceSplitter) -> dict[str, float]:
    weights: dict[str, float] = {}
    for split in splitter.splits or ():
        name = split.service_subset or split.service or splitter.name
        weights[name] = weights.get(name, 0) + split.weight
    return weights
