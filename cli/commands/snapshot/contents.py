"""Reads the records of a snapshot archive, for ``snapshot decode`` and ``snapshot inspect``."""

from __future__ import annotations

from collections.abc import Iterator
from typing import IO, Any, Final

import msgspec

from lictor.registry.compat.encoding import encode_json
from lictor.registry.model.migration.record import ConsulAccess
from lictor.registry.snapshots.archive import PROBE_BYTES, Damaged, Meta, is_consul_archive, verify
from lictor.registry.snapshots.consul.reader import Reader
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.snapshots import Loader
from lictor.registry.state.store import State

TYPES: Final = {
    "nodes": "Register",
    "services": "Register",
    "checks": "Register",
    "kv": "KVS",
    "sessions": "Session",
    "intentions": "ConfigEntry",
    "queries": "PreparedQuery",
    "coordinates": "CoordinateBatchUpdate",
    "config-entries": "ConfigEntry",
    "ca-roots": "ConnectCA",
    "ca-signers": "ConnectCAProviderState",
    "ca-config": "ConnectCAConfig",
    "acl-tokens": "ACLToken",
    "acl-policies": "ACLPolicy",
    "acl-roles": "ACLRole",
    "acl-auth-methods": "ACLAuthMethod",
    "acl-binding-rules": "ACLBindingRule",
    "acl-bootstrap": "ACLBootstrap",
}
"""Consul's record type for each table. Any other table is shown by its own name."""


class KeyUsage(msgspec.Struct, rename="pascal"):
    """The keys that share a prefix."""

    name: str
    sum: int = 0
    """Bytes of their names and values."""
    count: int = 0


def load(file: IO[bytes]) -> tuple[Meta, State, list[Loss]]:
    """The archive's metadata, its state, and what could not be kept of a snapshot of Consul's.

    Raises:
        Damaged: it is not a valid snapshot of ours or of Consul's.
    """
    meta = verify(file)
    file.seek(0)
    is_consul = is_consul_archive(file.read(PROBE_BYTES))
    reader = Reader(State()) if is_consul else Loader(State(), incremental=False)
    file.seek(0)
    try:
        verify(file, reader.feed)
        state = reader.finish()
    except ValueError as error:
        raise Damaged(str(error)) from error
    return meta, state, reader.losses if isinstance(reader, Reader) else []


def json_lines(header: dict[str, Any], state: State) -> Iterator[bytes]:
    """One JSON line for ``header`` and for each record. The CAs' own keys are left out."""
    yield _line("SnapshotHeader", header)
    for table in state.tables:
        kind = TYPES.get(table.name) or table.name.title().replace("-", "")
        for row in table.rows.values():
            if table.name == "checks":
                yield _line(kind, {"Node": row.node, "Check": row})
            elif table.name == "ca-signers":
                yield _line(kind, msgspec.structs.replace(row, private_key=""))
            elif table.name == "host-secrets":
                yield _line(kind, {"RootKeyIDs": list(row.root_keys)})
            elif table.name == "migration":
                yield _line(kind, msgspec.structs.replace(row, consul=ConsulAccess()))
            elif table.name == "invitations":
                yield _line(kind, msgspec.structs.replace(row, secret_hash=""))
            else:
                yield _line(kind, row)


def _line(kind: str, data: object) -> bytes:
    return encode_json({"Type": kind, "Data": data}).rstrip(b"\n")


def key_usage(state: State, *, depth: int, prefix: str) -> list[KeyUsage]:
    """The keys that begin with ``prefix``, grouped by ``depth`` segments, the largest first."""
    groups: dict[str, KeyUsage] = {}
    for entry in state.kv.rows.values():
        if entry.key.startswith(prefix):
            name = "/".join(entry.key.split("/")[: depth or None])
            group = groups.setdefault(name, KeyUsage(name))
            group.count += 1
            group.sum += len(entry.key.encode()) + len(entry.value or b"")
    return sorted(groups.values(), key=lambda group: (-group.sum, group.name))
