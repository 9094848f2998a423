"""Whether a request succeeded, as its protocol defines it. Pure; both data planes use it."""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

Result: TypeAlias = Literal["ok", "client_error", "failed"]

GRPC_SERVER_ERRORS: Final = frozenset({2, 4, 12, 13, 14, 15})
"""UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS.

Source: OpenTelemetry's semantic conventions for gRPC servers.
"""
GRPC_STATUSES: Final = (
    "OK", "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND",
    "ALREADY_EXISTS", "PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED",
    "OUT_OF_RANGE", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS", "UNAUTHENTICATED",
)  # fmt: skip
LAST_GRPC_STATUS: Final = len(GRPC_STATUSES) - 1
LONG_STREAM: Final = 5.0
"""Seconds of a response body from which a request's latency ends at the response's head."""


def grpc_status_name(code: int) -> str:
    """The name that gRPC gives a status code."""
    return GRPC_STATUSES[code] if 0 <= code <= LAST_GRPC_STATUS else f"grpc-{code}"


def classify(status: int, *, grpc_status: int | None = None, aborted: bool = False) -> Result:
    """The result of a request. ``status`` is 0 if there was no response.

    ``aborted`` means that the upstream or a timeout cut the response short. A caller that hangs up
    during the response aborts nothing: that is how streams usually end.
    """
    if status == 101:
        return "ok"
    if aborted or not 0 < status < 500:
        return "failed"
    if status >= 400:
        return "client_error"
    if not grpc_status:
        return "ok"
    is_known = 0 < grpc_status <= LAST_GRPC_STATUS
    return "client_error" if is_known and grpc_status not in GRPC_SERVER_ERRORS else "failed"
