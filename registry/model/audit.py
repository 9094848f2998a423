"""The audit log's records, their hash chain, and its verification.

A record is one line of JSON. Its last member, ``Hash``, is the SHA-256 of the line without that
member, and the next record repeats it as ``Prev``. Protected records outlive the others, so each
record also repeats the hash of the last protected one, as ``PrevProtected``.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from hashlib import sha256
from typing import Final, TypeAlias

import msgspec

GENESIS: Final = "0" * 64
"""``Prev`` of the first record."""

MAX_OBJECTS: Final = 128
MAX_TEXT: Final = 512
"""Characters of a key or another text in an object's name."""
MAX_REPORTED: Final = 8192
"""Characters of the names in the record of a request that an agent reports."""
MAX_DESCRIPTION: Final = 128
"""Characters of a token's description in a record."""
MAX_NAME: Final = MAX_TEXT + 64
_MARK_ROOM: Final = 32

ID_SHOWN: Final = 8
"""Characters. The whole ID of a prepared query runs it, and a session's releases its locks."""

_SECRET_IDS: Final = frozenset({"queries", "sessions"})

LEFT_OUT: Final = "left-out"
"""The operation of a record whose object is a number of records that were not written."""

Action: TypeAlias = tuple[int, int, str, str, str, list[str], str, bool, dict[str, str] | None]
"""Index, log time, accessor, address, operation, objects, outcome, whether it is protected, and the
former descriptions of tokens.
"""

OUTCOMES: Final = ("changed", "unchanged", "refused", "denied")

_HASH_START: Final = b',"Hash":"'
_HASH_LENGTH: Final = len(_HASH_START) + 64 + len(b'"}')
_END_START: Final = b'{"End":'


class AuditRecord(msgspec.Struct, frozen=True, rename="pascal", gc=False, omit_defaults=True):
    """One mutation, or one denied attempt. It never holds a value or a secret."""

    seq: int
    """The record's number in the audit log."""
    index: int
    """The index of the write."""
    time: str
    """When it was written, in RFC 3339."""
    accessor: str
    """The accessor ID of the writer's token."""
    address: str
    """The address that the request came from."""
    operation: str
    """What was done or attempted."""
    objects: list[str]
    """The names of what it concerned, such as ``kv/app/port``. Values are never recorded."""
    outcome: str
    """``changed``, ``unchanged``, ``refused``, or ``denied`` by ACLs."""
    prev: str
    """The ``Hash`` of the record before."""
    prev_protected: str = ""
    """The ``Hash`` of the last protected record. Those are kept longer than others."""
    former_descriptions: dict[str, str] | None = None
    """By accessor ID, the descriptions of tokens before this write changed or deleted them."""


class AuditMatch(AuditRecord, frozen=True, kw_only=True, omit_defaults=False):
    """A record that a search found."""

    hash: str
    """The SHA-256 of the record's line in the log, without this field."""
    token_description: str = ""
    """The token's description, or the last one if it is deleted; empty if that is not known."""


class AuditEvent(msgspec.Struct, frozen=True):
    """A request that leaves no command in the Raft log, as an agent reports it."""

    accessor: str
    address: str
    operation: str
    objects: tuple[str, ...]
    denied: bool


class AuditPage(msgspec.Struct, frozen=True):
    """Records, ascending. ``last`` is the number of the newest one in the log."""

    last: int
    lines: list[bytes]


class ExportEnd(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """The last line of an export, which shows that no record is missing at either end."""

    first: int
    last: int
    hash: str
    complete_from: int = 0
    """The record after the last gap, before which all are protected; 0 without a gap."""

    @property
    def line(self) -> bytes:
        """Its line, without the newline."""
        return _END_START + msgspec.json.encode(self) + b"}"


class BrokenChain(Exception):
    """An audit log was changed. The message names the entry."""


_encode: Final = msgspec.json.Encoder().encode
_decode: Final = msgspec.json.Decoder(AuditRecord).decode


def within_report_limit(names: tuple[str, ...]) -> tuple[str, ...]:
    """As many of the ``names`` of a reported request as fit, and the number of the others."""
    size = 0
    for count, name in enumerate(names[:-1]):  # the last takes the place of that number
        size += len(name)
        if size > MAX_REPORTED or count > MAX_OBJECTS:
            return (*names[:count], f"* (+{len(names) - count} more)")
    return names


def key_text(key: Hashable) -> str:
    """A primary key as a path."""
    return "/".join(map(str, key)) if isinstance(key, tuple) else str(key)


def record_name(table: str, key: Hashable) -> str:
    """The name of a record in the audit log: its table, and its key there."""
    text = key_text(key)
    return shortened(f"{table}/{text[:ID_SHOWN] if table in _SECRET_IDS else text}")


def shortened(name: str, limit: int = MAX_NAME) -> str:
    """``name`` in at most ``limit`` characters, with a mark if it was cut."""
    if len(name) <= limit:
        return name
    kept = limit - _MARK_ROOM
    return f"{name[:kept]}* (+{len(name) - kept} characters)"


def mentions(objects: Iterable[str], text: str) -> bool:
    """Whether the lower-case ``text`` is part of a name, or lies below one that ends in ``*``."""
    for name in map(str.lower, objects):
        if text in name:
            return True
        prefix, star, mark = name.rpartition("*")
        is_open = star and (not mark or mark.startswith(" (+"))
        if is_open and (text.startswith(prefix) or f"kv/{text}".startswith(prefix)):
            return True
    return False


def former_descriptions(line: bytes) -> dict[str, str]:
    """The ``FormerDescriptions`` of a line. Few lines have any, so the others are not decoded."""
    has_any = b',"FormerDescriptions":{' in line
    return (_decode(line).former_descriptions or {}) if has_any else {}


def sealed(record: AuditRecord) -> tuple[bytes, str]:
    """The line of ``record``, and its hash."""
    body = _encode(record)
    digest = sha256(body).hexdigest()
    return b'%b,"Hash":"%b"}' % (body[:-1], digest.encode()), digest


def _unsealed(line: bytes) -> tuple[AuditRecord, str] | None:
    """The record of ``line`` and its hash; ``None`` if the hash does not match."""
    body = line[:-_HASH_LENGTH] + b"}"
    digest = sha256(body).hexdigest()
    if line[-_HASH_LENGTH:] != b'%b%b"}' % (_HASH_START, digest.encode()):
        return None
    try:
        return _decode(body), digest
    except ValueError, RecursionError:
        return None


def verify(lines: Iterable[bytes]) -> tuple[ExportEnd, bool]:
    """The extent of an intact chain, and whether it has the end line of an export.

    It may begin with protected records that have gaps after them, if the end line says so.

    Raises:
        BrokenChain: a line is damaged, or an entry is missing or out of place.
    """
    found, has_end, all_protected = ExportEnd(0, 0, ""), False, True
    gaps: list[tuple[int, BrokenChain]] = []
    for number, line in enumerate(lines, 1):
        if has_end:
            raise BrokenChain(f"line {number} follows the end of the export")
        if line.startswith(_END_START):
            _check_end(line, found, gaps)
            has_end = True
            continue
        unsealed = _unsealed(line)
        if unsealed is None:
            entry = f"entry {found.last + 1}" if found.last else "the first entry"
            raise BrokenChain(f"{entry} (line {number}) is damaged: its hash does not match")
        record, digest = unsealed
        all_protected &= not found.last or record.prev_protected == found.hash
        if found.last and record.seq > found.last + 1:
            gaps.append((record.seq, _missing(found.last + 1, record, number)))
            if not all_protected:
                raise gaps[-1][1]
        elif found.last and (record.seq, record.prev) != (found.last + 1, found.hash):
            raise BrokenChain(f"entry {record.seq} (line {number}) does not follow {found.last}")
        found = ExportEnd(found.first or record.seq, record.seq, digest, gaps[-1][0] if gaps else 0)
    if gaps and not has_end:
        raise BrokenChain(
            f"the end line is missing after entry {found.last}; without it, the gap before entry"
            f" {gaps[0][0]} cannot be told from a removal"
        )
    return found, has_end


def _missing(first: int, record: AuditRecord, number: int) -> BrokenChain:
    """The error for a gap from ``first`` to ``record``, most of which may be rightly evicted."""
    if record.seq > first + 1 and record.prev_protected:
        return BrokenChain(
            f"an entry from {first} to {record.seq - 1} is missing before line {number}"
        )
    return BrokenChain(f"entry {first} is missing before line {number}")


def _check_end(line: bytes, found: ExportEnd, gaps: list[tuple[int, BrokenChain]]) -> None:
    if line == found.line:
        return
    try:
        end = msgspec.json.decode(line[len(_END_START) : -1], type=ExportEnd)
    except ValueError, RecursionError:
        end = found
    for after, error in gaps:
        if after > end.complete_from:
            raise error
    if end.first < found.first or end.last > found.last:
        missing = found.last + 1 if end.first == found.first else end.first
        raise BrokenChain(f"entry {missing} is missing, or the end line is damaged")
    raise BrokenChain(f"entry {found.last} does not match the end line")
