"""The primary's side of replication: the changes of a stream after a secondary's cursor."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.acl import ANONYMOUS_ID
from lictor.registry.model.format_version import NeedsUpgrade, Since, for_version
from lictor.registry.model.hosts import Invitation
from lictor.registry.model.questions.cluster import ReadReplicated
from lictor.registry.model.replication import Batch, Changes, Cursor, HostChanges, Stream
from lictor.registry.queries.acl_filter import Caller
from lictor.registry.queries.declarations import During, Matches, query
from lictor.registry.state.commands.federation.replicated_changes import Row, changes_of, checksum
from lictor.registry.state.commands.federation.replication import TABLES, changed_rows, rows
from lictor.registry.state.store import ONLY, State
from lictor.registry.state.view import View

MAX_ATTRIBUTED: Final = 1024
"""Changes in a batch above which their author is not looked up."""


def _authorized(view: View, caller: Caller, question: ReadReplicated, _: Matches) -> Batch:
    """All or nothing: a secondary would delete whatever was filtered out."""
    caller.require("acl", "", "read" if question.stream == "acl" else "write")
    view.is_same_for_all = True  # a secondary blocks on the cursor's index
    return read_replicated(view, question)


@query(acl=During(_authorized))
def read_replicated(view: View, question: ReadReplicated) -> Batch:
    """See :class:`ReadReplicated`."""
    state, stream = view.state, question.stream
    identity = view.get(state.primary_identity, ONLY)
    floor = _watch(view, stream)
    has_hosts = stream == "acl" and view.get(state.host_trust, ONLY) is not None
    cursor = Cursor(
        stream=stream,
        identity=identity.id if identity else "",
        restored_at=state.restored_at,
        index=max(view.index, state.restored_at),
    )
    if question.cursor_only or not identity or question.identity not in {"", identity.id}:
        return Batch(cursor)
    is_complete = not (
        question.identity
        and question.restored_at == state.restored_at
        and floor <= question.index <= state.index
    )
    found = list(
        rows(state, stream) if is_complete else changed_rows(state, stream, question.index)
    )
    found = [_for_secondary(row, question.format_version) for row in found]
    total = None
    if question.with_checksum and not is_complete:
        total = checksum(
            _for_secondary(row, question.format_version) for row in rows(state, stream)
        )
    accessor = "" if is_complete else _author(state, found)
    changes = changes_of(found, HostChanges if stream == "hosts" else Changes)
    if isinstance(changes, HostChanges):
        return Batch(cursor, Changes(), is_complete, accessor, total, host_changes=changes)
    return Batch(cursor, changes, is_complete, accessor, total, has_hosts)


def _watch(view: View, stream: Stream) -> int:
    """Depend on every record of ``stream``; return the index after which deletions are known."""
    floor = 0
    for name in TABLES[stream]:
        table = getattr(view.state, name)
        if (stream, name) == ("acl", "tokens"):
            view.get(table, ANONYMOUS_ID)
        else:
            view.watch(table)
            floor = max(floor, table.horizon)
    return floor


def _for_secondary(row: Row, version: int) -> Row:
    """Refuse a record with a field that the secondary would drop: it may restrict access."""
    name, key, record = row
    if isinstance(record, Invitation) and version < Since.HOST_SERVICES:
        record = replace(record, services=())  # they only grant, and only the primary enrolls
    try:
        return name, key, for_version(record, version)
    except NeedsUpgrade as new:
        raise Refused(
            f"{new} cannot be replicated until this datacenter is upgraded",
            code=ErrorCode.OLDER_SECONDARY,
        ) from new


def _author(state: State, changed: list[Row]) -> str:
    """The token that made all of these changes, if the history knows of one."""
    if len(changed) > MAX_ATTRIBUTED:
        return ""
    commits = (state.history.commit_at(getattr(state, n).key_index(key)) for n, key, _ in changed)
    authors = {commit.accessor if commit else "" for commit in commits}
    return authors.pop() if len(authors) == 1 else ""
