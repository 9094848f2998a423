"""The cutover: Consul's keys and sessions are copied in parts, and one command makes them Lictor's.

Keys are copied into their own table, which no request can read while Consul owns it. Sessions are
staged apart, because a failing check or a TTL would end them.
"""

from __future__ import annotations

from msgspec.structs import replace

from lictor.registry.errors import Refused
from lictor.registry.limits.budget import metered
from lictor.registry.model.commands.migration import (
    BeginCutover,
    CompleteCutover,
    FailCutover,
    StageCutover,
    UpdateCutover,
)
from lictor.registry.model.commands.sessions import CreateSession
from lictor.registry.model.migration.cutover import CutoverRecord, checksum
from lictor.registry.model.migration.record import Phase
from lictor.registry.state.commands import sessions
from lictor.registry.state.declarations import command
from lictor.registry.state.history import changes as history
from lictor.registry.state.history.records import Gap
from lictor.registry.state.permissions.check import management
from lictor.registry.state.quota import growth
from lictor.registry.state.store import State, Transaction

from .lifecycle import enter_phase, require_phase


@command(acl=management, growth=None, consul_owns=None, timing=None)
def begin(tx: Transaction, write: BeginCutover) -> bool:
    """Begin an attempt unless one has begun, and return whether it is new. Raises ``Refused``."""
    migration = require_phase(tx.state, write.id, "mirroring", "finishing", "finished")
    if migration.phase != "mirroring":
        return False
    enter_phase(tx, replace(migration, cutover=CutoverRecord(options=write.options)), "finishing")
    return True


@command(acl=management, growth=None, consul_owns=None, timing=None)
def fail(tx: Transaction, write: FailCutover) -> bool:
    """Give the attempt up. Raises ``Refused`` if it has ended already."""
    migration = require_phase(tx.state, write.id, "finishing")
    enter_phase(tx, replace(migration, cutover=CutoverRecord(failure=write.reason)), "mirroring")
    return True


@command(acl=management, growth=growth.of_cutover, consul_owns=None, timing=None, audit=None)
def stage(tx: Transaction, write: StageCutover) -> bool:
    """Change the copy. The history does not record this. Raises ``Refused``."""
    state = tx.state
    phases: tuple[Phase, ...] = ("finishing",)
    if not write.keys and not write.sessions:
        phases += ("mirroring", "aborting")
    require_phase(state, write.id, *phases)
    for key in write.deleted_keys:
        state.kv.delete(key, index=tx.index)
    for entry in write.keys:
        state.kv.put(entry, index=tx.index)
    for id_ in write.deleted_sessions:
        state.staged_sessions.delete(id_, index=tx.index)
    for session in write.sessions:
        state.staged_sessions.put(session, index=tx.index)
    state.kv.forget(tx.index)
    state.staged_sessions.forget(tx.index)
    tx.touch((state.kv.name,))
    return True


def _weight(state: State, write: CompleteCutover) -> int:
    if write.baseline.index >= state.restored_at:
        return 0  # only the event loop resets the answers after a jump of the index
    return 4 * write.sessions + len(write.delayed)


@command(acl=management, growth=None, consul_owns=None, timing=None, weight=_weight)
def complete(tx: Transaction, write: CompleteCutover) -> bool:
    """Make Lictor the owner. Raises ``Refused`` unless the copy is the one that was verified."""
    state = tx.state
    migration = require_phase(state, write.id, "finishing")
    copied = (len(state.kv.rows), len(state.staged_sessions.rows), state.kv.index)
    if copied != (write.keys, write.sessions, write.copied_at):
        raise Refused("the copy of Consul's keys and sessions changed after it was verified")
    _raise_index(tx, above=write.baseline.index)
    locks = {
        entry.key: checksum(entry.value, entry.flags, entry.lock_index)
        for id_ in sorted(map(str, state.staged_sessions.rows))
        for entry in metered(state.kv.by("session", id_))
    }
    for key in metered(write.delayed):  # Consul does not say how much of a delay is left
        tx.delay_lock(key, until=tx.time + sessions.MAX_LOCK_DELAY)
    _take_over_sessions(tx)
    if state.retention.max_bytes:  # the keys' past is unknown
        state.history.extent.gaps += (Gap(0, 0, tx.index, tx.time),)
        tx.touch(history.TOPIC)
    record = replace(migration.cutover, baseline=write.baseline, locks=locks, delayed=write.delayed)
    enter_phase(tx, replace(migration, cutover=record), "finished")
    return True


def _raise_index(tx: Transaction, *, above: int) -> None:
    """Keep the index of every answer above Consul's, if that has used up Lictor's head start."""
    state = tx.state
    if above >= state.restored_at:
        index = max(tx.index, above + 1)
        state.offset += index - tx.index
        tx.index = state.index = state.restored_at = index


def _take_over_sessions(tx: Transaction) -> None:
    """Move the staged sessions into their table. One that has lost its node or a check ends."""
    state = tx.state
    staged = sorted(state.staged_sessions.rows.values(), key=lambda each: each.create_index)
    for session in metered(staged):
        state.staged_sessions.delete(session.id, index=tx.index)
        tx.replace(state.sessions, session.id, None, session)  # with Consul's indexes
        try:
            sessions.create(tx, CreateSession(session))
        except Refused:
            sessions.invalidate(tx, session)
    state.staged_sessions.forget(tx.index)
    for query in sorted(state.queries.rows.values(), key=lambda each: each.id):
        if query.session and query.session not in state.sessions.rows:
            tx.delete(state.queries, query.id)


@command(acl=management, growth=None, consul_owns=None, timing=None)
def update(tx: Transaction, write: UpdateCutover) -> bool:
    """Record what the leader has seen in Consul after the switch. Raises ``Refused``."""
    migration = require_phase(tx.state, write.id, "finished")
    record, ended = migration.cutover, set(write.ended_delays)
    assumed_end = migration.phase_since + sessions.MAX_LOCK_DELAY
    for key in record.delayed:
        if key in ended and tx.state.lock_delays.get(key) == assumed_end:
            tx.delay_lock(key, until=tx.time)
    for key in write.found_delays:
        tx.delay_lock(key, until=max(assumed_end, tx.state.lock_delays.get(key, 0)))
    record = replace(
        record,
        delayed=(*(key for key in record.delayed if key not in ended), *write.found_delays),
        findings=tuple(dict.fromkeys(record.findings + write.findings)),
    )
    if write.is_last:
        record = CutoverRecord(findings=record.findings)
    tx.put(tx.state.migration, replace(migration, cutover=record))
    return True
