"""Which requests the agent itself reports for the audit log.

The servers record every command that they apply. That leaves denied writes, and changes that are
local to an agent or go through gossip or Raft's membership. A new route is reported by default.
"""

from __future__ import annotations

from typing import Final

from lictor.registry.model.audit import MAX_TEXT
from lictor.registry.model.operator import AuditedRequest

from .request import Request
from .routes import Route

NOT_MUTATING: Final = (
    "/v1/acl/rules/translate",
    "/v1/acl/templated-policy/preview/",
    "/v1/agent/connect/authorize",
    "/v1/discovery-chain/",
    "/v1/internal/acl/authorize",
    "/v1/lictor/intentions/plan",
    "/v1/lictor/snapshot/dry-run",
    # heartbeats and measurements
    "/v1/coordinate/update",
    "/v1/lictor/flows",
    "/v1/lictor/proxies",
    "/v1/session/renew/",
)
"""Prefixes of the routes that take a body or use PUT, and change no configuration or data."""

REPLICATED: Final = (
    "/v1/acl/",
    "/v1/catalog/",
    "/v1/config",
    "/v1/connect/",
    "/v1/internal/service-virtual-ip",
    "/v1/kv/",
    "/v1/lictor/history/",
    "/v1/lictor/rollback/",
    "/v1/operator/autopilot/",
    "/v1/query",
    "/v1/session/",
    "/v1/snapshot",
    "/v1/txn",
    # these reach the log through anti-entropy, if they change the check
    "/v1/agent/check/fail/",
    "/v1/agent/check/pass/",
    "/v1/agent/check/update/",
    "/v1/agent/check/warn/",
)
"""Prefixes of the routes whose changes are commands."""

SECRET_IN_PATH: Final = ("/v1/acl/clone/", "/v1/acl/destroy/", "/v1/query/")

LEAVE: Final = "/v1/agent/leave"
"""Its handler reports it beforehand: afterwards the agent reaches no server."""


def report(request: Request, route: Route, status: int, body: bytes) -> None:
    """Report a finished request that is not a GET, if the servers do not know of it."""
    path = route.path
    denied = status == 403 or (path == "/v1/txn" and status == 409 and b"Permission denied" in body)
    if denied:
        if not path.startswith(NOT_MUTATING):
            report_request(request, path, denied=True)
    elif status == 200 and not path.startswith(REPLICATED + NOT_MUTATING) and path != LEAVE:
        report_request(request, path, denied=False)


def report_request(request: Request, route_path: str, *, denied: bool) -> None:
    """Report ``request`` to the route ``route_path``. Its query and its body are left out."""
    objects = [f"agents/{request.config.node_name}"]
    if request.rest and not route_path.startswith(SECRET_IN_PATH):
        objects.append(_text(request.rest))
    if (reporter := request.context.audit) is not None:
        operation = f"{request.method} {route_path}"
        reporter.report(
            AuditedRequest(_text(request.secret), request.remote, operation, tuple(objects), denied)
        )


def _text(text: str) -> str:
    return text[:MAX_TEXT].encode(errors="replace").decode()
