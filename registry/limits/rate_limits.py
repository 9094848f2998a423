"""Rate limits: ``limits.request_limits`` on a server, ``limits.rpc_rate`` on a client agent.

An agent has one :class:`RateLimiter`. Hot paths test ``enabled`` and call nothing while it is off.
``registry/rpc/admission.py`` and ``registry/http/server/admission.py`` say which calls and requests
count.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, Literal, NamedTuple, TypeAlias, override

import structlog
from prometheus_client.core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector

from lictor import phrases
from lictor.registry.errors import Overloaded, RegistryError
from lictor.runtime.interfaces import Clock

log = structlog.get_logger("agent")

Operation: TypeAlias = Literal["read", "write"]

LOG_INTERVAL: Final = 10.0
"""Seconds between two log lines about one operation."""

MAX_RETRY_AFTER: Final = 60
"""Upper bound in seconds of the retry delay in a rejection, reached at a rate of 0."""

_WAIT: Final = re.compile(phrases.RETRY_IN + r"([0-9]{1,2})s$")


class Limit(NamedTuple):
    """The size of a token bucket."""

    setting: str
    """Its name in the configuration, for errors and logs."""
    rate: float
    """Requests per second."""
    burst: float
    """Requests at once."""


class RateLimits(NamedTuple):
    """The limits of one agent; ``None`` is no limit. Equal limits share one bucket."""

    read: Limit | None = None
    write: Limit | None = None
    enforcing: bool = True
    """If not, requests over a limit are only counted and logged."""


class TokenBucket:
    """A token bucket that starts full. Sans-IO: time comes in as ``now``."""

    __slots__ = ("_at", "_tokens", "limit")

    def __init__(self, limit: Limit, *, now: float) -> None:
        self.limit = limit
        self._tokens = limit.burst
        self._at = now

    def take(self, *, now: float) -> bool:
        """Consume a token; return whether there was one."""
        limit = self.limit
        tokens = min(self._tokens + (now - self._at) * limit.rate, limit.burst)
        taken = tokens >= 1.0
        self._tokens, self._at = tokens - taken, now
        return taken

    def wait(self) -> int:
        """Whole seconds from a failed :meth:`take` until there is a token."""
        missing, rate = 1.0 - self._tokens, self.limit.rate
        if missing >= rate * MAX_RETRY_AFTER:
            return MAX_RETRY_AFTER
        return max(math.ceil(missing / rate), 1)


class RateLimiter(Collector):
    """Admits reads and writes at the configured rates; counts and logs those beyond."""

    def __init__(self, clock: Clock) -> None:
        self.enabled = False
        """Whether there is any limit."""
        self._clock = clock
        self._enforcing = True
        self._buckets: dict[Operation, TokenBucket] = {}
        self._exceeded: Counter[tuple[Operation, str]] = Counter()
        self._unlogged: Counter[Operation] = Counter()
        self._log_at: dict[Operation, float] = {}

    def configure(self, limits: RateLimits) -> None:
        """Apply ``limits`` from now on. A limit that did not change keeps its bucket as it is."""
        now, known = self._clock.now(), {bucket.limit: bucket for bucket in self._buckets.values()}
        desired: dict[Operation, Limit | None] = {"read": limits.read, "write": limits.write}
        self._buckets = {
            operation: known.setdefault(limit, TokenBucket(limit, now=now))
            for operation, limit in desired.items()
            if limit is not None
        }
        self._enforcing = limits.enforcing
        self.enabled = bool(self._buckets)

    def try_admit(self, operation: Operation) -> bool:
        """Admit one request if the limit allows it; return whether it did.

        For fast paths: a rejected request takes the general path, where :meth:`admit` counts it.
        """
        bucket = self._buckets.get(operation)
        if bucket is None or bucket.take(now=self._clock.now()):
            return True
        if self._enforcing:
            return False
        self._record(operation, bucket.limit)
        return True

    def admit(self, operation: Operation | None) -> None:
        """Admit one request; ``None`` is one that is exempt.

        Raises:
            Overloaded: it is over the limit. The text says when to retry; see :func:`retry_after`.
        """
        if operation is None or self.try_admit(operation):
            return
        bucket = self._buckets[operation]
        self._record(operation, bucket.limit)
        message = (
            f"rate limit exceeded ({bucket.limit.setting}), {phrases.RETRY_IN}{bucket.wait()}s"
        )
        raise Overloaded(message)

    def _record(self, operation: Operation, limit: Limit) -> None:
        mode, now = "enforcing" if self._enforcing else "permissive", self._clock.now()
        self._exceeded[operation, mode] += 1
        self._unlogged[operation] += 1
        if now >= self._log_at.get(operation, now):
            self._log_at[operation] = now + LOG_INTERVAL
            count = self._unlogged.pop(operation)
            log.warning(
                "rate limit exceeded", limit=limit.setting, op=operation, mode=mode, requests=count
            )

    @override
    def collect(self) -> Iterable[Metric]:
        """Yield the current metrics."""
        exceeded = CounterMetricFamily(
            "lictor_rpc_rate_limit_exceeded",
            "Requests over a rate limit: refused when enforcing, served when permissive.",
            labels=["op", "mode"],
        )
        for labels, count in sorted(self._exceeded.items()):
            exceeded.add_metric(labels, count)
        yield exceeded


def retry_after(error: RegistryError) -> int:
    """Seconds after which the request may be sent again.

    Read from the text, since only an error's kind, code and text cross the RPC connection.
    """
    found = _WAIT.search(str(error))
    return int(found[1]) if found else 1


async def retry_overloaded[T](call: Callable[[], Awaitable[T]], clock: Clock, *, tries: int) -> T:
    """The result of ``call``, tried again each second while it raises ``Overloaded``.

    Raises:
        Overloaded: it was refused ``tries`` times.
    """
    for _ in range(tries - 1):
        try:
            return await call()
        except Overloaded:
            await clock.sleep(1.0)
    return await call()
