"""Finds the warnings and errors that an agent keeps logging, for ``lictor doctor``.

A *condition* is one log message, whatever its fields. It begins with its third occurrence, and ends
when it has been silent for clearly longer than its usual interval.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Mapping, MutableMapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from typing import Any, Final

import structlog

from .lru import LRUMap

OCCURRENCES: Final = 3
WARNING_SPACING: Final = 14.0
ERROR_SPACING: Final = 4.0
"""Seconds within which the lines of one message count as one occurrence."""

MIN_SILENCE: Final = 30.0
MAX_SILENCE: Final = 600.0
"""The bounds, in seconds, of the silence that ends an irregular condition."""
MAX_PERIOD: Final = 25 * 3600.0
"""The longest interval of a periodic condition, such as a failing daily snapshot."""

MAX_MESSAGES: Final = 256
MAX_MESSAGE: Final = 120
MAX_DETAIL: Final = 240

SHOWN_FIELDS: Final = (
    "service", "check", "server", "member", "stream", "routine", "loop", "path", "watch", "reason",
    "error", "fix",
)  # fmt: skip
"""The fields that are kept. Others may hold a handler's output, a traceback or a session's ID."""

PROVOKED: Final = frozenset(
    {
        "Failover.Targets[].Peer is skipped",
        "cache refresh failed",
        "dns query failed",
        "draining to close a denied caller's connection",
        "exec job not found",
        "exec not acknowledged",
        "exec rejected, too many jobs running",
        "exec reporting failed",
        "failed to read alias target",
        "malformed exec request",
        "malformed user event",
        "metrics proxy request failed",
        "prepared query failover failed",
        "proxy asked for an unknown resource type",
        "push-pull rejected",
        "rate limit exceeded",
        "request failed",
        "service deregistered after critical timeout",
        "snapshot record not imported whole",
        "snapshot restore skipped unsupported records",
        "stream closed",
        "write failed",
        "write stays in this datacenter, which is not federated",
    }
)
"""Messages about one request, which any caller can have logged again and again."""

CONNECTION_LIMIT: Final = "HTTP connection limit reached"
"""A condition from its first line on, because callers are being refused already."""

FAILED_RELOAD: Final = "configuration not reloaded"
"""A condition until a reload succeeds. It has no fields: the error may quote a secret."""

PENDING_RESTART: Final = "another version was installed, and waits for a restart"
"""A condition for as long as that is so."""

_SECRETS: Final = re.compile(
    r"-----BEGIN.*|[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|\bhv[sbr]\.[\w-]+"
    r"|(?<=://)[^/\s]*(?=@)|(?<=\?)\w+=[^\s\"']*",
    re.IGNORECASE | re.DOTALL,
)
"""PEM, UUIDs, Vault's tokens, and the credentials and query of a URL."""


def redacted(text: str, limit: int = MAX_DETAIL) -> str:
    """``text`` on one line and cut to ``limit``, without anything that looks like a secret."""
    plain = text[: 8 * limit].encode("utf-8", "backslashreplace").decode()
    return " ".join(_SECRETS.sub("<hidden>", plain).split())[:limit]


@dataclass(slots=True)
class Streak:
    """The recent lines of one message. Times are monotonic, in seconds."""

    message: str
    is_error: bool
    since: float
    last: float
    lines: int = 0
    detail: str = ""
    """The fields of the latest occurrence."""
    occurrences: list[float] = field(default_factory=list)
    """The last :data:`OCCURRENCES`."""

    @property
    def is_established(self) -> bool:
        """Whether it has occurred often enough to be a condition."""
        return bool(self._silence())

    def is_active(self, now: float) -> bool:
        """Whether it is a condition that has not ended."""
        return self.is_established and now - self.last <= self._silence()

    def _silence(self) -> float:
        """Seconds without a line that end it; 0 if it is no condition."""
        if self.message == CONNECTION_LIMIT:
            return MIN_SILENCE
        if self.message in {FAILED_RELOAD, PENDING_RESTART}:
            return inf
        gaps = [later - earlier for earlier, later in pairwise(self.occurrences)]
        if len(gaps) < OCCURRENCES - 1:
            return 0.0
        longest = max(gaps)
        if longest <= MAX_SILENCE:
            return min(max(2.5 * longest, MIN_SILENCE), 1.1 * MAX_SILENCE)
        return 1.1 * longest if longest <= min(MAX_PERIOD, 1.05 * min(gaps)) else 0.0


class Conditions:
    """The conditions of one agent. Bounded, and safe to use from any thread."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._lock = threading.RLock()
        self._streaks: LRUMap[str, Streak] = LRUMap(MAX_MESSAGES)

    def note(self, message: str, fields: Mapping[str, Any], *, is_error: bool) -> None:
        """Count one line. A rejected connection, which has a ``source``, is its peer's fault."""
        if message in PROVOKED or "source" in fields:
            return
        now, key = self._now(), message[:MAX_MESSAGE]
        with self._lock:
            streak = self._streaks.get(key)
            if streak is None or (streak.is_established and not streak.is_active(now)):
                streak = Streak(redacted(key), is_error, since=now, last=now)
            self._streaks.put(key, streak)
            if not streak.is_established and now - streak.last > MAX_SILENCE:
                streak.since, streak.lines = streak.last, 1
            streak.last = now
            streak.lines += 1
            spacing = ERROR_SPACING if is_error else WARNING_SPACING
            if not streak.occurrences or now - streak.occurrences[-1] >= spacing:
                streak.occurrences = [*streak.occurrences, now][-OCCURRENCES:]
                shown = (f"{name}={fields[name]}" for name in SHOWN_FIELDS if fields.get(name))
                streak.detail = "" if message == FAILED_RELOAD else redacted(" ".join(shown))

    def end(self, message: str) -> None:
        """Forget the lines of ``message``, whose cause is gone."""
        with self._lock:
            self._streaks.pop(message, None)

    def active(self) -> list[Streak]:
        """The current conditions: errors first, then the oldest."""
        now = self._now()
        with self._lock:
            found = [each for each in self._streaks.values() if each.is_active(now)]
        return sorted(found, key=lambda each: (not each.is_error, each.since))


CURRENT: Final[ContextVar[Conditions | None]] = ContextVar("conditions", default=None)
"""Those of the agent whose code is running; one process may have several agents."""


class _Collector:
    """The structlog processor that passes each warning and error to its agent's conditions."""

    def __init__(self) -> None:
        self.of_process: Conditions | None = None
        """For threads and callbacks, which lack ``CURRENT``; set if the process is one agent."""

    def __call__(
        self, _logger: object, method: str, event: MutableMapping[str, Any]
    ) -> MutableMapping[str, Any]:
        if method not in {"debug", "info"} and (found := CURRENT.get() or self.of_process):
            found.note(str(event.get("event")), event, is_error=method != "warning")
        return event

    def install(self) -> None:
        """Become structlog's first processor."""
        processors = structlog.get_config()["processors"]
        if self not in processors:
            structlog.configure(processors=[self, *processors])


COLLECTOR: Final = _Collector()
