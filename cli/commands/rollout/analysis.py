"""Canary analysis: compares the new subset's figures with the old one's. Pure.

Each criterion is a share of bad requests, which may exceed that of a reference by a tolerance.
Within the tolerance it passes. Beyond it, it fails only if chance cannot explain the excess, and
until then it waits for more requests. So noise delays a good version and does not reject it.

Invariants
    I1  Nothing passes on fewer than ``min_requests``, of either subset.
    I2  A failure holds at :data:`Z` standard deviations, because it is tested at every report.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import hypot, sqrt
from typing import Final, Literal, NamedTuple

from lictor.connect.discovery.rollout_state import Settings, Summary
from lictor.connect.traffic.latency import FINE_BOUNDS, coarse, estimate, trimmed

Z: Final = 3.5
"""One test errs about once in 4,000 times, for a version that is exactly at the tolerance."""
MIN_BAD: Final = 10
"""Fewer bad requests prove nothing: the normal approximation does not hold for them."""

CLIENT_ERROR_TOLERANCE: Final = 0.1
RETRY_TOLERANCE: Final = 0.05
MAX_STREAM_TOLERANCE: Final = 0.04
"""Streams stay open and are cancelled in normal use, so the old subset's share is allowed too."""
FEW_OPEN: Final = 2
"""So many requests may just be in flight, although they are a large share of little traffic."""
FEW_OPEN_TOLERANCE: Final = 0.05
LATENCY_TOLERANCES: Final = {0.5: 0.05, 0.95: 0.025, 0.99: 0.02}
"""By percentile: the further share of requests that may be over its limit."""


@dataclass(slots=True)
class Sample:
    """The requests that one subset finished during a period, and those open at its end."""

    requests: int = 0
    failures: int = 0
    client_errors: int = 0
    retried: int = 0
    cancelled: int = 0
    open: int = 0
    latencies: Counter[int] = field(default_factory=Counter)
    """Requests by the number of their fine bucket."""
    cold: int = 0
    """The first requests, whose latencies were dropped."""

    def drop_latencies(self) -> None:
        """Let only later requests count for the latency."""
        self.latencies.clear()
        self.cold = self.requests

    def summary(self) -> Summary:
        """The same with percentiles in place of the histogram."""
        counts = [self.latencies.get(bucket, 0) for bucket in range(len(FINE_BOUNDS) + 1)]
        histograms = coarse(counts), trimmed(counts)
        p50, p95, p99 = (estimate(*histograms, share).value for share in LATENCY_TOLERANCES)
        percentiles = (p50, p95, p99) if p50 and p95 and p99 else None
        return Summary(
            self.requests,
            self.failures,
            self.client_errors,
            self.open,
            percentiles,
            self.retried,
            self.cancelled,
        )

    def slower_than(self, seconds: float) -> int:
        """The requests that certainly took longer."""
        last = bisect_left(FINE_BOUNDS, seconds)
        return sum(count for bucket, count in self.latencies.items() if bucket > last)


class Decision(NamedTuple):
    """What to do about a step, and why."""

    action: Literal["pass", "wait", "fail"]
    code: str = ""
    """The criterion that is not met, for scripts."""
    reason: str = ""


class _Share(NamedTuple):
    bad: float
    total: int

    @property
    def value(self) -> float:
        return min(1.0, self.bad / self.total) if self.total else 0.0

    def margins(self) -> tuple[float, float]:
        """How far below and above its value the true share may lie: Wilson's score interval."""
        if not self.total:
            return 0.0, 1.0
        share, spread = self.value, Z * Z / self.total
        middle = (share + spread / 2) / (1 + spread)
        radius = sqrt(spread * share * (1 - share) + spread * spread / 4) / (1 + spread)
        return share - middle + radius, middle + radius - share


def analyze(
    old: Summary, new: Sample, recent: Sample, early: tuple[Sample, Sample], settings: Settings
) -> Decision:
    """The decision on the figures so far. A failure comes before any reason to wait.

    ``recent`` is the latest part of ``new``, by which retries are judged. ``early`` came before
    ``old`` and ``new``. Its errors count too, since outlier detection may have hidden their cause.
    """
    reference = _Share(old.failures + early[0].failures, old.requests + early[0].requests)
    failed = _Share(new.failures + early[1].failures, new.requests + early[1].requests)
    with_early = Decision(
        _compare(failed, reference, settings.max_error_increase / 100),
        "errors",
        _against(failed, reference, "failed, counting the step's first seconds"),
    )
    decisions = (*_decisions(old, new, recent, settings), with_early)
    unmet = [each for each in decisions if each.action != "pass"]
    return min(unmet, key=lambda each: each.action != "fail", default=Decision("pass"))


def _decisions(old: Summary, new: Sample, recent: Sample, settings: Settings) -> Iterator[Decision]:
    for name, requests in (("new", new.requests), ("old", old.requests)):
        if requests < settings.min_requests:  # I1
            reason = (
                f"the {name} subset finished {requests} of the {settings.min_requests} "
                "requests that a comparison needs"
            )
            yield Decision("wait", "too-little-traffic", reason)

    failed, reference = _Share(new.failures, new.requests), _Share(old.failures, old.requests)
    yield Decision(
        _compare(failed, reference, settings.max_error_increase / 100),
        "errors",
        _against(failed, reference, "failed"),
    )
    yield Decision(
        _compare(failed, None, 1 - settings.min_success / 100),
        "min-success",
        f"{1 - failed.value:.1%} of the new subset's requests succeeded, "
        f"and -min-success is {settings.min_success:g}%",
    )
    refused = _Share(new.client_errors, new.requests), _Share(old.client_errors, old.requests)
    yield Decision(
        _compare(*refused, CLIENT_ERROR_TOLERANCE),
        "client-errors",
        _against(*refused, "got a client error such as 404"),
    )
    cancelled = _Share(new.cancelled, new.requests), _Share(old.cancelled, old.requests)
    yield Decision(
        _compare(*cancelled, _hang_tolerance(cancelled[1], settings)),
        "cancelled",
        _against(*cancelled, "were given up by their caller"),
    )
    # This only waits: a request that hangs looks like a long poll, until that ends.
    unfinished = (
        _Share(new.open, new.open + new.requests),
        _Share(old.open, old.open + old.requests),
    )
    tolerance = _hang_tolerance(unfinished[1], settings)
    if new.open <= FEW_OPEN:
        tolerance = max(tolerance, FEW_OPEN_TOLERANCE)
    if _compare(*unfinished, tolerance) != "pass":
        yield Decision("wait", "unfinished", _against(*unfinished, "are still open"))
    # So does this: a restart of an instance causes retries too, but they end.
    retried = _Share(recent.retried, recent.requests), _Share(old.retried, old.requests)
    if _compare(*retried, max(RETRY_TOLERANCE, settings.max_error_increase / 100)) != "pass":
        yield Decision("wait", "retries", _against(*retried, "needed a retry"))

    if new.requests - new.cold < settings.min_requests:
        yield Decision("wait", "latency", "the new subset was slow, and has had few requests since")
    elif old.percentiles:
        for share, seconds in zip(LATENCY_TOLERANCES, old.percentiles, strict=True):
            limit = max(seconds * settings.max_latency_ratio, seconds + settings.latency_tolerance)
            slow = _Share(new.slower_than(limit), new.latencies.total())
            expected = _Share((1 - share) * old.requests, old.requests)
            yield Decision(
                _compare(slow, expected, LATENCY_TOLERANCES[share]),
                "latency",
                f"{slow.value:.0%} of the new subset's requests took over {limit * 1000:.1f}ms, "
                f"and the old one's P{share * 100:g} is {seconds * 1000:.1f}ms",
            )


def _hang_tolerance(old: _Share, settings: Settings) -> float:
    """That of errors, and more if the old subset shows that the service has streams."""
    return settings.max_error_increase / 100 + min(old.value, MAX_STREAM_TOLERANCE)


def _compare(
    new: _Share, reference: _Share | None, tolerance: float
) -> Literal["pass", "wait", "fail"]:
    """Test the difference of two shares by Newcombe's interval. Without a reference, it is 0."""
    excess = round(new.value - (reference.value if reference else 0.0) - tolerance, 9)
    if excess <= 0:
        return "pass"
    margin = hypot(new.margins()[0], reference.margins()[1] if reference else 0.0)
    return "fail" if excess > margin and new.bad >= MIN_BAD else "wait"  # I2


def _against(new: _Share, old: _Share, what: str) -> str:
    return (
        f"{new.value:.1%} of the new subset's requests {what}, "
        f"against {old.value:.1%} of the old one's"
    )
