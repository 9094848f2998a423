"""Keeps the catalog's checks in step with the records of maintenance.

Callers first test ``state.maintenance.rows``, so that other clusters make no call here.

Invariants
    I1  A node or an instance has one critical check for each record that covers it. The check
        arrives in the log entry that registers its owner, so no reader sees the owner healthy.
    I2  Such a check goes only with its record or with its owner.
    I3  ``absent_since`` is set exactly while the record's target is not in the catalog.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from lictor.registry.limits.budget import metered
from lictor.registry.model.history import timestamp
from lictor.registry.model.maintenance.record import Maintenance, Target, target_of
from lictor.registry.model.records import (
    CRITICAL,
    MAINTENANCE,
    NO_DEFINITION,
    HealthCheck,
    Node,
    NodeService,
    ServiceInstance,
)

from .store import State, Transaction

_RUN_ID: Final = re.compile(r"(?P<stem>.+)-[0-9a-f]{10}", re.DOTALL)
"""``lictor run`` ends an ID in a random suffix. The log depends on this, so it never changes."""


def holder_of(state: State, node: str, check_id: str) -> Maintenance | None:
    """The record that a stored check stands for (I2); ``node`` is lower-cased."""
    check = state.checks.rows.get((node, check_id))
    target = None if check is None else target_of(check)
    return None if target is None else state.maintenance.rows.get(target.key)


def instances_of(state: State, name: str, node: str = "") -> list[ServiceInstance]:
    """The instances of the service ``name`` and their proxies; on one ``node`` if that is given."""
    table, name, node = state.services, name.lower(), node.lower()
    if node and table.count("node", node) < table.count("name", name):
        found = {key: row for key, row in table.entry("node", node).items() if name in _names(row)}
    else:
        found = {**table.entry("name", name), **table.entry("connect", name)}
    rows = (row for row in metered(found.values()) if node in {"", row.node.lower()})
    return sorted(rows, key=lambda row: (row.node.lower(), row.service.id))


def follow_record(tx: Transaction, target: Target) -> None:
    """Update the checks after the maintenance of ``target`` was started, changed or ended."""
    if target.scope != "node":
        for row in instances_of(tx.state, target.service_name, target.node):
            _update_instance(tx, row)
    elif (node := tx.state.nodes.rows.get(target.node.lower())) is not None:
        follow_node(tx, node)


def follow_node(tx: Transaction, node: Node) -> None:
    """Update the check of a node that was registered, and its record."""
    target = Target(node.name)
    if (record := tx.state.maintenance.rows.get(target.key)) is None:
        _update_checks(tx, node.name, "", [])
    else:
        _note_presence(tx, target)
        _update_checks(tx, node.name, "", [_check(record, node.name, None)])


def follow_removed_node(tx: Transaction, node: str) -> None:
    """Note in its record that ``node`` has left the catalog."""
    _note_presence(tx, Target(node))


def follow_instance(
    tx: Transaction, old: ServiceInstance | None, new: ServiceInstance | None
) -> None:
    """Update the checks and the records after an instance was registered, replaced or removed."""
    if new is not None:
        _update_instance(tx, new)
    for row in (old, new):
        if row is None or (old and new and _place(old) == _place(new)):
            continue
        name = row.service.name
        for each_name in _names(row):
            _note_presence(tx, Target(service_name=each_name))
        if records := list(tx.state.maintenance.by("neighbors", (row.node.lower(), name.lower()))):
            for record in sorted(records, key=lambda record: record.target.key):
                _note_presence(tx, record.target)
            for each in instances_of(tx.state, name, row.node):
                if each.service.kind == "connect-proxy":
                    _update_instance(tx, each)


def place_of_run(service: NodeService) -> tuple[str, str, int] | None:
    """What an instance of ``lictor run`` keeps at a restart: its ID's stem, address and port."""
    run_id = _RUN_ID.fullmatch(service.id)
    return (run_id["stem"], service.address, service.port) if run_id and service.port else None


def records_of_instance(state: State, node: str, service_id: str, name: str) -> list[Maintenance]:
    """The records for one instance of the service ``name``, also those of an earlier run."""
    records = state.maintenance.by("neighbors", (node.lower(), name.lower()))
    row = state.services.rows.get((node.lower(), service_id))
    place = place_of_run(row.service) if row else None
    return [
        record
        for record in metered(records)
        if record.target.service_id == service_id or (place and record.place_of_run == place)
    ]


def _is_present(state: State, record: Maintenance) -> bool:
    """Whether the catalog has its target; an instance counts only under its service's name."""
    target = record.target
    if target.scope == "node":
        return target.node.lower() in state.nodes.rows
    name = target.service_name.lower()
    if target.scope == "service":
        return bool(state.services.count("name", name) or state.services.count("connect", name))
    row = state.services.rows.get((target.node.lower(), target.service_id))
    if row is not None and row.service.name.lower() == name:
        return True
    return record.place_of_run is not None and any(
        each.service.name.lower() == name and place_of_run(each.service) == record.place_of_run
        for each in instances_of(state, name, target.node)
    )


def _note_presence(tx: Transaction, target: Target) -> None:
    """Keep I3."""
    record = tx.state.maintenance.rows.get(target.key)
    if record is not None and _is_present(tx.state, record) == bool(record.absent_since):
        since = 0 if record.absent_since else tx.time
        tx.put(tx.state.maintenance, replace(record, absent_since=since))


def _place(row: ServiceInstance) -> tuple[object, ...]:
    return _names(row), row.service.port, place_of_run(row.service)


def _names(row: ServiceInstance) -> tuple[str, ...]:
    """The lower-cased names of the instance's service and, for a proxy, of its destination."""
    service = row.service
    if service.kind == "connect-proxy":
        return service.name.lower(), service.proxy.destination_service_name.lower()
    return (service.name.lower(),)


def _is_loose_proxy(service: NodeService) -> bool:
    """Whether it is a proxy that names its service, but no instance."""
    return service.kind == "connect-proxy" and not service.proxy.destination_service_id


def _records_of(state: State, row: ServiceInstance) -> Iterator[Maintenance]:
    """The records that cover an instance: its own, and for a proxy those of its destination."""
    table, service, node = state.maintenance, row.service, row.node.lower()
    own, *destinations = _names(row)
    ids = [(service.id, own)]
    for name in destinations:
        if not _is_loose_proxy(service):
            ids.append((service.proxy.destination_service_id, name))
        elif table.count("neighbors", (node, name)):
            ids += ((id_, name) for id_ in _guessed_destinations(state, row, name))
    for id_, name in ids:
        yield from records_of_instance(state, node, id_, name)
    for name in _names(row):
        if (record := table.rows.get(Target(service_name=name).key)) is not None:
            yield record


def _guessed_destinations(state: State, proxy: ServiceInstance, name: str) -> list[str]:
    """The instances on its node at the port that a loose proxy calls, or else all of them."""
    local = [row.service for row in instances_of(state, name, proxy.node)]
    local = [each for each in local if each.kind != "connect-proxy"]
    at_port = [each for each in local if each.port == proxy.service.proxy.local_service_port]
    return [each.id for each in at_port or local]


def _update_instance(tx: Transaction, row: ServiceInstance) -> None:
    records = sorted(_records_of(tx.state, row), key=lambda record: record.target.key)
    wanted = [_check(record, row.node, row.service) for record in records]
    _update_checks(tx, row.node, row.service.id, wanted)


def _update_checks(
    tx: Transaction, node: str, service_id: str, wanted: Iterable[HealthCheck]
) -> None:
    """Give an instance, or for ``""`` the node, these checks of maintenance and no others (I1)."""
    table = tx.state.checks
    kept = {tx.put(table, check).check_id for check in wanted}
    stored = metered(table.by("instance", (node.lower(), service_id)))
    for check_id in sorted({check.check_id for check in stored if target_of(check)} - kept):
        tx.delete(table, (node.lower(), check_id))


def _check(record: Maintenance, node: str, service: NodeService | None) -> HealthCheck:
    """The check for ``record``. Every server must write the same, so its texts never change."""
    service_id = service.id if service else ""
    author = f" by {record.author}" if record.author else ""
    end = f" until {timestamp(record.ends_at)}" if record.ends_at else ""
    reason = f"{record.reason}\n" if record.reason else ""
    return HealthCheck(
        node=node,
        check_id=record.target.check_id(service_id),
        name=f"Maintenance of the {record.target.scope}",
        status=CRITICAL,
        notes=record.reason,
        output=f"{reason}Taken out{author}{end}",
        service_id=service_id,
        service_name=service.name if service else "",
        service_tags=service.tags if service else None,
        type=MAINTENANCE,
        definition=NO_DEFINITION,
        create_index=0,
        modify_index=0,
    )
