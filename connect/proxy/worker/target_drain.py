"""Ends the outbound connections and streams of targets that have lost their traffic.

It walks the open connections after such a loss, so a new connection pays nothing for it.
"""

from __future__ import annotations

from math import inf
from typing import Final

from lictor.connect.discovery.routed_targets import DRAIN_GRACE
from lictor.connect.proxy.http.interfaces import Served
from lictor.connect.proxy.http.outbound import OutboundRequests
from lictor.connect.proxy.route_counts import Backend
from lictor.connect.proxy.tcp.worker_state import WorkerState
from lictor.connect.proxycfg.lost_targets import LostTargets, Placement
from lictor.connect.proxycfg.snapshot import Snapshot

from .faults import Faults
from .outbound import Outbound

REASON: Final = "its target no longer gets traffic"


class TargetDrainer:
    """Applies the decisions of :class:`LostTargets` in one worker."""

    def __init__(self, state: WorkerState, faults: Faults) -> None:
        self._state = state
        self._faults = faults
        self._targets = LostTargets()

    def follow(self, snapshot: Snapshot) -> None:
        """Take the upstreams of ``snapshot``."""
        if self._targets.follow(snapshot.upstreams, now=self._state.io.now):
            self._sweep(is_pending=True)  # a request may still be waiting for its connection

    def _sweep(self, *, is_pending: bool = False) -> None:
        io = self._state.io
        for one in tuple(self._state.outbound):
            deadline = inf
            if isinstance(one, Outbound) and (placement := one.placement):
                target, deadline = self._targets.decide(placement, now=io.now)
                one.count_for(Backend(*target))
            elif isinstance(one, OutboundRequests) and (request := one.in_flight):
                deadline = self._deadline(one.upstreams.upstream.name, request)
            if deadline <= io.now:
                self._faults.abort(one, REASON, "reset")
            is_pending |= io.now < deadline < inf
        if is_pending:
            io.at(io.now + DRAIN_GRACE, self._sweep)

    def _deadline(self, upstream: str, request: Served) -> float:
        """A request may wait for its response, and a response of known length may finish."""
        now = self._state.io.now
        if request.backend is None:
            return inf
        placement = Placement(upstream, request.backend, request.endpoint, is_http=True)
        target, deadline = self._targets.decide(placement, now=now)
        request.backend = Backend(*target)
        has_length = any(name.lower() == "content-length" for name, _ in request.response_headers)
        if has_length and request.status != 101:
            return inf
        began = now if request.responded_at is None else request.responded_at
        return max(deadline, began + DRAIN_GRACE)
