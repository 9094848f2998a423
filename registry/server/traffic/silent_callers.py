"""Finds the calls whose reports are missing, as when a caller's agent is down. Pure.

A version may fail for one caller only, so a rollout must not pass on the figures of the others.
In a large mesh some proxy is always down. So while others of its service report, a silent proxy
counts only if the called service receives more requests than they account for.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple, TypeAlias

from lictor.connect.traffic.telemetry import REPORT_INTERVAL, ProxyReport
from lictor.registry.limits.budget import metered
from lictor.registry.limits.shared_table import SharedTable
from lictor.registry.limits.shares import Owner

from .table import WINDOW, Series, SeriesKey, recent_rate

OVERDUE: Final = 2.5 * REPORT_INTERVAL
FORGET_AFTER: Final = 3600.0
"""Seconds after which a silent service counts as one without a proxy."""
MAX_UNREPORTED: Final = 0.05
"""The share of the received requests that may be due to the timing of the reports."""

Reporter: TypeAlias = tuple[str, ...]
"""A service alone, which stands for all its proxies, or with the node and ID of one."""


class LastReport(NamedTuple):
    """When a reporter last reported, and until when the window includes a gap in its reports."""

    at: float
    gap_until: float

    def is_missing(self, now: float) -> bool:
        """Whether the recent figures lack some of its traffic."""
        return now - self.at > OVERDUE or now < self.gap_until


class SilentCallers:
    """The last reports of the proxies that count by route, and have not stopped."""

    def __init__(self, max_proxies: int) -> None:
        self._table: SharedTable[Reporter, LastReport] = SharedTable(2 * max_proxies)

    def add(self, report: ProxyReport, owner: Owner, now: float) -> None:
        """Record a report. One that covers the whole silence before it leaves no gap."""
        for key in ((report.service,), (report.service, report.node, report.proxy_id)):
            last = self._table.rows.get(key)
            if report.stopped or report.routes is None:
                if last is not None:
                    self._table.remove(key)
                continue
            gap_until = last.gap_until if last else 0.0
            if last and now - last.at > max(OVERDUE, report.seconds + REPORT_INTERVAL):
                gap_until = now + WINDOW
            self._table.put(key, LastReport(now, gap_until), owner)

    def expire(self, *, now: float) -> None:
        """Forget those that have been silent for long."""
        self._table.remove_if(lambda last: now - last.at > FORGET_AFTER)

    def read(self) -> dict[Reporter, LastReport]:
        """A copy of the table."""
        return dict(self._table.rows)


def short_of_reports(
    last: Mapping[Reporter, LastReport],
    calls: Iterable[tuple[str, str]],
    edges: Mapping[SeriesKey, Series],
    *,
    now: float,
) -> Iterator[str]:
    """The destinations of those ``calls`` of which some are not reported."""
    missing = {key for key, report in metered(last.items()) if report.is_missing(now)}
    sources = {key[0] for key in missing}
    for source, destination in calls:
        if source in sources:
            sent, received = (
                recent_rate(edges.get((source, destination, "http", end)), now=now)
                for end in ("outbound", "inbound")
            )
            if (source,) in missing or sent < received * (1 - MAX_UNREPORTED):
                yield destination
