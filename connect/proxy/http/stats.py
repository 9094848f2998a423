"""Request metrics and access logging for both directions."""

from __future__ import annotations

from lictor.connect.proxy.access_log import Access, timestamp
from lictor.connect.proxy.stats import REQUEST_SECONDS, REQUESTS
from lictor.connect.proxy.tcp.worker_state import OK, WorkerState

from .interfaces import Served

HTTP = "http"
MAX_HEADER = 1024
"""Characters of a header value in the access log."""


def settle(
    state: WorkerState, what: Served, *, direction: str, peer: str, source: str, destination: str
) -> None:
    """Count a finished request, and log it if required."""
    tally, io = state.tally, state.io
    duration = io.now - what.began
    tally.count(REQUESTS, direction, peer, f"{what.status // 100}xx" if what.status else "aborted")
    tally.observe(REQUEST_SECONDS, duration, direction, peer)
    if what.outcome == OK and not (state.snapshot and state.snapshot.access_log):
        return
    state.log_access(
        Access(
            time=timestamp(io.wall() - duration),
            direction=direction,
            protocol=HTTP,
            source=source,
            destination=destination,
            endpoint=what.endpoint,
            client=what.client,
            method=what.method,
            path=what.path,
            status=what.status,
            outcome=what.outcome,
            reason=what.reason,
            duration=duration,
            connect_seconds=what.connect_seconds,
            attempts=what.attempts,
            received_bytes=what.received_bytes,
            sent_bytes=what.sent_bytes,
            headers=_logged(what, state.snapshot.logged_headers if state.snapshot else ()),
        )
    )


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
