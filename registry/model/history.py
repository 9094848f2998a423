"""What the history, the change stream and rollbacks return."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import lru_cache
from typing import Literal, TypeAlias

import msgspec

from .records import AnyConfigEntry, CheckServiceNode, KVEntry, Record


def timestamp(nanoseconds: int) -> str:
    """A log time in RFC 3339, rounded up to a microsecond so that ``?at`` it includes the entry."""
    seconds, microseconds = divmod(-(-nanoseconds // 1000), 1_000_000)
    return f"{_second(seconds)}.{str(microseconds).zfill(6)}Z"  # quicker than a format spec


@lru_cache(maxsize=1)
def _second(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}"


class Retention(msgspec.Struct, frozen=True):
    """The replicated limits of history and audit log. The defaults turn both off."""

    max_age: int = 0
    """Nanoseconds."""
    max_bytes: int = 0
    audit_max_bytes: int = 0
    fair: bool = False
    """Whether busy records give way first, and rollbacks spare locks. Since format 8."""
    exclude: tuple[str, ...] = ()
    """Prefixes of the keys that have no history."""
    warn_below: int = 0
    """Nanoseconds; see ``HistoryStatus.warn_below_seconds``."""


class HistoryUsage(Record, frozen=True, kw_only=True):
    """The estimated memory of the changes of a table, or of the keys below a prefix."""

    table: str
    """The kind of record that changed."""
    prefix: str
    """For keys, the prefix that they share."""
    size_bytes: int
    """The estimated memory of these changes."""


class HistoryStatus(Record, frozen=True, kw_only=True):
    """How far back the history reaches."""

    enabled: bool
    """Whether the servers keep a history."""
    oldest_index: int
    """The history has every change since this index."""
    oldest_time: str
    """The time of that index."""
    size_bytes: int
    """The estimated memory of the history."""
    audit_size_bytes: int
    """The size of the audit log."""
    kept_index: int = 0
    """For records that rarely change, the history has the last changes since this index."""
    kept_time: str = ""
    """The time of that index."""
    max_bytes: int = 0
    """The configured limit on its memory."""
    max_age_seconds: int = 0
    """The configured limit on the age of a change."""
    reach_seconds: int = 0
    """The seconds from ``OldestTime`` to the last write, if ``MaxBytes`` has shortened the history;
    otherwise 0.
    """
    warn_below_seconds: int = 0
    """``lictor doctor`` warns if ``ReachSeconds`` is below this."""
    largest: tuple[HistoryUsage, ...] = ()
    """What uses the most memory, largest first. It needs ``operator:read``. A ``Prefix`` is shown
    only with ``key:read`` on it.
    """


class Revision(Record, frozen=True, kw_only=True):
    """A key or a config entry as one write left it."""

    index: int
    """The index of the write."""
    time: str
    """When it was written, in RFC 3339. Empty if the write is older than the history."""
    accessor: str
    """The accessor ID of the writer's token."""
    action: str
    """``create``, ``update`` or ``delete``."""
    purged: bool = False
    """Whether the value was erased from the history."""
    kv: KVEntry | None = msgspec.field(name="KV", default=None)
    """For a key, its state after the write."""
    entry: AnyConfigEntry | None = None
    """For a config entry, its state after the write."""


class StatusChange(Record, frozen=True, kw_only=True):
    """A health check's change of status. A status is empty while the check does not exist.

    Fields as in :class:`~lictor.registry.model.records.HealthCheck`.
    """

    index: int
    """The index of the write."""
    time: str
    """When it was written, in RFC 3339."""
    node: str
    check_id: str
    service_id: str
    previous: str
    """The status before; empty if the check was new."""
    status: str
    """The status after; empty if the check was removed."""
    output: str


class KeyChange(Record, frozen=True, kw_only=True):
    """What a rollback does to one key. An entry is ``None`` where the key does not exist."""

    key: str
    """The key that differs."""
    current: KVEntry | None
    """What it is now; ``null`` if it does not exist."""
    restored: KVEntry | None
    """What it would become; ``null`` if it would be deleted."""
    purged: bool = False
    """Whether the past value was purged. The key is then left as it is."""
    locked: bool = False
    """Whether the key is locked or belongs to a semaphore. It too is left as it is."""


class KeyEvent(Record, frozen=True, kw_only=True):
    """One change of a key, without its value.

    Fields as in :class:`Revision`.
    """

    index: int
    time: str
    accessor: str
    key: str
    """The key that changed."""
    action: str
    """``create``, ``update`` or ``delete``."""
    previous_index: int
    """The index of the revision that it replaced; 0 if there was none, or it was purged."""


class KeyEvents(Record, frozen=True, kw_only=True):
    """A page of the changes below a prefix, newest first and then by key."""

    changes: tuple[KeyEvent, ...]
    """One page of changes, newest first and then by key."""
    next: str
    """The ``?page`` of the next page; empty on the last."""
    complete_after: int
    """Changes up to this index may be missing."""


class KeyDelete(Record, frozen=True, kw_only=True):
    """One delete, with those of its keys that have not been written since.

    Fields as in :class:`Revision`.
    """

    index: int
    """The index of the delete; of its last step, if it took several."""
    time: str
    accessor: str
    count: int
    """The number of these keys."""
    purged: int
    """How many of them have a value that was purged."""
    prefix: str
    """The text that they all begin with."""
    keys: tuple[str, ...]
    """The first five of them."""
    previous_index: int
    """For a single key, the index of the revision that was deleted; otherwise, or if purged, 0."""


class KeyDeletes(Record, frozen=True, kw_only=True):
    """A page of the deletes below a prefix.

    Fields as in :class:`KeyEvents`.
    """

    deletes: tuple[KeyDelete, ...]
    """One page of deletes, newest first."""
    next: str
    complete_after: int


SkipReason: TypeAlias = Literal[
    "present", "written", "deleted-again", "excluded", "dropped", "purged"
]


class SkippedKey(Record, frozen=True, kw_only=True):
    """A deleted key that an undelete leaves as it is."""

    key: str
    """The name of the key."""
    reason: SkipReason
    """``present``: it exists again, with the value and flags that were deleted. ``written``: it
    exists again, and may differ. ``deleted-again``: a later delete removed it. ``excluded``:
    ``history.exclude`` covers it. ``dropped``: its value is no longer in the history. ``purged``:
    its value was purged.
    """


class Undelete(Record, frozen=True, kw_only=True):
    """What undoing one delete does to the keys that it removed."""

    index: int
    """The index of the delete."""
    restored: tuple[str, ...]
    """The keys that return, ascending."""
    skipped: tuple[SkippedKey, ...]
    """The keys that stay as they are."""
    denied: int
    """The number of keys that stay deleted because the token may read but not write them. Their
    names need ``key:write``. Keys that it may not read are not counted.
    """
    incomplete: bool
    """Whether the delete may have removed other keys, whose names the servers no longer have."""
    other_parts: tuple[int, ...]
    """The indexes of deletes that may belong to this one, and whose keys are still missing. Before
    format 14, the history recorded a large delete as several.
    """


class UndeletePlan(msgspec.Struct, frozen=True):
    """An undelete, with the deleted entry of each key that it restores."""

    summary: Undelete
    entries: tuple[KVEntry, ...]


class KeyCoverage(Record, frozen=True, kw_only=True):
    """What the history would keep if a key, or the keys below a prefix, were deleted now."""

    count: int
    """The number of keys that exist."""
    is_excluded: bool
    """Whether ``history.exclude`` covers the key or the whole prefix, whether or not it exists."""
    excluded_count: int
    """How many of the keys that exist are excluded."""
    excluded_keys: tuple[str, ...]
    """The first 100 of those."""
    may_overflow: bool
    """Whether the other keys are so large that the history may drop some of them at once."""


class RollbackPlan(Record, frozen=True, kw_only=True):
    """The keys that differ from what they were at the index ``to``."""

    to: int
    """The index that the keys would go back to."""
    changes: tuple[KeyChange, ...]
    """The keys that differ from what they were then."""


class KeyDelta(Record, frozen=True, kw_only=True):
    """The keys that one index changed."""

    added: list[KVEntry]
    changed: list[KVEntry]
    deleted: list[str]
    purged: list[str] = msgspec.field(default_factory=list)
    """Keys that it set to a value that was purged since. A later event has their next value."""


class InstanceID(Record, frozen=True, kw_only=True):
    """Names a service instance."""

    node: str
    service_id: str
    service_name: str


class ServiceDelta(Record, frozen=True, kw_only=True):
    """The instances that one index changed, with their nodes and checks."""

    added: list[CheckServiceNode]
    changed: list[CheckServiceNode]
    deleted: list[InstanceID]


class ChangeEvent(Record, frozen=True, kw_only=True):
    """One event of the change stream."""

    index: int
    snapshot: bool = False
    """Whether it holds the whole state, as added, and not a change."""
    kv: KeyDelta = msgspec.field(name="KV")
    services: ServiceDelta

    @property
    def is_empty(self) -> bool:
        """Whether it has nothing to report."""
        parts = (*msgspec.structs.astuple(self.kv), *msgspec.structs.astuple(self.services))
        return not self.snapshot and not any(parts)


class ChangePage(msgspec.Struct, frozen=True):
    """All events up to the index ``through``, ascending."""

    through: int
    events: list[ChangeEvent]
