"""Which requests the agent itself reports for the audit log.

The servers record every command that they apply. That leaves denied writes, and changes that are
local to an agent or go through gossip or Raft's membership. A new route is reported by default.
"""

from __future__ import annotations

from lictor.registry.model.audit import MAX_TEXT, shortened
from lictor.registry.model.operator import AuditedRequest

from .request import Request
from .routes import Route


def report(request: Request, route: Route, status: int, body: bytes) -> None:
    """Report a finished request that is not a GET, if the servers do not know of it."""
    if route.read_only or route.audit == "none":
        return
    denied = status == 403 or (route.transaction and status == 409 and b"Permission denied" in body)
    if denied or (status == 200 and route.audit == "all"):
        report_request(request, route.path, denied=denied, with_rest=not route.secret_in_path)


def report_request(request: Request, path: str, *, denied: bool, with_rest: bool = False) -> None:
    """Report ``request`` to the route ``path``. Its query and its body are left out."""
    objects = [f"agents/{request.config.node_name}"]
    if request.rest and with_rest:
        objects.append(_text(request.rest))
    if (reporter := request.context.audit) is not None:
        operation = f"{request.method} {path}"
        reporter.report(
            AuditedRequest(_text(request.secret), request.remote, operation, tuple(objects), denied)
        )


def _text(text: str) -> str:
    return shortened(text, MAX_TEXT).encode(errors="replace").decode()
