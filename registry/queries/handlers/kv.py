"""KV reads: one key, or a prefix, whole or paginated. A page costs only the keys that it scans."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Any, Final, override

from lictor.registry.acl.authorizer import Access
from lictor.registry.compat.encoding import units_of
from lictor.registry.filter import KEY_FIELDS
from lictor.registry.limits.budget import metered, spend
from lictor.registry.model.questions.kv import ListKeys, NameKeys, ReadKey
from lictor.registry.model.records import KVEntry
from lictor.registry.queries.acl_filter import Caller, RowsNamed, requires
from lictor.registry.queries.declarations import During, Matches, query
from lictor.registry.queries.row_source import Range, RowSource
from lictor.registry.queries.rows import Key
from lictor.registry.state.past import PastTable
from lictor.registry.state.table import Table
from lictor.registry.state.view import View

_KEY: Final = attrgetter("key")


@query(acl=requires("key", attrgetter("key")), lookup=True)
def read_key(view: View, question: ReadKey) -> KVEntry | None:
    """See :class:`ReadKey`."""
    entry = view.get(view.state.kv, question.key)
    if entry is None:
        view.raise_index(view.state.kv.index)
    return entry


def key_filter(caller: Caller, prefix: str, access: Access = "read") -> Callable[[str], bool]:
    """A predicate for the keys below ``prefix`` to which the caller has ``access``.

    Raises:
        PermissionDenied: the caller may not list the prefix.
    """
    if caller.settings.lists_keys:
        caller.require("key", prefix, "list")
    allows = caller.authorizer.allows

    def sees(key: str) -> bool:
        if allows("key", key, access):
            return True
        caller.note_filtered()
        return False

    return sees


def past_key_filter(caller: Caller, prefix: str) -> Callable[[str], bool]:
    """A predicate for the keys below ``prefix`` whose past the caller may see.

    That takes ``key:write``, as a rollback does: a value that was deleted or replaced was never
    meant for those who may read the key today.

    Raises:
        PermissionDenied: the caller may write no key below the prefix, or may not list it.
    """
    if not caller.authorizer.allows_any("key", "write", prefix=prefix):
        caller.require("key", prefix, "write")
    return key_filter(caller, prefix, "write")


def _readable_keys(
    view: View, caller: Caller, question: ListKeys | NameKeys, matches: Matches
) -> list[KVEntry] | list[str]:
    sees: Callable[[str], bool] | None
    access: Access
    if type(view.state.kv) is PastTable:
        sees, access = past_key_filter(caller, question.prefix), "write"
    else:
        sees, access = key_filter(caller, question.prefix), "read"
        if caller.authorizer.readable("key").has_all(question.prefix):
            sees = None
    if isinstance(question, ListKeys):
        return _select_entries(view, question, sees, matches)

    def sees_below(prefix: str) -> bool:
        return caller.authorizer.allows_any("key", access, prefix=prefix)

    return _select_names(view, question, sees, sees_below, matches)


class KeyRows(RowSource):
    """The rows of a ``ListKeys`` without pagination."""

    guard = RowsNamed(key=attrgetter("key"))

    def __init__(self, question: ListKeys | NameKeys, matches: Matches = None) -> None:
        super().__init__(question, matches)
        self.prefix = question.prefix

    @classmethod
    @override
    def supports(cls, question: ListKeys | NameKeys, /, *, is_filtered: bool) -> bool:
        is_cut = isinstance(question, NameKeys) and bool(question.separator or is_filtered)
        return not (question.limit or question.after or is_cut)

    @override
    def authorize(self, caller: Caller) -> None:
        key_filter(caller, self.prefix)

    @override
    def ranges(self, view: View) -> tuple[Range, ...]:
        table = view.state.kv
        view.raise_index(max(table.floor, table.tombstone_index(self.prefix)))
        _cover_absence(view, self.prefix)
        return (("kv", "prefix", self.prefix),)

    @override
    def rows(self, view: View, within: Range, key: Any) -> Iterator[tuple[Key, object]]:
        entry = view.state.kv.rows.get(key)
        view.raise_index(entry.modify_index if entry else 0)
        yield (key,), entry if entry is None or isinstance(self.question, ListKeys) else key


class KeyNameRows(KeyRows):
    """The rows of a ``NameKeys`` without pagination, separator and filter."""

    guard = RowsNamed(key=str)


@query(acl=During(_readable_keys), filter=KEY_FIELDS, rows=KeyRows)
def list_keys(view: View, question: ListKeys, matches: Matches = None) -> list[KVEntry]:
    """See :class:`ListKeys`."""
    return _select_entries(view, question, None, matches)


@query(acl=During(_readable_keys), filter=KEY_FIELDS, rows=KeyNameRows)
def name_keys(view: View, question: NameKeys, matches: Matches = None) -> list[str]:
    """See :class:`NameKeys`."""
    return _select_names(view, question, None, _any, matches)


def _select_entries(
    view: View, question: ListKeys, sees: Callable[[str], bool] | None, matches: Matches
) -> list[KVEntry]:
    """The entries that pass ``sees`` and ``matches``."""
    if question.limit or question.after:
        found = _entries(_watched(view, question), question, sees or _any, matches)
        return _first(found, question.limit)
    entries = view.prefix(view.state.kv, question.prefix)  # all are scanned, so the index is exact
    _cover_absence(view, question.prefix)
    if sees:
        entries = [entry for entry in metered(entries) if sees(entry.key)]
    return list(filter(matches, entries)) if matches else entries


def _select_names(
    view: View,
    question: NameKeys,
    sees: Callable[[str], bool] | None,
    sees_below: Callable[[str], bool],
    matches: Matches,
) -> list[str]:
    """The names that cover a key that passes ``sees`` and ``matches``.

    ``sees_below`` says whether any key with a prefix can pass ``sees``, so that a hidden tree is
    not scanned.
    """
    if not (question.separator or question.limit or question.after or matches):
        return list(map(_KEY, _select_entries(view, ListKeys(question.prefix), sees, None)))
    table = _watched(view, question)
    names = _names(table, question)
    if sees or matches:
        names = filter(partial(_covers, table, question, sees or _any, sees_below, matches), names)
    return _first(names, question.limit)


def _any(_key: str) -> bool:
    return True


def _first[T](found: Iterable[T], limit: int) -> list[T]:
    return list(islice(found, limit) if limit > 0 else found)


def _watched(view: View, question: ListKeys | NameKeys) -> Table[KVEntry]:
    """The KV table, after making the answer depend on the whole prefix."""
    view.watch_prefix(view.state.kv, question.prefix)
    _cover_absence(view, question.prefix)
    return view.state.kv


def _cover_absence(view: View, prefix: str) -> None:
    """Give the table's index to a prefix that has none of its own.

    One that never had keys also wakes with its folder. Spring watches its prefixes in turn, and
    gets to the changed one only when the empty ones have returned (decision 0004).
    """
    table = view.state.kv
    if not table.remembers_prefix(prefix):
        view.topics.add((table.name, "prefix", _nearest_folder(table, prefix)))
        view.raise_index(table.index)
    elif view.index <= view.state.restored_at:
        view.raise_index(table.index)


def _nearest_folder(table: Table[KVEntry], prefix: str) -> str:
    """The deepest folder above ``prefix`` that has a key, or else its first path segment."""
    shared = table.keys.shared_prefix(prefix)
    first, slash, _ = prefix.partition("/")
    return shared[: shared.rfind("/") + 1] or first + slash


def _entries(
    table: Table[KVEntry],
    question: ListKeys,
    sees: Callable[[str], bool],
    matches: Matches,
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
    matches: Matches,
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
