"""Which requests the agent itself reports for the audit log.

The servers record every command that they apply. That leaves denied writes, and changes that are
local to an agent or go through gossip or Raft's membership. A new route is reported by default.
"""

from __future__ import annotations

import re
from typing import Final

from lictor import phrases
from lictor.error_codes import DENIALS, ErrorCode
from lictor.registry.model.audit import MAX_TEXT, shortened, within_report_limit
from lictor.registry.model.commands.sessions import CreateSession
from lictor.registry.model.operator.audit import AuditedRequest

from .request import Request

_NAMING_FIELDS: Final = (
    "name", "service", "service_name", "service_id", "destination_name", "auth_method",
)  # fmt: skip
"""Of request bodies. ``id`` is not among them, because it may be a secret."""
_NAMING_PARAMETERS: Final = ("destination", "address", "id")
_LACKED: Final = re.compile(phrases.LACKS_PERMISSION.encode() + rb""" '\w+:\w+' on "([^"\\]+)\"""")


def report(request: Request, status: int, body: bytes, code: ErrorCode | None) -> None:
    """Report a finished request that is not a GET, if the servers do not know of it."""
    route = request.route
    if route.read_only or route.audit.reports == "none":
        return
    denied = status == 403 or (route.transaction and code in DENIALS)
    if denied or (status == 200 and route.audit.reports == "all"):
        report_request(
            request,
            route.path,
            denied=denied,
            with_rest=not route.audit.secret_in_path,
            denial=body if status == 403 else b"",
        )


def report_request(
    request: Request, path: str, *, denied: bool, with_rest: bool = False, denial: bytes = b""
) -> None:
    """Report ``request`` to the route ``path``. Of its query and body, only names are taken."""
    objects = [f"agents/{request.config.node_name}"]
    if request.rest and with_rest:
        objects.append(_text(request.rest))
    if not (objects[1:] and "/kv/" in path):  # else the path says it all
        objects += map(_text, _targets(request, denial))
    if (reporter := request.context.audit) is not None:
        operation = f"{request.method} {path}"
        reporter.report(
            AuditedRequest(
                _text(request.secret),
                request.remote,
                operation,
                within_report_limit(tuple(dict.fromkeys(objects))),
                denied,
            )
        )


def _targets(request: Request, denial: bytes) -> list[str]:
    """What the write aimed at. One that was denied before it became a command has bare names."""
    command = request.command
    if isinstance(command, CreateSession):
        return [command.session.node]
    names = command.audit_names() if command else []
    given = [getattr(request.decoded, field, "") for field in _NAMING_FIELDS]
    given += [request.query.get(name) for name in _NAMING_PARAMETERS]
    if lacked := _LACKED.search(denial):
        given.append(lacked[1].decode(errors="replace"))
    for name in given:
        if name and isinstance(name, str) and not any(each.endswith(f"/{name}") for each in names):
            names.append(name)
    return names


def _text(text: str) -> str:
    return shortened(text, MAX_TEXT).encode(errors="replace").decode()
