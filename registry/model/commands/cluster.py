"""Commands that maintain the cluster: autopilot, tombstones, snapshot restores and seeds."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from lictor.registry.model.records import AutopilotSettings

from .base import Command


class SetAutopilot(Command, frozen=True, tag="autopilot-set"):
    """Replace the autopilot configuration. Result: whether it was written."""

    settings: AutopilotSettings
    index: int | None = None
    """The expected modify index; 0 means that no configuration exists yet."""

    @override
    def targets(self) -> Iterable[str]:
        return ["autopilot/settings"]


class ReapTombstones(Command, frozen=True, tag="tombstones-reap"):
    """Drop what the named tables remember of single deletions up to the index ``through``."""

    tables: tuple[str, ...]
    through: int


class BeginRestore(Command, frozen=True, tag="restore-begin"):
    """Begin a snapshot restore. Each attempt has a new ``id``."""

    id: str
    snapshot_with_history: bool = False
    """Whether the snapshot has a history, which format 2 lacks."""
    snapshot_with_intermediate: bool = False
    """Whether it has the key of a secondary's intermediate, which format 7 lacks."""


class StageRestore(Command, frozen=True, tag="restore-stage"):
    """Stage part number ``part``, counted from 0, of the snapshot being restored."""

    id: str
    part: int
    frames: bytes
    """Whole frames of ``registry/state/snapshots.py``."""


class CompleteRestore(Command, frozen=True, tag="restore-complete"):
    """Replace the state with the staged snapshot, which must have ``parts`` parts."""

    id: str
    parts: int
    recovers_hosts: bool = False
    """Whether rebuilt servers take the snapshot's hosts also after their adoption, and record
    which enrollments they have lost."""
    requested_by: str = ""
    """The accessor ID of the caller's token. With it, deleted management tokens stay deleted, and
    the ACL bootstrap stays closed."""
    keeps_deletions: bool = False
    """Whether the other deleted tokens stay deleted too. It needs the cluster's own snapshot."""
    has_former_id: bool = False
    """Whether that snapshot is from before a rebuild or a recovery of the cluster."""


class AbandonRestore(Command, frozen=True, tag="restore-abandon"):
    """Discard a staged restore; without an ``id``, whichever is in progress."""

    id: str = ""


class RecordSeeds(Command, frozen=True, tag="seeds-record"):
    """Record what the leader's configuration must not create again; see ``seeds.py``."""

    names: tuple[str, ...]


class SetFormat(Command, frozen=True, tag="format-set"):
    """Record the cluster's format, and whether it is held."""

    version: int
    hold: bool
