"""The records of the history, as snapshots store them, and estimates of their memory."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any, Final

import msgspec

from lictor.registry.model.records import KVEntry

COMMIT_COST: Final = 200
VERSION_COST: Final = 300
DECODED_FACTOR: Final = 5
"""Estimates of memory: bytes of the two structs, and of a record per byte of its encoding."""

_encode: Final = msgspec.msgpack.Encoder().encode


class Version(msgspec.Struct, array_like=True, gc=False):
    """``key`` held ``old`` until the entry at ``index``; ``None`` if it did not exist."""

    table: str
    key: Any
    index: int
    old: Any
    purged: bool = False
    """Whether it did exist, and ``old`` was erased."""


class Commit(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The changes of one log entry."""

    index: int
    time: int
    accessor: str
    cost: int
    versions: tuple[Version, ...]


class DeleteStep(Commit, frozen=True, array_like=True, gc=False):
    """One of the entries into which the leader split a recursive delete. Since format 14.

    The steps of one delete have the same accessor, ``after`` and ``prefix``.
    """

    after: int
    """An index before the first step."""
    prefix: str
    is_final: bool


class Gap(msgspec.Struct, frozen=True, array_like=True):
    """What lies between a snapshot and its restore, both excluded. The history does not have it."""

    saved_index: int
    """0 for all that precedes the end of a migration from Consul."""
    saved_time: int
    restored_index: int
    restored_time: int


class Extent(msgspec.Struct, array_like=True):
    """How far back the history reaches."""

    floor: int = 0
    """The history has no change up to this index."""
    floor_time: int = 0
    purged_at: int = 0
    """The index of the last purge."""
    gaps: tuple[Gap, ...] = ()


class Sifted(msgspec.Struct, frozen=True, array_like=True):
    """How far the commits are sifted."""

    through: int = 0
    dropped: int = 0
    """The index of the newest change that was dropped for lack of memory."""
    dropped_time: int = 0


def cost_of(key: Hashable, old: Any) -> int:
    """The estimated memory of a version."""
    if type(old) is KVEntry:
        return VERSION_COST + 2 * len(old.key) + len(old.value or b"")
    return VERSION_COST + (len(str(key)) if old is None else DECODED_FACTOR * len(_encode(old)))


def costs_of(versions: list[Version]) -> list[int]:
    """:func:`cost_of` each, without a call for a key."""
    return [
        VERSION_COST + 2 * len(old.key) + len(old.value or b"")
        if type(old := version.old) is KVEntry
        else VERSION_COST + len(version.key)
        if old is None and type(version.key) is str
        else cost_of(version.key, old)
        for version in versions
    ]


def parts_of(commit: Commit, versions: list[Version]) -> list[Commit]:
    """:func:`part_of` for each of ``versions`` alone."""
    kind, (index, time, accessor, _, _, *rest) = type(commit), msgspec.structs.astuple(commit)
    return [
        kind(index, time, accessor, COMMIT_COST + cost, (version,), *rest)
        for version, cost in zip(versions, costs_of(versions), strict=True)
    ]


def part_of(commit: Commit, *versions: Version) -> Commit:
    """``commit`` with only these of its versions."""
    cost = COMMIT_COST + sum(cost_of(version.key, version.old) for version in versions)
    return msgspec.structs.replace(commit, cost=cost, versions=versions)
