"""Inbound rate limits: token buckets that all workers of a proxy share.

Pure except for the shared memory. A bucket is one number, the time at which it is full again
(the generic cell rate algorithm), so that workers can keep it in one row of counters.
"""

from __future__ import annotations

from typing import Final

from lictor.connect.discovery.config_entries import InstanceRateLimits
from lictor.connect.intentions.permissions import HTTPPermission, Request
from lictor.connect.proxy.io.shared_memory import SharedMemory

NANOSECONDS: Final = 1_000_000_000


class TokenBucket:
    """Allows ``rate`` requests per second, and ``burst`` at once."""

    def __init__(self, rate: int, burst: int, shared: SharedMemory | None, name: str) -> None:
        self.rate = rate
        self._interval = max(NANOSECONDS // rate, 1)
        self._depth = self._interval * (burst or rate)
        self._shared = shared
        self._row = shared.row(name) if shared else None
        self._full_at = 0

    def take(self, now: float) -> bool:
        """Take a token; return whether there was one."""
        if self._shared is None or self._row is None:
            self._full_at, taken = self._after(self._full_at, now)
            return taken
        with self._shared.turn():
            before = self._row.total
            after, taken = self._after(before, now)
            self._row.add(after - before)
        return taken

    def _after(self, full_at: int, now: float) -> tuple[int, bool]:
        at = int(now * NANOSECONDS)
        # An earlier, slower limit may have left a later time. The extra second allows for workers
        # whose clock readings lag; without it, each of them would hand back tokens.
        if full_at > at + self._depth + NANOSECONDS:
            full_at = at + self._depth
        later = max(full_at, at) + self._interval
        return (later, True) if later <= at + self._depth else (full_at, False)


class RateLimiter:
    """The buckets of one instance."""

    def __init__(self, limits: InstanceRateLimits, shared: SharedMemory | None = None) -> None:
        self.limits = limits
        self._routes = [
            (
                HTTPPermission(
                    path_exact=each.path_exact,
                    path_prefix=each.path_prefix,
                    path_regex=each.path_regex,
                ),
                TokenBucket(
                    each.requests_per_second, each.requests_max_burst, shared, f"rate limit {at}"
                ),
            )
            for at, each in enumerate(limits.routes)
        ]
        rate, burst = limits.requests_per_second, limits.requests_max_burst
        self._general = TokenBucket(rate, burst, shared, "rate limit") if rate else None

    def refusal(self, request: Request, now: float) -> str:
        """Count ``request``; return why it is over the limit, or nothing."""
        bucket = self._general
        for match, own in self._routes:
            if match.matches(request):
                bucket = own
                break
        if bucket is None or bucket.take(now):
            return ""
        return f"over the rate limit of {bucket.rate} requests per second"
