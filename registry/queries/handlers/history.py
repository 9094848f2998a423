"""Reads of the history: the revisions of a key or entry, and a health timeline."""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from heapq import nlargest
from itertools import islice
from operator import attrgetter
from typing import Any, Final

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import INTENTIONS
from lictor.registry.compat.encoding import units_of
from lictor.registry.config_entries.kinds import require_entry_read
from lictor.registry.limits.budget import metered, spend
from lictor.registry.model import questions as q
from lictor.registry.model.history import (
    HistoryStatus,
    Revision,
    RollbackPlan,
    StatusChange,
    timestamp,
)
from lictor.registry.model.records import KVEntry
from lictor.registry.queries.acl_filter import Caller, public
from lictor.registry.queries.declarations import query
from lictor.registry.queries.past_secrets import shown_entry
from lictor.registry.state import audit_log, history
from lictor.registry.state.history import Version
from lictor.registry.state.mesh_config import as_read
from lictor.registry.state.rollback import key_changes, resolve
from lictor.registry.state.table import Table
from lictor.registry.state.view import View

from .kv import key_filter

KV: Final = "kv"
MAX_LIMIT: Final = 1000
MAX_BYTES: Final = 16 << 20
"""Of the values in one list of revisions."""


def watch_history(view: View) -> None:
    """Make the answer depend on eviction and purges."""
    view.topics.add(history.TOPIC)
    view.acl_index = max(view.acl_index, view.state.history.extent.purged_at)  # its version


@query(acl=public, since_rpc=5)
def read_status(view: View, _: q.ReadHistoryStatus) -> HistoryStatus:
    """See :class:`~.questions.ReadHistoryStatus`."""
    state, extent = view.state, view.state.history.extent
    view.topics |= {history.TOPIC, audit_log.TOPIC}
    view.raise_index(state.index)
    return HistoryStatus(
        enabled=bool(state.retention.max_bytes),
        oldest_index=extent.floor,
        oldest_time=timestamp(extent.floor_time),
        size_bytes=state.history.size_bytes,
        audit_size_bytes=state.audit.size_bytes,
    )


def _require_object(caller: Caller, question: q.ListRevisions, value: list[Revision]) -> object:
    if question.kind == KV:
        caller.require("key", question.name, "read")
        return value
    require_entry_read(caller.authorizer, question.kind, question.name)
    state = caller.view.state
    return [replace(each, entry=shown_entry(caller, state, each.entry)) for each in value]


@query(acl=_require_object, since_rpc=5)
def list_revisions(view: View, question: q.ListRevisions) -> list[Revision]:
    """See :class:`~.questions.ListRevisions`."""
    state, name = view.state, question.name
    resolve(state, state.index)
    table: Table[Any]
    key: Hashable
    if question.kind == KV:
        table, key = state.kv, name
    elif question.kind == INTENTIONS:
        table, key = state.intentions, name.lower()
    else:
        table, key = state.config_entries, (question.kind, name.lower())
    found, size = [], 0
    for revision in islice(_revisions(view, table, key), _bounded(question.limit)):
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
        entry=None if is_key else as_read(record),
    )


def _readable_changes(
    caller: Caller, question: q.ReadTimeline, value: list[StatusChange]
) -> object:
    caller.require("service", question.service, "read")
    return [row for row in value if caller.authorizer.allows("node", row.node, "read")]


@query(acl=_readable_changes, since_rpc=5)
def read_timeline(view: View, question: q.ReadTimeline) -> list[StatusChange]:
    """See :class:`~.questions.ReadTimeline`."""
    state, name = view.state, question.service.lower()
    resolve(state, state.index)

    def keys(table: Table[Any], index: str, entry: Hashable) -> set[Any]:
        live = map(table.key_of, view.by(table, index, entry))
        return {*live, *state.history.former(table.name, index, entry)}

    checks = keys(state.checks, "service", name)
    for node in {node for node, _ in keys(state.services, "name", name)}:
        checks |= keys(state.checks, "instance", (node, ""))
    changes = (change for key in sorted(checks) for change in _status_changes(view, key, name))
    return nlargest(_bounded(question.limit), changes, key=attrgetter("index"))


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


def _readable_plan(caller: Caller, question: q.PlanRollback, plan: RollbackPlan) -> RollbackPlan:
    if not question.recurse:
        caller.require("key", question.key, "read")
        return plan
    sees = key_filter(caller, question.key)
    return RollbackPlan(to=plan.to, changes=tuple(c for c in metered(plan.changes) if sees(c.key)))


@query(acl=_readable_plan, since_rpc=5)
def plan_rollback(view: View, question: q.PlanRollback) -> RollbackPlan:
    """See :class:`~.questions.PlanRollback`."""
    to = resolve(view.state, question.index, question.time)
    watch_history(view)
    changes = tuple(key_changes(view, question.key, recurse=question.recurse, to=to))
    resolve(view.state, to)  # a long evaluation may have been overtaken by eviction
    return RollbackPlan(to=to, changes=changes)


def _bounded(limit: int) -> int:
    return max(1, min(limit, MAX_LIMIT))
