"""What the programs on the hosts have seen, and which of their failures are excused."""

from __future__ import annotations

import time
from collections import Counter
from contextlib import contextmanager
from typing import NamedTuple

SHARED = ("counter", "watch", "lock")
"""The kinds of request that need both clusters."""


class Attempt(NamedTuple):
    kind: str
    hosts: tuple[str, ...]
    """The caller's, and the callee's if there is one."""
    sides: tuple[str, ...]
    """Whose agent each of them runs."""
    began: float
    ended: float
    error: str


class Journal:
    """A failed request is excused by an outage that it overlaps. Nothing excuses a violation."""

    def __init__(self):
        self._origin = time.monotonic()
        self.attempts: list[Attempt] = []
        self.violations: list[str] = []
        self._outages: list[tuple[str, float, float]] = []

    def now(self):
        return time.monotonic() - self._origin

    def say(self, text):
        print(f"{time.strftime('%T')} {self.now():6.1f} s  {text}", flush=True)

    def require(self, holds, text):
        if not holds:
            self.violations.append(f"at {self.now():.1f} s: {text}")

    def works_since(self, since, streams):
        """Whether the latest attempt of each ``(kind, hosts)`` began since then, and succeeded."""
        latest = {each[:2]: each for each in self.attempts[:] if each.began >= since}
        return all(each in latest and not latest[each].error for each in streams)

    @contextmanager
    def outage(self, subject):
        """``subject`` is a host that swaps its agent, or a side that has lost its leader."""
        began = self.now()
        try:
            yield
        finally:
            self._outages.append((subject, began, self.now()))

    def _outcome(self, attempt):
        if not attempt.error:
            return "ok"
        during = {
            subject
            for subject, began, ended in self._outages
            if attempt.began <= ended and began <= attempt.ended
        }
        if during.intersection(attempt.hosts):
            return "own swap"
        needed = attempt.sides if attempt.kind == "call" else attempt.sides[:1]
        if "consul" in during and "consul" in needed:
            return "election, at Consul's agent"
        if attempt.kind in SHARED and "lictor" in needed and during & {"consul", "lictor"}:
            return "election"
        return "FAILED"

    def report(self):
        """Print the counts; return whether everything held."""
        outcomes = [(self._outcome(each), each) for each in self.attempts]
        for kind in sorted({each.kind for each in self.attempts}):
            print(f"  {kind:8}", dict(Counter(it for it, each in outcomes if each.kind == kind)))
        shown = Counter()
        for outcome, each in outcomes:
            shown[key := (outcome, each.kind, each.hosts[0])] += 1
            if outcome in ("election", "FAILED") and shown[key] <= 3:
                span = f"{each.began:.1f} to {each.ended:.1f} s"
                print(f"  {outcome}: {each.kind} {each.hosts}, {span}: {each.error[:200]}")
        print(f"  {len(self.violations)} violations", *self.violations[:20], sep="\n  ", flush=True)
        return not self.violations and all(outcome != "FAILED" for outcome, _ in outcomes)
