"""A service's requests by method and path pattern, as its sidecars count them. Pure."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterable
from typing import Final, TypeAlias

from lictor.connect.intentions.path_patterns import ANY_PATH, MAX_PATH, pattern_of
from lictor.connect.intentions.permissions import METHODS
from lictor.connect.records import Record

from .latency import FINE_BOUNDS, FineLatencies, trimmed
from .results import Result, grpc_status_name

MAX_PATHS: Final = 256
ROW_LIMITS: Final[dict[Result, int]] = {"client_error": 128, "ok": 192, "failed": MAX_PATHS}
"""The rows of a service below which a new path gets one, by the result of its requests.

So a scan of unknown paths leaves room for real ones, and those leave room for failing ones.
"""

PathKey: TypeAlias = tuple[str, str]
OTHER: Final[PathKey] = ("*", ANY_PATH)
"""The method and path of the requests that have no row of their own."""

_GRPC_METHOD: Final = re.compile(r"/([a-z]\w*\.)*[A-Z]\w*/[A-Za-z]\w*", re.ASCII)


class PathCount(Record, frozen=True, kw_only=True):
    """What a sidecar received with one method and path pattern since its last report."""

    method: str
    """The HTTP method, or ``*`` for any other."""
    path: str
    """A pattern such as ``/users/:id``, a gRPC method, or ``*`` for any other."""
    requests: int
    """All requests, including those that failed."""
    failures: int = 0
    """How many of them failed."""
    client_errors: int = 0
    """How many were denied, or got a 4xx status or its gRPC equivalent. They are not failures."""
    fine_latencies: FineLatencies | None = None
    """Requests per latency bucket."""
    last_failure: str = ""
    """How the latest failure ended, such as ``503``, ``UNAVAILABLE`` or ``no response``."""

    @property
    def result(self) -> Result:
        """The result that decides whether it gets a row; see :data:`ROW_LIMITS`."""
        if self.failures:
            return "failed"
        return "ok" if self.requests > self.client_errors else "client_error"


class PathRow(Record, frozen=True, kw_only=True):
    """The recent requests with one method and path pattern, over all instances and callers.

    Fields as in :class:`PathCount`.
    """

    method: str
    path: str
    requests: int
    failures: int
    client_errors: int
    rate: float
    """Requests per second."""
    success_rate: float | None
    """The share that did not fail, from 0 to 1."""
    p50: float | None
    """The median latency in seconds."""
    p95: float | None
    """The 95th percentile, in seconds."""
    p99: float | None
    """The 99th percentile, in seconds."""
    last_failure: str


class PathTraffic(Record, frozen=True, kw_only=True):
    """The requests that a service received within the last ``Window`` seconds."""

    window: float
    """The seconds that the figures cover."""
    rows: tuple[PathRow, ...]
    """The figures of each method and path: most failures first, and then most requests."""
    note: str
    """What the rows do not show, and what to do about it. It may be empty."""


def grpc_pattern(path: str) -> str:
    """The pattern of a gRPC call's path. Its names may be as long as an identifier."""
    return path if len(path) <= MAX_PATH and _GRPC_METHOD.fullmatch(path) else pattern_of(path)


class _Row:
    __slots__ = ("client_errors", "failures", "last_failure", "latencies", "requests")

    def __init__(self) -> None:
        self.requests = self.failures = self.client_errors = 0
        self.last_failure = ""
        self.latencies = [0] * (len(FINE_BOUNDS) + 1)


class PathCounters:
    """The counts of one sidecar or worker between two reports: ``MAX_PATHS`` rows and ``OTHER``."""

    def __init__(self) -> None:
        self._rows: dict[PathKey, _Row] = {}

    def count(
        self,
        key: PathKey,
        result: Result,
        seconds: float | None,
        status: int,
        grpc_status: int | None,
    ) -> None:
        """Count one request. The path in ``key`` must be a pattern."""
        row = self._rows.get(key) or self._row(key, result)
        row.requests += 1
        if seconds is not None:
            row.latencies[bisect_left(FINE_BOUNDS, seconds)] += 1
        if result == "failed":
            row.failures += 1
            row.last_failure = _failure(status, grpc_status)
        elif result != "ok":
            row.client_errors += 1

    def add(self, counts: Iterable[PathCount]) -> None:
        """Add drained counts: those of a worker, or of a report that did not arrive."""
        for each in counts:
            row = self._row((each.method, each.path), each.result)
            row.requests += each.requests
            row.failures += each.failures
            row.client_errors += each.client_errors
            row.last_failure = each.last_failure or row.last_failure
            if fine := each.fine_latencies:
                for bucket, count in enumerate(fine.counts, fine.first):
                    row.latencies[bucket] += count

    def drain(self) -> tuple[PathCount, ...]:
        """Remove and return the counts, busiest first, which is how they get rows elsewhere."""
        rows, self._rows = self._rows, {}
        counts = (
            PathCount(
                method=method,
                path=path,
                requests=row.requests,
                failures=row.failures,
                client_errors=row.client_errors,
                fine_latencies=trimmed(row.latencies),
                last_failure=row.last_failure,
            )
            for (method, path), row in rows.items()
        )
        return tuple(sorted(counts, key=lambda each: -each.requests))

    def _row(self, key: PathKey, result: Result) -> _Row:
        method, path = key
        key = (method if method in METHODS else "*", path)
        is_full = key not in self._rows and len(self._rows) >= ROW_LIMITS[result]
        if is_full or path == ANY_PATH or len(path) > MAX_PATH:
            key = OTHER
        return self._rows.get(key) or self._rows.setdefault(key, _Row())


def _failure(status: int, grpc_status: int | None) -> str:
    if grpc_status:
        return grpc_status_name(grpc_status)
    if status >= 500:
        return str(status)
    return "cut short" if status else "no response"
