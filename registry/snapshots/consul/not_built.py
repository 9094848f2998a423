"""The record types of features that Lictor lacks, and their names for the report.

Source: Consul's message type numbers; the field numbers of its protobuf messages, and for a
namespace or partition those seen in a snapshot of Consul Enterprise 1.19.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from lictor.registry.compat import unsupported
from lictor.registry.snapshots.losses import Loss

from .fields import incomplete, left_out, text

_LEGACY_ACLS: Final = "it is from before Consul 1.4, and was never upgraded"
_UNRELATED_TO_ACCESS: Final = frozenset({"hcp", "multicluster"})
"""Groups of generic resources. Any other may hold traffic permissions."""


def _field(record: Any, name: bytes, number: int) -> Any:
    """A field of a record that is a map, or else a protobuf message; empty if it has none."""
    if isinstance(record, dict):
        return record.get(name) or b""
    return next((value for at, value in _protobuf_fields(record) if at == number), b"")


def _protobuf_fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """The number and content of each length-delimited field, as far as ``message`` is valid."""
    at = 0
    while at < len(message):
        tag, at = _varint(message, at)
        wire_type = tag & 7
        if wire_type in {1, 5}:
            at += 8 if wire_type == 1 else 4
        elif wire_type in {0, 2}:
            value, at = _varint(message, at)
            if wire_type == 2:
                yield tag >> 3, message[at : at + value]
                at += value
        else:
            return


def _varint(message: bytes, start: int) -> tuple[int, int]:
    """The number at ``start``, and where it ends."""
    value = 0
    for count, byte in enumerate(message[start : start + 10]):
        value |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return value, start + count + 1
    return 0, len(message)


def _named(
    kind: str, field: bytes, number: int, problem: str, *, widens: bool = False
) -> Callable[[Any], Loss]:
    return lambda raw: Loss(kind, text(_field(raw, field, number)), left_out([problem]), widens)


def _resource(raw: Any) -> Loss:
    id_ = _field(raw, b"Id", 1)
    type_ = _field(id_, b"Type", 3)
    group, kind = text(_field(type_, b"Group", 1)), text(_field(type_, b"Kind", 3))
    name = f"{group}.{kind}/{text(_field(id_, b'Name', 2))}"
    reason = left_out([unsupported.RESOURCES.reason])
    return Loss("generic resource", name, reason, group not in _UNRELATED_TO_ACCESS)


def _namespace(raw: Any) -> Loss | None:
    name = text(_field(raw, b"Name", 1))
    if name != "default":
        return Loss("namespace", name, left_out([unsupported.NAMESPACES.reason]))
    defaults = _field(raw, b"ACLs", 3)
    if _field(defaults, b"PolicyDefaults", 1) or _field(defaults, b"RoleDefaults", 2):
        problem = "its default policies and roles are not linked to its tokens"
        return Loss("namespace", name, incomplete([problem]), widens_access=True)
    return None


def _partition(raw: Any) -> Loss | None:
    loss = _named("admin partition", b"Name", 1, unsupported.PARTITIONS.reason)(raw)
    return None if loss.name == "default" else loss


NOT_BUILT: Final[dict[int, Callable[[Any], Loss | None]]] = {
    4: _named("legacy ACL token", b"Name", 2, _LEGACY_ACLS, widens=True),
    10: _named("network area", b"PeerDatacenter", 2, "network areas are not built"),
    11: lambda _: Loss(
        "legacy ACL record", "bootstrap", left_out([_LEGACY_ACLS]), widens_access=True
    ),
    35: _named("peering", b"Name", 2, unsupported.PEERING.reason),
    38: _named("peering trust bundle", b"PeerName", 2, unsupported.PEERING.reason),
    40: _named("peering secret", b"PeerID", 1, unsupported.PEERING.reason),
    42: _resource,
    45: lambda _: Loss("feature gate policy", "cluster", left_out(["feature gates are not built"])),
    65: _namespace,
    69: _partition,
}
"""By record type: the loss of a record; ``None`` if it only describes the default scope."""
