"""Reads the ALPN protocols and the server name of a ClientHello. Pure.

Source: RFC 8446, section 4.1.2; RFC 7301, section 3.1; RFC 6066, section 3.
"""

from __future__ import annotations

from typing import Final

HANDSHAKE: Final = b"\x16"
"""The first byte of a TLS connection."""
MAX_BYTES: Final = 16 * 1024
"""Bytes inspected for ALPN; a longer ClientHello is left to OpenSSL."""
MAX_RECORDS: Final = 32
"""Records inspected. They are parsed again on every read, which an attacker could exploit."""
_RECORD: Final = 5
"""Bytes of a record header; the last two are the length."""
_SERVER_NAME: Final = 0
_ALPN: Final = 16
_SOUGHT: Final = _ALPN.to_bytes(2, "big")


def offered(data: bytes) -> tuple[bytes, ...] | None:
    """The protocols in the ClientHello at the start of ``data``; ``None`` if it is incomplete.

    Anything that is not a ClientHello offers none, and is left to OpenSSL to reject.
    """
    if len(data) > MAX_BYTES or (_SOUGHT not in data and _is_one_hello(data)):
        return ()
    hello = _first_message(data)
    return None if hello is None else _names(_extension(hello, _ALPN)[2:])


def server_name(data: bytes) -> str | None:
    """The SNI of the ClientHello at the start of ``data``; ``None`` if it is incomplete."""
    hello = _first_message(data)
    if hello is None:
        return None
    names = _extension(hello, _SERVER_NAME)  # the list's length, a type, the name's length
    return names[5 : 5 + _number(names, 3)].decode("latin-1")


def _is_one_hello(data: bytes) -> bool:
    """Whether ``data`` is exactly one ClientHello in one record, as sidecars send it."""
    return len(data) == _number(data, 7) + 9 == _number(data, 3) + _RECORD and data[5] == 1


def _first_message(data: bytes) -> bytes | None:
    """The body of the ClientHello, which may span several records."""
    message, at = b"", 0
    for _ in range(MAX_RECORDS):
        if data[at : at + 1] not in {b"", HANDSHAKE}:
            return b""
        end = at + _RECORD + _number(data, at + 3)
        if len(data) < max(end, at + _RECORD):
            return None
        message += data[at + _RECORD : end]
        at = end
        if message and message[0] != 1:
            return b""
        if len(message) >= 4 and len(message) >= 4 + (message[1] << 16) + _number(message, 2):
            return message[4:]
    return b""


def _extension(hello: bytes, kind: int) -> bytes:
    """The content of an extension; empty if it is absent."""
    at = 2 + 32  # version, random
    at += 1 + int.from_bytes(hello[at : at + 1], "big")  # session
    at += 2 + _number(hello, at)  # ciphers
    at += 1 + int.from_bytes(hello[at : at + 1], "big")  # compression
    at += 2
    while at < len(hello):
        length = _number(hello, at + 2)
        if _number(hello, at) == kind:
            return hello[at + 4 : at + 4 + length]
        at += 4 + length
    return b""


def _names(listed: bytes) -> tuple[bytes, ...]:
    found, at = [], 0
    while at < len(listed):
        length = listed[at]
        found.append(listed[at + 1 : at + 1 + length])
        at += 1 + length
    return tuple(found)


def _number(content: bytes, at: int) -> int:
    """The 16-bit number at offset ``at``."""
    return int.from_bytes(content[at : at + 2], "big")
