"""The DNS wire codec: parses queries and recursor replies, and encodes replies.

Parsing is bounded by the packet: each step moves forward, and a compression pointer only back.

Sources: RFC 1035, section 4 (messages); RFC 6891 (EDNS); RFC 7871 (client subnet); the rcodes for
malformed packets as observed in Consul 1.8.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address
from struct import Struct, error
from typing import Final

import msgspec

from lictor.dns.errors import MalformedMessage, MalformedOPT

from .names import MAX_NAME, ROOT, Name
from .records import CNAME, MX, NS, OPT, PTR, SOA, SRV, Record

HEADER_SIZE: Final = 12
MAX_MESSAGE: Final = 65535

NAME_OFFSET: Final = HEADER_SIZE - 2
"""Offset of the name in a query or reply without its id."""

QR: Final = 0x8000
AA: Final = 0x0400
TC: Final = 0x0200
RD: Final = 0x0100
RA: Final = 0x0080
AD: Final = 0x0020
CD: Final = 0x0010
OPCODE: Final = 0x7800

QUERY: Final = 0
NOTIFY: Final = 4

NOERROR: Final = 0
FORMERR: Final = 1
SERVFAIL: Final = 2
NXDOMAIN: Final = 3
NOTIMP: Final = 4
REFUSED: Final = 5
BADVERS: Final = 16
"""An extended rcode: its upper eight bits are in the OPT record."""

DNSSEC_OK: Final = 0x8000
"""The flag of an OPT record that a reply copies. Source: RFC 3225, section 3."""

OWN_UDP_SIZE: Final = 1232
"""The payload size in the OPT record of a reply to a malformed OPT record."""

CLIENT_SUBNET: Final = 8
_ADDRESS_BITS: Final = {1: 32, 2: 128}
"""By address family of a client subnet."""

MAX_POINTERS: Final = 127
"""Compression pointers in one name: no name has more labels."""

MAX_OPTIONS: Final = 64
"""EDNS options of one OPT record."""

_MAX_OFFSET: Final = 0x3FFF
"""The largest offset of a compression pointer."""

_header = Struct("!HHHHHH")
_type_class = Struct("!HH")
_record_head = Struct("!HHIH")
_option_head = Struct("!HH")
_subnet_head = Struct("!HBB")
_short = Struct("!H").pack


class Subnet(msgspec.Struct, frozen=True, gc=False):
    """An EDNS client subnet (ECS) option."""

    family: int
    prefix: int
    """Bits."""
    address: bytes
    """As many octets as ``prefix`` needs, the bits past it zero."""

    @property
    def text(self) -> str:
        """The network address; empty for family 0."""
        size = _ADDRESS_BITS.get(self.family, 0) // 8
        return str(ip_address(self.address.ljust(size, b"\0"))) if size else ""


class EDNS(msgspec.Struct, frozen=True, gc=False):
    """The contents of a client's OPT record."""

    size: int
    """The advertised UDP payload size in bytes."""
    subnet: Subnet | None
    version: int = 0
    dnssec_ok: bool = False


class Query(msgspec.Struct, frozen=True):
    """A parsed query."""

    id: int
    flags: int
    name: Name
    """In the client's letter case."""
    qtype: int
    question: bytes
    """The question section."""
    edns: EDNS | None


class Message(msgspec.Struct, frozen=True):
    """A parsed reply from a recursor."""

    id: int
    flags: int
    question: bytes
    answers: tuple[Record, ...]

    @property
    def rcode(self) -> int:
        """The rcode in the header."""
        return self.flags & 0xF


class Rejected(msgspec.Struct, frozen=True):
    """A packet that is not a valid query."""

    reply: bytes | None
    """The error reply; ``None`` to drop the packet."""
    rcode: int = FORMERR


# -- reading ---------------------------------------------------------------------------------------


def read_name(packet: bytes, at: int) -> tuple[Name, int]:
    """The name at ``at``, decompressed, and the offset behind it.

    Raises:
        MalformedMessage: it runs out of the packet, is too long, or points anywhere but back.
    """
    parts: list[bytes] = []
    length = 1
    end = -1
    low = at
    pointers = 0
    try:
        while size := packet[at]:
            if size < 0x40:
                label = packet[at : at + 1 + size]
                if len(label) != size + 1:
                    raise MalformedMessage("a label runs out of the packet")
                length += size + 1
                if length > MAX_NAME:
                    raise MalformedMessage("a name is too long")
                parts.append(label)
                at += 1 + size
            elif size >= 0xC0:
                target = (size & 0x3F) << 8 | packet[at + 1]
                if end < 0:
                    end = at + 2
                if target >= low:
                    raise MalformedMessage("a compression pointer does not point back")
                if (pointers := pointers + 1) > MAX_POINTERS:
                    raise MalformedMessage("a name has too many compression pointers")
                at = low = target
            else:
                raise MalformedMessage("a label of an unknown kind")
    except IndexError:
        raise MalformedMessage("a name runs out of the packet") from None
    return b"".join(parts) + ROOT, at + 1 if end < 0 else end


def _skip_name(packet: bytes, at: int) -> int:
    """The offset behind the name at ``at``. A pointer must point back, and is not followed."""
    start = at
    while at < len(packet) and 0 < packet[at] < 0x40:
        at += 1 + packet[at]
    if at - start >= MAX_NAME or at >= len(packet):
        raise MalformedMessage("a name is too long, or runs out of the packet")
    if not packet[at]:
        return at + 1
    if packet[at] < 0xC0 or int.from_bytes(packet[at : at + 2]) & _MAX_OFFSET >= start:
        raise MalformedMessage("a label of an unknown kind, or a pointer that does not point back")
    return at + 2


def parse_query(packet: bytes) -> Query | Rejected:
    """Parse the query in ``packet``, or reject it."""
    if len(packet) < HEADER_SIZE:
        return Rejected(None)
    ident, flags, questions, answers, authority, additional = _header.unpack_from(packet)
    if flags & QR:
        return Rejected(None)
    opcode = (flags & OPCODE) >> 11
    if opcode not in (QUERY, NOTIFY):
        return _rejected(ident, flags, NOTIMP)
    if questions != 1 or answers > 1 or authority > 1 or additional > 2:
        return _rejected(ident, flags & ~OPCODE, FORMERR)
    try:
        name, at = read_name(packet, HEADER_SIZE)
        if at != HEADER_SIZE + len(name):
            raise MalformedMessage("a question has no earlier name to point to")
        qtype, _ = _type_class.unpack_from(packet, at)
    except MalformedMessage, error:
        return _rejected(ident, flags & ~OPCODE, FORMERR)
    at += 4
    question = packet[HEADER_SIZE:at]
    try:
        edns = _read_edns(packet, at, answers + authority, additional) if len(packet) > at else None
    except MalformedOPT:
        return _rejected(
            ident, flags & ~OPCODE, FORMERR, question, opt_record(EDNS(OWN_UDP_SIZE, None))
        )
    except MalformedMessage:
        return _rejected(ident, flags & ~OPCODE, FORMERR, question)
    if edns is not None and edns.version:
        opt = opt_record(edns, rcode=BADVERS)
        return _rejected(ident, flags & (OPCODE | RD | CD), BADVERS, question, opt)
    return Query(ident, flags, name, qtype, question, edns)


def _rejected(
    ident: int, flags: int, rcode: int, question: bytes = b"", opt: bytes = b""
) -> Rejected:
    echoed = flags & (OPCODE | TC | RD | RA | AD | CD)
    head = _header.pack(
        ident, QR | echoed | rcode & 0xF, 1 if question else 0, 0, 0, 1 if opt else 0
    )
    return Rejected(head + question + opt, rcode)


def _read_edns(packet: bytes, at: int, skipped: int, additional: int) -> EDNS | None:
    """The OPT record among ``additional`` records that follow ``skipped`` others.

    A packet may end at a record boundary before its header's counts are reached.
    """
    edns = None
    for number in range(skipped + additional):
        if at == len(packet):
            break
        owner, rtype, rclass, ttl, start, at = _read_record_head(packet, at)
        if number < skipped or rtype != OPT:
            continue
        if edns is not None or owner != ROOT:
            raise MalformedOPT("a query has one OPT record at most, owned by the root")
        version = ttl >> 16 & 0xFF
        subnet = None if version else _read_subnet(packet[start:at])
        edns = EDNS(rclass, subnet, version, bool(ttl & DNSSEC_OK))
    return edns


def _read_record_head(packet: bytes, at: int) -> tuple[Name, int, int, int, int, int]:
    """Owner, type, class and TTL of the record at ``at``, and where its data starts and ends."""
    owner, at = read_name(packet, at)
    return owner, *_read_fixed_fields(packet, at)


def _read_fixed_fields(packet: bytes, at: int) -> tuple[int, int, int, int, int]:
    """Like :func:`_read_record_head`, for the fields after the owner."""
    try:
        rtype, rclass, ttl, size = _record_head.unpack_from(packet, at)
    except error:
        raise MalformedMessage("a record runs out of the packet") from None
    start = at + _record_head.size
    if start + size > len(packet):
        raise MalformedMessage("a record's data runs out of the packet")
    return rtype, rclass, ttl, start, start + size


def _read_subnet(options: bytes) -> Subnet | None:
    subnet = None
    at = 0
    for _ in range(MAX_OPTIONS):
        if at == len(options):
            break
        if at + 4 > len(options):
            raise MalformedOPT("an EDNS option runs out of its record")
        code, size = _option_head.unpack_from(options, at)
        at += 4
        if at + size > len(options):
            raise MalformedOPT("an EDNS option runs out of its record")
        if code == CLIENT_SUBNET:
            parsed = _parse_subnet(options[at : at + size])
            subnet = subnet or parsed  # the first of several
        at += size
    if at < len(options):
        raise MalformedOPT("too many EDNS options")
    return subnet


def _parse_subnet(option: bytes) -> Subnet:
    if len(option) < 4:
        raise MalformedOPT("a client subnet is too short")
    family, prefix, _ = _subnet_head.unpack_from(option)
    if family == 0:
        if prefix:
            raise MalformedOPT("a client subnet of no family has no prefix")
        return Subnet(0, 0, b"")
    if prefix > _ADDRESS_BITS.get(family, -1):
        raise MalformedOPT("a client subnet is longer than its family's addresses")
    octets = -(-prefix // 8)
    address = bytearray(option[4 : 4 + octets].ljust(octets, b"\0"))
    if spare := octets * 8 - prefix:
        address[-1] &= 0xFF << spare & 0xFF
    return Subnet(family, prefix, bytes(address))


_NAME_OFFSETS: Final = {CNAME: 0, NS: 0, PTR: 0, MX: 2, SRV: 6}
"""The types whose data ends in a name, which may be compressed, and where that name begins."""

_NOT_COPIED: Final = frozenset({OPT, SOA, 3, 4, 7, 8, 9, 14})
"""OPT, and the other types whose data may point into the packet. Source: RFC 3597, section 4."""


def parse_reply(packet: bytes) -> Message:
    """Parse a recursor's reply: header, question, and the answers whose RDATA can be copied.

    Raises:
        MalformedMessage: the packet is not a reply to one question.
    """
    if len(packet) < HEADER_SIZE:
        raise MalformedMessage("shorter than a header")
    ident, flags, questions, answers, _, _ = _header.unpack_from(packet)
    if not flags & QR or questions != 1:
        raise MalformedMessage("not a reply to one question")
    name, at = read_name(packet, HEADER_SIZE)
    question = name + packet[at : at + 4]
    at += 4
    records: list[Record] = []
    for _ in range(answers):
        owner, rtype, _, ttl, start, at = _read_record_head(packet, at)
        if rtype in _NAME_OFFSETS:
            name_at = start + _NAME_OFFSETS[rtype]
            target, end = read_name(packet, name_at)
            if end != at:
                raise MalformedMessage("a record's data has the wrong size")
            records.append(Record(owner, rtype, ttl, packet[start:name_at], (target,)))
        elif rtype not in _NOT_COPIED:
            records.append(Record(owner, rtype, ttl, packet[start:at]))
    return Message(ident, flags, question, tuple(records))


def whole(packet: bytes) -> bytes:
    """``packet`` up to the end of the records that its header counts.

    Raises:
        MalformedMessage: it ends before they do.
    """
    _, _, questions, *records = _header.unpack_from(packet)
    at = HEADER_SIZE
    for _ in range(questions):
        at = _skip_name(packet, at) + _type_class.size
    for _ in range(sum(records)):
        *_, at = _read_fixed_fields(packet, _skip_name(packet, at))
    if at > len(packet):
        raise MalformedMessage("a question runs out of the packet")
    return packet[:at]


# -- writing ---------------------------------------------------------------------------------------


def build_query(ident: int, name: Name, qtype: int, *, opt: bytes = b"") -> bytes:
    """A query of class IN with RD set; ``opt`` is its OPT record, if any."""
    head = _header.pack(ident, RD, 1, 0, 0, 1 if opt else 0)
    return head + name + _type_class.pack(qtype, 1) + opt


def build_reply(
    query: Query,
    flags: int,
    sections: tuple[Sequence[Record], Sequence[Record], Sequence[Record]],
    *,
    opt: bytes = b"",
    compress: bool = True,
) -> bytes:
    """The reply to ``query``: ``flags`` with the rcode, then answer, authority and additional.

    ``opt`` is the OPT record, appended as it is.
    """
    return encode_reply(query, flags, sections, opt=opt, compress=compress)[0]


def encode_reply(
    query: Query,
    flags: int,
    sections: tuple[Sequence[Record], Sequence[Record], Sequence[Record]],
    *,
    opt: bytes = b"",
    compress: bool = True,
) -> tuple[bytes, bool]:
    """Like :func:`build_reply`; also returns whether the reply is case-independent.

    It is if only the question's own name points into the question section: patching in the name in
    another letter case then gives the reply to that query.
    """
    answers, authority, additional = sections
    extras = len(additional) + (1 if opt else 0)
    out = bytearray(
        _header.pack(query.id, flags, 1, len(answers), len(authority), extras) + query.question
    )
    offsets = _Offsets() if compress else None
    if offsets is not None:
        offsets.remember(query.name, HEADER_SIZE)
        offsets.borrowed = range(HEADER_SIZE + 1, HEADER_SIZE + len(query.name))
    for section in sections:
        for record in section:
            _write_record(out, record, offsets)
    out += opt
    return bytes(out), offsets is not None and not offsets.borrows


def answer_wire(record: Record) -> bytes:
    """``record``, which has no names in its data, as an answer whose owner is the question's."""
    size = len(record.head) + len(record.tail)
    head = _record_head.pack(record.type, 1, record.ttl, size)
    return _short(0xC000 | HEADER_SIZE) + head + record.head + record.tail


def truncated_reply(reply: bytes, query: Query) -> bytes:
    """``reply`` without records and with TC set, for when it is too large for UDP.

    Source: RFC 2181, section 9.
    """
    ident, flags, *_ = _header.unpack_from(reply)
    opt = opt_record(query.edns) if query.edns is not None else b""
    return _header.pack(ident, flags | TC, 1, 0, 0, 1 if opt else 0) + query.question + opt


def opt_record(edns: EDNS, *, scope: int = 0, rcode: int = NOERROR) -> bytes:
    """The OPT record that answers ``edns``: the client's own size, its subnet with ``scope``."""
    options = b""
    if (subnet := edns.subnet) is not None:
        body = _subnet_head.pack(subnet.family, subnet.prefix, scope) + subnet.address
        options = _option_head.pack(CLIENT_SUBNET, len(body)) + body
    ttl = rcode >> 4 << 24 | (DNSSEC_OK if edns.dnssec_ok else 0)
    return ROOT + _record_head.pack(OPT, edns.size, ttl, len(options)) + options


def uncompressed_size(record: Record) -> int:
    """Bytes of ``record`` when nothing is compressed."""
    names = sum(map(len, record.names))
    return len(record.owner) + 10 + len(record.head) + names + len(record.tail)


class _Offsets(dict[Name, int]):
    """The offset of each name suffix written so far, for compression."""

    borrowed = range(0)
    """Offsets of the proper suffixes of the question's name."""
    borrows = False
    """Whether one of these was pointed to."""

    def remember(self, name: Name, start: int) -> None:
        """Record that ``name`` is at offset ``start``."""
        at = 0
        while (size := name[at]) and start + at <= _MAX_OFFSET:
            self.setdefault(name[at:], start + at)
            at += 1 + size


def _write_record(out: bytearray, record: Record, offsets: _Offsets | None) -> None:
    _write_name(out, record.owner, offsets, compress=True)
    out += _record_head.pack(record.type, 1, record.ttl, 0)
    start = len(out)
    out += record.head
    for name in record.names:
        _write_name(out, name, offsets, compress=record.type != SRV)
    out += record.tail
    out[start - 2 : start] = _short(len(out) - start)


def _write_name(out: bytearray, name: Name, offsets: _Offsets | None, *, compress: bool) -> None:
    """Append ``name``, with a pointer to the longest suffix already written.

    Suffixes match case-sensitively, so every name keeps its case. An uncompressed name can still be
    the target of later pointers.
    """
    if offsets is None:
        out += name
        return
    if not compress:
        offsets.remember(name, len(out))
        out += name
        return
    at = 0
    start = len(out)
    while size := name[at]:
        rest = name[at:]
        seen = offsets.get(rest)
        if seen is not None:
            out += name[:at]
            out += _short(0xC000 | seen)
            if seen in offsets.borrowed:
                offsets.borrows = True
            return
        if start + at <= _MAX_OFFSET:
            offsets[rest] = start + at
        at += 1 + size
    out += name
