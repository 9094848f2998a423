"""Reads of the history: the revisions of a key or entry, and a health timeline."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Hashable, Iterator
from heapq import nlargest
from itertools import accumulate, groupby, islice
from operator import attrgetter
from typing import Any, Final

from msgspec.structs import replace

from lictor.connect.discovery.gateway_entries import AnyWithStatus
from lictor.prefixes import common_prefix
from lictor.registry.acl.authorizer import Access
from lictor.registry.compat.encoding import units_of
from lictor.registry.config_entries.kinds import require_entry_read
from lictor.registry.config_entries.verbatim import without_verbatim
from lictor.registry.errors import NoToken, Refused
from lictor.registry.limits.budget import metered, ordered, spend
from lictor.registry.model.history import (
    HistoryStatus,
    HistoryUsage,
    KeyEvent,
    KeyEvents,
    Revision,
    RollbackPlan,
    StatusChange,
    timestamp,
)
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.history import (
    ListKeyEvents,
    ListRevisions,
    PlanRollback,
    ReadHistoryStatus,
    ReadTimeline,
)
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.model.questions.mesh import ReadConfigEntry
from lictor.registry.model.records import AnyConfigEntry, KVEntry
from lictor.registry.queries.acl_filter import Caller
from lictor.registry.queries.declarations import During, Matches, query
from lictor.registry.queries.past_secrets import shown_entry
from lictor.registry.state.commands.purge import locate_entry
from lictor.registry.state.commands.rollback import key_changes, resolve
from lictor.registry.state.coverage import Concerns, Coverage, everything
from lictor.registry.state.history import audit_log
from lictor.registry.state.history import changes as history
from lictor.registry.state.history.records import Commit, Version
from lictor.registry.state.mesh_config import as_read
from lictor.registry.state.store import State
from lictor.registry.state.table import Table
from lictor.registry.state.view import View

from .kv import key_filter, past_key_filter

KV: Final = "kv"
MAX_LIMIT: Final = 1000
MAX_BYTES: Final = 16 << 20
"""Of the values in one list of revisions."""

SAMPLES: Final = 256
MAX_LARGEST: Final = 5


def watch_history(view: View) -> None:
    """Make the answer depend on eviction and purges."""
    view.topics.add(history.TOPIC)
    view.acl_index = max(view.acl_index, view.state.history.extent.purged_at)  # its version


def visible_to(caller: Caller, access: Access) -> Concerns:
    """Missing changes of a key do not concern a ``caller`` without that ``access`` to the key."""

    def concerns(key: str, is_prefix: bool) -> bool:  # noqa: FBT001 - see Concerns
        if is_prefix:
            return caller.authorizer.allows_any("key", access, prefix=key)
        return caller.authorizer.allows("key", key, access)

    return concerns


def record_of(state: State, kind: str, name: str) -> tuple[Table[Any], Hashable]:
    """The table and key of a KV key or a config entry."""
    return (state.kv, name) if kind == KV else locate_entry(state, kind, name)


def subject_of(state: State, question: Question) -> tuple[Table[Any], Hashable] | None:
    """The table and key that ``question`` asks for, if it is about one record with revisions."""
    if isinstance(question, ReadKey):
        return state.kv, question.key
    if isinstance(question, ReadConfigEntry):
        return locate_entry(state, question.kind, question.name)
    return None


def _status_for(
    view: View, caller: Caller, question: ReadHistoryStatus, _: Matches
) -> HistoryStatus:
    """Anyone may ask, even with an unknown token. Only an operator learns what fills it."""
    try:
        authorizer = caller.authorizer
    except NoToken:
        return _status(view)
    if not authorizer.allows("operator", "", "read"):
        return _status(view)
    status = read_status(view, question)
    shown = (
        each if authorizer.allows("key", each.prefix, "read") else replace(each, prefix="")
        for each in status.largest
    )
    return replace(status, largest=tuple(shown))


@query(acl=During(_status_for))
def read_status(view: View, _: ReadHistoryStatus) -> HistoryStatus:
    """See :class:`ReadHistoryStatus`."""
    return replace(_status(view), largest=_largest(view.state.history.retained()))


def _status(view: View) -> HistoryStatus:
    state, extent = view.state, view.state.history.extent
    view.topics |= {history.TOPIC, audit_log.TOPIC}
    view.raise_index(state.index)
    oldest, time = state.history.complete_since
    return HistoryStatus(
        enabled=bool(state.retention.max_bytes),
        oldest_index=oldest,
        oldest_time=timestamp(time),
        size_bytes=state.history.size_bytes,
        audit_size_bytes=state.audit.size_bytes,
        kept_index=extent.floor,
        kept_time=timestamp(extent.floor_time),
        max_bytes=state.retention.max_bytes,
        max_age_seconds=state.retention.max_age // 10**9,
        warn_below_seconds=state.retention.warn_below // 10**9,
        reach_seconds=max(1, (state.time - time) // 10**9) if oldest > extent.floor else 0,
    )


def _largest(commits: list[Commit]) -> tuple[HistoryUsage, ...]:
    """The tables and top folders with the most bytes, estimated from evenly spaced ones."""
    spend(len(commits) // 16)
    sums = list(accumulate(map(attrgetter("cost"), commits)))
    groups: dict[tuple[str, str], list[str]] = {}
    for sample in range(SAMPLES if commits else 0):
        versions = commits[bisect_right(sums, sums[-1] * sample // SAMPLES)].versions
        version = versions[sample % len(versions)]
        key = version.key if version.table == KV else ""
        groups.setdefault((version.table, key.partition("/")[0]), []).append(key)
    return tuple(
        HistoryUsage(
            table=table,
            prefix=common_prefix(min(keys), max(keys)),
            size_bytes=sums[-1] * len(keys) // SAMPLES,
        )
        for (table, _), keys in nlargest(MAX_LARGEST, groups.items(), key=lambda it: len(it[1]))
    )


def _require_object(caller: Caller, question: ListRevisions, value: list[Revision]) -> object:
    if question.kind == KV:
        caller.require("key", question.name, "write")
        return value
    require_entry_read(caller.authorizer, question.kind, question.name)
    state = caller.view.state
    return [replace(each, entry=shown_entry(caller, state, each.entry)) for each in value]


@query(acl=_require_object)
def list_revisions(view: View, question: ListRevisions) -> list[Revision]:
    """See :class:`ListRevisions`."""
    state, name = view.state, question.name
    resolve(state, state.index)
    table, key = record_of(state, question.kind, name)
    found, size = [], 0
    for revision in islice(_revisions(view, table, key), clamp_limit(question.limit)):
        found.append(revision)
        size += (length := len((revision.kv and revision.kv.value) or b""))
        spend(1 + units_of(length))
        if size > MAX_BYTES:
            break
    return found


def _revisions(view: View, table: Table[Any], key: Hashable) -> Iterator[Revision]:
    """Newest first. The last is the record that the key had when the history began."""
    record, purged = None, False
    for version, record, purged in _undone(view, table, key):
        if version is None:
            break
        commit = view.state.history.commit_at(version.index)
        time, accessor = (timestamp(commit.time), commit.accessor) if commit else ("", "")
        existed = version.old is not None or version.purged
        action = "delete" if record is None and not purged else "update" if existed else "create"
        yield _revision(record, version.index, time, accessor, action, purged=purged)
    if record is not None:
        action = "create" if table.created(record) == table.modified(record) else "update"
        yield _revision(record, table.modified(record), "", "", action, purged=False)


def _undone(
    view: View, table: Table[Any], key: Hashable
) -> Iterator[tuple[Version | None, Any, bool]]:
    """Newest first: each change with the record that it wrote, and whether that was purged.

    The last item has no change, and the record before all of them.
    """
    record, purged = view.get(table, key), False
    watch_history(view)
    for version in reversed(view.state.history.of(table.name, key, through=view.state.index)):
        yield version, record, purged
        record, purged = version.old, version.purged
    yield None, record, purged


def _revision(
    record: Any, index: int, time: str, accessor: str, action: str, *, purged: bool
) -> Revision:
    is_key = isinstance(record, KVEntry)
    return Revision(
        index=index,
        time=time,
        accessor=accessor,
        action=action,
        purged=purged,
        kv=record if is_key else None,
        entry=None if is_key else _as_revision(record),
    )


def _readable_changes(caller: Caller, question: ReadTimeline, value: list[StatusChange]) -> object:
    caller.require("service", question.service, "read")
    return [row for row in value if caller.authorizer.allows("node", row.node, "read")]


@query(acl=_readable_changes)
def read_timeline(view: View, question: ReadTimeline) -> list[StatusChange]:
    """See :class:`ReadTimeline`."""
    state, name = view.state, question.service.lower()
    resolve(state, state.index)

    coverage = Coverage(state, state.history.extent.floor)

    def keys(table: Table[Any], index: str, entry: Hashable) -> set[Any]:
        view.by(table, index, entry)
        return coverage.add_members(table, index, entry)

    checks = keys(state.checks, "service", name)
    for node in {node for node, _ in keys(state.services, "name", name)}:
        checks |= keys(state.checks, "instance", (node, ""))
    changes = (change for key in sorted(checks) for change in _status_changes(view, key, name))
    newest = nlargest(clamp_limit(question.limit), changes, key=attrgetter("index"))
    coverage.keys.pop(state.services, None)  # only their nodes matter
    oldest = coverage.oldest()
    return [change for change in newest if change.index > oldest]


def _status_changes(view: View, key: Hashable, service: str) -> Iterator[StatusChange]:
    for version, new, _ in metered(_undone(view, view.state.checks, key)):
        if version is None or (check := new or version.old) is None:
            continue
        previous, status = (each.status if each else "" for each in (version.old, new))
        commit = view.state.history.commit_at(version.index) if previous != status else None
        if commit is not None and check.service_name.lower() in {"", service}:
            yield StatusChange(
                index=version.index,
                time=timestamp(commit.time),
                node=check.node,
                check_id=check.check_id,
                service_id=check.service_id,
                previous=previous,
                status=status,
                output=new.output if new else "",
            )


def _plan_for(view: View, caller: Caller, question: PlanRollback, _: Matches) -> RollbackPlan:
    if not question.recurse:
        caller.require("key", question.key, "write")
        return plan_rollback(view, question)
    sees = past_key_filter(caller, question.key)
    plan = plan_rollback(view, question, visible_to(caller, "write"))
    return RollbackPlan(to=plan.to, changes=tuple(c for c in metered(plan.changes) if sees(c.key)))


@query(acl=During(_plan_for))
def plan_rollback(
    view: View, question: PlanRollback, concerns: Concerns = everything
) -> RollbackPlan:
    """See :class:`PlanRollback`."""
    state, recurse = view.state, question.recurse
    to = resolve(state, question.index, question.time, one_record=not recurse)
    watch_history(view)
    changes, _ = key_changes(view, question.key, recurse=recurse, to=to, concerns=concerns)
    if not state.retention.fair and any(c.locked and concerns(c.key, False) for c in changes):  # noqa: FBT003
        raise Refused("A key belongs to a lock, and the history's limits are not written yet")
    return RollbackPlan(to=to, changes=tuple(changes))


def _events_for(view: View, caller: Caller, question: ListKeyEvents, _: Matches) -> KeyEvents:
    """Events have no values. A reader gets those of the keys that exist, and a writer all."""
    prefix = question.prefix
    if question.only_deleted:
        sees_past = past_key_filter(caller, prefix)
        return list_key_events(view, question, sees_past, visible_to(caller, "write"))
    if not caller.authorizer.allows_any("key", "read", prefix=prefix):
        caller.require("key", prefix, "read")
    may_read, may_write = key_filter(caller, prefix), key_filter(caller, prefix, "write")

    def sees(key: str) -> bool:
        return may_read(key) if key in view.state.kv.rows else may_write(key)

    return list_key_events(view, question, sees, visible_to(caller, "read"))


@query(acl=During(_events_for))
def list_key_events(
    view: View,
    question: ListKeyEvents,
    sees: Callable[[str], bool] = lambda _: True,
    concerns: Concerns = everything,
) -> KeyEvents:
    """See :class:`ListKeyEvents`."""
    state, limit = view.state, clamp_limit(question.limit)
    resolve(state, state.index)
    view.watch_prefix(state.kv, question.prefix)
    watch_history(view)
    found = list(islice(_key_events(state, question, sees), limit + 1))
    coverage = Coverage(state, state.history.extent.floor, concerns)
    coverage.prefixes.add(question.prefix)
    last = found[limit - 1] if len(found) > limit else None
    return KeyEvents(
        changes=tuple(found[:limit]),
        next=f"{last.index}:{last.key}" if last else "",
        complete_after=coverage.oldest(),
    )


def _key_events(
    state: State, question: ListKeyEvents, sees: Callable[[str], bool]
) -> Iterator[KeyEvent]:
    history, through = state.history, min(question.after_index or state.index, state.index)
    commits = metered(history.since(history.extent.floor, through=through, newest_first=True))
    for index, same in groupby(commits, key=attrgetter("index")):
        below = [
            (version, commit)
            for commit in same
            for version in commit.versions
            if version.table == KV and version.key.startswith(question.prefix)
            if index != question.after_index or version.key > question.after_key
        ]
        for version, commit in metered(ordered(below, key=lambda it: it[0].key) if below else ()):
            key, old = version.key, version.old
            later = history.after(KV, key, index)
            exists = key in state.kv.rows if later is None else later.old or later.purged
            is_last = later is None or later.index > state.index
            action = "delete" if not exists else "update" if old or version.purged else "create"
            if (not question.only_deleted or (is_last and not exists)) and sees(key):
                yield KeyEvent(
                    index=index,
                    time=timestamp(commit.time),
                    accessor=commit.accessor,
                    key=key,
                    action=action,
                    previous_index=old.modify_index if old else 0,
                )


def clamp_limit(limit: int) -> int:
    """The number of rows that a query with this ``limit`` returns at most."""
    return max(1, min(limit, MAX_LIMIT))


def _as_revision(entry: AnyConfigEntry) -> AnyConfigEntry:
    """``entry`` without the fields that are only stored."""
    entry = without_verbatim(entry)
    if isinstance(entry, AnyWithStatus):
        return replace(entry, empty_lists=())
    return as_read(entry)
