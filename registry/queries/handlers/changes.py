"""The change stream: what each index did to some keys and services, read from the history."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import groupby
from typing import Final

from msgspec.structs import replace

from lictor.registry.acl.authorizer import Access
from lictor.registry.acl.check_credentials import may_see, without_credentials
from lictor.registry.compat.encoding import units_of
from lictor.registry.errors import Gone
from lictor.registry.limits.budget import metered, spend
from lictor.registry.model.history import (
    ChangeEvent,
    ChangePage,
    InstanceID,
    KeyDelta,
    ServiceDelta,
)
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.history import ReadChanges
from lictor.registry.model.records import CheckServiceNode
from lictor.registry.queries.acl_filter import Caller
from lictor.registry.queries.declarations import During, Matches, query
from lictor.registry.state.commands.rollback import resolve
from lictor.registry.state.coverage import Concerns, Coverage, everything
from lictor.registry.state.history.changes import INDEX
from lictor.registry.state.history.records import Commit, Version
from lictor.registry.state.past import PastRows, state_at
from lictor.registry.state.store import State, mesh_names
from lictor.registry.state.view import View

from .catalog import instance_health, service_health
from .catalog_acl import may_read_instance
from .history import visible_to, watch_history

MAX_EVENTS: Final = 256
MAX_BYTES: Final = 4 << 20
"""A page ends after this many events, or bytes of values."""


def _readable(view: View, caller: Caller, question: ReadChanges, _: Matches) -> ChangePage:
    allows = caller.authorizer.allows
    for prefix in question.prefixes if caller.settings.lists_keys else ():
        caller.require("key", prefix, "list")
    names = tuple(name for name in question.services if allows("service", name, "read"))
    changed_at = _permissions_changed_at(caller, question.prefixes)
    page = read_changes(view, question, visible_to(caller, "read"), names)
    if question.after is not None and question.after < changed_at <= page.through:
        is_current = view.index <= changed_at
        state = view.state if is_current else state_at(Coverage(view.state, changed_at))
        earlier = [event for event in page.events if event.index < changed_at]
        page = ChangePage(changed_at, [*earlier, _snapshot(View(state), question, changed_at)])

    def shown(event: ChangeEvent) -> ChangeEvent:
        keys, services = event.kv, event.services
        # A reader gets only what it could have read at the time.
        access: Access = "write" if event.index < changed_at else "read"
        return replace(
            event,
            kv=KeyDelta(
                added=[e for e in metered(keys.added) if allows("key", e.key, access)],
                changed=[e for e in metered(keys.changed) if allows("key", e.key, access)],
                deleted=[key for key in metered(keys.deleted) if allows("key", key, access)],
                purged=[key for key in metered(keys.purged) if allows("key", key, access)],
            ),
            services=ServiceDelta(
                added=[row for row in metered(services.added) if may_read_instance(caller, row)],
                changed=[
                    row for row in metered(services.changed) if may_read_instance(caller, row)
                ],
                deleted=[i for i in services.deleted if caller.instance(i.node, i.service_name)],
            ),
        )

    events = [event for event in map(shown, page.events) if not event.is_empty]
    return ChangePage(
        page.through, without_credentials(events, partial(may_see, caller.authorizer))
    )


def _permissions_changed_at(caller: Caller, prefixes: Iterable[str]) -> int:
    """The index of the last change to the caller's ACL records.

    It is 0 if that made the token, and the token may see the whole past below ``prefixes``.
    """
    state = caller.view.state
    token, index = state.tokens.rows.get(caller.granted.accessor), caller.view.acl_index
    sees_past = all(caller.authorizer.allows_all("key", prefix, "write") for prefix in prefixes)
    if token is not None:
        return 0 if sees_past and index <= token.create_index else index
    if sees_past:
        return index
    return max(index, _index_at(state, caller.created_at))  # only the primary stores the token


def _index_at(state: State, time: int) -> int:
    """The last index at ``time``; 0 if the history begins later."""
    try:
        return state.history.resolve(0, time, now=state.index) if time else 0
    except Gone:
        return 0


def _snapshot(view: View, question: ReadChanges, index: int) -> ChangeEvent:
    """All that ``question`` selects in the state of ``view``, which is that at ``index``."""
    names = sorted({name.lower() for name in question.services})
    instances = [row for name in names for row in service_health(view, ServiceHealth(name))]
    keys = {e.key: e for prefix in question.prefixes for e in view.prefix(view.state.kv, prefix)}
    return ChangeEvent(
        index=index,
        snapshot=True,
        kv=KeyDelta(added=list(keys.values()), changed=[], deleted=[]),
        services=ServiceDelta(added=instances, changed=[], deleted=[]),
    )


@query(acl=During(_readable))
def read_changes(
    view: View,
    question: ReadChanges,
    concerns: Concerns = everything,
    readable: tuple[str, ...] | None = None,
) -> ChangePage:
    """See :class:`ReadChanges`. The answer's index is that of the last change.

    Missing changes count only if they concern the caller, or are of a ``readable`` service.
    """
    state, after = view.state, question.after
    resolve(state, state.index)
    if after is None:
        return ChangePage(state.index, [_snapshot(view, question, state.index)])
    services = frozenset(name.lower() for name in question.services)
    for name in services:
        service_health(view, ServiceHealth(name))  # for its index and topics
    for prefix in question.prefixes:
        view.watch_prefix(state.kv, prefix)
    if not state.restored_at <= after <= state.index:
        oldest = max(state.restored_at, state.history.complete_since[0])
        raise Gone("The state was replaced since", oldest)
    if view.index <= after:  # however old that is, nothing is missed
        return ChangePage(state.index, [])
    resolve(state, after)
    coverage = Coverage(state, after, concerns)
    coverage.prefixes.update(question.prefixes)
    page = _page(
        state, state.history.since(after, through=state.index), question.prefixes, services
    )
    if max(state.history.holes.newest, state.history.extent.floor) > after:
        for name in question.services if readable is None else readable:
            _cover_service(coverage, name.lower())
        coverage.verify()
    watch_history(view)
    return page


def _cover_service(coverage: Coverage, name: str) -> None:
    """Depend on all that makes up the instances of a service, now or at any retained index."""
    state = coverage.state
    coverage.add_members(state.checks, "service", name)
    instances = coverage.add_members(state.services, "name", name)
    for row in metered(state.services.by("name", name)):
        coverage.keys[state.virtual_addresses].update(mesh_names(row))
    for node in metered({node for node, _ in instances}):
        coverage.keys[state.nodes].add(node)
        coverage.add_members(state.checks, "instance", (node, ""))


def _page(
    state: State, commits: Iterable[Commit], prefixes: tuple[str, ...], services: frozenset[str]
) -> ChangePage:
    events, size = [], 0
    for index, same in groupby(metered(commits), key=INDEX):
        versions = [version for commit in same for version in commit.versions]
        keys = [v for v in versions if v.table == "kv" and v.key.startswith(prefixes)]
        nodes = _nodes(state, index, versions, services) if services else ()
        if not keys and not nodes:
            continue
        event = ChangeEvent(
            index=index,
            kv=_key_delta(state, index, keys),
            services=_service_delta(state, index, nodes, services),
        )
        if not event.is_empty:
            events.append(event)
        length = sum(len(entry.value or b"") for entry in (*event.kv.added, *event.kv.changed))
        spend(len(keys) + units_of(length))
        size += length
        if len(events) >= MAX_EVENTS or size >= MAX_BYTES:
            return ChangePage(index, events)
    return ChangePage(state.index, events)


def _key_delta(state: State, index: int, versions: Iterable[Version]) -> KeyDelta:
    delta, rows = (
        KeyDelta(added=[], changed=[], deleted=[]),
        PastRows(state.kv, Coverage(state, index)),
    )
    for version in versions:
        existed = version.old is not None or version.purged
        if (entry := rows.get(version.key)) is not None:
            (delta.changed if existed else delta.added).append(entry)
        elif (later := state.history.after("kv", version.key, index)) and later.purged:
            delta.purged.append(version.key)
        elif existed:
            delta.deleted.append(version.key)
    return delta


def _nodes(
    state: State, index: int, versions: Iterable[Version], services: frozenset[str]
) -> list[str]:
    """The nodes on which the entry at ``index`` may have changed an instance of ``services``."""
    nodes = set()
    for version in versions:
        if version.table == "nodes":
            nodes.add(version.key)
        elif version.table in {"services", "checks"}:
            new = PastRows(getattr(state, version.table), Coverage(state, index)).get(version.key)
            for row in filter(None, (version.old, new)):
                name = row.service.name if version.table == "services" else row.service_name
                if not name or name.lower() in services:
                    nodes.add(version.key[0])
    return sorted(nodes)


def _service_delta(
    state: State, index: int, nodes: Iterable[str], services: frozenset[str]
) -> ServiceDelta:
    delta = ServiceDelta(added=[], changed=[], deleted=[])
    for node in nodes:
        before, now = (
            _instances(state_at(Coverage(state, at)), node, services) for at in (index - 1, index)
        )
        for key, found in now.items():
            if before.get(key) != found:
                (delta.changed if key in before else delta.added).append(found)
        delta.deleted.extend(
            InstanceID(node=old.node.name, service_id=old.service.id, service_name=old.service.name)
            for key, old in before.items()
            if key not in now
        )
    return delta


def _instances(
    state: State, name: str, services: frozenset[str]
) -> dict[tuple[str, str], CheckServiceNode]:
    """The instances of ``services`` on one node, by ID and service."""
    view, node = View(state), state.nodes.rows.get(name)
    rows = sorted(view.by(state.services, "node", name), key=lambda row: row.service.id)
    return {
        (row.service.id, row.service.name): instance_health(view, node, row)
        for row in rows
        if node is not None and row.service.name.lower() in services
    }
