"""What Lictor's copy of the keys and sessions lacks of a snapshot of Consul. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final

import msgspec

from lictor.raft.config import RaftConfig
from lictor.registry.compat.url import quoted
from lictor.registry.limits.budget import metered
from lictor.registry.migration.replication.losses import new_losses
from lictor.registry.model.commands.migration import StageCutover
from lictor.registry.model.migration.cutover import Baseline
from lictor.registry.model.migration.record import MIRROR_CHECK, Migration
from lictor.registry.model.records import SERF_HEALTH, KVEntry, Session, SessionServiceCheck
from lictor.registry.snapshots.consul.fields import Raw, left_out, text
from lictor.registry.snapshots.consul.kv import KVImporter
from lictor.registry.snapshots.consul.not_built import NOT_BUILT
from lictor.registry.snapshots.consul.reader import Reader
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.store import State

from . import lock_delays, snapshot

BATCH_RECORDS: Final = 1_024
BATCH_BYTES: Final = 256 << 10
MAX_KEY_BYTES: Final = RaftConfig().max_entry_bytes - 1_024
"""The size of a key with its value that fits in a log entry."""


@dataclass(slots=True)
class Delta:
    """The changes that make the copy equal to one snapshot."""

    keys: list[KVEntry] = field(default_factory=list)
    deleted_keys: list[str] = field(default_factory=list)
    sessions: list[Session] = field(default_factory=list)
    deleted_sessions: list[str] = field(default_factory=list)
    key_count: int = 0
    session_count: int = 0
    """Both are those of the whole snapshot."""
    baseline: Baseline = field(default_factory=Baseline)
    freed: set[str] = field(default_factory=set)
    """The unlocked or deleted keys on which a lock delay may have begun."""
    losses: list[Loss] = field(default_factory=list)

    def commands(self, id_: str) -> Iterator[StageCutover]:
        """The changes in commands of bounded size. Deletions come first, for the quota."""
        for names in _batches(self.deleted_keys):
            yield StageCutover(id_, deleted_keys=names)
        for names in _batches(self.deleted_sessions):
            yield StageCutover(id_, deleted_sessions=names)
        for keys in _batches(self.keys):
            yield StageCutover(id_, keys=keys)
        for sessions in _batches(self.sessions):
            yield StageCutover(id_, sessions=sessions)

    def summary(self) -> str:
        """A few of the changed keys, for a message."""
        names = [*(entry.key for entry in self.keys[:3]), *self.deleted_keys[:3]]
        return ", ".join(quoted(name[:100]) for name in names) or "sessions"

    def is_applied(self, state: State) -> bool:
        """Whether ``state`` has these changes, and so equals the snapshot."""
        keys, sessions = state.kv.rows, state.staged_sessions.rows
        return (
            (len(keys), len(sessions)) == (self.key_count, self.session_count)
            and all(keys.get(entry.key) == entry for entry in self.keys)
            and all(sessions.get(session.id) == session for session in self.sessions)
        )


def delta_of(
    state: State, archive: bytes, migration: Migration, *, since: int, now: float
) -> Delta:
    """Compare every key and session of ``archive`` with the copy in ``state``.

    ``since`` is the index up to which lock delays have been looked for, and ``now`` is the wall
    time. Raises ``Refused``.
    """
    scan = _Scan(state.kv.rows, since)
    skipped = Counter[int]()
    index = snapshot.visit(archive, scan.visitors(), skipped)
    scan.unreplicated.extend(Reader(State()).unknown_types(skipped))
    if lock_delays.may_follow_full_delete(migration, scan.oldest_key, now=now):
        scan.tombstones = [b""]
    scan.import_renamed()
    known, staged = state.kv.rows, state.staged_sessions.rows
    imported = scan.imported.kv.rows
    sessions = scan.imported.sessions.rows
    deleted = [str(key) for key in metered(known) if key not in scan.equal and key not in imported]
    return Delta(
        keys=[entry for entry in metered(imported.values()) if known.get(entry.key) != entry],
        deleted_keys=deleted,
        sessions=[
            session
            for session in map(_with_own_checks, metered(sessions.values()))
            if staged.get(session.id) != session
        ],
        deleted_sessions=[str(id_) for id_ in metered(staged) if id_ not in sessions],
        key_count=len(scan.equal) + len(imported),
        session_count=len(sessions),
        baseline=Baseline(
            index=index,
            tokens=scan.lasting[snapshot.TOKEN],
            queries=scan.lasting[snapshot.QUERY],
            deleted_prefixes=lock_delays.covering_prefixes(scan.tombstones),
        ),
        freed=scan.freed.union(deleted),
        losses=new_losses(scan.unreplicated, set(migration.known_losses)) + scan.losses,
    )


class _Scan:
    """Imports the sessions of a snapshot, and those of its keys that differ from the copy."""

    def __init__(self, known: Mapping[Hashable, KVEntry], since: int) -> None:
        self._known = known
        self._since = since
        self._renamed: list[Raw] = []
        self.imported = State()
        self.equal: set[str] = set()
        self.freed: set[str] = set()
        self.tombstones: list[bytes] = []
        self.oldest_key: float = inf
        """The lowest ``CreateIndex``."""
        self.unreplicated: list[Loss] = []
        self.lasting = Counter[int]()
        self.losses: list[Loss] = []
        self._importer = KVImporter(self.imported, self.losses)

    def visitors(self) -> dict[int, Callable[[Raw], None]]:
        return {
            snapshot.KEY: self._key,
            snapshot.SESSION: self._importer.session,
            snapshot.TOMBSTONE: self._tombstone,
            snapshot.TOKEN: partial(self._count, snapshot.TOKEN),
            snapshot.QUERY: partial(self._count, snapshot.QUERY),
            **{kind: partial(self._not_built, kind) for kind in NOT_BUILT},
        }

    def import_renamed(self) -> None:
        """Import the keys that are not UTF-8. They come last, so that they displace no other."""
        for raw in metered(self._renamed):
            if (name := text(raw[b"Key"])) in self.equal:
                self._leave_out(name, "another key has the same name when decoded as UTF-8")
            else:
                self._import(raw)

    def _not_built(self, kind: int, raw: Raw) -> None:
        if (loss := NOT_BUILT[kind](raw)) is not None:
            self.unreplicated.append(loss)

    def _key(self, raw: Raw) -> None:
        self.oldest_key = min(self.oldest_key, raw[b"CreateIndex"])
        try:
            name = raw[b"Key"].decode()
        except UnicodeDecodeError:
            self._renamed.append(raw)
            return
        if raw[b"ModifyIndex"] > self._since and not raw[b"Session"]:
            self.freed.add(name)
        copy = self._known.get(name)
        if copy is not None and _equals(raw, copy):
            self.equal.add(copy.key)
        else:
            self._import(raw)

    def _import(self, raw: Raw) -> None:
        if len(raw[b"Key"]) + len(raw[b"Value"] or b"") > MAX_KEY_BYTES:
            self._leave_out(text(raw[b"Key"]), f"it has more than {MAX_KEY_BYTES} bytes")
        else:
            self._importer.key(raw)

    def _leave_out(self, name: str, reason: str) -> None:
        self.losses.append(Loss("key", name, left_out([reason])))

    def _tombstone(self, raw: Raw) -> None:
        self.tombstones.append(raw[b"Key"])
        if raw[b"ModifyIndex"] > self._since:
            self.freed.add(text(raw[b"Key"]))

    def _count(self, kind: int, raw: Raw) -> None:
        self.lasting[kind] += snapshot.is_lasting(raw)


def _equals(raw: Raw, copy: KVEntry) -> bool:
    return bool(
        len(raw) == len(copy.__struct_fields__)  # the importer judges further fields
        and raw[b"ModifyIndex"] == copy.modify_index
        and raw[b"CreateIndex"] == copy.create_index
        and raw[b"LockIndex"] == copy.lock_index
        and raw[b"Flags"] == copy.flags
        and (raw[b"Value"] or None) == copy.value
        and raw[b"Session"] == copy.session.encode()
    )


def _with_own_checks(session: Session) -> Session:
    """``session``, depending on its agent's liveness instead of the mirror's copy of that."""

    def own(check_id: str) -> str:
        return SERF_HEALTH if check_id == MIRROR_CHECK else check_id

    of_node, of_services = session.node_checks, session.service_checks
    if of_node:
        of_node = tuple(map(own, of_node))
    if of_services:
        of_services = tuple(
            SessionServiceCheck(id=own(check.id), namespace=check.namespace)
            for check in of_services
        )
    return msgspec.structs.replace(session, node_checks=of_node, service_checks=of_services)


def _batches[T](items: Iterable[T]) -> Iterator[tuple[T, ...]]:
    batch: list[T] = []
    size = 0
    for item in items:
        item_size = len(msgspec.msgpack.encode(item))
        if batch and (size + item_size > BATCH_BYTES or len(batch) == BATCH_RECORDS):
            yield tuple(batch)
            batch, size = [], 0
        batch.append(item)
        size += item_size
    if batch:
        yield tuple(batch)
