"""Which options of uvicorn a mesh service may set. Others could undo its authorization."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

PASSED: Final = frozenset(
    {
        "access_log", "date_header", "h11_max_incomplete_event_size", "headers", "lifespan",
        "limit_concurrency", "limit_connection_max_age", "log_config", "log_level",
        "reset_contextvars", "server_header", "timeout_keep_alive", "use_colors", "ws",
        "ws_max_queue", "ws_max_size", "ws_per_message_deflate", "ws_ping_interval",
        "ws_ping_timeout",
    }
)  # fmt: skip
"""These go to uvicorn."""

APPLIED: Final = frozenset({"root_path"})
"""uvicorn would change the path before it is authorized."""

FOR_WORKERS: Final = frozenset({"factory", "limit_max_requests", "limit_max_requests_jitter"})

_REASONS: Final = {
    ("ssl_",): "the mesh supplies the certificates",
    ("http",): "only with h11 does the application get the request that was authorized",
    ("proxy_headers", "forwarded_"): "a caller must not choose its own address",
    ("reload",): "call reload() on the workers",
    ("timeout_graceful", "timeout_lame"): "use drain_timeout",
    tuple(FOR_WORKERS): "it needs workers",
}
"""By the beginning of an option's name."""


def check_options(options: Mapping[str, Any], *, has_workers: bool) -> None:
    """Raise TypeError for an option that cannot be set."""
    allowed = PASSED | APPLIED | (FOR_WORKERS if has_workers else frozenset())
    if name := min(options.keys() - allowed, default=""):
        reasons = (reason for starts, reason in _REASONS.items() if name.startswith(starts))
        reason = next(reasons, f"it takes {', '.join(sorted(allowed))}")
        raise TypeError(f"serve_asgi does not take {name}: {reason}")
