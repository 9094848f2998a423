"""Read-only transactions, and the dry runs of ``lictor apply``."""

from __future__ import annotations

from typing import override

from lictor.registry.model.commands.txn import Reading

from .base import Question


class ReadOperations(Question, frozen=True, tag="ReadOperations"):
    """A read-only transaction. Value: ``Settled``."""

    operations: tuple[Reading, ...]


class FindClaims(Question, frozen=True, tag="FindClaims"):
    """Which inventories of ``lictor apply``, but ``own``, list the items. Value: ``ItemClaims``."""

    ids: tuple[str, ...]
    own: str = ""


class TryWrites(Question, frozen=True, tag="TryWrites"):
    """A dry run of writes. Value: ``DryRun``."""

    entries: str
    """A JSON list of ``EntryWrite`` commands, which are not hashable themselves."""
    keys: tuple[str, ...] = ()
    """Keys to write, of which only the permission is checked."""

    # an entry can have a private key
    @override
    def __repr__(self) -> str:
        return "TryWrites()"
