"""``/v1/lictor/traffic/services``, ``/paths`` and ``/history``: whether services work."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from itertools import zip_longest
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.traffic_entries import ServiceSplitter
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
async def read_traffic_history(request: Request) -> Reply[TrafficHistory]:
    """Read a service's traffic of the last 15 minutes, and the changes of its configuration."""
    check_datacenter(request.query, request.config.datacenter)
    service = request.required("the path must end in a service name")
    found: TrafficHistory = await request.server.operate(ReadTrafficHistory(service))
    if not (await request.server.read(ReadHistoryStatus())).value.enabled:
        return Reply.of(found)
    changes: list[ConfigChange] = []
    for kind, name in (*((kind, service) for kind in KINDS), *GLOBAL_ENTRIES):
        try:
            answer = await request.server.read(ListRevisions(kind, name, MAX_REVISIONS))
        except PermissionDenied:
            continue  # intentions have a permission of their own
        changes += _changes(kind, name, answer.value, since=found.end - CHANGES_SECONDS)
    return Reply.of(replace(found, changes=tuple(sorted(changes, key=attrgetter("time")))))


def _changes(
    kind: str, name: str, revisions: Sequence[Revision], *, since: float
) -> Iterator[ConfigChange]:
    """Without the writes of only ``Meta``, which a running rollout repeats."""
    for revision, before in zip_longest(revisions, revisions[1:]):
        if not revision.time or (time := datetime.fromisoformat(revision.time).timestamp()) < since:
            return
        new, old = revision.entry, before.entry if before else None
        if new is None or old is None or _settings(new) != _settings(old):
            weights = _weights(new) if isinstance(new, ServiceSplitter) else None
            yield ConfigChange(
                time=time, kind=kind, name=name, action=revision.action, weights=weights
            )


def _settings(entry: AnyConfigEntry) -> AnyConfigEntry:
    return replace(entry, meta=None, modify_index=0)


def _weights(splitter: ServiceSplitter) -> dict[str, float]:
    weights: dict[str, float] = {}
    for split in splitter.splits or ():
        name = split.service_subset or split.service or splitter.name
        weights[name] = weights.get(name, 0) + split.weight
    return weights
