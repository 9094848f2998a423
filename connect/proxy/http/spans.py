"""The span of a finished request. Pure.

Source: OpenTelemetry's semantic conventions for HTTP spans.
"""

from __future__ import annotations

from lictor.connect.proxy.access_log import MAX_TEXT, Access
from lictor.connect.proxy.tracing import Span, SpanContext
from lictor.connect.traffic.tap import redacted_path


def span_of(context: SpanContext, access: Access, *, start: float, failed: bool) -> Span:
    """The span of the request ``access``, which began at the Unix time ``start``."""
    is_server = access.direction == "inbound"
    is_error = failed or (access.status >= 400 and not is_server)
    attributes: dict[str, str | int] = {
        "http.request.method": access.method,
        "url.path": redacted_path(access.path)[:MAX_TEXT],
        "http.response.status_code": access.status,
        "http.request.resend_count": max(access.attempts - 1, 0),
        "peer.service": access.source if is_server else access.destination,
        "lictor.route": access.route,
        "lictor.subset": access.subset,
    }
    if is_error:
        attributes["error.type"] = str(access.status) if access.outcome == "ok" else access.outcome
    return Span(
        context=context,
        name=access.method,
        is_server=is_server,
        start=start,
        duration=access.duration,
        is_error=is_error,
        attributes={name: value for name, value in attributes.items() if value},
    )
