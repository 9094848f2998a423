"""Starts and ends a maintenance; ``state/maintenance.py`` turns its record into checks.

The guard of the last healthy instance runs here, in the order of the log, so that of two
concurrent requests for the last two instances one is refused.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Final

from lictor.connect.records import OUTBOUND_ONLY
from lictor.error_codes import ErrorCode
from lictor.plurals import counted
from lictor.registry.errors import InvalidRequest, NotFound, Refused
from lictor.registry.limits.budget import metered
from lictor.registry.model.commands.maintenance import (
    EndMaintenance,
    ExpireMaintenance,
    StartMaintenance,
)
from lictor.registry.model.history import timestamp
from lictor.registry.model.maintenance.api import MaintenanceEntry, entry_of_record
from lictor.registry.model.maintenance.record import Maintenance, Target
from lictor.registry.model.records import CRITICAL, ServiceInstance
from lictor.registry.state import maintenance
from lictor.registry.state.consul_owned import consul_owns
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions import maintenance as permissions
from lictor.registry.state.permissions.check import management
from lictor.registry.state.quota.growth import Growth
from lictor.registry.state.quota.owners import catalog_name
from lictor.registry.state.sizes import size_of_record
from lictor.registry.state.store import State, Transaction

MAX_NAMED: Final = 10
"""Services that a refusal names."""


def _weight(state: State, write: StartMaintenance | EndMaintenance | ExpireMaintenance) -> int:
    """The instances of each service that the command looks at."""
    target, table = write.target, state.services
    if target.scope == "node":
        names = {row.service.name for row in table.by("node", target.node.lower())}
    else:
        record = state.maintenance.rows.get(target.key)
        row = table.rows.get((target.node.lower(), target.service_id))
        names = {row.service.name if row else (record.target if record else target).service_name}
    return sum(table.count(index, name.lower()) for name in names for index in ("name", "connect"))


def _growth(state: State, write: StartMaintenance) -> Iterator[Growth]:
    """The record and its checks, each of which has the reason twice. Maintenance is vital."""
    target = write.target
    row = state.services.rows.get((target.node.lower(), target.service_id))
    owner = catalog_name(target.node, row.service.name if row else target.service_name)
    checks = _weight(state, write) if target.scope == "service" else 2
    yield Growth("catalog", size_of_record(write) * (1 + 2 * checks), owner, is_vital=True)


@command(
    acl=permissions.start,
    growth=_growth,
    consul_owns=None,
    timing=None,
    weight=_weight,
    tables_only=True,
)
def start(tx: Transaction, write: StartMaintenance) -> MaintenanceEntry:
    """Store the record, and fail all that it covers.

    Raises:
        NotFound: the target has no record yet, and is not in the catalog.
        InvalidRequest: the end has passed.
        Refused: a migration runs, or a service would lose its last healthy instance.
    """
    state = tx.state
    if consul_owns(state):
        raise Refused(
            "the cluster keeps no maintenance until `lictor migrate finish`, because Consul would "
            "not follow it; run `lictor maint -enable` on the host"
        )
    old = state.maintenance.rows.get(write.target.key)
    target = _in_catalog(state, write.target) or (old.target if old else None)
    if target is None:
        code = ErrorCode.UNKNOWN_SERVICE if write.target.scope != "node" else ErrorCode.UNKNOWN_NODE
        raise NotFound(f"{write.target.title} is not in the catalog", code=code)
    ends_at = tx.time + write.duration if write.duration else write.ends_at
    if ends_at and ends_at <= tx.time:
        raise InvalidRequest(f"the end has passed: the leader's time is {timestamp(tx.time)}")
    healthy = [] if write.force else [it for it in _covered(state, target) if _serves(state, it)]
    row = state.services.rows.get((target.node.lower(), target.service_id))
    former_place = old.place_of_run if old else None
    record = Maintenance(
        target=target,
        reason=write.reason,
        author=tx.origin.accessor or tx.origin.address,
        started_at=tx.time,
        ends_at=ends_at,
        absent_since=old.absent_since if old and old.target == target else 0,
        place_of_run=maintenance.place_of_run(row.service) if row else former_place,
    )
    tx.put(state.maintenance, record)
    if old is not None and old.target != target:
        maintenance.follow_record(tx, old.target)
    maintenance.follow_record(tx, target)
    if lost := _without_healthy_instance(state, healthy):
        raise _last_healthy(target, lost, hides_services=write.hides_services)
    return entry_of_record(record)


@command(
    acl=permissions.end,
    growth=None,
    consul_owns=None,
    timing=None,
    weight=_weight,
    tables_only=True,
)
def end(tx: Transaction, write: EndMaintenance) -> bool:
    """Remove the record and its checks; return whether there was one.

    An instance also loses the records that it has from before a restart, under another ID.
    """
    target = write.target
    named = tx.state.maintenance.rows.get(target.key)
    row = tx.state.services.rows.get((target.node.lower(), target.service_id))
    targets = [target]
    # with a record of another service under this ID, the caller was authorized for that one only
    if row and (named is None or named.target.service_name == row.service.name):
        records = maintenance.records_of_instance(
            tx.state, row.node, row.service.id, row.service.name
        )
        targets += sorted((record.target for record in records), key=attrgetter("key"))
    ended = [_remove(tx, each) for each in targets]
    return any(ended)


def _remove(tx: Transaction, target: Target) -> bool:
    record = tx.delete(tx.state.maintenance, target.key)
    if record is not None:
        maintenance.follow_record(tx, record.target)
    return record is not None


@command(
    acl=management, growth=None, consul_owns=None, timing=None, weight=_weight, tables_only=True
)
def expire(tx: Transaction, write: ExpireMaintenance) -> bool:
    """End the maintenance, unless it was prolonged since the leader looked."""
    record = tx.state.maintenance.rows.get(write.target.key)
    due = record.expires_at if record else None
    if due is not None and due <= tx.time:
        _remove(tx, write.target)
    return True


def _in_catalog(state: State, target: Target) -> Target | None:
    """``target`` as the catalog spells it, and with the service of an instance."""
    if target.scope == "node":
        node = state.nodes.rows.get(target.node.lower())
        return Target(node.name) if node else None
    if target.scope == "instance":
        row = state.services.rows.get((target.node.lower(), target.service_id))
        return Target(row.node, row.service.id, row.service.name) if row else None
    spellings = {
        name
        for row in maintenance.instances_of(state, target.service_name)
        for name in (row.service.name, row.service.proxy.destination_service_name)
        if name.lower() == target.service_name.lower()
    }
    if not spellings:
        return None
    return target if target.service_name in spellings else Target(service_name=min(spellings))


def _covered(state: State, target: Target) -> Iterable[ServiceInstance]:
    """At least the instances that a maintenance of ``target`` takes out."""
    if target.scope == "node":
        return metered(state.services.by("node", target.node.lower()))
    return maintenance.instances_of(state, target.service_name, target.node)


def _serves(state: State, row: ServiceInstance) -> bool:
    """Whether lookups find the instance. The proxy of a job takes no calls."""
    if row.service.kind and OUTBOUND_ONLY in (row.service.meta or ()):
        return False
    node = row.node.lower()
    owners = ((node, ""), (node, row.service.id))
    return all(it.status != CRITICAL for key in owners for it in state.checks.by("instance", key))


def _without_healthy_instance(state: State, healthy_before: list[ServiceInstance]) -> list[str]:
    """The services of ``healthy_before`` for which lookups or the mesh now find no instance."""
    lookups: dict[tuple[str, str], str] = {}
    for row in healthy_before:
        is_proxy = row.service.kind == "connect-proxy"
        name = row.service.proxy.destination_service_name if is_proxy else row.service.name
        key = "connect" if is_proxy else "name", name.lower()
        lookups[key] = min(name, lookups.get(key, name))
    return sorted(
        {
            name
            for key, name in lookups.items()
            if not any(_serves(state, row) for row in metered(state.services.by(*key)))
        }
    )


def _last_healthy(target: Target, lost: list[str], *, hides_services: bool) -> Refused:
    names = ", ".join(f'"{name}"' for name in lost[:MAX_NAMED])
    if hides_services:
        names = counted(len(lost), "service")
    elif len(lost) > MAX_NAMED:
        names += f" and {len(lost) - MAX_NAMED} more"
    return Refused(
        f"taking out {target.title} would leave no healthy instance of {names}",
        code=ErrorCode.CONFLICT,
    )
