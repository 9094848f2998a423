"""The diff for ACL replication: commands that make the local records equal the primary's. Pure.

Local tokens are left alone.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, TypeAlias, TypeVar

import msgspec

from lictor.registry.model.acl import (
    ANONYMOUS_ID,
    MANAGEMENT_ID,
    READ_ONLY_ID,
    ACLPolicy,
    ACLRole,
    ACLToken,
    Link,
)
from lictor.registry.model.commands import CopyPolicies, CopyRoles, CopyTokens

Shared: TypeAlias = ACLPolicy | ACLRole | ACLToken
SharedT = TypeVar("SharedT", bound=Shared)
Copy: TypeAlias = CopyPolicies | CopyRoles | CopyTokens

BUILT_IN: Final = frozenset({MANAGEMENT_ID, READ_ONLY_ID, ANONYMOUS_ID})
"""Records that every datacenter has from the start."""

BATCH_BYTES: Final = 512 * 1024
"""Bytes after which a batch ends. Its last record, a policy, may be as large again."""

MAX_DELETIONS: Final = 10_000
"""Deleted IDs per command."""


def copies(kind: type[Copy], ours: Iterable[Shared], theirs: Iterable[Shared]) -> list[Copy]:
    """The commands of type ``kind`` that turn the records ``ours`` into ``theirs``."""
    here = {_id(record): _bare(record) for record in ours if _is_shared(record)}
    there = {_id(record): _bare(record) for record in theirs if _is_shared(record)}
    gone = [id_ for id_ in here if id_ not in there and id_ not in BUILT_IN]
    written = [record for id_, record in there.items() if here.get(id_) != record]
    return [
        *(
            kind(gone=tuple(gone[at : at + MAX_DELETIONS]))
            for at in range(0, len(gone), MAX_DELETIONS)
        ),
        *(kind(written=portion) for portion in _batches(written)),
    ]


def _is_shared(record: Shared) -> bool:
    return not (isinstance(record, ACLToken) and record.local)


def _id(record: Shared) -> str:
    return record.accessor_id if isinstance(record, ACLToken) else record.id


def _bare(record: SharedT) -> SharedT:
    """``record`` for comparison: without Raft indexes, and with links by ID only."""
    changes: dict[str, Any] = {"create_index": 0, "modify_index": 0}
    if not isinstance(record, ACLPolicy):
        changes["policies"] = _unnamed(record.policies)
    if isinstance(record, ACLToken):
        changes["roles"] = _unnamed(record.roles)
    return msgspec.structs.replace(record, **changes)


def _unnamed(links: Iterable[Link]) -> tuple[Link, ...]:
    return tuple(Link(id=link.id) for link in links)


def _batches(records: Iterable[Any]) -> Iterator[tuple[Any, ...]]:
    """``records`` in batches that each fit a log entry."""
    portion: list[Any] = []
    size = 0
    for record in records:
        portion.append(record)
        size += len(msgspec.msgpack.encode(record))
        if size > BATCH_BYTES:
            yield tuple(portion)
            portion, size = [], 0
    if portion:
        yield tuple(portion)
