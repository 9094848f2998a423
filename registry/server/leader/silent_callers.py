"""Finds the calling services whose reports are missing, as when their agent is down. Pure.

A version may fail for one caller only, so a rollout must not pass on the figures of the others.
One reporting proxy speaks for its service: in a large mesh, some proxy is always down.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from lictor.connect.telemetry import REPORT_INTERVAL, ProxyReport
from lictor.registry.limits.shared_table import SharedTable
from lictor.registry.limits.shares import Owner

from .traffic import WINDOW

OVERDUE: Final = 2.5 * REPORT_INTERVAL
FORGET_AFTER: Final = 3600.0
"""Seconds after which a silent service counts as one without a proxy."""


class LastReport(NamedTuple):
    """When a service last reported, and until when the window includes a gap in its reports."""

    at: float
    gap_until: float

    def is_missing(self, now: float) -> bool:
        """Whether the recent figures lack some of the service's traffic."""
        return now - self.at > OVERDUE or now < self.gap_until


class SilentCallers:
    """The last report of each service whose proxies count by route, and have not stopped."""

    def __init__(self, capacity: int) -> None:
        self._table: SharedTable[str, LastReport] = SharedTable(capacity)

    def add(self, report: ProxyReport, owner: Owner, now: float) -> None:
        """Record a report. One that covers the whole silence before it leaves no gap."""
        last = self._table.rows.get(report.service)
        if report.stopped or report.routes is None:
            if last is not None:
                self._table.remove(report.service)
            return
        gap_until = last.gap_until if last else 0.0
        if last and now - last.at > max(OVERDUE, report.seconds + REPORT_INTERVAL):
            gap_until = now + WINDOW
        self._table.put(report.service, LastReport(now, gap_until), owner)

    def expire(self, *, now: float) -> None:
        """Forget the services that have been silent for long."""
        self._table.remove_if(lambda last: now - last.at > FORGET_AFTER)

    def read(self) -> dict[str, LastReport]:
        """A copy of the table, by service."""
        return dict(self._table.rows)
