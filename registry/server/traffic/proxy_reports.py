"""The proxies' reports, kept in the leader's memory and never in the Raft log.

A new leader starts empty. It knows every proxy again after one round of reports.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, TypeAlias

from msgspec.structs import replace

from lictor.connect.traffic.breakdown import Dimension
from lictor.connect.traffic.paths import PathTraffic
from lictor.connect.traffic.protocols import HTTP_VERSIONS, ProtocolStatus
from lictor.connect.traffic.service_figures import ServiceTraffic, TrafficHistory
from lictor.connect.traffic.telemetry import (
    MAX_NAME,
    MAX_PROBLEM_LENGTH,
    MAX_PROBLEMS,
    PROXY_TTL,
    Edge,
    ProxyReport,
    ProxyStatus,
    report_error,
)
from lictor.registry.errors import InvalidRequest, Overloaded
from lictor.registry.limits.shared_table import SharedGauges
from lictor.registry.limits.shares import Owner, Shares
from lictor.registry.limits.workers import Workers
from lictor.registry.model.operator.mesh import (
    ListProxies,
    Proxies,
    ReadTraffic,
    ReadTrafficRows,
    Traffic,
    TrafficRows,
)
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Clock

from .breakdown import BreakdownTable, summarize_rows
from .delivered_edges import delivered_edges
from .paths import PathTable, summarize_paths
from .permitted_calls import PermittedCalls
from .protocol_table import ProtocolTable, declared_in, summarize_protocols
from .service_samples import Sampler
from .service_table import ServiceTable, history_of, is_known, summarize_services
from .silent_callers import SilentCallers, short_of_reports
from .table import (
    MAX_GAUGES,
    SLOT,
    WINDOW,
    SeriesKey,
    TrafficWindow,
    admitted_calls,
    series_key,
    summarize,
)
from .time_series import period_of

MAX_PROXIES: Final = 10_000

REFRESH_INTERVAL: Final = 2.0
"""Seconds for which a summary of the traffic is reused."""

ProxyKey: TypeAlias = tuple[str, str, str]
"""Node, proxy ID and service. Only the service is authorized, so it must be part of the key."""


class ProxyReports:
    """Stores reports, and answers with the running proxies and their traffic."""

    def __init__(self, clock: Clock, workers: Workers, state: Callable[[], State]) -> None:
        self._state = state
        self._clock = clock
        self._workers = workers
        self._summarizing = asyncio.Lock()
        self._summarizing_services = asyncio.Lock()
        self._index = 0
        self._clear()

    def _exists(self, service: str) -> bool:
        return is_known(self._state(), service)

    def _has_requests(self, service: str) -> bool:
        """Whether its figures are those of requests. Only Envoy counts them for HTTP/2."""
        version = HTTP_VERSIONS.get(declared_in(self._state(), service))
        return version == 1 or (
            version == 2 and self._services.has_requests(service, self._clock.now())
        )

    def _clear(self) -> None:
        self._window = TrafficWindow()
        self._proxies: dict[ProxyKey, tuple[ProxyStatus, float, str]] = {}
        """Each with its expiry and its ``trust``."""
        self._shares: Shares[ProxyKey] = Shares(MAX_PROXIES)
        self._edges: tuple[Edge, ...] = ()
        self._observed = ProtocolTable()
        self._protocols: tuple[ProtocolStatus, ...] = ()
        self._entries_index = 0
        """That of the config entries with which ``_protocols`` were compared."""
        self._edges_index = self._proxies_index = self._next_index()
        self._next_summary = self._next_expiry = 0.0
        self._open: SharedGauges[SeriesKey] = SharedGauges(MAX_GAUGES)
        self._breakdown = BreakdownTable(f"{self._index:x}")
        self._paths = PathTable()
        self._silent = SilentCallers(MAX_PROXIES)
        self._all_rows: dict[Dimension, tuple[float, TrafficRows]] = {}
        """Each with the time until which it is reused."""
        self._sampler = Sampler(
            self._window.series, self._breakdown.has_counting_proxy, self._has_requests
        )
        self._services = ServiceTable(self._exists, since=self._clock.now())
        self._all_services: tuple[float, ServiceTraffic] | None = None

    def lead(self) -> None:
        """Start empty, with indexes above those of the previous leader."""
        self._clear()

    async def step_down(self) -> None:
        """Free the reports."""
        self._clear()

    def running(self, request: ListProxies) -> Proxies:
        """The running proxies; none are listed if the caller's index is current."""
        self._expire()
        is_new = request.index != self._proxies_index
        found = (self._proxies[key][0] for key in sorted(self._proxies)) if is_new else ()
        return Proxies(self._proxies_index, tuple(found))

    def trust(self) -> list[tuple[ProxyStatus, str]]:
        """The running proxies, each with the ``trust`` of its last report."""
        self._expire()
        return [(status, trust) for status, _, trust in self._proxies.values()]

    def _next_index(self) -> int:
        """Milliseconds of wall time, so that it keeps growing when the leader changes."""
        self._index = max(self._index + 1, int(self._clock.wall() * 1000))
        return self._index

    def add(self, report: ProxyReport, accessor: str, calls: PermittedCalls) -> None:
        """Store an authorized report of the token ``accessor``.

        Raises:
            InvalidRequest: the report is invalid.
            Overloaded: there are too many proxies, and the service has its share.
        """
        self._expire()
        if error := report_error(report):
            raise InvalidRequest(error)
        report = replace(report, edges=delivered_edges(report))
        key, now = (report.node, report.proxy_id, report.service), self._clock.now()
        known, owner = self._proxies.get(key), Owner(accessor, report.service)
        if known is None:
            self._admit(key, owner)
        self._window.add(report.edges, accessor=accessor, seconds=report.seconds, now=now)
        opened: Counter[SeriesKey] = Counter()
        for edge in report.edges:
            opened[series_key(edge)] += edge.open
        if self._open.replace(key, opened, owner):
            self._window.truncated_until = now + WINDOW
        self._breakdown.add(report, key, owner, calls, now)
        self._paths.add(report, owner, now)
        self._observed.add(report.edges, key, owner, calls, now)
        self._silent.add(report, owner, now)
        samples = self._sampler.samples(report, calls)
        self._services.add(samples, owner, period_of(report.seconds, now=now))
        status = _status(report)
        self._proxies[key] = (status, now + PROXY_TTL, report.trust)
        if report.stopped:
            self._remove(key)
        elif known is None or known[0] != status:
            self._proxies_index = self._next_index()

    def _admit(self, key: ProxyKey, owner: Owner) -> None:
        if self._shares.is_full:
            if (displaced := self._shares.displaced_by(owner)) is None:
                raise Overloaded(f"more than {MAX_PROXIES} proxies report")
            self._remove(displaced)
        self._shares.add(key, owner)

    def _remove(self, key: ProxyKey) -> None:
        del self._proxies[key]
        self._shares.remove(key)
        self._open.forget(key)
        self._observed.open.forget(key)
        self._breakdown.open.forget(key)
        self._breakdown.open_by.forget(key)
        self._proxies_index = self._next_index()

    def _expire(self) -> None:
        now = self._clock.now()
        if now < self._next_expiry:
            return
        self._next_expiry = now + SLOT
        self._window.expire(now=now)
        self._observed.expire(now=now)
        self._breakdown.expire(now=now)
        self._paths.expire(now=now)
        self._silent.expire(now=now)
        self._services.expire(now=now)
        self._all_rows.clear()
        self._all_services = None
        for key in [key for key, (_, until, _) in self._proxies.items() if until <= now]:
            self._remove(key)

    async def traffic(self, request: ReadTraffic) -> Traffic:
        """The recent edges; none are listed if the caller's index is current."""
        self._expire()
        async with self._summarizing:
            now = self._clock.now()
            edges, entries_index = self._edges, self._state().config_entries.index
            if is_due := now >= self._next_summary:
                table, opened = dict(self._window.series), dict(self._open.sums)
                edges = await self._workers.run(partial(summarize, table, opened, now=now))
            if is_due or entries_index != self._entries_index:
                protocols = await self._summarize_protocols("")
                self._entries_index = entries_index
                if (edges, protocols) != (self._edges, self._protocols):
                    self._protocols = protocols
                    self._edges, self._edges_index = edges, self._next_index()
            if is_due:
                self._next_summary = self._clock.now() + REFRESH_INTERVAL
        is_new = request.index != self._edges_index
        edges, protocols = (self._edges, self._protocols) if is_new else ((), ())
        if request.service:
            edges = tuple(e for e in edges if request.service in {e.source, e.destination})
            called = {each.destination for each in edges}
            protocols = tuple(each for each in protocols if each.service in called)
        truncated = now < self._window.truncated_until
        return Traffic(self._edges_index, WINDOW, truncated, edges, protocols=protocols)

    async def _summarize_protocols(self, service: str) -> tuple[ProtocolStatus, ...]:
        reading, now = self._observed.read(service), self._clock.now()
        called = {series[1] for series, _ in reading.closed}
        declared = {name: declared_in(self._state(), name) for name in called if self._exists(name)}
        proxies = [each[0] for each in self._proxies.values()]
        summary = partial(summarize_protocols, reading, declared, proxies, now=now)
        return await self._workers.run(summary)

    async def rows(self, request: ReadTrafficRows) -> TrafficRows:
        """The recent traffic by subset or by route. That of one service is never cached."""
        self._expire()
        if request.service:
            return await self._summarize_rows(request)
        async with self._summarizing:
            cache = self._all_rows
            if request.by not in cache or self._clock.now() >= cache[request.by][0]:
                found = await self._summarize_rows(request)
                cache[request.by] = (self._clock.now() + REFRESH_INTERVAL, found)
            return cache[request.by][1]

    async def _summarize_rows(self, request: ReadTrafficRows) -> TrafficRows:
        reading, edges, now = self._breakdown.read(), dict(self._window.series), self._clock.now()
        last = self._silent.read()

        def summary() -> TrafficRows:
            calls = list(admitted_calls(edges, request.service, now=now))
            found = summarize_rows(reading, calls, by=request.by, service=request.service, now=now)
            short = short_of_reports(last, calls, edges, now=now)
            return replace(found, truncated=tuple(sorted({*found.truncated, *short})))

        return await self._workers.run(summary)

    async def paths(self, service: str) -> PathTraffic:
        """The recent requests of ``service`` by method and path."""
        self._expire()
        table, edges, now = self._paths.read(service), list(self._window.series), self._clock.now()
        return await self._workers.run(partial(summarize_paths, service, table, edges, now=now))

    async def services(self, service: str) -> ServiceTraffic:
        """The last minute of ``service``, which is never cached, or of all services."""
        self._expire()
        if service:
            return await self._summarize_services(service)
        async with self._summarizing_services:
            if self._all_services is None or self._clock.now() >= self._all_services[0]:
                found = await self._summarize_services("")
                self._all_services = (self._clock.now() + REFRESH_INTERVAL, found)
            return self._all_services[1]

    async def _summarize_services(self, service: str) -> ServiceTraffic:
        reading = self._services.read(service, now=self._clock.now())
        opened = dict(self._open.sums), dict(self._observed.open.sums)
        found = await self._workers.run(partial(summarize_services, reading, *opened))
        return replace(found, protocols=await self._summarize_protocols(service))

    async def history(self, service: str) -> TrafficHistory:
        """The last 15 minutes of ``service``."""
        self._expire()
        reading, wall = self._services.read(service, now=self._clock.now()), self._clock.wall()
        return await self._workers.run(partial(history_of, reading, service, wall=wall))


def _status(report: ProxyReport) -> ProxyStatus:
    return ProxyStatus(
        node=report.node,
        proxy_id=report.proxy_id,
        service=report.service,
        data_plane=report.data_plane,
        version=report.version,
        unsupported=_shortened(report.unsupported),
        rejected=_shortened(report.rejected),
        certificate_expiry=report.certificate_expiry,
        certificate_postdated_to=report.certificate_postdated_to,
        ejected=_shortened(report.ejected[:MAX_PROBLEMS]),
        unreached=report.unreached
        and tuple(
            replace(
                it,
                address=it.address[:MAX_NAME],
                error=it.error[:MAX_PROBLEM_LENGTH],
                proxy_id=it.proxy_id[:MAX_NAME],
            )
            for it in report.unreached[:MAX_PROBLEMS]
        ),
    )


def _shortened(problems: Iterable[str]) -> tuple[str, ...]:
    texts = [text[:MAX_PROBLEM_LENGTH] for text in problems]
    if len(texts) > MAX_PROBLEMS:
        texts[MAX_PROBLEMS - 1 :] = [f"and {len(texts) - MAX_PROBLEMS + 1} more"]
    return tuple(texts)
