"""The cutover of a migration, in which Lictor takes over Consul's keys and sessions."""

from __future__ import annotations

from typing import Final
from zlib import crc32

import msgspec

from lictor.registry.model.records import Record

DEFAULT_HOLD: Final = 10.0
MAX_HOLD: Final = 60.0
"""Seconds for which a cutover may hold writes."""


class CutoverOptions(Record, frozen=True, kw_only=True):
    """What the operator accepts to finish a migration."""

    force: bool = False
    """Finish although records or failed hosts are left behind. Live hosts still prevent it."""
    max_hold_seconds: float = DEFAULT_HOLD
    """How long writes may be held before the attempt is given up; at most 60."""


class Baseline(Record, frozen=True, kw_only=True):
    """Consul's state at the switch, against which later writes are found."""

    index: int = 0
    tokens: int = 0
    queries: int = 0
    """Both count the records that do not end by themselves."""
    deleted_prefixes: tuple[str, ...] = ()
    """Each key that was deleted recently begins with one of these."""


class CutoverRecord(Record, frozen=True, kw_only=True):
    """The latest attempt to finish a migration."""

    options: CutoverOptions = CutoverOptions()
    failure: str = ""
    baseline: Baseline = Baseline()
    locks: dict[str, int] = msgspec.field(default_factory=dict)
    """The :func:`checksum` of each key that was locked at the switch."""
    delayed: tuple[str, ...] = ()
    """The keys whose lock delay began in Consul and may still be running."""
    findings: tuple[str, ...] = ()
    """What has used Consul since the switch."""


def checksum(value: bytes | None, flags: int, lock_index: int) -> int:
    """Stands for the fields of a key that the end of its session leaves as they are."""
    return crc32(value or b"", crc32(f"{flags} {lock_index}".encode()))
