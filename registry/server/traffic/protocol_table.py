"""The protocols that proxies have observed on the edges of the mesh. Pure, and bounded.

A closed connection counts for a minute. An open one is in every report, so it counts for as long as
it lasts, and a new leader learns of it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Mapping
from typing import NamedTuple, TypeAlias

from lictor.connect.discovery.compiler import declared_protocol
from lictor.connect.discovery.config_entries import GLOBAL, ProxyDefaults, ServiceDefaults
from lictor.connect.traffic.first_bytes import OBSERVATIONS, REFUSED
from lictor.connect.traffic.protocols import ENOUGH, VALID, ProtocolStatus, compare
from lictor.connect.traffic.telemetry import EdgeCount, ProxyStatus
from lictor.registry.limits.budget import metered, ordered
from lictor.registry.limits.shared_table import SharedGauges, SharedTable
from lictor.registry.limits.shares import Owner
from lictor.registry.state.store import State

from .permitted_calls import PermittedCalls
from .table import MAX_GAUGES, MAX_SERIES, SLOT, WINDOW, SeriesKey, series_key

Key: TypeAlias = tuple[SeriesKey, str]
"""One end of an edge, and an observation. An empty one stands for any traffic."""
Slots: TypeAlias = tuple[tuple[float, int], ...]
"""Counts, each with the time of its first report."""


def declared_in(state: State, service: str) -> str:
    """The protocol that the config entries give ``service``; empty if they give none."""
    own = state.config_entries.rows.get(("service-defaults", service.lower()))
    shared = state.config_entries.rows.get(("proxy-defaults", GLOBAL))
    return declared_protocol(
        own if isinstance(own, ServiceDefaults) else None,
        shared if isinstance(shared, ProxyDefaults) else None,
    )


class Reading(NamedTuple):
    """A copy of the table, which a thread can summarize."""

    closed: Mapping[Key, Slots]
    open: Mapping[Key, int]


class ProtocolTable:
    """Counts only the callers that intentions admit, since any service can report what it likes."""

    def __init__(self) -> None:
        self._closed: SharedTable[Key, Slots] = SharedTable(MAX_SERIES)
        self.open: SharedGauges[Key] = SharedGauges(MAX_GAUGES)

    def add(
        self,
        edges: Iterable[EdgeCount],
        proxy: Hashable,
        owner: Owner,
        calls: PermittedCalls,
        now: float,
    ) -> None:
        """Add the ``edges`` of a valid report of ``proxy``."""
        opened: Counter[Key] = Counter()
        for edge in edges:
            if not calls.admits(edge.source, edge.destination):
                continue
            series, closed = series_key(edge), _known(edge.observed)
            refused = (edge.observed or {}).get(REFUSED, 0)  # may include the other observations
            valid = edge.requests - max(refused, sum(closed.values()))
            if edge.protocol == "http":
                closed |= {seen: n for seen, n in ((VALID, valid), (REFUSED, refused)) if n > 0}
            for seen, count in (closed or {"": 0}).items():
                self._count((series, seen), count, owner, now)
            for seen, count in {"": edge.open, **_known(edge.observed_open)}.items():
                opened[series, seen] += count
        self.open.replace(proxy, opened, owner)

    def _count(self, key: Key, count: int, owner: Owner, now: float) -> None:
        slots = [each for each in self._closed.rows.get(key, ()) if now < each[0] + WINDOW]
        since, earlier = slots.pop() if slots and now < slots[-1][0] + SLOT else (now, 0)
        self._closed.put(key, (*slots, (since, earlier + count)), owner)

    def expire(self, *, now: float) -> None:
        """Forget what was not observed within the window."""
        self._closed.remove_if(lambda slots: now >= slots[-1][0] + WINDOW)

    def read(self, service: str) -> Reading:
        """A copy of the edges to ``service``, or of all."""
        if not service:
            return Reading(dict(self._closed.rows), dict(self.open.sums))
        return Reading(
            {key: slots for key, slots in self._closed.rows.items() if key[0][1] == service},
            {key: count for key, count in self.open.sums.items() if key[0][1] == service},
        )


def _known(counts: Mapping[str, int] | None) -> dict[str, int]:
    return {each: counts[each] for each in OBSERVATIONS if each in counts} if counts else {}


def open_by_service(opened: Mapping[Key, int]) -> Counter[str]:
    """What the callers' proxies have open to each service."""
    found: Counter[str] = Counter()
    for ((_, destination, _, direction), seen), count in metered(opened.items()):
        if direction == "outbound" and not seen:
            found[destination] += count
    return found


def summarize_protocols(
    reading: Reading, declared: Mapping[str, str], proxies: Iterable[ProxyStatus], *, now: float
) -> tuple[ProtocolStatus, ...]:
    """The status of each service in ``declared``."""
    ends: dict[SeriesKey, Counter[str]] = defaultdict(Counter)
    for (series, seen), slots in metered(reading.closed.items()):
        ends[series][seen] += sum(count for since, count in slots if now < since + WINDOW)
    for (series, seen), count in metered(reading.open.items()):
        if seen or series[2] == "http":
            ends[series][seen or VALID] += count * ENOUGH if seen else 1
    weights: dict[str, Counter[str]] = defaultdict(Counter)
    for edge in metered({series[:3] for series in ends}):
        outbound, inbound = ends[*edge, "outbound"], ends[*edge, "inbound"]
        # what an HTTP caller's proxy passes on is valid, whatever it has received
        weights[edge[1]] += (outbound or inbound) if edge[2] == "http" else _one(outbound, inbound)
        if outbound:  # the callee's permissions can refuse what the caller's proxy has passed
            weights[edge[1]][REFUSED] += inbound[REFUSED]
    sidecars: dict[str, set[str]] = defaultdict(set)
    for proxy in metered(proxies):
        sidecars[proxy.service].add(proxy.data_plane)
    names = metered(ordered(declared))
    return tuple(compare(name, declared[name], weights[name], sidecars[name]) for name in names)


def _one(*ends: Counter[str]) -> Counter[str]:
    """Both ends may observe a connection, or only the one that is no Envoy."""
    return max(ends, key=Counter.total)
