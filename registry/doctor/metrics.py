"""The doctor's findings as a metric.

The leader checks the datacenter, and any other agent only itself. A scrape never waits: it gets the
last result, and starts the next run if that is due. So nothing runs while nobody scrapes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Sized
from functools import partial
from math import inf
from typing import Final, NamedTuple, override

import structlog
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from lictor.registry.limits.workers import Workers
from lictor.registry.rpc.timeouts import within
from lictor.runtime.interfaces import Clock

from .checks import Series, count_findings
from .facts import Facts

log = structlog.get_logger("agent")

FINDINGS: Final = "lictor_doctor_findings"

MIN_INTERVAL: Final = 30.0
"""Seconds between two runs, and from the first scrape to the first run."""

RECORD_RATE: Final = 200.0
"""Records checked per second, on average: a larger datacenter is checked less often."""

MAX_SCRAPE_INTERVAL: Final = 600.0
"""Seconds without a scrape after which the last result is dropped."""

TIMEOUT: Final = 120.0
"""Seconds in which the facts must be read."""


def run_interval(facts: Facts) -> float:
    """Seconds from a run on ``facts`` to the next."""
    lists = (facts.instances, facts.entries, facts.intentions, facts.agents, facts.proxies)
    sizes = (len(it) for it in (*lists, *facts.remote_instances.values()) if isinstance(it, Sized))
    return max(MIN_INTERVAL, sum(sizes) / RECORD_RATE)


class _Result(NamedTuple):
    counts: Counter[Series]
    term: int
    """The term in which this agent led during the run; 0 if it checked only itself."""


class DoctorMetrics(Collector):
    """One agent's last findings, and when it looks again."""

    def __init__(
        self,
        clock: Clock,
        workers: Workers,
        *,
        leader_term: Callable[[], int],
        own_facts: Callable[[], Facts],
        datacenter_facts: Callable[[], Coroutine[object, None, Facts]],
    ) -> None:
        """``leader_term`` gives 0 unless this agent is the leader."""
        self._clock = clock
        self._workers = workers
        self._leader_term = leader_term
        self._own_facts = own_facts
        self._datacenter_facts = datacenter_facts
        self._result = _Result(Counter(), 0)
        self._scraped_at = -inf
        self._due_at = -inf
        self._runs = {"ok": 0, "failed": 0}

    def note_scrape(self) -> bool:
        """Record a scrape; return whether a run is due. A single look starts none."""
        now = self._clock.now()
        if now - self._scraped_at > MAX_SCRAPE_INTERVAL:
            self._result = _Result(Counter(), 0)
            self._due_at = max(self._due_at, now + MIN_INTERVAL)
        self._scraped_at = now
        return now >= self._due_at

    async def run(self) -> None:
        """Run the checks once."""
        term, interval = self._leader_term(), MIN_INTERVAL
        try:
            if term:
                facts = await within(self._clock, TIMEOUT, self._datacenter_facts(), peer="a read")
                interval = run_interval(facts)
                counts = await self._workers.run_whole(partial(count_findings, facts), size_bytes=0)
            else:
                counts = count_findings(self._own_facts())
        except Exception:  # the last findings stay, and an alert watches the counter
            self._runs["failed"] += 1
            log.exception("failed to run the doctor for the metrics")
        else:
            self._runs["ok"] += 1
            self._result = _Result(counts, term)
        self._due_at = self._clock.now() + interval

    @override
    def collect(self) -> Iterable[Metric]:
        """The last findings, unless they are outdated."""
        findings = GaugeMetricFamily(
            "lictor_doctor_findings",
            "Findings of the doctor: on the leader for the datacenter, elsewhere for that agent. "
            "A code without findings has no series.",
            labels=["group", "code", "severity"],
        )
        is_recent = self._clock.now() - self._scraped_at <= MAX_SCRAPE_INTERVAL
        if is_recent and self._result.term in {0, self._leader_term()}:
            for series, count in self._result.counts.items():
                findings.add_metric(series, count)
        yield findings
        runs = CounterMetricFamily(
            "lictor_doctor_runs_total", "Runs of the doctor for the metrics.", labels=["outcome"]
        )
        for outcome, count in self._runs.items():
            runs.add_metric([outcome], count)
        yield runs
