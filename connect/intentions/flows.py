"""Flows: counts of connections and requests between services, without any payload.

Pure. A proxy counts with :meth:`Flows.note` and drains every few seconds; reports are aggregated
with :meth:`Flows.add`, and the servers store the sum within the same :class:`Bounds`. Paths are
reduced to patterns (:mod:`.path_patterns`) to bound the cardinality.

Invariants
    I1  At most ``Bounds.flows`` rows, and at most ``Bounds.patterns`` paths per pair of services;
        further paths count under :data:`~.path_patterns.ANY_PATH`.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass
from itertools import islice
from typing import Final, TypeAlias

import msgspec

from lictor.connect.errors import ConnectError
from lictor.connect.records import Record

from .path_patterns import ANY_PATH, MAX_PATH, pattern_of
from .permissions import METHODS

TCP: Final = "tcp"
PROTOCOLS: Final = frozenset({TCP, "http", "http2", "grpc"})
OTHER_METHOD: Final = "*"
"""Replaces every method that a permission cannot name."""

MAX_NAME: Final = 256
"""Characters of a service's name."""

MAX_RULE: Final = 600
MAX_COUNT: Final = 2**53
MAX_KNOWN_PATHS: Final = 1024
"""Size of the cache of path patterns."""

NONE: Final[frozenset[str]] = frozenset()

Key: TypeAlias = tuple[str, str, str, str, str, bool]
Pair: TypeAlias = tuple[str, str]


class Flow(Record, frozen=True, kw_only=True):
    """A count of similar connections or requests between two services."""

    source: str
    """The calling service."""
    destination: str
    """The service that is called."""
    protocol: str
    """``tcp``, ``http``, ``http2`` or ``grpc``."""
    method: str = ""
    """The request method, or ``*`` for an unusual one. Empty for connections."""
    path: str = ""
    """A path pattern such as ``/users/:id``. Empty for connections, which an HTTP service counts
    only if denied, and for requests that stay open.
    """
    allowed: bool
    """Whether the intentions allowed it at the time."""
    rule: str = ""
    """The reason for the latest decision."""
    count: int
    """How many connections or requests were seen; 0 if one was only seen to stay open."""
    first_seen: int
    """When the first was seen, in seconds since the Unix epoch."""
    last_seen: int
    """When the last began or was still open, in seconds since the Unix epoch."""
    create_index: int = 0
    modify_index: int = 0

    @property
    def pair(self) -> Pair:
        """Source and destination."""
        return self.source, self.destination

    @property
    def key(self) -> Key:
        """The fields that identify the flow."""
        return (self.source, self.destination, self.protocol, self.method, self.path, self.allowed)


class Malformed(ValueError, ConnectError):
    """A reported flow is invalid."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """Cardinality limits."""

    flows: int = 4096
    patterns: int = 64
    """Paths per pair of services."""


DEFAULT_BOUNDS: Final = Bounds()


def merged(old: Flow, new: Flow) -> Flow:
    """Merge two flows with the same key; other fields keep the values of ``old``."""
    later = new if new.last_seen >= old.last_seen else old
    return msgspec.structs.replace(
        old,
        rule=later.rule,
        count=min(old.count + new.count, MAX_COUNT),
        first_seen=min(old.first_seen, new.first_seen),
        last_seen=later.last_seen,
    )


def checked(flow: Flow, *, now: int) -> Flow:
    """Validate a reported ``flow``, reduce its path to a pattern and clamp its times to ``now``.

    Raises:
        Malformed: it is invalid.
    """
    if not 0 < len(flow.source) <= MAX_NAME or not 0 < len(flow.destination) <= MAX_NAME:
        raise Malformed(f"a flow needs a source and a destination of at most {MAX_NAME} characters")
    if flow.protocol not in PROTOCOLS:
        raise Malformed(f"unknown flow protocol: {flow.protocol[:MAX_NAME]!r}")
    if bool(flow.method) != bool(flow.path) or (flow.path and flow.protocol == TCP):
        raise Malformed("Method and Path must both be set for an HTTP request, and empty otherwise")
    if not 1 <= flow.count <= MAX_COUNT:
        raise Malformed("Count must be a positive number")
    last = min(flow.last_seen, now)
    if not 0 <= flow.first_seen <= flow.last_seen:
        raise Malformed("FirstSeen must be a time no later than LastSeen")
    return msgspec.structs.replace(
        flow,
        method=_method(flow.method),
        path=pattern_of(flow.path) if flow.path else "",
        rule=flow.rule[:MAX_RULE],
        first_seen=min(flow.first_seen, last),
        last_seen=last,
        create_index=0,
        modify_index=0,
    )


class _Tally:
    """The counters of one key."""

    __slots__ = ("count", "first", "last", "rule")

    def __init__(self, first: int) -> None:
        self.count = 0
        self.first = self.last = first
        self.rule = ""


class Flows:
    """Counts flows between two drains, within bounds."""

    def __init__(self, bounds: Bounds = DEFAULT_BOUNDS) -> None:
        self._bounds = bounds
        self._tallies: dict[Key, _Tally] = {}
        self._patterns: dict[Pair, set[str]] = {}
        self._known_paths: dict[str, str] = {}
        self.dropped = 0
        """Connections and requests not counted because of the row limit."""

    def __len__(self) -> int:
        return len(self._tallies)

    def note(
        self,
        source: str,
        destination: str,
        *,
        now: int,
        allowed: bool,
        rule: str = "",
        protocol: str = TCP,
        method: str = "",
        path: str = "",
    ) -> None:
        """Count one connection, or with ``method`` and ``path`` one request, at ``now`` (seconds).

        ``path`` is the one that was authorized; its query is ignored.
        """
        if path:
            path, method = self._pattern(path), _method(method)
        self._count((source, destination, protocol, method, path, allowed), 1, now, now, rule)

    def add(self, flow: Flow) -> None:
        """Add a reported flow; see :func:`checked`."""
        self._count(flow.key, flow.count, flow.first_seen, flow.last_seen, flow.rule)

    def drain(self, limit: int | None = None) -> tuple[Flow, ...]:
        """Remove and return the oldest ``limit`` flows, or all."""
        flows = tuple(
            _flow(key, self._tallies.pop(key)) for key in list(islice(self._tallies, limit))
        )
        self._patterns.clear()
        for source, destination, _, _, path, _ in self._tallies:
            if path:
                self._patterns.setdefault((source, destination), set()).add(path)
        return flows

    def _count(self, key: Key, count: int, first: int, last: int, rule: str) -> None:
        tally = self._tallies.get(key) or self._begun(key, first)
        if tally is None:
            self.dropped += count
            return
        tally.count += count
        tally.first = min(tally.first, first)
        if last >= tally.last:
            tally.last, tally.rule = last, rule if count else tally.rule or rule

    def _begun(self, key: Key, first: int) -> _Tally | None:
        """The tally for a new ``key``; that of ``ANY_PATH`` if its pair has too many (I1)."""
        source, destination, protocol, method, path, allowed = key
        known = self._patterns.get((source, destination), NONE)
        if path and (path := bounded(path, known, self._bounds)) == ANY_PATH:
            key = (source, destination, protocol, method, path, allowed)
            if tally := self._tallies.get(key):
                return tally
        if len(self._tallies) >= self._bounds.flows:  # I1
            return None
        if path:
            self._patterns.setdefault((source, destination), set()).add(path)
        tally = self._tallies[key] = _Tally(first)
        return tally

    def _pattern(self, path: str) -> str:
        if len(path) > MAX_PATH:  # cheap to reduce, and too large to cache
            return pattern_of(path)
        pattern = self._known_paths.get(path)
        if pattern is None:
            pattern = pattern_of(path)
            if len(self._known_paths) >= MAX_KNOWN_PATHS:
                self._known_paths.clear()
            self._known_paths[path] = pattern
        return pattern


def bounded(path: str, known: Set[str], bounds: Bounds) -> str:
    """``path``, or ``ANY_PATH`` if it is new and the ``known`` paths are at the limit."""
    distinct = len(known) - (ANY_PATH in known)
    return path if path in known or distinct < bounds.patterns else ANY_PATH


def _method(method: str) -> str:
    method = method.upper()
    return method if not method or method in METHODS else OTHER_METHOD


def _flow(key: Key, tally: _Tally) -> Flow:
    source, destination, protocol, method, path, allowed = key
    return Flow(
        source=source,
        destination=destination,
        protocol=protocol,
        method=method,
        path=path,
        allowed=allowed,
        rule=tally.rule,
        count=min(tally.count, MAX_COUNT),
        first_seen=tally.first,
        last_seen=tally.last,
    )
