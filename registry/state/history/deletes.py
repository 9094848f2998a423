"""Which keys one delete removed, and which of them the history can bring back.

A delete is the removals of one log entry, whatever its command, or of all the steps of one
recursive delete. The history has the removed values. Of a key that it excludes or has dropped, the
tombstone still gives the name, until that is reaped.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from lictor.registry.limits.budget import metered, spend
from lictor.registry.model.format_version import Since
from lictor.registry.model.history import SkipReason
from lictor.registry.model.records import KVEntry

from .changes import INDEX, KV
from .records import Commit, DeleteStep, Version

if TYPE_CHECKING:
    from lictor.registry.state.store import State

LARGE_STEP: Final = 512
"""Keys from which an entry may be a step: half of one, since the history can exclude some."""
SPLIT_DURATION: Final = 300 * 10**9
"""Nanoseconds within which the steps of one recursive delete are taken to lie."""


class Selection(NamedTuple):
    """One key, or with ``recurse`` all that begin with ``key``."""

    key: str
    recurse: bool

    def has(self, key: str) -> bool:
        """Whether ``key`` is selected."""
        return key.startswith(self.key) if self.recurse else key == self.key


class Delete(msgspec.Struct, frozen=True):
    """The log entries of one delete."""

    after: int
    """An index before its first entry."""
    index: int
    """The index of the delete's last entry."""
    commits: Sequence[Commit]
    """What the history still has of these entries."""
    prefix: str = ""
    """What all its keys begin with, if it took several steps."""
    is_open: bool = False
    """Whether it has steps after ``index``. One that removes only excluded keys has no commit."""

    def may_include(self, key: str, index: int) -> bool:
        """Whether the removal of ``key`` at ``index`` may be a part of it."""
        is_during = self.after < index and (index <= self.index or self.is_open)
        return is_during and key.startswith(self.prefix)


def delete_at(state: State, index: int) -> Delete:
    """The delete to which the entry at ``index`` belongs, if that removed a key."""
    history = state.history
    commit = history.commit_at(index)
    if type(commit) is DeleteStep:
        return _steps_of(state, commit, through=state.index)
    through = min(index, state.index) if index > history.extent.floor else 0
    return Delete(index - 1, index, list(metered(history.since(index - 1, through=through))))


def _identity(step: DeleteStep) -> Hashable:
    return step.after, step.prefix, step.accessor


def _steps_of(state: State, step: DeleteStep, *, through: int) -> Delete:
    history, identity = state.history, _identity(step)
    commits = history.since(max(step.after, history.extent.floor), through=through)
    steps = [
        each
        for each in metered(commits)
        if type(each) is DeleteStep and _identity(each) == identity
    ]
    last = steps[-1] if steps else step
    return Delete(step.after, last.index, steps, step.prefix, is_open=not last.is_final)


def newest_first(state: State, *, before: int = 0) -> Iterator[Delete]:
    """Each retained entry or split delete that ended ``before`` an index, if one is given."""
    history, seen = state.history, set[Hashable]()
    commits = history.since(history.extent.floor, through=state.index, newest_first=True)
    for index, same in groupby(metered(commits), key=INDEX):
        first, *others = same
        is_selected = not before or index < before
        if type(first) is not DeleteStep:
            if is_selected:
                yield Delete(index - 1, index, [first, *others])
        elif _identity(first) not in seen:
            seen.add(_identity(first))
            if is_selected:
                yield _steps_of(state, first, through=index)


def removals(state: State, delete: Delete, selection: Selection) -> Iterator[Version]:
    """The versions of the selected keys that ``delete`` removed."""
    for commit in delete.commits:
        versions = commit.versions
        for version in metered(versions) if len(versions) > 1 else versions:
            if version.table == KV and _existed(version) and selection.has(version.key):
                later = state.history.after(KV, version.key, version.index)
                if not (version.key in state.kv.rows if later is None else _existed(later)):
                    yield version


def possible_parts(state: State, delete: Delete) -> Iterator[Delete]:
    """The entries into which servers before format 14 may have split the command of ``delete``.

    Such entries are large, but for the last, and follow each other quickly with one accessor.
    """
    if not delete.commits or type(delete.commits[0]) is DeleteStep:
        return
    for record in state.cluster_format.rows.values():
        if record.version >= Since.DELETE_STEPS and record.modify_index < delete.index:
            return
    first = delete.commits[0]
    for other in newest_first(state):
        commit = other.commits[0]
        is_near = abs(commit.time - first.time) <= SPLIT_DURATION
        if is_near and commit.accessor == first.accessor and other.index != delete.index:
            earlier = min(other, delete, key=INDEX)
            if sum(len(each.versions) for each in earlier.commits) >= LARGE_STEP:
                yield other


def _existed(version: Version) -> bool:
    """Whether the key existed before this change."""
    return version.old is not None or version.purged


def is_last(state: State, removal: Version) -> bool:
    """Whether the key has not existed since ``removal``.

    A transaction that sets a key and deletes it leaves a version, although the key never existed.
    """
    later: Version | None = removal
    while later is not None and later.index <= state.index:
        if later is not removal and _existed(later):
            return False
        spend(1)
        later = state.history.after(KV, removal.key, later.index)
    return removal.key not in state.kv.rows


def _unrecorded(state: State, selection: Selection) -> Iterator[tuple[str, int]]:
    """The selected keys whose deletion has a tombstone but no version, each with its index."""
    table = state.kv
    keys: Iterable[str] = (selection.key,)
    if selection.recurse:  # reaping adds tombstones that end in NUL, of keys that never existed
        keys = (key for key in metered(table.deleted_keys(selection.key)) if key[-1:] != "\0")
    for key in keys:
        if (index := table.tombstone_of(key)) is not None:
            version = state.history.after(KV, key, index - 1)
            if version is None or version.index != index:
                yield key, index


def latest(state: State, selection: Selection, sees: Callable[[str], bool]) -> int:
    """The index of the last delete of a selected key that passes ``sees``; 0 if none is known.

    It counts even if it was undone, so that a repeated undo does not reach an earlier delete.
    """
    named = (each for each in _unrecorded(state, selection) if sees(each[0]))
    key, index = max(named, key=itemgetter(1), default=("", 0))
    deletes: Iterable[Delete] = newest_first(state)
    if not selection.recurse:
        versions = state.history.of(KV, selection.key, through=state.index)
        deletes = (
            Delete(each.index - 1, each.index, [Commit(each.index, 0, "", 0, (each,))])
            for each in metered(reversed(versions))
        )
    for delete in deletes:
        if any(sees(version.key) for version in removals(state, delete, selection)):
            return delete.index if delete.may_include(key, index) else max(delete.index, index)
    return index


def fates(state: State, delete: Delete, selection: Selection) -> dict[str, KVEntry | SkipReason]:
    """For each selected key that ``delete`` removed: the entry to restore, or why there is none."""
    found = {each.key: _fate(state, each) for each in removals(state, delete, selection)}
    indexes = set(map(INDEX, delete.commits))
    for key, index in _unrecorded(state, selection):
        if not delete.may_include(key, index):
            continue
        if index in indexes or not _has_entry(state, index):  # else it is between the steps
            found[key] = "excluded" if key.startswith(state.retention.exclude) else "dropped"
    return found


def _has_entry(state: State, index: int) -> bool:
    return index > state.history.extent.floor and state.history.commit_at(index) is not None


def _fate(state: State, removal: Version) -> KVEntry | SkipReason:
    old: KVEntry | None = removal.old  # read once: a purge may erase it from another thread
    if (current := state.kv.rows.get(removal.key)) is not None:
        is_same = old is not None and (old.value, old.flags) == (current.value, current.flags)
        return "present" if is_same else "written"
    if not is_last(state, removal):
        return "deleted-again"
    return "purged" if old is None else old
