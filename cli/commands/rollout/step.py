"""One step of a rollout: turns readings of the leader's counters into a decision.

Sans-IO: time comes in as ``now``.

Invariants
    I1  A step passes only on traffic that was sent after its weights were written.
    I2  It passes only after a whole interval without lost figures, and while figures still arrive.
    I3  It is decided within :func:`time_limit`.
"""

from __future__ import annotations

from collections import Counter, deque
from typing import Final

from lictor.connect.discovery.rollout_state import RolloutState, Settings, Summary
from lictor.connect.traffic.breakdown import Breakdown, BreakdownRow
from lictor.connect.traffic.latency import FineLatencies
from lictor.connect.traffic.telemetry import REPORT_INTERVAL

from .analysis import Decision, Sample, analyze

SETTLE: Final = REPORT_INTERVAL + 1.0
"""Seconds until the proxies have the new weights, and have reported what they sent before."""
LOSS_WINDOW: Final = 60.0
"""Seconds for which the leader calls its figures truncated after a loss."""
MIN_RECENT: Final = 200
"""Retries are judged on this many requests or the whole step, so that a lucky few cannot pass."""
FIGURES_LOST: Final = Decision(
    "wait", "figures-lost", "figures are missing, as after an election or from a silent proxy"
)


def time_limit(settings: Settings, *, after_loss: bool) -> float:
    """The seconds until a step times out. Lost figures extend it, but only once."""
    extension = LOSS_WINDOW + settings.interval if after_loss else 0.0
    return SETTLE + (settings.warm_up or 0.0) + settings.timeout + extension


class Step:
    """The figures of both subsets since the weights of ``state`` were written at ``now``."""

    def __init__(self, state: RolloutState, *, now: float) -> None:
        self._state = state
        self._settings = state.settings
        self._has_lost = False
        self._began = now
        self._timed_since = now + SETTLE
        """Since when ``new`` has its latencies."""
        self._complete_since: float | None = None
        """Since when no figures were lost; ``None`` while the step settles."""
        self._last: Breakdown | None = None
        self._old = Sample()
        self._max_old_open = 0
        self.new = Sample()
        self._early = Sample(), Sample()
        """What the old and the new subset finished while the step settled."""
        self._marks = deque([(now, 0, 0)])
        """The time, and the requests and retried requests of ``new``, at recent readings."""

    @property
    def uses_baseline(self) -> bool:
        """Whether the old subset has too little traffic now, so that its earlier figures count."""
        is_idle = self._state.step == 100 or self._old.requests < self._settings.min_requests
        return is_idle and self._state.baseline is not None

    @property
    def reference(self) -> Summary:
        """The figures of the old subset with which the new one is compared."""
        baseline = self._state.baseline
        return baseline if baseline and self.uses_baseline else self._old.summary()

    @property
    def unmoved(self) -> int:
        """The requests that the old subset has finished although its weight is 0.

        Those that were open, such as drained streams, do not count.
        """
        return max(0, self._old.requests - self._max_old_open) if self._state.step == 100 else 0

    @property
    def lacks_reports(self) -> bool:
        """Whether the last figures were incomplete."""
        return self._last is not None and self._last.truncated

    def observe(self, reading: Breakdown, *, now: float) -> Decision:
        """Add what was counted since the last reading, and decide."""
        last, self._last = self._last or reading, reading
        known = self.new.requests
        for sample, subset in ((self._old, self._state.old), (self.new, self._state.new)):
            add_growth(sample, _row(last, subset), _row(reading, subset))
        self._max_old_open = max(self._max_old_open, self._old.open)
        decision = analyze(self.reference, self.new, self._recent(now), self._early, self._settings)

        if self._complete_since is None:
            if decision.action == "fail" and decision.code != "latency":  # it may warm up
                return decision
            if now - self._began >= SETTLE:  # I1
                self._early = self._old, self.new
                self._old, self.new, self._complete_since = Sample(), Sample(), now
                self._marks = deque([(now, 0, 0)])
            return Decision("wait", "settling", "the proxies are taking up the weights")

        if decision[:2] == ("fail", "latency") and self._may_be_cold:
            self.new.drop_latencies()
            self._timed_since = now
            decision = Decision("wait", "latency", f"{decision.reason}; it may be warming up")
        if reading.epoch != last.epoch:
            self._complete_since, self._has_lost = now, True
        elif reading.truncated or last.truncated:
            self._complete_since = max(self._complete_since, now - reading.window)
            self._has_lost = True
        measured = 0.0 if reading.truncated else now - self._complete_since
        if decision.action == "pass" and self._has_unmeasured(reading):
            reason = "the requests of some callers are not measured; see -allow-unmeasured"
            decision = Decision("wait", "unmeasured", reason)
        return self._timed(decision, measured, is_fresh=self.new.requests > known, now=now)

    @property
    def _may_be_cold(self) -> bool:
        """Whether the latencies of ``new`` reach back into its time to warm up."""
        end = self._began + SETTLE + self._settings.time_to_warm_up
        return self._state.step == self._state.steps[0] and self._timed_since < end

    def _has_unmeasured(self, reading: Breakdown) -> bool:
        """Whether the new subset may fail requests unseen, and the user has not accepted that."""
        gets_tcp = any(it.protocol == "tcp" for it in reading.rows)
        return (reading.uncounted > 0 or gets_tcp) and not self._settings.allow_unmeasured

    def _recent(self, now: float) -> Sample:
        """The new subset's requests and retries in the last interval, or longer if they are few."""
        marks, new = self._marks, self.new
        if new.requests > marks[-1][1]:
            marks.append((now, new.requests, new.retried))
        since = now - self._settings.interval
        earlier = new.requests - max(MIN_RECENT, self._settings.min_requests)
        while len(marks) > 1 and marks[1][0] <= since and marks[1][1] <= earlier:
            marks.popleft()
        _, requests, retried = marks[0]
        return Sample(requests=new.requests - requests, retried=new.retried - retried)

    def _timed(
        self, decision: Decision, measured: float, *, is_fresh: bool, now: float
    ) -> Decision:
        """``decision`` with regard to the time, after ``measured`` seconds of complete figures."""
        is_late = now - self._began >= time_limit(self._settings, after_loss=self._has_lost)
        if decision.code == "too-little-traffic" and self.lacks_reports:
            decision = FIGURES_LOST
        if decision.action == "pass":  # I2
            is_short = measured < self._settings.interval
            if not measured or (is_short and is_late):
                decision = FIGURES_LOST
            elif is_short:
                decision = Decision("wait", "interval", "within the limits so far")
            elif not is_fresh:
                reason = "the next report of requests to the new subset has not arrived"
                decision = Decision("wait", "too-little-traffic", reason)
        if decision.action == "wait" and is_late:  # I3
            return Decision("fail", decision.code, f"the step timed out: {decision.reason}")
        return decision


def _row(reading: Breakdown, subset: str) -> BreakdownRow | None:
    local = (row for row in reading.rows if row.protocol == "http" and not row.datacenter)
    return next((row for row in local if row.subset == subset), None)


def add_growth(sample: Sample, before: BreakdownRow | None, after: BreakdownRow | None) -> None:
    """Add the growth of a row's counters. Those of a new row or epoch have started from 0."""
    sample.open = after.open if after else 0
    if after is None:
        return
    sample.requests += after.total.requests
    sample.failures += after.total.failures
    sample.client_errors += after.total.client_errors
    sample.retried += after.total.retried
    sample.cancelled += after.total.cancelled
    sample.latencies += _buckets(after.total.fine_latencies)
    if before is not None and before.total.epoch == after.total.epoch:
        sample.requests -= before.total.requests
        sample.failures -= before.total.failures
        sample.client_errors -= before.total.client_errors
        sample.retried -= before.total.retried
        sample.cancelled -= before.total.cancelled
        sample.latencies -= _buckets(before.total.fine_latencies)


def _buckets(fine: FineLatencies | None) -> Counter[int]:
    return Counter(dict(enumerate(fine.counts, fine.first)) if fine else {})
