"""The access log: one JSON line per connection or, in HTTP mode, per request.

Pure. Fields are length-limited and defaults are omitted. Only a request's method and path are
logged, because queries, headers and bodies may hold secrets.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

import msgspec

from lictor.connect.traffic.results import Result
from lictor.connect.traffic.tap import TappedRequest

MAX_TEXT: Final = 256
"""Characters per field; longer text is truncated with an ellipsis."""


class Access(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The access log entry of one connection or request. Durations are in seconds."""

    time: str
    """The start time, in RFC 3339."""
    direction: str
    """``inbound`` or ``outbound``."""
    protocol: str
    source: str = ""
    """The calling service, from its certificate; the local service if outbound."""
    destination: str = ""
    """The service that is called."""
    endpoint: str = ""
    """The upstream address."""
    client: str = ""
    """The downstream address."""
    method: str = ""
    path: str = ""
    """Normalized as it was authorized, without the query."""
    route: str = ""
    """The label of the route that matched; if inbound, as the caller's proxy names it."""
    subset: str = ""
    """If outbound, the subset that it was sent to."""
    intention: str = ""
    """If inbound, the intention or default that decided."""
    status: int = 0
    grpc_status: int | None = None
    outcome: str
    """``ok``, ``denied``, ``no_endpoint``, ``timeout``, ``reset``, ``overflow``, ``malformed``,
    ``handshake`` or ``fault``.
    """
    reason: str = ""
    """The reason for the outcome."""
    duration: float = 0.0
    connect_seconds: float = 0.0
    attempts: int = 0
    received_bytes: int = 0
    """From the downstream."""
    sent_bytes: int = 0
    headers: dict[str, str] = {}
    """Those that an ``AccessLogs`` format names, such as ``req user-agent``; not in a line."""


_encoder: Final = msgspec.json.Encoder()
_TEXTS: Final = tuple(field.name for field in msgspec.structs.fields(Access) if field.type is str)


def timestamp(now: float) -> str:
    """Format the Unix time ``now`` for the log."""
    return datetime.fromtimestamp(now, UTC).isoformat(timespec="milliseconds")


def line(access: Access) -> bytes:
    """``access`` as one line, with its newline."""
    long = {name: _cut(text) for name in _TEXTS if len(text := getattr(access, name)) > MAX_TEXT}
    if long or access.headers:
        access = msgspec.structs.replace(access, headers={}, **long)
    return _encoder.encode(access) + b"\n"


def tapped(access: Access, result: Result) -> TappedRequest:
    """``access`` as a tap shows it."""
    outcome = "failed" if result == "failed" else "ok"
    return TappedRequest(
        time=access.time,
        source=access.source,
        destination=access.destination,
        protocol=access.protocol,
        method=access.method,
        path=access.path,
        status=access.status,
        grpc_status=access.grpc_status,
        outcome="denied" if access.outcome == "denied" else outcome,
        duration=access.duration,
        route=access.route,
        intention=access.intention,
        outgoing=access.direction == "outbound",
        subset=access.subset,
        reason="" if access.outcome == "ok" else access.reason or access.outcome,
    )


def _cut(text: str) -> str:
    return text[: MAX_TEXT - 1] + "…"
