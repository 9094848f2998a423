"""Outlier detection (passive health checks): temporarily ejects failing endpoints.

Pure: time comes in as ``now``, ejections go out as :class:`Ejected`. Failures are connect errors,
broken connections and, in HTTP mode, 5xx responses.

Invariants
    J1  At most ``max_percent`` of the endpoints are ejected, but always one may be; never the last.
    J2  If more are ejected because others were removed, panic mode uses all endpoints rather than
        overload the few that remain.
    J3  An ejection lasts ``base_time`` times the number of the endpoint's recent ejections.
    J4  ``on_result`` gets each change of a failure count up to ``max_failures``, except those that
        came from another worker.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass, field
from typing import Final

import msgspec

MAX_TIME: Final = 300.0
"""The longest ejection in seconds. Source: Envoy, max_ejection_time."""


@dataclass(frozen=True, slots=True)
class Ejected[KeyT: Hashable]:
    """An ejection and its cause."""

    key: KeyT
    until: float
    times: int
    """Recent ejections, including this one."""
    failures: int
    """Consecutive failures."""
    last: str
    """The last failure."""

    @property
    def reason(self) -> str:
        """The decision in words."""
        return f"{self.failures} consecutive failures, the last: {self.last}"


@dataclass(slots=True, eq=False)
class _Record:
    failures: int = 0
    since: float = 0.0
    """The time of the first of those failures."""
    times: int = 0
    until: float = 0.0
    """When the last ejection ends or ended; 0 if never ejected."""


class Usable[KeyT: Hashable](msgspec.Struct, frozen=True):
    """The endpoints that may be chosen."""

    keys: frozenset[KeyT]
    panic: bool = False
    """Whether ejected endpoints are included because too many were ejected."""


@dataclass(slots=True)
class OutlierDetector[KeyT: Hashable]:
    """The failures of one upstream's endpoints, seen by this worker or reported by others."""

    max_failures: int = 5
    """Consecutive failures that cause an ejection; 0 disables ejection."""
    interval: float = 0.0
    """The window in seconds for those failures; 0 is unlimited."""
    enforcing: int = 100
    """The probability, in percent, that reaching the threshold causes an ejection."""
    chance: Callable[[], float] = lambda: 0.0
    """Returns a random number in [0, 1)."""
    on_result: Callable[[KeyT, str], None] = lambda _key, _why: None
    """Reports a failure to the other workers; an empty reason is a recovery."""
    base_time: float = 30.0
    max_percent: int = 50
    keys: frozenset[KeyT] = frozenset()
    _records: dict[KeyT, _Record] = field(default_factory=dict)
    """Only endpoints that have failed."""

    def update(self, keys: Iterable[KeyT]) -> None:
        """Replace the endpoints; removed ones lose their failure records."""
        self.keys = frozenset(keys)
        for gone in self._records.keys() - self.keys:
            del self._records[gone]

    def succeed(self, key: KeyT) -> None:
        """Record a success, which resets the consecutive failures of ``key``."""
        if (record := self._records.get(key)) and record.failures:
            record.failures = 0
            self.on_result(key, "")

    def fail(self, key: KeyT, why: str, *, now: float) -> Ejected[KeyT] | None:
        """Record a failure; return the resulting ejection, if any."""
        record = self._count(key, now)
        if record is None:
            return None
        if record.failures <= self.max_failures:  # J4
            self.on_result(key, why or "it failed")
        return self._maybe_eject(key, record, why, now)

    def record_remote(self, key: KeyT, why: str, *, now: float) -> Ejected[KeyT] | None:
        """Record a result from another worker; return the resulting ejection, if any."""
        if why:
            record = self._count(key, now)
            return None if record is None else self._maybe_eject(key, record, why, now)
        if key in self._records:
            self._records[key].failures = 0
        return None

    def _count(self, key: KeyT, now: float) -> _Record | None:
        """Count one failure; ``None`` if it does not count."""
        if key not in self.keys or not self.max_failures:
            return None
        record = self._records.setdefault(key, _Record())
        if not record.failures or 0 < self.interval < now - record.since:
            record.failures, record.since = 0, now
        record.failures += 1
        return record

    def _maybe_eject(
        self, key: KeyT, record: _Record, why: str, now: float
    ) -> Ejected[KeyT] | None:
        if record.until > now or record.failures < self.max_failures:
            return None
        if len(self.out(now=now)) + 1 > self.max_ejected(len(self.keys)):
            return None  # J1; checked again at its next failure
        if self.chance() * 100 >= self.enforcing:
            record.failures = 0
            return None
        record.times = max(record.times - self._expired_ejections(record, now), 0) + 1
        record.until = now + min(self.base_time * record.times, MAX_TIME)  # J3
        failures, record.failures = record.failures, 0
        return Ejected(key, record.until, record.times, failures, why)

    def usable(self, *, now: float) -> Usable[KeyT]:
        """The endpoints that may be chosen."""
        if not self._records:
            return Usable(self.keys)
        out = self.out(now=now)
        if len(out) > self.max_ejected(len(self.keys)):
            return Usable(self.keys, panic=True)  # J2
        return Usable(self.keys - out)

    def out(self, *, now: float) -> frozenset[KeyT]:
        """The ejected endpoints."""
        return frozenset(key for key, record in self._records.items() if record.until > now)

    def max_ejected(self, endpoints: int) -> int:
        """How many of ``endpoints`` may be ejected at a time: J1."""
        return min(max(endpoints * self.max_percent // 100, 1), endpoints - 1)

    def next_deadline(self, *, now: float) -> float | None:
        """When the next ejection ends; ``None`` if there is none."""
        return min((r.until for r in self._records.values() if r.until > now), default=None)

    def _expired_ejections(self, record: _Record, now: float) -> int:
        """Ejections to forget: one for every ``base_time`` since the last one ended."""
        if not record.until or self.base_time <= 0:
            return record.times
        return int((now - record.until) // self.base_time)
