"""Which items of an inventory may be another folder's, where only a guess ties it to one. Pure.

Such an item's record is negated, and stays so until a folder has the item again.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import groupby
from typing import Final

from lictor.registry.model.apply import ADOPTED, KV, PENDING

APPLY_GAP: Final = 3
"""The least distance of the indexes of two applies: the inventory is saved twice between them."""


def with_doubts(items: Mapping[str, int], doubted: Collection[str]) -> dict[str, int]:
    """``items``, of which ``doubted`` are marked."""
    return {id_: -abs(at) if id_ in doubted else at for id_, at in items.items()}


def is_mostly_replaced(items: Mapping[str, int], ids: Collection[str]) -> bool:
    """Whether a folder with ``ids`` has some of ``items``, but others in place of most."""
    own = {id_ for id_, at in items.items() if at >= 0}
    kept = own.intersection(ids)
    return 0 < len(kept) < min(len(own - kept), len(ids))


def doubts_in_place(items: Mapping[str, int], ids: Collection[str]) -> set[str]:
    """For a folder in the place of the last one, where another may have been unpacked."""
    dropped = items.keys() - ids
    if is_mostly_replaced(items, ids) or any(items.get(id_, 0) < 0 for id_ in ids):
        return dropped
    return _unrelated(dropped, ids) if _unrelated(ids, items) else set()


def doubts_without_origin(items: Mapping[str, int], ids: Collection[str]) -> set[str]:
    """For an inventory of an earlier release, which put all folders of one name into it.

    An item is the folder's if it was created together with one that the folder has, or lies
    beside one.
    """
    created = sorted((abs(at), id_) for id_, at in items.items() if ADOPTED < abs(at) < PENDING)
    applies: dict[str, int] = {}
    number = last = 0
    for index, group in groupby(created, key=lambda pair: pair[0]):
        number += index - last >= APPLY_GAP
        applies |= {id_: number for _, id_ in group}
        last = index
    own = {applies[id_] for id_ in ids if id_ in applies}
    return {id_ for id_ in _unrelated(items.keys() - ids, ids) if applies.get(id_) not in own}


def _unrelated(ids: Collection[str], others: Collection[str]) -> set[str]:
    families = set(map(_family, others))
    return {id_ for id_ in ids if _family(id_) not in families}


def _family(id_: str) -> str:
    """The directory of a key, or the name of an entry."""
    kind, _, name = id_.partition("/")
    return id_[: id_.rindex("/") + 1] if kind == KV else name
