"""The running taps: leases in the leader's memory, each with a queue of records. Sans-IO.

A reader renews its lease with every read, and so creates it again at a new leader. Nothing here
counts what it drops, because the reader derives that from the proxies' counts of matches.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from math import ceil, inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from lictor.connect.traffic.tap import (
    LEASE,
    MAX_PROXY_TAPS,
    Tap,
    TapDelivery,
    TappedRequest,
    TapReport,
    redacted,
)
from lictor.connect.traffic.telemetry import REPORT_INTERVAL
from lictor.registry.errors import Overloaded, Refused
from lictor.registry.limits.rate_limits import Limit, TokenBucket
from lictor.registry.limits.shares import Owner, Shares
from lictor.registry.model.tap import InstanceState, TapInstance, TapPage, TapSpec

from .tap_targets import MAX_TARGETS, ProxyName, Target

MAX_TAPS: Final = 64
MAX_OWNER_TAPS: Final = MAX_PROXY_TAPS // 2
"""Taps of one token on one service."""
TOTAL_RATE: Final = 2000
"""Records per second of all taps, divided equally among their tokens."""
MAX_SESSIONS: Final = 4 * MAX_TARGETS
"""Per tap. A proxy has two while it is being replaced."""

TARGETS_INTERVAL: Final = 2.0
"""Seconds between two looks at the catalog."""
BUSY_FOR: Final = 2.0
"""Seconds after a match for which a proxy has a part of the tap's rate."""
ATTACH_TIMEOUT: Final = 2.5 * REPORT_INTERVAL
SILENT: Final = (
    "its proxy does not attach; it may be stopped, too old, without a valid token, or an xDS client"
    " without access logs"
)


class _Session(NamedTuple):
    """One proxy process that feeds a tap."""

    target: Target
    matched: int
    reported_at: float
    matched_at: float


class _Lease:
    """One tap."""

    def __init__(self, spec: TapSpec, owner: Owner, now: float) -> None:
        self.spec = spec
        self.owner = owner
        self.expires = now + LEASE
        self.bucket = TokenBucket(Limit("rate", spec.rate, spec.rate), now=now)
        self.targets: dict[ProxyName, Target] = {}
        """Those in the catalog, and those that have left it and still report while they drain."""
        self.targets_due = now
        self._listed_since: dict[Target, float] = {}
        self._omitted = 0
        self._sessions: dict[str, _Session] = {}
        self._first_sessions: dict[ProxyName, str] = {}
        """A proxy with a later session has served untapped until it attached again."""
        self._incomplete = False
        self._busy = 1
        self._queue: list[TappedRequest] = []

    def set_targets(self, targets: list[Target], omitted: int, now: float) -> None:
        self._listed_since = {each: self._listed_since.get(each, now) for each in targets}
        attached = [session.target for session in self._sessions.values()]
        self.targets = {it.proxy: it for it in (*attached, *targets) if not it.unsupported}
        for proxy in self._first_sessions.keys() - self.targets.keys():
            del self._first_sessions[proxy]
        self._omitted, self.targets_due = omitted, now + TARGETS_INTERVAL

    def tap_for(self, proxy: ProxyName) -> Tap:
        spec, conditions = self.spec, self.spec.filter
        if proxy.service != spec.service:  # a terminating gateway has other services too
            conditions = replace(conditions, destination=spec.service)
        limit = ceil(self.bucket.limit.rate / self._busy)
        return Tap(id=spec.id, service=spec.service, filter=conditions, limit=limit)

    def add(self, proxy: ProxyName, delivery: TapDelivery, now: float) -> None:
        if delivery.outgoing != self.spec.filter.outgoing:
            return
        target, known = self.targets[proxy], self._sessions.get(delivery.session)
        first = self._first_sessions.setdefault(proxy, delivery.session)
        self._incomplete |= delivery.incomplete or delivery.session != first
        if known is None and len(self._sessions) >= MAX_SESSIONS:
            return
        known = known or _Session(target, 0, now, -inf)
        new = max(0, delivery.matched - known.matched)  # 0 if the call was repeated
        self._sessions[delivery.session] = _Session(
            target, known.matched + new, now, now if new else known.matched_at
        )
        for request in delivery.requests[:new]:
            if len(self._queue) >= 2 * self.bucket.limit.rate or not self.bucket.take(now=now):
                break
            record = replace(
                request,
                node=proxy.node,
                instance=target.instance,
                version=target.version,
                target="" if request.target == request.destination else request.target,
            )
            self._queue.append(redacted(record))

    def drain(self, now: float) -> TapPage:
        sessions, requests, self._queue = self._sessions, self._queue, []
        self.expires = now + LEASE
        self._sessions = {key: it for key, it in sessions.items() if now < it.reported_at + LEASE}
        self._busy = max(1, sum(now < it.matched_at + BUSY_FOR for it in sessions.values()))
        attached = {it.target for it in sessions.values() if now < it.reported_at + REPORT_INTERVAL}
        return TapPage(
            requests=tuple(requests),
            matched={key: session.matched for key, session in sessions.items()},
            instances=tuple(
                _instance(target, now - since, is_attached=target in attached)
                for target, since in self._listed_since.items()
            ),
            omitted=self._omitted,
            incomplete=self._incomplete,
        )


def _instance(target: Target, age: float, *, is_attached: bool) -> TapInstance:
    state: InstanceState = "attached" if is_attached else "waiting"
    reason = target.unsupported
    if reason:
        state = "unsupported"
    elif not is_attached and age >= ATTACH_TIMEOUT:
        state, reason = "silent", SILENT
    return TapInstance(node=target.proxy.node, id=target.instance, state=state, reason=reason)


class TapTable:
    """The taps of one leader's term."""

    def __init__(self, find_targets: Callable[[TapSpec], tuple[list[Target], int]]) -> None:
        self._find_targets = find_targets
        self._leases: dict[str, _Lease] = {}
        self._shares: Shares[str] = Shares(MAX_TAPS)

    def is_open(self, spec: TapSpec, accessor: str, *, now: float) -> bool:
        """Whether the tap has a lease. Raises Refused if another tap has its ID."""
        self._expire(now)
        lease = self._leases.get(spec.id)
        if lease is not None and (lease.spec != spec or lease.owner.accessor != accessor):
            raise Refused("another tap has this ID")
        return lease is not None

    def require_room(self, spec: TapSpec, accessor: str) -> None:
        """Raise Overloaded if the token ``accessor`` cannot open the tap ``spec``."""
        owner = Owner(accessor, spec.service)
        others = [it.owner for it in self._leases.values() if it.spec.service == spec.service]
        if len(others) >= MAX_PROXY_TAPS or others.count(owner) >= MAX_OWNER_TAPS:
            limits = f"{MAX_PROXY_TAPS} taps, and {MAX_OWNER_TAPS} of one token"
            raise Overloaded(f"a service can have {limits}; stop one of them")
        if self._shares.is_full and self._shares.displaced_by(owner) is None:
            raise Overloaded(f"{MAX_TAPS} taps are running, and this token has its share")

    def read(self, spec: TapSpec, accessor: str, *, now: float) -> TapPage:
        """Open or renew a tap, and take its records. Raises as the two methods above."""
        if not self.is_open(spec, accessor, now=now):
            self.require_room(spec, accessor)
            owner = Owner(accessor, spec.service)
            if self._shares.is_full and (displaced := self._shares.displaced_by(owner)) is not None:
                self.close(displaced)
            self._leases[spec.id] = _Lease(spec, owner, now)
            self._shares.add(spec.id, owner)
            self._divide_rate()
        lease = self._leases[spec.id]
        if now >= lease.targets_due:
            lease.set_targets(*self._find_targets(spec), now)
        return lease.drain(now)

    def close(self, tap_id: str) -> None:
        """End an open tap."""
        del self._leases[tap_id]
        self._shares.remove(tap_id)
        self._divide_rate()

    def taps_of(self, proxy: ProxyName, *, now: float) -> tuple[Tap, ...]:
        """The taps that ``proxy`` should feed. A gateway's services share its limit equally."""
        self._expire(now)
        ranked, counts = [], Counter[str]()
        for lease in self._leases.values():
            if proxy in lease.targets:
                counts[lease.spec.service] += 1
                ranked.append((counts[lease.spec.service], lease.tap_for(proxy)))
        return tuple(tap for _, tap in sorted(ranked, key=lambda row: row[0])[:MAX_PROXY_TAPS])

    def add(self, report: TapReport, *, now: float) -> tuple[Tap, ...]:
        """Queue the records of an authorized report, and return the taps of its proxy."""
        proxy = ProxyName(report.node, report.proxy_id, report.service)
        for delivery in report.deliveries:
            lease = self._leases.get(delivery.id)
            if lease and lease.spec.service == delivery.service and proxy in lease.targets:
                lease.add(proxy, delivery, now)
        return self.taps_of(proxy, now=now)

    def _expire(self, now: float) -> None:
        for tap_id in [key for key, lease in self._leases.items() if lease.expires <= now]:
            self.close(tap_id)

    def _divide_rate(self) -> None:
        taps = Counter(lease.owner.accessor for lease in self._leases.values())
        for lease in self._leases.values():
            rate = min(lease.spec.rate, TOTAL_RATE / len(taps) / taps[lease.owner.accessor])
            lease.bucket.limit = Limit("rate", rate, rate)
