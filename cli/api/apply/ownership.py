"""Decides which inventory is a folder's, and what the folder may write and prune. Pure.

Invariants
    I1  An item is pruned only if an apply created it, and no other inventory lists it.
    I2  An item that another inventory lists is not changed when a folder first has it.
    I3  An item that may be another folder's (:mod:`.doubts`) is pruned only by ``-prune-all``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Final, NamedTuple, override
from zlib import crc32

from lictor.process.errors import Failure
from lictor.registry.model.apply import ADOPTED, PENDING

from .changes import Change, Item, changes_between
from .doubts import doubts_in_place, doubts_without_origin, is_mostly_replaced, with_doubts
from .layout import SETTINGS_FILE
from .origin import Origin

MAX_NAMESAKES: Final = 64
GIVE_A_NAME: Final = f'-name=NAME, or name = "NAME" in its {SETTINGS_FILE}'


@dataclass(frozen=True, slots=True)
class Inventory:
    """The items that one folder manages; see :mod:`lictor.registry.model.apply`."""

    name: str
    items: Mapping[str, int] = field(default_factory=dict)
    origin: Origin = field(default_factory=Origin)
    modify_index: int = 0
    branch: int = 0
    """A digest of the git branch that last saved it; 0 if unknown."""


class Claim(NamedTuple):
    """Another inventory lists an item."""

    inventory: str
    """Empty if the token may not read it."""
    created: bool
    datacenter: str = ""
    """Empty for that of the folder."""

    @override
    def __str__(self) -> str:
        name = f'"{self.inventory}"' if self.inventory else "another folder"
        return f"{name} in {self.datacenter}" if self.datacenter else name


Claims = Mapping[str, Sequence[Claim]]
"""By item."""


class Mode(NamedTuple):
    """What the flags allow."""

    prune: bool = False
    prune_all: bool = False
    take_over: bool = False


class _Match(IntEnum):
    OTHER = 0
    UNSURE = 1
    BY_CONTENT = 2
    BY_ORIGIN = 3


def namesakes(name: str) -> list[str]:
    """The names of the inventories of folders that are called ``name``."""
    return [name, *(f"{name}@{number}" for number in range(2, MAX_NAMESAKES + 1))]


def find_inventory(
    inventories: Sequence[Inventory],
    ids: Collection[str],
    unchanged: Collection[str],
    origin: Origin,
    mode: Mode,
) -> Inventory:
    """The inventory of a folder without an explicit name, among those of its :func:`namesakes`.

    ``ids`` are the folder's items, and ``unchanged`` those that are the same in the cluster.

    Raises:
        Failure: it cannot be told whether an inventory is this folder's.
    """
    matches = [(_match(each, ids, unchanged, origin, mode), each) for each in inventories]
    match, best = max(matches, key=lambda pair: (pair[0], len(pair[1].items.keys() & ids)))
    if match == _Match.UNSURE:
        raise _undecided(best, ids)
    if match != _Match.OTHER:
        return best
    for inventory in inventories:
        if not inventory.items:
            return inventory
    raise Failure(f"Error: too many folders have this name. Give it another: {GIVE_A_NAME}.")


def find_clone(
    inventories: Iterable[Inventory], ids: Collection[str], origin: Origin
) -> Inventory | None:
    """The inventory that another clone of the folder's repository made under another name."""
    found = [each for each in inventories if each.origin == origin and each.items.keys() & ids]
    if len(found) > 1:
        raise Failure(
            f'Error: the inventories "{found[0].name}" and "{found[1].name}" are both from this'
            " folder's repository and path",
            f"Give the folder a name: {GIVE_A_NAME}.",
        )
    return found[0] if found else None


def as_guessed(
    inventory: Inventory, ids: Collection[str], origin: Origin, mode: Mode, *, is_clone: bool
) -> Inventory:
    """The ``inventory`` of a folder without an explicit name, with its doubtful items marked.

    Raises:
        Failure: ``-prune`` would replace most of it.
    """
    items = inventory.items
    if inventory.origin == Origin():
        doubted = doubts_without_origin(items, ids)
    elif inventory.origin != origin:
        doubted = items.keys() - ids
    elif origin.has_remote and not is_clone:
        return inventory
    elif mode.prune and not mode.prune_all and is_mostly_replaced(items, ids):
        raise _undecided(inventory, ids)
    else:
        doubted = doubts_in_place(items, ids)
    return replace(inventory, items=with_doubts(items, doubted))


def on_branch(inventory: Inventory, ids: Collection[str], branch: int) -> Inventory:
    """``inventory``, with the items marked that only another branch than ``branch`` has."""
    if inventory.branch in {0, branch}:
        return inventory
    return replace(inventory, items=with_doubts(inventory.items, inventory.items.keys() - ids))


def _undecided(inventory: Inventory, ids: Collection[str]) -> Failure:
    return Failure(
        f'Error: cannot tell whether the inventory "{inventory.name}" is this folder\'s:'
        f" it also has {min(inventory.items.keys() - ids)}",
        f"Give the folder a name: {GIVE_A_NAME}.",
        f'Use "{inventory.name}" if that inventory is this folder\'s, and a new name otherwise.',
    )


def _match(
    inventory: Inventory,
    ids: Collection[str],
    unchanged: Collection[str],
    origin: Origin,
    mode: Mode,
) -> _Match:
    listed = inventory.items.keys()
    kept, dropped = listed & ids, listed - ids
    if not listed or origin.excludes(inventory.origin):
        return _Match.OTHER
    # without a remote, a path can be reused for another folder
    if origin == inventory.origin and (kept or origin.has_remote or mode.prune or not ids):
        return _Match.BY_ORIGIN
    is_older = inventory.origin == Origin()  # an earlier release recorded none
    if not kept:
        return _Match.BY_CONTENT if is_older and (mode.prune_all or not ids) else _Match.OTHER
    is_mostly_kept = len(dropped) < max(len(kept), 2)
    if is_older:
        return _Match.BY_CONTENT if is_mostly_kept or not mode.prune else _Match.UNSURE
    is_subset = len(kept) == len(ids) and not kept.isdisjoint(unchanged)
    return _Match.BY_CONTENT if not dropped or (is_subset and is_mostly_kept) else _Match.UNSURE


def check_named(inventory: Inventory, ids: Collection[str], origin: Origin, mode: Mode) -> None:
    """Refuse an inventory that was named explicitly, but is evidently another folder's."""
    dropped = inventory.items.keys() - ids
    if not dropped or origin == inventory.origin or mode.take_over:
        return
    is_disjoint = len(dropped) == len(inventory.items) and ids and not mode.prune_all
    is_known = inventory.origin != Origin()
    if origin.excludes(inventory.origin) or (is_disjoint and is_known):
        raise Failure(
            f'Error: the inventory "{inventory.name}" is from another folder, which has'
            f" {min(dropped)}",
            "Choose another name. If this is that folder in a new place, add -take-over once.",
        )


def pending(item: Item) -> int:
    """The record of an item that is about to be created.

    It has one byte of a checksum: enough to tell most other writers' values, too little to guess.
    """
    return PENDING + 1 + (crc32(item.content) & 0xFF)


@dataclass(slots=True)
class Decision:
    """What an apply does."""

    changes: list[Change]
    items: dict[str, int]
    """The inventory, before the changes are written."""
    not_pruned: list[str] = field(default_factory=list)
    """What ``-prune`` would delete."""
    left: list[str] = field(default_factory=list)
    """What the folder no longer has, but another does."""
    doubted: list[str] = field(default_factory=list)
    """What the folder does not have, and only ``-prune-all`` would delete."""
    remade: list[str] = field(default_factory=list)
    """What an apply created, but someone has deleted and made again."""


def decide(
    desired: Mapping[str, Item],
    live: Mapping[str, Item],
    inventory: Inventory,
    claims: Claims,
    hidden: Collection[str],
    mode: Mode,
) -> Decision:
    """The changes, and the next inventory. ``hidden`` items are those the token may not read.

    Raises:
        Failure: the changes need a flag that was not given.
    """
    found = Decision(changes_between(desired, live), {})
    if not mode.take_over:
        _refuse_conflicts([c.id for c in found.changes if c.id not in inventory.items], claims)
    created = {
        id_
        for id_, recorded in inventory.items.items()
        if id_ in live and _was_created(abs(recorded), live[id_], desired.get(id_))
    }
    found.remade = sorted(
        id_
        for id_ in (inventory.items.keys() & live.keys()) - created
        if ADOPTED < abs(inventory.items[id_]) < PENDING and not claims.get(id_)
    )
    for id_, item in desired.items():
        if id_ not in live:
            found.items[id_] = pending(item)
        elif id_ in created or any(claim.created for claim in claims.get(id_, ())):
            found.items[id_] = live[id_].create_index
        else:
            found.items[id_] = ADOPTED
    found.items |= {id_: at for id_, at in inventory.items.items() if id_ in hidden}
    orphans = sorted(created - desired.keys())
    _place_orphans(found, [live[id_] for id_ in orphans], inventory, claims, mode)
    deletes = any(change.new is None for change in found.changes)
    deletes |= mode.prune and bool(found.doubted)
    if deletes and not mode.prune_all and inventory.items.keys().isdisjoint(desired):
        raise Failure(
            f'Error: the folder has nothing of the inventory "{inventory.name}", so -prune would'
            f" delete all of it, such as {orphans[0]}",
            f"If that is meant, give -prune-all. If this is another folder, give {GIVE_A_NAME}.",
        )
    return found


def _place_orphans(
    found: Decision, orphans: Sequence[Item], inventory: Inventory, claims: Claims, mode: Mode
) -> None:
    """Decide on the items that an apply created, and that the folder does not have."""
    for item in orphans:
        id_ = item.id
        if claims.get(id_) and mode.prune:
            found.left.append(id_)  # I1
            continue
        if inventory.items[id_] < 0 and not mode.prune_all:
            found.items[id_] = -item.create_index  # I3
            if not claims.get(id_):
                found.doubted.append(id_)
            continue
        found.items[id_] = item.create_index
        if mode.prune:
            found.changes.append(Change(id_, item, None))
        elif not claims.get(id_):
            found.not_pruned.append(id_)


def _was_created(recorded: int, live: Item, desired: Item | None) -> bool:
    if recorded == PENDING:  # an earlier release was interrupted
        return desired is not None and desired.content == live.content
    return recorded != ADOPTED and recorded in {live.create_index, pending(live)}


def _refuse_conflicts(ids: Sequence[str], claims: Claims) -> None:
    if conflicts := [f"{id_} is managed by {claims[id_][0]}" for id_ in ids if claims.get(id_)]:
        raise Failure(  # I2
            "Error: this folder would overwrite what another manages",
            *conflicts,
            "Remove it here. If it has moved here, or the folder was renamed, add -take-over once.",
        )
