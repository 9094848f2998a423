"""The FSM snapshot format: the state as a stream of frames, written from a copy.

    u32 length | u8 kind | MessagePack of that kind's struct

Storage and network may split the stream anywhere. A staged restore (``restore.py``) is part of the
state: its frames lie between two marker frames.

Invariants
    F1  Frames are small, so the worker thread that writes or reads one holds the GIL only briefly.
    F2  Nothing is trusted before the end frame, which holds the frame count.
    F3  A table that a later format version added is left out until it is used: an older server
        refuses a snapshot that names a table it does not know.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from copy import copy
from itertools import accumulate, repeat
from operator import attrgetter
from struct import Struct
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec
from msgspec.structs import force_setattr

from lictor.registry.model.format_version import NewerFormat, Since
from lictor.registry.model.history import Retention
from lictor.registry.model.records import KVEntry
from lictor.runtime.decoding import compiled

from .history.audit_log import AuditHead, AuditLine, AuditLog
from .history.changes import History
from .history.gc_untracked import untracked
from .history.holes import Holes
from .history.records import Commit, DeleteStep, Extent, Sifted, Version
from .reaping import Floors

if TYPE_CHECKING:
    from .table import Table

Write = Callable[[bytes], None]

FORMAT: Final = 2
BATCH_RECORDS: Final = 512
"""Records in one frame."""

BATCH_BYTES: Final = 256 * 1024
"""Approximate bytes of values in one frame; a frame has at least one record."""

FRAME_LIMIT: Final = 256 * 1024 * 1024
"""The largest frame accepted, in bytes: one record with all intentions of a destination."""

_HEAD: Final = Struct(">IB")


class Head(msgspec.Struct, frozen=True, array_like=True):
    """The first frame; repeated if the lock delays do not fit in one."""

    format: int
    index: int
    offset: int
    restored_at: int
    lock_delays: dict[str, int]
    time: int = 0


class TableHead(msgspec.Struct, frozen=True, array_like=True):
    """A table's metadata. Its tombstones and index changes follow in separate frames."""

    table: str
    index: int
    floor: int


class Reaped(msgspec.Struct, frozen=True, array_like=True):
    """A table's floors by name, once its tombstones have been reaped."""

    table: str
    floors: tuple[tuple[str, int], ...]


class Tombstones(msgspec.Struct, frozen=True, array_like=True):
    """A batch of tombstones: key and deletion index."""

    table: str
    graves: list[tuple[Any, int]]


class Changes(msgspec.Struct, frozen=True, array_like=True):
    """A batch of secondary index entries, with the index of their last change."""

    table: str
    changes: list[tuple[str, Any, int]]


class Rows(msgspec.Struct, frozen=True, array_like=True):
    """A batch of records of one table."""

    table: str
    rows: msgspec.Raw


class Staged(msgspec.Struct, frozen=True, array_like=True):
    """Starts the frames of a staged restore."""

    id: str
    parts: int
    frames: int
    complete: bool
    rest: bytes = b""
    """The bytes of a partly received frame."""


class StagedEnd(msgspec.Struct, frozen=True, array_like=True):
    """Ends the frames of a staged restore."""


class End(msgspec.Struct, frozen=True, array_like=True):
    """The last frame."""

    frames: int


class HistoryHead(msgspec.Struct, frozen=True, array_like=True):
    """Precedes the history and the audit log. Absent until they were first turned on."""

    retention: Retention
    extent: Extent
    audit_last: int
    audit_hash: str


class HistoryHoles(msgspec.Struct, frozen=True, array_like=True):
    """What the history lacks. Absent before fair retention."""

    sifted: Sifted
    holes: dict[str, int]


class Commits(msgspec.Struct, frozen=True, array_like=True):
    """A batch of the history's commits."""

    commits: msgspec.Raw


class AuditLines(msgspec.Struct, frozen=True, array_like=True):
    """A batch of audit records."""

    lines: list[AuditLine]


class _StoredCommit(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """A ``Commit`` or ``DeleteStep``, with each record left for the decoder of its table."""

    index: int
    time: int
    accessor: str
    cost: int
    versions: list[tuple[str, Any, int, msgspec.Raw, bool]]
    after: int = 0
    prefix: str = ""
    is_final: bool = False


_STORED_COMMITS: Final = msgspec.msgpack.Decoder(list[_StoredCommit])

KINDS: Final[tuple[type[Any], ...]] = (
    Head, TableHead, Tombstones, Changes, Rows, Staged, StagedEnd, End,
    HistoryHead, Commits, AuditLines, HistoryHoles, AuditHead,
    Reaped,
)  # fmt: skip
"""A frame's kind is its struct's position here; new ones go last."""

_NUMBERS: Final = {kind: number for number, kind in enumerate(KINDS)}
_DECODERS: Final = [msgspec.msgpack.Decoder(kind) for kind in KINDS]
_encoder = msgspec.msgpack.Encoder()


def framed(content: Any) -> bytes:
    """The frame of one of :data:`KINDS`."""
    payload = _encoder.encode(content)
    return _HEAD.pack(len(payload) + 1, _NUMBERS[type(content)]) + payload


class PendingRestore(Protocol):
    """A restore that has received some of its parts."""

    @property
    def id(self) -> str:
        """Identifies the restore."""

    @property
    def parts(self) -> int:
        """How many parts have been received."""

    @property
    def loader(self) -> Loader[Any]:
        """Builds the restored state."""


class Store(Protocol):
    """What a snapshot reads from the state store, and writes to it."""

    index: int
    offset: int
    restored_at: int
    time: int
    lock_delays: dict[str, int]
    retention: Retention
    audit: AuditLog

    @property
    def history(self) -> History:
        """The past versions of records."""

    @property
    def tables(self) -> Sequence[Table[Any]]:
        """Every table, in snapshot order."""

    @property
    def staged(self) -> PendingRestore | None:
        """The restore in progress, if there is one."""

    def stage(self, id_: str, *, parts: int = 0) -> Loader[Any]:
        """Begin a restore beside this state."""


class StateCopy:
    """A point-in-time copy of the state, taken on the loop and written by a worker thread.

    Records are frozen, so a list of them is a copy. Writing consumes it.
    """

    def __init__(self, state: Store, *, with_staged: bool = True) -> None:
        self._head = Head(
            FORMAT,
            state.index,
            state.offset,
            state.restored_at,
            dict(state.lock_delays),
            state.time,
        )
        self._tables = [
            (table.name, untracked(table.rows.values()), table.memory(), table.reaped)
            for table in state.tables
            if table.since == 1 or table.rows or table.index > state.restored_at  # F3
        ]
        history, audit = state.history, state.audit
        self._history = HistoryHead(state.retention, copy(history.extent), audit.last, audit.hash)
        self._holes = HistoryHoles(history.sifted, history.holes.after(0))
        self._commits = history.retained()
        self._audit_head, self._audit_lines = audit.head(), audit.read(0)
        staged = state.staged if with_staged else None
        self._staged = staged.loader.progress(staged.id, staged.parts) if staged else None
        self._inner = StateCopy(staged.loader.state) if staged is not None else None

    @property
    def index(self) -> int:
        """The state's index."""
        return self._head.index

    def frames(self) -> Iterator[bytes]:
        """Every frame, in order. Can be iterated only once."""
        count = 0
        for count, content in enumerate(self._contents(), 1):  # noqa: B007 - used after the loop
            yield framed(content)
        yield framed(End(count))

    def write_to(self, write: Write) -> None:
        """Write every frame."""
        for frame in self.frames():
            write(frame)

    def _heads(self) -> Iterator[Head]:
        """The head frame, repeated as needed for the lock delays."""
        delays = _batches(list(self._head.lock_delays.items()), sizes_of=_key_sizes)
        yield msgspec.structs.replace(self._head, lock_delays=dict(next(delays, [])))
        for more in delays:
            yield msgspec.structs.replace(self._head, lock_delays=dict(more))

    def _contents(self) -> Iterator[Any]:
        yield from self._heads()
        for name, rows, (index, floor, tombstones, changed), reaped in self._tables:
            yield TableHead(name, index, floor)
            if reaped is not None:
                yield Reaped(name, reaped.items)
            for batch in _batches(list(tombstones.items()), sizes_of=_key_sizes):
                yield Tombstones(name, batch)
            entries: list[tuple[str, Any, int]] = [
                (key, at, when) for (key, at), when in changed.items()
            ]
            for some_entries in _batches(entries, sizes_of=_entry_sizes):
                yield Changes(name, some_entries)
            for some in _batches(rows):
                yield from _row_frames(name, some)
        head = self._history
        if head.retention.max_bytes or head.audit_last or head.extent.purged_at:
            yield self._history
            if self._history.retention.fair or self._holes.holes or self._holes.sifted.through:
                yield self._holes
            for commits in _batches(self._commits, sizes_of=lambda some: [c.cost for c in some]):
                yield Commits(msgspec.Raw(_encoder.encode(commits)))
            yield from self._audit_frames()
        if self._staged is not None and self._inner is not None:
            yield self._staged
            yield from self._inner._contents()  # noqa: SLF001 - another of the same
            yield StagedEnd()

    def _audit_frames(self) -> Iterator[AuditHead | AuditLines]:
        if self._audit_head is not None:
            yield self._audit_head
        for lines in _batches(self._audit_lines, sizes_of=lambda some: [len(x.line) for x in some]):
            yield AuditLines(lines)


def _row_frames(table: str, rows: list[Any]) -> Iterator[Rows]:
    """``rows`` in as few frames as their size allows."""
    encoded = _encoder.encode(rows)
    if len(encoded) > 2 * BATCH_BYTES and len(rows) > 1:
        half = len(rows) // 2
        yield from _row_frames(table, rows[:half])
        yield from _row_frames(table, rows[half:])
    else:
        yield Rows(table, msgspec.Raw(encoded))


def _value_sizes(records: list[Any]) -> list[int]:
    if not hasattr(records[0], "value"):
        return [0] * len(records)
    return [len(record.value or b"") for record in records]


def _key_sizes(tombstones: list[tuple[Any, int]]) -> list[int]:
    return [len(str(key)) for key, _ in tombstones]


def _entry_sizes(changes: list[tuple[str, Any, int]]) -> list[int]:
    return [len(str(entry)) for _, entry, _ in changes]


def _batches[T](
    rows: list[T], *, sizes_of: Callable[[list[T]], list[int]] = _value_sizes
) -> Iterator[list[T]]:
    """Split ``rows`` into batches of bounded count and size.

    Empties ``rows`` gradually: freeing a million records at once would hold the GIL.
    """
    rows.reverse()
    while rows:
        batch = rows[: -BATCH_RECORDS - 1 : -1]
        sizes = sizes_of(batch)
        if sum(sizes) > BATCH_BYTES:
            del batch[bisect_left(list(accumulate(sizes)), BATCH_BYTES) + 1 :]
        del rows[-len(batch) :]
        yield batch


class Loader[StoreT: Store]:
    """Builds a state from a stream of frames."""

    def __init__(
        self,
        state: StoreT,
        *,
        store_records: bool = True,
        incremental: bool = True,
        always: tuple[str, ...] = (),
    ) -> None:
        """Fill the empty ``state``; without ``store_records``, records are only validated.

        ``incremental`` bounds the time per chunk, as the event loop needs, at a higher total cost.
        The records of the tables in ``always`` are stored in any case.
        """
        self.state = state
        self._always = always
        self._store_records = store_records
        self._incremental = incremental
        self.head: Head | None = None
        self.complete = False
        self.format_version = 1
        """The oldest version that has every table so far."""
        self._tables: dict[str, Table[Any]] = {table.name: table for table in state.tables}
        self._decoders = {
            table.name: msgspec.msgpack.Decoder(compiled(list[table.record]))  # type: ignore[name-defined]
            for table in state.tables
        }
        self._past_decoders = {
            table.name: msgspec.msgpack.Decoder(table.record | None)
            for table in state.tables
            if table.name in state.history.versions
        }
        self._buffer = bytearray()
        self._frames = 0
        self._inner: Loader[Any] | None = None

    def feed(self, chunk: bytes) -> None:
        """Consume the next bytes of the stream.

        Raises:
            ValueError: they are malformed or of an unsupported format.
        """
        buffer = self._buffer
        buffer += chunk
        at = 0
        while len(buffer) - at >= _HEAD.size:
            length, kind = _HEAD.unpack_from(buffer, at)
            if not 1 <= length <= FRAME_LIMIT or kind >= len(KINDS):
                raise ValueError(f"invalid snapshot frame: kind {kind}, {length} bytes")
            end = at + 4 + length
            if len(buffer) < end:
                break
            self._take(_DECODERS[kind].decode(bytes(buffer[at + _HEAD.size : end])))
            at = end
        del buffer[:at]

    def finish(self) -> StoreT:
        """Return the state after the last chunk.

        Raises:
            ValueError: the stream is truncated or has trailing data.
        """
        if not self.complete:
            raise ValueError("the snapshot ends early")
        if self._buffer:
            raise ValueError("the snapshot has trailing data")
        return self.state

    def progress(self, id_: str, parts: int) -> Staged:
        """The loader's progress; with the state, enough to resume on another server."""
        return Staged(id_, parts, self._frames, self.complete, bytes(self._buffer))

    def resume(self, staged: Staged) -> None:
        """Resume from another loader's progress; :meth:`keep` supplies the state so far."""
        self._frames, self.complete = staged.frames, staged.complete
        self._buffer += staged.rest

    def _take(self, content: Any) -> None:
        if self.complete:
            raise ValueError("the snapshot has trailing data")
        if self.head is None and not isinstance(content, Head):
            raise ValueError("the snapshot does not begin with a header")
        if isinstance(content, End):
            if content.frames != self._frames or self._inner is not None:
                raise ValueError("the snapshot is missing frames")
            self.complete = True
            self._settle()
            return
        self._frames += 1
        if isinstance(content, StagedEnd):
            self._inner = None
        elif self._inner is not None:
            self._inner.keep(content)
        else:
            self.keep(content)

    def keep(self, content: Any) -> None:
        """Load the content of one frame.

        Raises:
            ValueError: the frame is unexpected.
        """
        state = self.state
        if isinstance(content, Rows):
            rows = self._decoders[self._named(content.table).name].decode(content.rows)
            if self._store_records or content.table in self._always:
                _share_indexes(rows)
                self._tables[content.table].extend(rows, at_once=self._incremental)
        elif isinstance(content, Tombstones):
            table = self._named(content.table)
            table.load_changes({_key(key): at for key, at in content.graves}, {})
        elif isinstance(content, Changes):
            table = self._named(content.table)
            table.load_changes({}, {(name, _key(entry)): at for name, entry, at in content.changes})
        elif isinstance(content, Reaped):
            self._named(content.table).reaped = Floors(content.floors)
            self.format_version = max(self.format_version, Since.REAPED_TOMBSTONES)
        elif isinstance(content, TableHead):
            table = self._named(content.table)
            table.index, table.floor = content.index, content.floor
            self.format_version = max(self.format_version, table.since)
        elif isinstance(content, Head):
            if content.format != FORMAT:
                raise ValueError(f"unsupported snapshot format {content.format}")
            self.head = content
            state.index, state.offset = content.index, content.offset
            state.restored_at, state.time = content.restored_at, content.time
            state.lock_delays.update(content.lock_delays)
        elif isinstance(content, Staged):
            self._inner = state.stage(content.id, parts=content.parts)
            self._inner.resume(content)
        else:
            self._keep_history(content)

    def _keep_history(self, content: Any) -> None:
        state = self.state
        if isinstance(content, HistoryHead):
            state.retention, state.history.extent = content.retention, content.extent
            state.audit.start_at(content.audit_last, content.audit_hash)
        elif isinstance(content, HistoryHoles):
            state.history.sifted, state.history.holes = content.sifted, Holes(content.holes.items())
            self.format_version = max(self.format_version, Since.FAIR_RETENTION)
        elif isinstance(content, Commits):
            commits = self._commits(content)
            if self._store_records:
                state.history.extend(commits)
        elif isinstance(content, AuditHead):
            state.audit.resume(content)
            self.format_version = max(self.format_version, Since.FAIR_RETENTION)
        elif isinstance(content, AuditLines):
            if self._store_records:
                state.audit.extend(content.lines)
        else:
            message = f"unexpected {type(content).__name__} frame in the snapshot"
            raise ValueError(message)  # noqa: TRY004 - the stream is wrong, not our types

    def _commits(self, frame: Commits) -> list[Commit]:
        stored, decoders = _STORED_COMMITS.decode(frame.commits), self._past_decoders
        if unknown := {each[0] for commit in stored for each in commit.versions} - decoders.keys():
            message = f"the snapshot has a history of {min(unknown)!r}, which this version lacks"
            raise ValueError(message)
        commits: list[Commit] = []
        for commit in stored:
            versions = [
                Version(
                    self._tables[table].name,  # one string for all versions
                    key if type(key) is str else _key(key),
                    at,
                    decoders[table].decode(old),
                    purged,
                )
                for table, key, at, old, purged in commit.versions
            ]
            fields = commit.index, commit.time, commit.accessor, commit.cost, tuple(versions)
            if commit.after:
                commits.append(DeleteStep(*fields, commit.after, commit.prefix, commit.is_final))
                self.format_version = max(self.format_version, Since.DELETE_STEPS)
            else:
                commits.append(Commit(*fields))
        return commits

    def _named(self, table: str) -> Table[Any]:
        found = self._tables.get(table)
        if found is None:
            raise NewerFormat(f"the snapshot has a table {table!r} that this version does not know")
        return found

    def _settle(self) -> None:
        """Finish the tables, and check that none is newer than the head (I2 of the store)."""
        for table in self.state.tables:
            table.settle()
        highest = max((table.index for table in self.state.tables), default=0)
        if highest > self.state.index:
            raise ValueError("the snapshot has records that are newer than its index")


def load[StoreT: Store](state: StoreT, chunks: Iterable[bytes]) -> StoreT:
    """Fill the empty ``state`` from a stream.

    Raises:
        ValueError: it is not a complete snapshot in a supported format.
    """
    loader = Loader(state, incremental=False)
    for chunk in chunks:
        loader.feed(chunk)
    return loader.finish()


def with_rows(chunks: Iterable[bytes], table: str, rows: list[Any]) -> Iterator[bytes]:
    """The frames of a valid stream, with ``rows`` in place of the records of a small ``table``."""
    buffer, count = bytearray(), 0
    for chunk in chunks:
        buffer += chunk
        while len(buffer) >= _HEAD.size:
            length, kind = _HEAD.unpack_from(buffer)
            if len(buffer) < 4 + length:
                break
            frame = bytes(buffer[: 4 + length])
            del buffer[: 4 + length]
            is_rows = KINDS[kind] is Rows
            if is_rows and _DECODERS[kind].decode(frame[_HEAD.size :]).table == table:
                continue
            if KINDS[kind] is not End:
                count += 1
                yield frame
    yield framed(Rows(table, msgspec.Raw(_encoder.encode(rows))))
    yield framed(End(count + 1))


def _share_indexes(rows: list[Any]) -> None:
    """Let newly decoded keys share equal Raft indexes, as they did when they were written.

    The decoder makes an object of 32 bytes for each number: a sixth of a small key's memory.
    """
    if not rows or type(rows[0]) is not KVEntry:
        return
    shared: dict[int, int] = {}
    for field in ("create_index", "modify_index"):
        indexes = list(map(attrgetter(field), rows))
        list(
            map(
                force_setattr,
                rows,
                repeat(field),
                map(shared.setdefault, indexes, indexes, strict=False),
            )
        )


def _key(decoded: Any) -> Hashable:
    """A decoded table key: MessagePack turns tuples into lists."""
    return tuple(decoded) if isinstance(decoded, list) else decoded
