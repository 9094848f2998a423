"""The messages of gRPC's health service. Pure.

Source: gRPC over HTTP/2; grpc.health.v1; the encoding guide of Protocol Buffers.
"""

from __future__ import annotations

from typing import Final

STATUSES: Final = ("UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN")
PREFIX_BYTES: Final = 5
"""Before each message: whether it is compressed, and its length."""
MAX_VARINT_BYTES: Final = 10

VARINT, LENGTH, START_GROUP, END_GROUP = 0, 2, 3, 4
"""Wire types: the low three bits of a field's key."""
FIXED_BYTES: Final = {1: 8, 5: 4}
"""The size of a value of the other wire types."""
STATUS_KEY: Final = 1 << 3 | VARINT
SERVICE_KEY: Final = 1 << 3 | LENGTH


def health_request(service: str) -> bytes:
    """A length-prefixed ``HealthCheckRequest``."""
    name = service.encode()[:8192]  # fits one frame, and its length a varint of two bytes
    high, low = divmod(len(name), 128)
    length = (low | 128, high) if high else (low,)
    message = bytes((SERVICE_KEY, *length)) + name if name else b""
    return b"\x00" + len(message).to_bytes(4) + message


def health_status(body: bytes) -> str | None:
    """The status in a response; ``None`` unless it is one uncompressed ``HealthCheckResponse``."""
    prefix, message = body[:PREFIX_BYTES], body[PREFIX_BYTES:]
    if prefix != len(message).to_bytes(PREFIX_BYTES):
        return None
    try:
        status = _status_field(message)
    except ValueError:
        return None
    return STATUSES[status] if status < len(STATUSES) else None


def _status_field(message: bytes) -> int:
    """The last status in ``message``, skipping unknown fields; raises ValueError if malformed."""
    status = position = depth = 0  # a message leaves out a status of zero
    while position < len(message):
        key, position = _varint(message, position)
        wire_type = key & 7
        if wire_type in {VARINT, LENGTH}:
            number, position = _varint(message, position)
            if wire_type == LENGTH:
                position += number
            elif key == STATUS_KEY and not depth:
                status = number
        elif wire_type in FIXED_BYTES:
            position += FIXED_BYTES[wire_type]
        elif wire_type == START_GROUP:
            depth += 1
        elif wire_type == END_GROUP and depth:
            depth -= 1
        else:
            raise ValueError("an invalid wire type")
    if depth or position > len(message):
        raise ValueError("a field is cut short")
    return status


def _varint(message: bytes, start: int) -> tuple[int, int]:
    """The number at ``start`` and the position after it; raises ValueError if it does not end."""
    number = 0
    for count, byte in enumerate(message[start : start + MAX_VARINT_BYTES]):
        number |= (byte & 127) << 7 * count
        if byte < 128:
            return number, start + count + 1
    raise ValueError("a number is cut short")
