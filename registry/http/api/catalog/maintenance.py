"""``/v1/lictor/maintenance``: maintenance that the servers keep."""

from __future__ import annotations

from datetime import datetime
from typing import Final

import msgspec

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.compat import durations
from lictor.registry.errors import RegistryError
from lictor.registry.http.api.lists import by, records
from lictor.registry.http.routing.errors import StatusError, bad_request
from lictor.registry.http.routing.outcomes import Propose, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import AUDIT_DENIED, BLOCKING
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits import input_limits
from lictor.registry.model.commands.maintenance import EndMaintenance, StartMaintenance
from lictor.registry.model.maintenance.api import MaintenanceBody, MaintenanceEntry
from lictor.registry.model.maintenance.record import Target
from lictor.registry.model.questions.catalog import ListMaintenance

PATH: Final = "/v1/lictor/maintenance"

MAX_SECONDS: Final = 10 * 366 * 24 * 3600
"""Of a maintenance with an end, so that the end fits the log's times."""

route = RouteTable(
    "lictor",
    {
        "node": ("string", "The name of a node."),
        "service-id": ("string", "The ID of an instance on `node`."),
        "service-name": ("string", "The name of a service. It excludes `node`."),
    },
    since="lictor",
    forward="all",
    audit=AUDIT_DENIED,
)

_ORDER: Final = ("Node", "ServiceName", "ServiceID", "KeptBy")


@route(
    "GET",
    PATH,
    acl="node:read,service:read",
    reads=BLOCKING,
    query=("node",),
    listing=records(by(*_ORDER), MaintenanceEntry, *_ORDER, "Scope", "Reason", "Author"),
)
def list_maintenance(request: Request) -> ListMaintenance:
    """List what is in maintenance, whether the cluster or an agent keeps it.

    With ``node``, the list has only what now applies to that node and its instances.
    """
    return ListMaintenance(request.query.get("node"))


def _as_conflict(error: RegistryError) -> RegistryError:
    """The guard's refusal as a 409. Its text becomes a question, so it loses the RPC prefix."""
    if error.code is not ErrorCode.CONFLICT:
        return error
    return StatusError(409, str(error).replace(phrases.RPC_CALL_FAILED, ""))


@route("PUT", PATH, acl="node:write,service:write", body=MaintenanceBody, reword=_as_conflict)
def start_maintenance(request: Request) -> Propose[MaintenanceEntry]:
    """Take a node, one instance or all instances of a service out of discovery.

    The status is 404 if the target is not in the catalog. Without ``Force``, it is 409 if a service
    would lose its last healthy instance. A second request for a target replaces the reason, the
    author and the end.
    """
    body = request.decode(MaintenanceBody)
    target = _target(body.node, body.service_id, body.service_name)
    input_limits.NAME.check(len(body.reason), "Reason")
    if body.duration and body.ends_at:
        raise bad_request("give the maintenance a duration or an end, not both")
    now = request.context.runtime.clock.wall()
    command = StartMaintenance(
        target,
        body.reason,
        duration=_duration(body.duration) if body.duration else 0,
        ends_at=_end(body.ends_at, now=now) if body.ends_at else 0,
        force=body.force,
    )
    return Propose(command, lambda entry: Reply.of(msgspec.convert(entry, MaintenanceEntry)))


@route("DELETE", PATH, acl="node:write,service:write", query=("node", "service-id", "service-name"))
def end_maintenance(request: Request) -> Propose[bool]:
    """End the maintenance of a node, an instance or a service; ``false`` if it had none.

    The maintenance mode of an agent stays.
    """
    names = map(request.query.get, ("node", "service-id", "service-name"))
    return Propose(EndMaintenance(_target(*names)))


def _target(node: str, service_id: str, service_name: str) -> Target:
    for name in (node, service_id, service_name):
        input_limits.NAME.check(len(name))
    if bool(node) == bool(service_name) or (service_id and not node):
        raise bad_request("name a node, a node and the ID of an instance on it, or only a service")
    return Target(node, service_id, service_name)


def _duration(text: str) -> int:
    try:
        nanoseconds = durations.parse_ns(text)
    except durations.InvalidDuration as error:
        raise bad_request(f"Duration: {error}") from error
    if not 0 < nanoseconds <= MAX_SECONDS * durations.NANOSECONDS:
        raise bad_request("the duration must be positive, and at most ten years")
    return nanoseconds


def _end(text: str, *, now: float) -> int:
    try:
        moment = msgspec.convert(text, datetime)
    except msgspec.ValidationError:
        moment = None
    if moment is None or moment.tzinfo is None:
        raise bad_request("the end must be a time with its zone, such as 2030-01-31T22:00:00Z")
    if not 0 < moment.timestamp() <= now + MAX_SECONDS:
        raise bad_request("the end must be within the next ten years")
    return max(1, round(moment.timestamp() * 10**6) * 1000)
