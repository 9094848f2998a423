"""Decodes the messages of Envoy's access logs. Pure.

Envoy copies some bytes of a request, such as its ``X-Request-Id``, into string fields unchecked.
Protobuf refuses a whole message for one string that is not UTF-8, so such strings are repaired.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from envoy.service.accesslog.v3.als_pb2 import StreamAccessLogsMessage
from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.wrappers_pb2 import BytesValue

MAX_FIELDS: Final = 100_000
"""Fields that one repair visits. A full buffer in which every entry is invalid has under half."""
MAX_DEPTH: Final = 16
_TO_ASCII: Final = bytes(range(128)) + b"!" * 128
"""Keeps a string's length, and so that of every message around it."""
_VARINT: Final = 0
_LENGTH_DELIMITED: Final = 2
_FIXED_SIZES: Final = {1: 8, 5: 4}


def identifier(data: bytes) -> Any:
    """The node and the log name of a message, without reading its entries. Raises DecodeError."""
    first_field = BytesValue.FromString(data).value
    return StreamAccessLogsMessage.Identifier.FromString(first_field)


def decode(data: bytes) -> Any:
    """The ``StreamAccessLogsMessage`` in ``data``. Raises DecodeError."""
    try:
        return StreamAccessLogsMessage.FromString(data)
    except DecodeError:
        return StreamAccessLogsMessage.FromString(_repaired(data))


def _repaired(data: bytes) -> bytes:
    """``data`` with ``!`` for each byte above 127 of the strings that are not UTF-8."""
    whole, visited = memoryview(bytearray(data)), 0
    invalid = [(StreamAccessLogsMessage.DESCRIPTOR, whole, 0)]
    while invalid:
        descriptor, message, depth = invalid.pop()
        for number, value in _fields(message):
            visited += 1
            if visited > MAX_FIELDS or depth > MAX_DEPTH:
                raise DecodeError("the message is too large to repair")
            if not value or (field := descriptor.fields_by_number.get(number)) is None:
                continue
            try:
                if field.type == field.TYPE_STRING:
                    bytes(value).decode()
                elif field.type == field.TYPE_MESSAGE:
                    GetMessageClass(field.message_type).FromString(bytes(value))
            except UnicodeDecodeError:
                value[:] = bytes(value).translate(_TO_ASCII)
            except DecodeError:
                invalid.append((field.message_type, value, depth + 1))
    return bytes(whole)


def _fields(message: memoryview) -> Iterator[tuple[int, memoryview | None]]:
    """The number of each field, with its content if it is length-delimited."""
    at = 0
    while at < len(message):
        tag, at = _varint(message, at)
        wire_type, value = tag & 7, None
        if wire_type == _LENGTH_DELIMITED:
            size, at = _varint(message, at)
            value, at = message[at : at + size], at + size
        elif wire_type == _VARINT:
            _, at = _varint(message, at)
        elif wire_type in _FIXED_SIZES:
            at += _FIXED_SIZES[wire_type]
        else:
            raise DecodeError("unknown wire type")
        yield tag >> 3, value


def _varint(message: memoryview, at: int) -> tuple[int, int]:
    """The number that begins at ``at``, and the position after it."""
    value = 0
    for index, byte in enumerate(message[at : at + 10]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, at + index + 1
    raise DecodeError("unterminated varint")
