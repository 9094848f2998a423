"""The difference between a folder and a cluster, in the order in which it can be written. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from lictor.registry.config_entries.kind import LAST
from lictor.registry.config_entries.kinds import KINDS

from .folder import KV, Item


@dataclass(frozen=True, slots=True)
class Change:
    """One item to create, update or delete."""

    id: str
    old: Item | None
    new: Item | None

    @property
    def action(self) -> str:
        """``create``, ``update`` or ``delete``."""
        return "create" if self.old is None else "delete" if self.new is None else "update"

    @property
    def item(self) -> Item:
        """The new item, or the one that is deleted."""
        found = self.new or self.old
        assert found is not None
        return found

    @property
    def index(self) -> int:
        """The modify index that check-and-set expects."""
        return self.old.modify_index if self.old else 0

    @property
    def fingerprint(self) -> str:
        """Differs if either side has changed. It does not hold the value."""
        digest = hashlib.sha256(self.new.content).hexdigest() if self.new else "deleted"
        return f"{self.index}:{digest}"


def changes_between(desired: Mapping[str, Item], live: Mapping[str, Item]) -> list[Change]:
    """The writes that make ``live`` hold ``desired``."""
    return _ordered(
        Change(id_, live.get(id_), item)
        for id_, item in desired.items()
        if id_ not in live or live[id_].content != item.content
    )


def orphans(
    desired: Mapping[str, Item], live: Mapping[str, Item], owned: Mapping[str, int]
) -> list[Change]:
    """The deletions of what an apply created and the folder no longer has, dependents first.

    ``owned`` has create indexes: an item that someone else has made again since is not ours.
    """
    return _ordered(
        Change(id_, live[id_], None)
        for id_, index in owned.items()
        if id_ not in desired and id_ in live and live[id_].create_index == index
    )[::-1]


def _ordered(changes: Iterable[Change]) -> list[Change]:
    """Entries in the write order of their kinds, then keys."""

    def rank(change: Change) -> tuple[int, str]:
        kind = change.item.kind
        return LAST + 1 if kind == KV else KINDS[kind].write_order, change.id

    return sorted(changes, key=rank)
