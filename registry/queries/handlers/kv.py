"""KV prefix reads, whole or paginated. A page costs only the keys that it scans."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import TypeVar

from lictor.registry.compat.encoding import units_of
from lictor.registry.limits.budget import metered, spend
from lictor.registry.model.questions import ListKeys, NameKeys
from lictor.registry.model.records import KVEntry
from lictor.registry.state.table import Table
from lictor.registry.state.view import View

T = TypeVar("T")


def is_part(question: ListKeys | NameKeys) -> bool:
    """Whether the question is paginated."""
    return bool(question.limit or question.after)


def list_keys(view: View, question: ListKeys) -> list[KVEntry]:
    """See :class:`~.questions.ListKeys`."""
    if is_part(question):
        return _first(_entries(_watched(view, question), question, _any, None), question.limit)
    entries = view.prefix(view.state.kv, question.prefix)
    _mind_restore(view)
    return entries


def name_keys(view: View, question: NameKeys) -> list[str]:
    """See :class:`~.questions.NameKeys`."""
    if question.separator or is_part(question):
        return _first(_names(_watched(view, question), question), question.limit)
    return [entry.key for entry in list_keys(view, ListKeys(question.prefix))]


def select_keys(
    view: View,
    question: ListKeys | NameKeys,
    *,
    sees: Callable[[str], bool] | None = None,
    sees_below: Callable[[str], bool] | None = None,
    matches: Callable[[KVEntry], bool] | None = None,
) -> list[KVEntry] | list[str]:
    """Answer ``question`` from only the keys that pass ``sees`` and ``matches``.

    A name is returned if it covers a key that passes both. ``sees_below`` says whether any key
    with a prefix can pass ``sees``, so that a hidden tree is not scanned.
    """
    if isinstance(question, NameKeys):
        table = _watched(view, question)
        covers = partial(_covers, table, question, sees or _any, sees_below or _any, matches)
        return _first(filter(covers, _names(table, question)), question.limit)
    if not is_part(question):  # all keys are scanned anyway, so the index is exact
        entries = list_keys(view, question)
        seen = [entry for entry in metered(entries) if sees(entry.key)] if sees else entries
        return list(filter(matches, seen))
    found = _entries(_watched(view, question), question, sees or _any, matches)
    return _first(found, question.limit)


def _any(_key: str) -> bool:
    return True


def _first(found: Iterable[T], limit: int) -> list[T]:
    return list(islice(found, limit) if limit > 0 else found)


def _watched(view: View, question: ListKeys | NameKeys) -> Table[KVEntry]:
    """The KV table, after making the answer depend on the whole prefix."""
    view.watch_prefix(view.state.kv, question.prefix)
    _mind_restore(view)
    return view.state.kv


def _mind_restore(view: View) -> None:
    if view.index <= view.state.restored_at:
        view.at_least(view.state.kv.index)


def _entries(
    table: Table[KVEntry],
    question: ListKeys,
    sees: Callable[[str], bool],
    matches: Callable[[KVEntry], bool] | None,
) -> Iterator[KVEntry]:
    prefix, after = question.prefix, question.after
    keys = table.prefix_keys(prefix, first=max(prefix, after))
    for key in keys:
        spend(1)
        if key != after and sees(key):
            entry = table.rows[key]
            if matches is None or matches(entry):
                spend(units_of(len(entry.value or b"")))
                yield entry


def _names(table: Table[KVEntry], question: NameKeys) -> Iterator[str]:
    prefix, separator, after = question.prefix, question.separator, question.after
    first = max(prefix, after)
    names = (
        table.names(prefix, separator, first=first)
        if separator
        else table.prefix_keys(prefix, first=first)
    )
    for name in names:
        spend(1)
        if name > after:
            yield name


def _covers(
    table: Table[KVEntry],
    question: NameKeys,
    sees: Callable[[str], bool],
    sees_below: Callable[[str], bool],
    matches: Callable[[KVEntry], bool] | None,
    name: str,
) -> bool:
    """Whether ``name`` stands for a key that passes ``sees`` and ``matches``."""
    is_cut = question.separator and question.separator in name[len(question.prefix) :]
    may_see = None
    for key in table.prefix_keys(name) if is_cut else (name,):
        spend(1)
        if sees(key):
            if matches is None or matches(table.rows[key]):
                return True
        elif is_cut and not (may_see := may_see or sees_below(name)):
            break
    return False
