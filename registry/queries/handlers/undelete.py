"""Reads for undoing a delete: the list of deletes, the plan of one, and what one would lose."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate, chain, islice
from typing import Final

from lictor.prefixes import common_prefix
from lictor.registry.acl.permissions import require_all
from lictor.registry.compat.encoding import units_of
from lictor.registry.limits.budget import metered, ordered, spend
from lictor.registry.model.history import (
    KeyCoverage,
    KeyDelete,
    KeyDeletes,
    SkippedKey,
    Undelete,
    UndeletePlan,
    timestamp,
)
from lictor.registry.model.questions.history import ListKeyDeletes, PlanUndelete, ReadKeyCoverage
from lictor.registry.model.records import KVEntry
from lictor.registry.queries.acl_filter import Caller
from lictor.registry.queries.declarations import During, Matches, query
from lictor.registry.state.commands.rollback import resolve
from lictor.registry.state.coverage import Concerns, Coverage, everything
from lictor.registry.state.history import deletes
from lictor.registry.state.history.changes import sifted_budget
from lictor.registry.state.history.deletes import Delete, Selection
from lictor.registry.state.history.records import cost_of
from lictor.registry.state.store import State
from lictor.registry.state.view import View

from .history import clamp_limit, visible_to, watch_history
from .kv import past_key_filter

KEYS_IN_ROW: Final = 5
MAX_EXCLUDED: Final = 100


def _any(_key: str) -> bool:
    return True


def _watch(view: View, selection: Selection) -> None:
    if selection.recurse:
        view.watch_prefix(view.state.kv, selection.key)
    else:
        view.get(view.state.kv, selection.key)
    watch_history(view)


def _deletes_for(view: View, caller: Caller, question: ListKeyDeletes, _: Matches) -> KeyDeletes:
    sees = past_key_filter(caller, question.prefix)
    return list_key_deletes(view, question, sees, visible_to(caller, "write"))


@query(acl=During(_deletes_for), since_rpc=16)
def list_key_deletes(
    view: View,
    question: ListKeyDeletes,
    sees: Callable[[str], bool] = _any,
    concerns: Concerns = everything,
) -> KeyDeletes:
    """See :class:`ListKeyDeletes`."""
    state, limit = view.state, clamp_limit(question.limit)
    resolve(state, state.index)
    _watch(view, Selection(question.prefix, recurse=True))
    found = list(islice(_rows(state, question, sees), limit + 1))
    coverage = Coverage(state, state.history.extent.floor, concerns)
    coverage.prefixes.add(question.prefix)
    return KeyDeletes(
        deletes=tuple(found[:limit]),
        next=f"{found[limit - 1].index}:" if len(found) > limit else "",
        complete_after=coverage.oldest(),
    )


def _rows(
    state: State, question: ListKeyDeletes, sees: Callable[[str], bool]
) -> Iterator[KeyDelete]:
    selection = Selection(question.prefix, recurse=True)
    for delete in deletes.newest_first(state, before=question.before):
        missing = {
            version.key: version.old
            for version in deletes.removals(state, delete, selection)
            if deletes.is_last(state, version) and sees(version.key)
        }
        if not missing:
            continue
        keys, last = list(ordered(missing)), delete.commits[-1]
        only = missing[keys[0]] if len(keys) == 1 else None
        yield KeyDelete(
            index=delete.index,
            time=timestamp(last.time),
            accessor=last.accessor,
            count=len(keys),
            purged=sum(old is None for old in metered(missing.values())),
            prefix=common_prefix(keys[0], keys[-1]),
            keys=tuple(keys[:KEYS_IN_ROW]),
            previous_index=only.modify_index if only else 0,
        )


def _plan_for(
    view: View, caller: Caller, question: PlanUndelete, _: Matches
) -> UndeletePlan | None:
    if not question.recurse:
        caller.require("key", question.key, "write")
        return plan_undelete(view, question)

    def may_read(key: str) -> bool:
        return caller.authorizer.allows("key", key, "read")

    may_write = past_key_filter(caller, question.key)
    return plan_undelete(view, question, may_write, may_read, visible_to(caller, "write"))


@query(acl=During(_plan_for), since_rpc=16)
def plan_undelete(
    view: View,
    question: PlanUndelete,
    may_write: Callable[[str], bool] = _any,
    may_read: Callable[[str], bool] = _any,
    concerns: Concerns = everything,
) -> UndeletePlan | None:
    """See :class:`PlanUndelete`. A delete of no key that the caller may write counts as unknown."""
    state, selection = view.state, Selection(question.key, question.recurse)
    resolve(state, state.index)
    _watch(view, selection)
    index = question.index or deletes.latest(state, selection, may_write)
    delete = deletes.delete_at(state, index)
    fates = deletes.fates(state, delete, selection)
    entries, skipped, denied = list[KVEntry](), list[SkippedKey](), 0
    for key in metered(ordered(fates)):
        fate = fates[key]
        if not may_write(key):
            denied += may_read(key) and key not in state.kv.rows
        elif isinstance(fate, KVEntry):
            spend(units_of(len(fate.value or b"")))
            entries.append(fate)
        else:
            skipped.append(SkippedKey(key=key, reason=fate))
    if not (entries or skipped):
        return None
    summary = Undelete(
        index=delete.index,
        restored=tuple(entry.key for entry in entries),
        skipped=tuple(skipped),
        denied=denied,
        incomplete=question.recurse and _may_lack_keys(state, delete, question.key, concerns),
        other_parts=tuple(_other_parts(state, delete, selection, may_write)),
    )
    return UndeletePlan(summary, tuple(entries))


def _other_parts(
    state: State, delete: Delete, selection: Selection, sees: Callable[[str], bool]
) -> Iterator[int]:
    if not selection.recurse:
        return
    for part in deletes.possible_parts(state, delete):
        removed = deletes.removals(state, part, selection)
        if any(deletes.is_last(state, each) and sees(each.key) for each in removed):
            yield part.index


def _may_lack_keys(state: State, delete: Delete, prefix: str, concerns: Concerns) -> bool:
    """Whether a key that ``delete`` removed may have neither its version nor its tombstone."""
    if delete.after >= state.kv.horizon:
        return False
    coverage = Coverage(state, delete.after, concerns)
    coverage.prefixes.add(max(prefix, delete.prefix, key=len))
    return coverage.oldest() > delete.after


def _coverage_for(view: View, caller: Caller, question: ReadKeyCoverage, _: Matches) -> KeyCoverage:
    """Read the coverage, for a caller who may make the delete."""
    if question.recurse:
        require_all(caller.authorizer, "key", question.key, "write")
    else:
        caller.require("key", question.key, "write")
    return read_key_coverage(view, question)


@query(acl=During(_coverage_for), since_rpc=16)
def read_key_coverage(view: View, question: ReadKeyCoverage) -> KeyCoverage:
    """See :class:`ReadKeyCoverage`."""
    table, retention, key = view.state.kv, view.state.retention, question.key
    _watch(view, Selection(key, question.recurse))
    is_excluded = key.startswith(retention.exclude)
    if not question.recurse:
        keys = (key,) if key in table.rows else ()
        return KeyCoverage(
            count=len(keys),
            is_excluded=is_excluded,
            excluded_count=len(keys) if is_excluded else 0,
            excluded_keys=keys if is_excluded else (),
            may_overflow=not is_excluded and _may_overflow(view.state, keys),
        )
    below = [key] if is_excluded else _outermost(retention.exclude, key)
    excluded = chain.from_iterable(map(table.prefix_keys, below))
    others = (each for each in metered(table.prefix_keys(key)) if not each.startswith(tuple(below)))
    return KeyCoverage(
        count=table.count_prefix(key),
        is_excluded=is_excluded,
        excluded_count=sum(map(table.count_prefix, below)),
        excluded_keys=tuple(islice(excluded, MAX_EXCLUDED)),
        may_overflow=not is_excluded and _may_overflow(view.state, others),
    )


def _outermost(prefixes: tuple[str, ...], below: str) -> list[str]:
    """The ``prefixes`` that begin with ``below`` and with no other of them, ascending."""
    found: list[str] = []
    for prefix in sorted(prefixes):
        if prefix.startswith(below) and not (found and prefix.startswith(found[-1])):
            found.append(prefix)
    return found


def _may_overflow(state: State, keys: Iterable[str]) -> bool:
    """Whether deleting ``keys`` takes more memory than the history has for its newest changes."""
    max_bytes = state.retention.max_bytes
    room = max_bytes - sifted_budget(max_bytes)
    sizes = accumulate(cost_of(key, state.kv.rows[key]) for key in keys)
    return bool(max_bytes) and any(size > room for size in sizes)
