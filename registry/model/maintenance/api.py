"""What ``/v1/lictor/maintenance`` takes and returns."""

from __future__ import annotations

from lictor.registry.model.history import timestamp
from lictor.registry.model.records import HealthCheck, Record

from .record import Maintenance, Target


class MaintenanceBody(Record, frozen=True, kw_only=True):
    """A request to take a node, one instance or all instances of a service out of discovery."""

    node: str = ""
    """The node to take out; with ``ServiceID``, the node of that instance."""
    service_id: str = ""
    """The instance to take out. It needs ``Node``."""
    service_name: str = ""
    """The service whose instances are all taken out. It excludes ``Node``."""
    reason: str = ""
    """Why, for other operators. Readers of the node or the service can see it."""
    duration: str = ""
    """How long it lasts, such as ``2h``. Default: until it is ended."""
    ends_at: str = ""
    """When it ends, in RFC 3339. It excludes ``Duration``."""
    force: bool = False
    """Start it although a service would be left without a healthy instance."""


class MaintenanceEntry(Record, frozen=True, kw_only=True):
    """A node, an instance or a service that is in maintenance."""

    kept_by: str
    """``cluster``, or ``agent`` for the maintenance mode of an agent, which only that agent ends.
    """
    scope: str
    """``node``, ``instance`` or ``service``."""
    node: str
    """The node, or that of the instance; empty for a service."""
    service_id: str
    """The ID of the instance; empty for a node and for a service."""
    service_name: str
    """The service, or that of the instance; empty for a node."""
    reason: str
    """Why it was taken out."""
    author: str = ""
    """The accessor ID of the token that started it; without ACLs, the caller's address. Empty if an
    agent keeps it.
    """
    started_at: str = ""
    """When it was started or last changed, in RFC 3339. Empty if an agent keeps it."""
    ends_at: str = ""
    """When it ends by itself; empty if it does not."""
    absent_since: str = ""
    """When its target left the catalog; empty while the target is there."""

    @property
    def target(self) -> Target:
        """What is in maintenance."""
        return Target(self.node, self.service_id, self.service_name)


def entry_of_record(record: Maintenance) -> MaintenanceEntry:
    """A maintenance that the cluster keeps."""
    target = record.target
    return MaintenanceEntry(
        kept_by="cluster",
        scope=target.scope,
        node=target.node,
        service_id=target.service_id,
        service_name=target.service_name,
        reason=record.reason,
        author=record.author,
        started_at=timestamp(record.started_at),
        ends_at=timestamp(record.ends_at) if record.ends_at else "",
        absent_since=timestamp(record.absent_since) if record.absent_since else "",
    )


def entry_of_check(check: HealthCheck) -> MaintenanceEntry:
    """The maintenance mode of an agent, as its check in the catalog shows it."""
    return MaintenanceEntry(
        kept_by="agent",
        scope="instance" if check.service_id else "node",
        node=check.node,
        service_id=check.service_id,
        service_name=check.service_name if check.service_id else "",
        reason=check.notes,
    )
