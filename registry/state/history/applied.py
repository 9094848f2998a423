"""What an applied log entry did: the input of the history and of the audit log."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any, TypeAlias

import msgspec

from lictor.registry.model.commands.log_entry import Entry
from lictor.registry.state.table import Table

Change: TypeAlias = tuple[Table[Any], Hashable, Any, int | None, int]
"""Undo record: table, key, previous record, tombstone and table index."""


class Applied(msgspec.Struct, frozen=True, gc=False):
    """One log entry, with the state's index and time when it was applied."""

    index: int
    time: int
    entry: Entry
    changes: list[Change]
    """In the order made; a key may repeat. Empty if the command was refused."""
    refused: bool
