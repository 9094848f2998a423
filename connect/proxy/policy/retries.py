"""The retry policy for failed requests.

Pure. By default a request is retried only if it cannot have arrived or its method is idempotent,
and a retry budget caps the share of retries, so that they do not overload a failing upstream. A
retry after a failed connection attempt is refunded once the request has a connection, since it adds
no request. The conditions of a route apply to every method. Their retries back off, and have the
route's own budget (:mod:`.route_budget`) unless the request cannot have arrived.

Source: Envoy, ``x-envoy-retry-on`` and ``x-envoy-retry-grpc-on``.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from math import exp
from typing import Final

from lictor.connect.discovery import traffic_entries
from lictor.connect.discovery.traffic_entries import RouteDestination

from .route_budget import WINDOW, BudgetLimits, RouteBudget

IDEMPOTENT: Final = frozenset({"GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"})
"""Source: RFC 9110, section 9.2.2."""

MAX_ATTEMPTS: Final = 3
"""Including the first."""
MAX_RETRIES: Final = 100
"""The limit on a route's ``NumRetries``."""
BACKOFF: Final = 0.025
"""Seconds; the longest wait before a route's first retry. It grows to ten times as much."""

STATUSES: Final = {
    "5xx": range(500, 600),
    "gateway-error": range(502, 505),
    "retriable-4xx": (409,),
}
GRPC_STATUSES: Final = {
    "cancelled": "1",
    "deadline-exceeded": "4",
    "resource-exhausted": "8",
    "internal": "13",
    "unavailable": "14",
}
ON_RESET: Final = frozenset({"5xx", "gateway-error", "reset"})
"""The conditions that include every attempt without a response."""
RATE_LIMITED: Final = "x-envoy-ratelimited"
UNREACHED: Final = ("proxy-authorization", "lictor-unreached")
"""The header by which a callee's proxy says that no byte of a request reached its application.

The name has no other meaning in a response, and as it is hop-by-hop, the built-in proxy of every
release drops it from an application's.
"""


class Failure(Enum):
    """How an attempt failed."""

    NOT_CONNECTED = "no connection"
    """The request cannot have arrived."""
    RESET = "reset before the response"
    """The request may have been executed."""
    TIMEOUT = "response timeout"
    """The request probably arrived and may still be running."""
    RESPONSE = "retriable response"
    """The response meets a condition of the route."""
    UNREACHED_RESPONSE = "application not reached"
    """Likewise, but it is from a proxy that could not forward the request."""


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """The retry settings of a route."""

    attempts: int
    """Including the first."""
    failures: frozenset[Failure]
    statuses: frozenset[int]
    grpc_statuses: frozenset[str]
    rate_limited: bool
    limits: BudgetLimits | None
    """``None`` if the budget is disabled."""
    budget: RouteBudget | None = None
    """A worker's budget with these limits."""

    def covers(self, status: int, headers: tuple[tuple[str, str], ...]) -> bool:
        """Whether a response meets a condition."""
        if status in self.statuses:
            return True
        return (self.rate_limited or bool(self.grpc_statuses)) and any(
            (name.lower() == RATE_LIMITED and self.rate_limited)
            or (name.lower() == "grpc-status" and value in self.grpc_statuses)
            for name, value in headers
        )


def retry_policy(route: RouteDestination) -> RetryPolicy | None:
    """The policy of ``route``; ``None`` if it has no retry setting."""
    conditions = {*route.retry_on, *(["connect-failure"] if route.retry_on_connect_failure else [])}
    if not (conditions or route.num_retries or route.retry_on_status_codes):
        return None
    failures = {Failure.RESPONSE, Failure.UNREACHED_RESPONSE}
    if conditions & ON_RESET:
        failures |= {Failure.RESET, Failure.NOT_CONNECTED}
    # HTTP/1.1 has no streams to refuse; its equivalent is a connection that was not accepted
    if conditions & {"connect-failure", "refused-stream"}:
        failures.add(Failure.NOT_CONNECTED)
    statuses = (status for each in conditions for status in STATUSES.get(each, ()))
    retries = min(route.num_retries or 1, MAX_RETRIES)
    budget = route.retry_budget or traffic_entries.RetryBudget()
    reserve = max(budget.min_per_second * WINDOW, retries)  # a lone request gets all its retries
    limits = BudgetLimits(budget.percent / 100, budget.min_per_second, reserve)
    return RetryPolicy(
        attempts=1 + retries,
        failures=frozenset(failures),
        statuses=frozenset((*route.retry_on_status_codes, *statuses)),
        grpc_statuses=frozenset(GRPC_STATUSES[each] for each in conditions & GRPC_STATUSES.keys()),
        rate_limited="envoy-ratelimited" in conditions,
        limits=None if budget.disabled else limits,
    )


@dataclass(frozen=True, slots=True)
class Retry:
    """Whether to retry, and why."""

    allowed: bool
    reason: str
    backoff: float = 0.0
    """The longest wait in seconds before the retry; the caller draws a shorter one."""
    refundable: bool = False
    """Whether it was taken from the budget only until the request has a connection."""
    over_budget: bool = False
    """Whether the route's budget refused it."""


class RetryBudget:
    """A retry budget: a share of recent requests, plus a minimum for low traffic.

    Source: Finagle, ``RetryBudget``; here both counts decay over ``window`` seconds instead of
    using time slots.
    """

    def __init__(
        self, *, share: float = 0.2, min_retries: float = 10.0, window: float = 10.0
    ) -> None:
        self.share = share
        self.min_retries = min_retries
        self.window = window
        self._requests = 0.0
        self._repeated = 0.0
        self._stamp = 0.0

    def ask(self, *, now: float) -> None:
        """Count a request."""
        self._fade(now)
        self._requests += 1.0

    def spend(self, *, now: float) -> bool:
        """Take one retry from the budget; return whether there was one."""
        self._fade(now)
        if self._repeated >= self._requests * self.share + self.min_retries:
            return False
        self._repeated += 1.0
        return True

    def refund(self, spent_at: float, *, now: float) -> None:
        """Return what is left of the retry that was taken at ``spent_at``."""
        self._fade(now)
        self._repeated = max(self._repeated - exp((spent_at - now) / self.window), 0.0)

    def _fade(self, now: float) -> None:
        decay = exp(-max(now - self._stamp, 0.0) / self.window)
        self._requests *= decay
        self._repeated *= decay
        self._stamp = now


def decide_retry(
    failure: Failure,
    *,
    method: str,
    attempts: int,
    body_begun: bool,
    budget: RetryBudget,
    now: float,
    policy: RetryPolicy | None = None,
) -> Retry:
    """Decide whether to retry after ``attempts`` attempts.

    ``body_begun``: part of the body was forwarded and is no longer buffered.
    """
    if attempts >= (policy.attempts if policy else MAX_ATTEMPTS):
        return Retry(allowed=False, reason=f"{attempts} attempts were made")
    if body_begun:
        return Retry(allowed=False, reason="part of its body was sent")
    if policy is not None and failure in policy.failures:
        adds_load = failure in {Failure.RESPONSE, Failure.RESET}
        if adds_load and policy.budget is not None and not policy.budget.spend(now=now):
            return Retry(allowed=False, reason="the route's budget is exhausted", over_budget=True)
        return Retry(allowed=True, reason=failure.value, backoff=BACKOFF * min(2**attempts - 1, 10))
    return _safe_retry(failure, method, budget, now)


def _safe_retry(failure: Failure, method: str, budget: RetryBudget, now: float) -> Retry:
    if failure is Failure.TIMEOUT:
        return Retry(allowed=False, reason="it may still be running")
    if failure is not Failure.NOT_CONNECTED and method not in IDEMPOTENT:
        return Retry(allowed=False, reason=f"{method} may have been executed")
    if not budget.spend(now=now):
        return Retry(allowed=False, reason="the retry budget is exhausted")
    return Retry(allowed=True, reason=failure.value, refundable=failure is Failure.NOT_CONNECTED)
