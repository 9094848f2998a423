"""The fewest writes that make the copy of a node equal to its source. No I/O.

Invariants
    I1  An instance is written together with all its checks: without them it is passing.
    I2  The node's checks come before new instances, and removals come last.
    I3  A record is not written again because the other side stores it in a form of its own.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from lictor.registry.compat.catalog_txn import MAX_BYTES
from lictor.registry.limits.budget import metered, spend
from lictor.registry.model.records import HealthCheck, Node, NodeService

from .records import NodeRecords

AnyRecord: TypeAlias = Node | NodeService | HealthCheck
Key: TypeAlias = tuple[str, str]
StoredForms: TypeAlias = Mapping[Key, tuple[AnyRecord, AnyRecord]]
"""The records that the other side has normalized: each as it was written, and as it is stored."""


class Registration(NamedTuple):
    """An instance and its checks, for one atomic write."""

    service: NodeService
    checks: tuple[HealthCheck, ...]


class Plan(NamedTuple):
    """The writes for one node, in the order of its fields."""

    writes_node: bool
    checks: list[HealthCheck]
    """Those of the node, and of instances that the copy has."""
    registrations: list[Registration]
    outputs: list[HealthCheck]
    """Checks that were too large for their registration, which has them without their texts."""
    removed_services: list[NodeService]
    removed_checks: list[HealthCheck]

    @property
    def is_empty(self) -> bool:
        """Whether the copy is up to date."""
        return not any(self)

    @property
    def removes(self) -> bool:
        """Whether it removes a record."""
        return bool(self.removed_services or self.removed_checks)


def plan(desired: NodeRecords, copy: NodeRecords | None, forms: StoredForms) -> Plan:
    """The writes that turn ``copy`` into ``desired``."""
    stale = {
        key
        for key, record, found in _differences(desired, copy)
        if forms.get(key) != (record, found)  # I3
    }
    services, checks = (copy.services, copy.checks) if copy else ({}, {})
    result = Plan(key_of(desired.node) in stale, [], [], [], [], [])
    by_instance: dict[str, list[HealthCheck]] = defaultdict(list)
    for check in metered(desired.checks.values() if stale else ()):
        by_instance[check.service_id].append(check)
        if key_of(check) in stale and (not check.service_id or check.service_id in services):
            result.checks.append(check)
    for service in metered(desired.services.values() if stale else ()):
        if key_of(service) in stale:
            own = by_instance[service.id]  # I1
            if len(msgspec.json.encode(own)) > MAX_BYTES:
                result.outputs.extend(own)
                own = [replace(check, output="", notes="") for check in own]
            result.registrations.append(Registration(service, tuple(own)))
    result.removed_services.extend(it for it in services.values() if it.id not in desired.services)
    result.removed_checks.extend(
        check
        for check in checks.values()
        if check.check_id not in desired.checks
        and (not check.service_id or check.service_id in desired.services)
    )
    return result


def stored_forms(written: NodeRecords, copy: NodeRecords, refused: set[Key]) -> StoredForms:
    """How ``copy``, read just after it was written, has normalized the records.

    No catalog changes what lookups depend on. Such a difference is another writer's.
    """
    return {
        key: (record, found)
        for key, record, found in _differences(written, copy)
        if found is not None and key not in refused and _essentials(record) == _essentials(found)
    }


def key_of(record: AnyRecord) -> Key:
    """The kind of ``record``, and what identifies it on its node."""
    if isinstance(record, HealthCheck):
        return "check", record.check_id
    return ("node", record.name) if isinstance(record, Node) else ("instance", record.id)


def _differences(
    desired: NodeRecords, copy: NodeRecords | None
) -> Iterator[tuple[Key, AnyRecord, AnyRecord | None]]:
    for record, found in _pairs(desired, copy):
        spend(2)
        ours, theirs = _content(record), None if found is None else _content(found)
        if ours != theirs:
            yield key_of(record), ours, theirs


def _pairs(
    desired: NodeRecords, copy: NodeRecords | None
) -> Iterator[tuple[AnyRecord, AnyRecord | None]]:
    yield desired.node, copy.node if copy else None
    for id_, service in desired.services.items():
        yield service, copy.services.get(id_) if copy else None
    for id_, check in desired.checks.items():
        yield check, copy.checks.get(id_) if copy else None


def _content(record: AnyRecord) -> AnyRecord:
    """``record`` without what each catalog fills in itself, and with one form of "empty"."""
    if isinstance(record, HealthCheck):
        return replace(
            record, node="", service_name="", service_tags=None, create_index=0, modify_index=0
        )
    own = {"datacenter": ""} if isinstance(record, Node) else {"tags": record.tags or None}
    meta, tagged = record.meta or None, record.tagged_addresses or None
    changes = {"meta": meta, "tagged_addresses": tagged, "create_index": 0, "modify_index": 0}
    return replace(record, **changes, **own)


def _essentials(record: AnyRecord) -> tuple[object, ...]:
    if isinstance(record, HealthCheck):
        return record.status, record.service_id
    if isinstance(record, Node):
        return (record.address,)
    mesh = record.kind, record.proxy.destination_service_name, record.connect
    return record.name, record.address, record.port, record.tags, record.meta, mesh
