"""Request metrics, access logging and taps for both directions."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.connect.discovery.route_header import ROUTE_HEADER, decoded
from lictor.connect.intentions.path_patterns import pattern_of
from lictor.connect.proxy.access_log import Access, tapped, timestamp
from lictor.connect.proxy.policy.rbac import Admission
from lictor.connect.proxy.route_counts import RouteKey
from lictor.connect.proxy.stats import (
    FAILURES,
    OBSERVED,
    REQUEST_SECONDS,
    REQUESTS,
    STREAM_CORRECTION,
)
from lictor.connect.proxy.tcp.worker_state import OK, WorkerState
from lictor.connect.proxy.tracing import trace_id_of
from lictor.connect.traffic.first_bytes import REFUSED
from lictor.connect.traffic.results import LONG_STREAM, classify
from lictor.connect.traffic.tap import CALLER_LEFT, TappedRequest

from .interfaces import Served
from .spans import span_of

HTTP = "http"
STATUS_CLASSES = ("aborted", *(f"{digit}xx" for digit in range(1, 10)))
MAX_HEADER = 1024
"""Characters of a header value in the access log."""


def settle(
    state: WorkerState,
    what: Served,
    *,
    direction: str,
    peer: str,
    source: str,
    destination: str,
    route: RouteKey | None = None,
    admission: Admission | None = None,
) -> None:
    """Count a finished request, and log, tap and trace it if required."""
    tally, io = state.tally, state.io
    duration = io.now - what.began
    latency: float | None = duration
    since = what.responded_at
    if since is not None and (what.status == 101 or io.now - since >= LONG_STREAM):
        latency = since - what.began
        correction = tally.timing(STREAM_CORRECTION, direction, peer)
        correction.observe(duration, -1)
        correction.observe(latency)
    status = what.status if what.method else 0  # what could not be parsed has failed
    result = classify(status, grpc_status=what.grpc_status, aborted=what.is_aborted)
    tally.cell(REQUESTS, direction, peer, STATUS_CLASSES[what.status // 100]).value += 1
    tally.timing(REQUEST_SECONDS, direction, peer).observe(duration)
    if result == "failed":
        tally.count(FAILURES, direction, peer)
        if not what.is_sent:
            latency = None
            tally.timing(STREAM_CORRECTION, direction, peer).observe(duration, -1)
    if route is not None:
        state.routes.count(route, result, latency, what.attempts, has_left=what.left_at is not None)
    elif direction == "inbound" and source:
        key = (what.method, pattern_of(what.path))
        state.paths.count(key, result, latency, what.status, what.grpc_status)
    is_logged = what.outcome != OK or (state.snapshot and state.snapshot.access_log)
    is_tapped = direction in state.tap.directions
    if not (is_logged or is_tapped or what.span):
        return
    _count_refusal(state, what, direction, peer)
    # only a caller with a certificate has a proxy that names the route
    received = _received_route(what) if direction == "inbound" and source else ""
    access = Access(
        time=timestamp(io.wall() - duration),
        direction=direction,
        protocol=HTTP,
        source=source,
        destination=destination,
        endpoint=what.endpoint,
        client=what.client,
        method=what.method,
        path=what.path,
        route=route[1] if route else received,
        subset=route[2].subset if route else "",
        intention=admission.summary if admission else "",
        status=what.status,
        grpc_status=what.grpc_status,
        outcome=what.outcome,
        reason=what.reason,
        duration=duration,
        connect_seconds=what.connect_seconds,
        attempts=what.attempts,
        received_bytes=what.received_bytes,
        sent_bytes=what.sent_bytes,
        headers=_logged(what, state.snapshot.logged_headers if state.snapshot else ()),
    )
    if what.span:
        start = io.wall() - duration
        state.tracer.export(span_of(what.span, access, start=start, failed=result == "failed"))
    if is_logged:
        state.log_access(access)
    if is_tapped:
        state.tap.offer(_with_details(tapped(access, result), what, route))


def _count_refusal(state: WorkerState, what: Served, direction: str, peer: str) -> None:
    """Tell the doctor of a message that a container's proxy refused, unless it was unfinished."""
    is_refused = what.outcome == "malformed" and what.status not in {0, 408}
    if is_refused and state.snapshot is not None and state.snapshot.container is not None:
        state.tally.count(OBSERVED, direction, peer, HTTP, REFUSED)


def _with_details(record: TappedRequest, what: Served, route: RouteKey | None) -> TappedRequest:
    """Add what the access log lacks."""
    if backend := route[2] if route else what.backend:
        record = replace(record, target=backend.service, subset=backend.subset)
    if what.left_at is not None:
        waited = f"{CALLER_LEFT} after {what.left_at - what.began:.2f}s"
        record = replace(record, reason="; ".join(filter(None, (waited, record.reason))))
    trace_id = what.span.trace_id if what.span else trace_id_of(what.request_headers)
    return replace(record, trace_id=trace_id)


def _received_route(what: Served) -> str:
    values = (value for name, value in what.request_headers if name.lower() == ROUTE_HEADER)
    return decoded(next(values, ""))


def _logged(what: Served, names: tuple[str, ...]) -> dict[str, str]:
    """The headers that the access log's format names."""
    if not names:
        return {}
    return {
        key: value[:MAX_HEADER]
        for side, headers in (("req", what.request_headers), ("resp", what.response_headers))
        for name, value in headers
        if (key := f"{side} {name.lower()}") in names
    }
