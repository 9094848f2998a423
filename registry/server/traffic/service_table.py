"""The series of all services, for the UI's list and its charts. Pure, and bounded."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from lictor.connect.intentions.match import WILDCARD
from lictor.connect.traffic.service_figures import (
    ServiceFigures,
    ServiceTraffic,
    TrafficFigures,
    TrafficHistory,
    TrafficSeries,
)
from lictor.registry.limits.budget import metered, ordered, spend
from lictor.registry.limits.shared_table import SharedTable
from lictor.registry.limits.shares import Owner
from lictor.registry.state.store import State

from .permitted_calls import CHAIN_KINDS
from .protocol_table import Key, open_by_service
from .service_samples import ServiceKey
from .table import WINDOW, SeriesKey
from .time_series import (
    KEPT_STEPS,
    STEP,
    Period,
    Sample,
    TimeSeries,
    added,
    complete_steps,
    last_minute,
    over_time,
    step_of,
)

MAX_SERIES: Final = 10_000
"""A series is in the share of the service that reported it first."""

MAX_CHARTED_SUBSETS: Final = 16
"""Of one service. As many of the services that it forwards to are charted."""

MAX_AGE: Final = 15.0
"""Seconds for which a series has the figures of its last report, which makes a read cheap."""


def is_known(state: State, service: str) -> bool:
    """Whether ``service`` has an instance, a proxy, or a config entry of its own."""
    name, instances = service.lower(), state.services
    if instances.count("name", name) or instances.count("connect", name):
        return True
    if name != WILDCARD and name in state.intentions.rows:
        return True
    kinds = ("service-defaults", *CHAIN_KINDS)
    return any((kind, name) in state.config_entries.rows for kind in kinds)


class Reading(NamedTuple):
    """A copy of the table, or of one service's part of it, which a thread can summarize."""

    series: Mapping[ServiceKey, TimeSeries]
    since: float
    now: float
    truncated: bool


class ServiceTable:
    """The series of a leader whose term began at ``since``, for the services that exist."""

    def __init__(self, exists: Callable[[str], bool], *, since: float) -> None:
        self._exists = exists
        self._since = self._truncated_until = since
        self._table: SharedTable[ServiceKey, TimeSeries] = SharedTable(MAX_SERIES)

    def add(self, samples: Mapping[ServiceKey, Sample], owner: Owner, period: Period) -> None:
        """Add the samples of one report. A series outlives its service while calls go on."""
        for key, sample in samples.items():
            if key not in self._table.rows and not self._exists(key.service):
                continue
            series = added(self._table.rows.get(key), sample, period)
            figures = last_minute(series, key.subset, key.datacenter, now=period.ended)
            if self._table.put(key, replace(series, figures=figures), owner):
                self._truncated_until = period.ended + WINDOW

    def has_requests(self, service: str, now: float) -> bool:
        """Whether HTTP requests to ``service`` were counted within the window."""
        series = self._table.rows.get(ServiceKey(service, "inbound"))
        return series is not None and now < series.http_until

    def expire(self, *, now: float) -> None:
        """Forget the series that have ended. A service that is gone has a minute to come back."""
        for key, series in list(self._table.rows.items()):
            idle = now - series.updated
            if idle >= KEPT_STEPS * STEP or (idle >= WINDOW and not self._exists(key.service)):
                self._table.remove(key)

    def read(self, service: str, *, now: float) -> Reading:
        """A copy of the series of ``service``, or of all."""
        rows = self._table.rows
        found = {it: rows[it] for it in rows if it.service == service} if service else dict(rows)
        return Reading(found, self._since, now, now < self._truncated_until)


def summarize_services(
    reading: Reading, opened: Mapping[SeriesKey, int], admitted: Mapping[Key, int]
) -> ServiceTraffic:
    """The last minute of each service; ``opened`` is what is open at each end of an edge."""
    spend(2 * len(reading.series))
    open_to: Counter[str] = Counter()
    for (_, destination, _, direction), count in metered(opened.items()):
        if direction == "inbound":
            open_to[destination] += count
    open_to |= open_by_service(admitted)  # Envoy lists only what it has opened itself
    services = []
    for name, keys in groupby(metered(ordered(reading.series)), attrgetter("service")):
        totals: dict[str, TrafficFigures] = {}
        subsets, forwarded = [], []
        for key in keys:
            series = reading.series[key]
            found = series.figures
            if reading.now >= series.updated + MAX_AGE:
                found = last_minute(series, key.subset, key.datacenter, now=reading.now)
            if found and key.part == "subset":
                subsets.append(found)
            elif found and key.part == "forwarded":
                forwarded.append(replace(found, service=key.target))
            elif found:
                totals[key.part] = found
        if totals or subsets or forwarded:
            services.append(
                ServiceFigures(
                    service=name,
                    inbound=totals.get("inbound"),
                    outbound=totals.get("outbound"),
                    subsets=tuple(subsets),
                    forwarded=tuple(forwarded),
                    open=open_to.get(name, 0),
                )
            )
    window = min(WINDOW, round(reading.now - reading.since, 0))
    return ServiceTraffic(window=window, truncated=reading.truncated, services=tuple(services))


def history_of(reading: Reading, service: str, *, wall: float) -> TrafficHistory:
    """The series of ``service`` in ``reading``, which was taken at the Unix time ``wall``."""
    steps, series = complete_steps(since=reading.since, now=reading.now), reading.series

    def chart(key: ServiceKey) -> TrafficSeries | None:
        spend(len(steps))
        if key not in series:
            return None
        return replace(
            over_time(series[key], key.subset, key.datacenter, steps), service=key.target
        )

    def newest_first(part: str) -> list[ServiceKey]:
        return ordered(
            (key for key in metered(series) if key[:2] == (service, part)),
            key=lambda key: -min(step_of(series[key].updated), steps.stop - 1),
        )

    def charts(keys: list[ServiceKey]) -> tuple[TrafficSeries, ...]:
        oldest_first = sorted(keys[:MAX_CHARTED_SUBSETS], key=lambda key: (series[key].began, key))
        return tuple(filter(None, map(chart, oldest_first)))

    subsets, forwarded = newest_first("subset"), newest_first("forwarded")
    return TrafficHistory(
        end=round(wall - reading.now + steps.stop * STEP, 1),
        step=STEP,
        steps=len(steps),
        truncated=reading.truncated or max(len(subsets), len(forwarded)) > MAX_CHARTED_SUBSETS,
        inbound=chart(ServiceKey(service, "inbound")),
        outbound=chart(ServiceKey(service, "outbound")),
        subsets=charts(subsets),
        forwarded=charts(forwarded),
    )
