"""Which endpoints are left out for a while because they failed (passive health checks).

Pure: time comes in as ``now``, what happened goes out as :class:`Ejected`. Failures are connections
that could not be made or carried, and in HTTP mode answers of 5xx.

Invariants
    J1  Of several endpoints at most ``max_percent`` are out, but one always may be; never the last.
    J2  Where more than that are out, because others have left, the proxy panics: it uses them all
        rather than crowd onto the few that remain.
    J3  An endpoint is out for ``base_time`` times the number of its ejections of late.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass, field
from typing import Final, Generic, TypeVar

import msgspec

KeyT = TypeVar("KeyT", bound=Hashable)

MAX_TIME: Final = 300.0
"""Seconds that nobody is left out longer than at a stretch. Source: Envoy, max_ejection_time."""


@dataclass(frozen=True, slots=True)
class Ejected(Generic[KeyT]):
    """An endpoint is out, and why."""

    key: KeyT
    until: float
    times: int
    """How many ejections of late this makes."""
    failures: int
    """In a row."""
    last: str
    """What the last failure was."""

    @property
    def reason(self) -> str:
        """The decision in words."""
        return f"{self.failures} failures in a row, the last: {self.last}"


@dataclass(slots=True, eq=False)
class _Record:
    failures: int = 0
    since: float = 0.0
    """When the first of them was."""
    times: int = 0
    until: float = 0.0
    """When it is let in again, or was; 0 for one that never was out."""


class Usable(msgspec.Struct, Generic[KeyT], frozen=True):
    """The endpoints that may be chosen."""

    keys: frozenset[KeyT]
    panic: bool = False
    """Whether those that are out were let in too, because there were too many of them."""


@dataclass(slots=True)
class Ejector(Generic[KeyT]):
    """The failures of one upstream's endpoints, as one worker has seen them."""

    max_failures: int = 5
    """In a row; 0: nobody is ever left out."""
    interval: float = 0.0
    """Seconds in which they must come; 0 for any time."""
    enforcing: int = 100
    """Per cent of the times that somebody is left out who failed so often."""
    chance: Callable[[], float] = lambda: 0.0
    """A number from 0 up to 1."""
    base_time: float = 30.0
    max_percent: int = 50
    keys: frozenset[KeyT] = frozenset()
    _records: dict[KeyT, _Record] = field(default_factory=dict)
    """Of those that failed; whoever never did is not here."""

    def update(self, keys: Iterable[KeyT]) -> None:
        """These are the endpoints now. Who has left is forgotten, with its failures."""
        self.keys = frozenset(keys)
        for gone in self._records.keys() - self.keys:
            del self._records[gone]

    def succeed(self, key: KeyT) -> None:
        """``key`` did what it was asked: earlier failures are not in a row with later ones."""
        if record := self._records.get(key):
            record.failures = 0

    def fail(self, key: KeyT, why: str, *, now: float) -> Ejected[KeyT] | None:
        """``key`` failed; the ejection that follows, if one does."""
        if key not in self.keys or not self.max_failures:
            return None
        record = self._records.setdefault(key, _Record())
        if not record.failures or 0 < self.interval < now - record.since:
            record.failures, record.since = 0, now
        record.failures += 1
        if record.until > now or record.failures < self.max_failures:
            return None
        if len(self.out(now=now)) + 1 > self.most(len(self.keys)):
            return None  # J1; it is asked again at its next failure
        if self.chance() * 100 >= self.enforcing:
            record.failures = 0
            return None
        record.times = max(record.times - self._forgiven(record, now), 0) + 1
        record.until = now + min(self.base_time * record.times, MAX_TIME)  # J3
        failures, record.failures = record.failures, 0
        return Ejected(key, record.until, record.times, failures, why)

    def usable(self, *, now: float) -> Usable[KeyT]:
        """Whom to choose from."""
        if not self._records:
            return Usable(self.keys)
        out = self.out(now=now)
        if len(out) > self.most(len(self.keys)):
            return Usable(self.keys, panic=True)  # J2
        return Usable(self.keys - out)

    def out(self, *, now: float) -> frozenset[KeyT]:
        """Who is left out."""
        return frozenset(key for key, record in self._records.items() if record.until > now)

    def most(self, endpoints: int) -> int:
        """How many of so many may be out at one time: J1."""
        return min(max(endpoints * self.max_percent // 100, 1), endpoints - 1)

    def next_deadline(self, *, now: float) -> float | None:
        """When somebody is next let in again; ``None`` while nobody is out."""
        return min((r.until for r in self._records.values() if r.until > now), default=None)

    def _forgiven(self, record: _Record, now: float) -> int:
        """One ejection for every ``base_time`` since the last one ended."""
        if not record.until or self.base_time <= 0:
            return record.times
        return int((now - record.until) // self.base_time)
