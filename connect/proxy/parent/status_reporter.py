"""Reports the proxy's status and traffic to the agent, for the topology and ``lictor doctor``.

The edges are the difference between two readings of the workers' metrics.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import zip_longest
from typing import Final, Literal, NamedTuple, cast

import msgspec
from msgspec.structs import replace

from lictor.connect.proxy import stats
from lictor.connect.proxy.route_counts import RouteCounts, WorkerRoutes
from lictor.connect.proxy.tcp.worker_state import NOT_CONNECTED
from lictor.connect.proxycfg.agent_api import GRACE, NOT_FOUND, Agent, AgentFailure, AgentRefusal
from lictor.connect.traffic.first_bytes import SERVER_FIRST, SILENT
from lictor.connect.traffic.latency import coarse, trimmed
from lictor.connect.traffic.paths import PathCounters
from lictor.connect.traffic.tap import FEED_PATH, TapAssignment, TapReport
from lictor.connect.traffic.tap_forwarder import SEND_TIMEOUT
from lictor.connect.traffic.telemetry import (
    EJECTED_AT,
    MAX_COUNT,
    MAX_EDGES,
    PLAINTEXT,
    REPORT_INTERVAL,
    Direction,
    EdgeCount,
    ProxyReport,
)
from lictor.runtime.interfaces import Clock

PATH: Final = "/v1/lictor/proxies"
UNSUPPORTED_RETRY: Final = 3600.0
"""Seconds until an agent without this route is tried again; it may have been upgraded."""
BODY_REFUSED: Final = frozenset({400, 413})
"""Statuses after which the same counts by route would fail every later report too."""
FLUSH_ATTEMPTS: Final = 5
FLUSH_PAUSE: Final = 1.0

GAUGES: Final = frozenset({stats.OPEN.name, stats.OPEN_REQUESTS.name, stats.OBSERVED_OPEN.name})
HTTP_FIELDS: Final = {
    stats.REQUESTS.name: "requests",
    stats.FAILURES.name: "failures",
    stats.OPEN_REQUESTS.name: "open",
}
MAX_SILENT: Final = 2
"""Silent connections that count in one report, since an unused pool closes all its own at once."""
NOT_A_SERVICE: Final = frozenset({"", stats.OTHER, "unknown"})


class StatusReporter:
    """Sends one report per interval. After a failure the next one covers both periods."""

    def __init__(
        self,
        agent: Agent,
        clock: Clock,
        status: Callable[[], ProxyReport | None],
        metrics: Callable[[], Awaitable[stats.Report]],
        serves_http: Callable[[], bool],
        http_upstreams: Callable[[], Iterable[str]] = tuple,
        routes: WorkerRoutes | None = None,
        on_tapped: Callable[[ProxyReport], None] = lambda _: None,
        paths: PathCounters | None = None,
    ) -> None:
        """``status`` is the report without traffic; ``None`` until the proxy knows its service."""
        self._agent = agent
        self._clock = clock
        self._status = status
        self._metrics = metrics
        self._serves_http = serves_http
        self._http_upstreams = http_upstreams
        self._routes = routes or WorkerRoutes()
        self._paths = paths or PathCounters()
        self._on_tapped = on_tapped
        self._reported = stats.Report()
        self._reported_at = clock.now()
        self._sending = asyncio.Lock()

    async def run(self) -> None:
        """Report until cancelled."""
        pause = 1.0
        while True:
            await self._clock.sleep(pause)
            pause = REPORT_INTERVAL if await self.report() else UNSUPPORTED_RETRY

    async def report(self, *, stopped: bool = False) -> bool:
        """Report now; return whether the agent has the route (Consul's does not)."""
        async with self._sending:  # overlapping reports would both carry the same traffic
            return await self._send(self._status(), stopped=stopped) != "unsupported"

    async def flush(self, status: ProxyReport | None) -> None:
        """Report the remaining traffic of a process that a successor has replaced.

        A failure is retried, since no later report makes up for it.
        """
        for _ in range(FLUSH_ATTEMPTS):
            async with self._sending:
                if await self._send(status, stopped=False) != "unavailable":
                    return
            await self._clock.sleep(FLUSH_PAUSE)

    async def _send(
        self, status: ProxyReport | None, *, stopped: bool
    ) -> Literal["done", "refused", "unavailable", "unsupported"]:
        if status is None:
            return "done"
        metrics, now = await self._metrics(), self._clock.now()
        expiry = (s.value for s in metrics.series if s.metric == stats.CERTIFICATE_EXPIRY.name)
        ejected = (s.labels for s in metrics.series if s.metric == stats.EJECTED.name)
        routes = self._routes.drain()
        report = replace(
            status,
            stopped=stopped,
            certificate_expiry=int(next(expiry, 0)),
            seconds=max(now - self._reported_at, 0.001),
            edges=edges_between(
                self._reported,
                metrics,
                status.service,
                serves_http=self._serves_http(),
                http_upstreams=self._http_upstreams(),
            )[:MAX_EDGES],
            paths=self._paths.drain(),
            routes=routes.rows,
            routes_truncated=routes.is_truncated,
            ejected=tuple(sorted(map(EJECTED_AT.join, ejected))),
        )
        try:
            reply = await self._agent.request(
                "PUT", PATH, {}, body=msgspec.json.encode(report), timeout=GRACE
            )
        except AgentRefusal as refusal:
            is_lost = refusal.status in BODY_REFUSED
            self._routes.restore(RouteCounts(is_truncated=True) if is_lost else routes)
            self._paths.add(() if is_lost else report.paths)
            if refusal.status == NOT_FOUND:
                return "unsupported"
            return "unavailable" if refusal.status >= 500 or refusal.status == 429 else "refused"
        except AgentFailure:
            self._routes.restore(routes)
            self._paths.add(report.paths)
            return "unavailable"  # the watcher logs that the agent is unreachable
        self._reported, self._reported_at = metrics, now
        if reply.is_tapped:
            self._on_tapped(report)
        return "done"


async def send_taps(agent: Agent, report: TapReport) -> TapAssignment | None:
    """Send tapped requests. ``None`` is a failure, which the tap's reader counts as drops."""
    try:
        body = msgspec.json.encode(report)
        reply = await agent.request("PUT", FEED_PATH, {}, body=body, timeout=SEND_TIMEOUT)
        return reply.decode(TapAssignment)
    except AgentFailure:
        return None  # the watcher logs that the agent is unreachable, or refuses the token


class _Growth(NamedTuple):
    """By how much one series grew; for a gauge, its value."""

    metric: str
    labels: tuple[str, ...]
    increase: int
    buckets: tuple[int, ...]


def edges_between(
    before: stats.Report,
    after: stats.Report,
    service: str,
    *,
    serves_http: bool,
    http_upstreams: Iterable[str] = (),
) -> tuple[EdgeCount, ...]:
    """The traffic of ``service`` between two readings of its proxy's metrics."""
    growth = list(_growth(before, after))
    # not those of earlier periods, whose protocol may have changed; but exposed paths stay HTTP
    http = {s.labels[:2] for s in after.series if s.metric == stats.REQUESTS.name}
    http &= {("inbound", PLAINTEXT), *(s.labels[:2] for s in growth if s.metric in HTTP_FIELDS)}
    http |= {("outbound", name) for name in http_upstreams}  # also before a request has ended
    fields = _relayed(growth)
    latencies: dict[tuple[str, ...], tuple[int, ...]] = {}
    for metric, labels, count, buckets in growth:
        end = labels[:2]
        # an end with requests has TCP connections only at a container's other ports
        is_http = end in http or (serves_http and end[:1] == ("inbound",))
        connects = stats.OTHER_PORT_SECONDS if is_http else stats.CONNECT_SECONDS
        closes = stats.OTHER_PORT_ERRORS if is_http else stats.CONNECTIONS
        if metric in HTTP_FIELDS:
            fields[(*end, "http")][HTTP_FIELDS[metric]] += count
        elif metric in {stats.REQUEST_SECONDS.name, stats.STREAM_CORRECTION.name}:
            both = zip_longest(latencies.get((*end, "http"), ()), buckets, fillvalue=0)
            latencies[(*end, "http")] = tuple(map(sum, both))
        elif metric == stats.DENIALS.name:
            fields[("inbound", labels[0], "http" if serves_http else "tcp")]["denied"] += count
        elif metric == closes.name and serves_http and labels[::2] == ("inbound", "denied"):
            fields[(*end, "http")]["denied"] -= count
            fields[(*end, "tcp")]["denied"] += count
        elif metric == stats.OPEN.name and not is_http:
            fields[(*end, "tcp")]["open"] += count
        elif metric == connects.name:
            fields[(*end, "tcp")]["requests"] += sum(buckets)
            latencies[(*end, "tcp")] = buckets
        elif metric == closes.name and labels[2] in NOT_CONNECTED:
            fields[(*end, "tcp")]["requests"] += count
            fields[(*end, "tcp")]["failures"] += count
    closed, opened = (_observed(growth, after, it) for it in (stats.OBSERVED, stats.OBSERVED_OPEN))
    for key in (*closed, *opened):
        hung = closed.get(key, {}).get(SERVER_FIRST, 0) if key[2] == "http" else 0
        fields[key]["requests"] += hung
        fields[key]["failures"] += hung
    # a correction has nothing to correct if the peer's durations were counted as ``other``
    latencies = {key: tuple(max(0, it) for it in counts) for key, counts in latencies.items()}
    return tuple(
        EdgeCount(
            source=service if direction == "outbound" else peer,
            destination=peer if direction == "outbound" else service,
            direction=cast(Direction, direction),
            protocol="http" if protocol == "http" else "tcp",
            requests=max(row["requests"], row["denied"])
            if protocol == "http"
            else row["requests"] + row["denied"],
            failures=row["failures"],
            denied=max(0, row["denied"]),
            open=max(row["open"], row["relays"]),
            sent_bytes=row["sent"],
            received_bytes=row["received"],
            observed=closed.get((direction, peer, protocol)),
            observed_open=opened.get((direction, peer, protocol)),
            latencies=coarse(fine) if (fine := latencies.get((direction, peer, protocol))) else (),
            fine_latencies=trimmed(fine or ()),
        )
        for (direction, peer, protocol), row in fields.items()
        if peer not in NOT_A_SERVICE and not (row.keys() == {"denied"} and row["denied"] <= 0)
    )


def _relayed(growth: Iterable[_Growth]) -> dict[tuple[str, ...], Counter[str]]:
    """The bytes and the open connections of TCP relays, which outlast a change of the protocol."""
    fields: dict[tuple[str, ...], Counter[str]] = defaultdict(Counter)
    for metric, labels, count, _ in growth:
        if metric == stats.RELAYED.name:
            fields[(*labels[:2], "tcp")][labels[2]] += min(count, MAX_COUNT)
        elif metric == stats.OBSERVED_OPEN.name and labels[2] == "tcp":
            fields[labels[:3]]["relays"] += count
    return fields


def _observed(
    growth: Iterable[_Growth], totals: stats.Report, metric: stats.Metric
) -> dict[tuple[str, ...], dict[str, int]]:
    """The observations of ``metric``, by direction, peer and transport.

    A silent caller looks like an idle pool, so what the peer has done before decides.
    """
    served, spoke_first = Counter[stats.Labels](), set()
    signs = {stats.REQUESTS.name: 1, stats.FAILURES.name: -1}
    for series in totals.series:
        if series.metric in signs:
            served[series.labels[:2]] += signs[series.metric] * int(series.value)
        elif series.labels[2:] == ("tcp", SERVER_FIRST):
            spoke_first.add(series.labels[:2])
    found: dict[tuple[str, ...], dict[str, int]] = defaultdict(dict)
    for name, labels, count, _ in growth:
        if name != metric.name or not labels[3] or labels[1] == PLAINTEXT:
            continue
        if labels[3] != SILENT:
            found[labels[:3]][labels[3]] = count
        elif served[labels[:2]]:
            continue
        elif labels[:2] in spoke_first:
            found[labels[:3]][SERVER_FIRST] = count
        elif metric is stats.OBSERVED:
            found[labels[:3]][SILENT] = min(count, MAX_SILENT)
    return found


def _growth(before: stats.Report, after: stats.Report) -> Iterator[_Growth]:
    earlier = {(series.metric, series.labels): series for series in before.series}
    for series in after.series:
        old = earlier.get((series.metric, series.labels))
        if series.metric in GAUGES:
            if series.value > 0:
                yield _Growth(series.metric, series.labels, int(series.value), ())
        elif old is None:
            yield _Growth(series.metric, series.labels, int(series.value), series.counts)
        elif series != old:
            buckets = tuple(a - b for a, b in zip(series.counts, old.counts, strict=True))
            yield _Growth(series.metric, series.labels, int(series.value - old.value), buckets)
