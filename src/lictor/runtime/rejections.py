"""Counts a port's rejected connections, and logs them at a limited rate.

An unauthenticated peer must not fill the log or the memory. For one source, the same rejection is
logged once, and a different one at most every :data:`PAUSE` seconds. At most :data:`LINES` lines
are logged for all sources in that time.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final, NamedTuple

from prometheus_client import CollectorRegistry, Counter

from .interfaces import Clock
from .logs.library_log import LibraryLog
from .lru import LRUMap

log = LibraryLog("raft", fallback="lictor.mesh")

PAUSE: Final = 10.0
LINES: Final = 10
SOURCES: Final = 1024
"""Sources that are remembered; an evicted one may be logged again."""


class Reason(StrEnum):
    """The reason for a rejection, used as a metric label."""

    CROWDED = "crowded"
    """Too many pending connections, or too many from one source."""
    SILENT = "silent"
    """The handshake timed out."""
    MALFORMED = "malformed"
    PLAIN = "plain"
    """TLS is required."""
    TLS = "tls"
    """The TLS handshake failed, or the certificate is not trusted."""
    WRONG_IDENTITY = "stranger"
    """The certificate does not allow this use. The value is a released metric label."""
    KEY = "key"
    """No proof of the gossip key, or of the server key."""
    VERSION = "version"
    """No version in common."""
    CLUSTER = "cluster"
    """The peer belongs to another cluster."""
    MEMBER = "member"
    """The peer wants to reach another member."""
    NOT_READY = "not ready"


class _Logged(NamedTuple):
    refusal: tuple[Reason, str]
    at: float


class Rejections:
    """The metric and the log lines of one port; ``metric`` is the counter's name."""

    def __init__(
        self,
        clock: Clock,
        registry: CollectorRegistry | None = None,
        *,
        metric: str = "lictor_raft_refused_streams_total",
        event: str = "stream refused",
    ) -> None:
        self._event = event
        self.clock = clock
        self._logged: LRUMap[str, _Logged] = LRUMap(SOURCES)
        self._window = -PAUSE
        self._lines = 0
        self.suppressed = 0
        """Rejections that were not logged since the last line."""
        self._counter = Counter(
            metric,
            "Connections to the port that were rejected, or closed for invalid input.",
            ["reason"],
            registry=CollectorRegistry() if registry is None else registry,
        )
        for reason in Reason:
            self._counter.labels(reason.value)

    def note(self, source: str, reason: Reason, detail: str) -> None:
        """Count a rejected stream from ``source``, and log it within the rate limit."""
        self.count(reason)
        self.report(self._event, source, reason, detail)

    def count(self, reason: Reason) -> None:
        """Count a rejected stream that the caller logs."""
        self._counter.labels(reason.value).inc()

    def report(self, event: str, source: str, reason: Reason, detail: str) -> None:
        """Log ``event`` for ``source``, within the rate limit."""
        now = self.clock.now()
        refusal = (reason, detail)
        last = self._logged.get(source)
        if last is not None and (last.refusal == refusal or now - last.at < PAUSE):
            self.suppressed += 1
            return
        if now - self._window >= PAUSE:
            self._window, self._lines = now, 0
        if self._lines >= LINES:
            self.suppressed += 1
            return
        self._lines += 1
        self._logged.put(source, _Logged(refusal, now))
        log.warning(
            event, source=source, reason=reason.value, detail=detail, unsaid=self.suppressed
        )
        self.suppressed = 0

    def forget(self, source: str) -> None:
        """Forget ``source`` after a successful handshake, so its next rejection is logged."""
        self._logged.pop(source, None)
