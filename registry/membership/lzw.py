"""LZW as memberlist compresses: codes of 9 to 12 bits, the least significant bit first.

Literals are bytes. A stream begins with a clear code. The table is cleared again when it holds
4095 codes.

Source: Welch 1984; the variant is that of GIF 89a, appendix F, with 8-bit literals.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Final

from .errors import MalformedMessage

CLEAR: Final = 256
END: Final = 257
FIRST_WIDTH: Final = 9
LAST_WIDTH: Final = 12
LAST_CODE: Final = (1 << LAST_WIDTH) - 1
CODES_PER_CHUNK: Final = 2048

_LITERALS: Final = tuple(bytes((byte,)) for byte in range(256))


def compress(content: bytes) -> bytes:
    """Compress ``content``; incompressible input grows."""
    output = bytearray()
    bits, held = CLEAR, FIRST_WIDTH
    width, top = FIRST_WIDTH, END
    table: dict[int, int] = {}
    code = -1
    for byte in content:
        if code < 0:
            code = byte
            continue
        key = code << 8 | byte
        longer = table.get(key)
        if longer is not None:
            code = longer
            continue
        bits |= code << held
        held += width
        code = byte
        top += 1
        if top == 1 << width:
            width += 1
        if top == LAST_CODE:
            bits |= CLEAR << held
            held += width
            width, top = FIRST_WIDTH, END
            table.clear()
        else:
            table[key] = top
        whole = held >> 3
        output += (bits & ((1 << (whole << 3)) - 1)).to_bytes(whole, "little")
        bits >>= whole << 3
        held &= 7
    if code >= 0:
        bits |= code << held
        held += width
        top += 1
        if top == 1 << width:
            width += 1
        if top == LAST_CODE:
            bits |= CLEAR << held
            held += width
            width = FIRST_WIDTH
    bits |= END << held
    held += width
    output += bits.to_bytes((held + 7) >> 3, "little")
    return bytes(output)


def decompress(content: bytes, *, limit: int) -> bytes:
    """Decompress ``content``.

    Raises:
        MalformedMessage: an invalid code, no end code, or more than ``limit`` bytes of output.
    """
    return b"".join(decompress_chunks(content, limit=limit))


def decompress_chunks(content: bytes, *, limit: int) -> Iterator[bytes]:
    """:func:`decompress` in chunks, each of at most :data:`CODES_PER_CHUNK` codes."""
    size = 0
    table: list[bytes] = [*_LITERALS, b"", b""]
    last: bytes | None = None
    width = FIRST_WIDTH
    bits = held = position = 0
    length = len(content)
    chunks: list[bytes] = []
    for count in itertools.count(1):
        if not count % CODES_PER_CHUNK:
            yield b"".join(chunks)
            chunks.clear()
        while held < width:
            if position == length:
                raise MalformedMessage("wrong compression", "no end code")
            bits |= content[position] << held
            position += 1
            held += 8
        code = bits & ((1 << width) - 1)
        bits >>= width
        held -= width
        if code == CLEAR:
            del table[END + 1 :]
            last, width = None, FIRST_WIDTH
            continue
        if code == END:
            break
        chunk = table[code] if code < len(table) else _next_entry(code, table, last)
        size += len(chunk)
        if size > limit:
            raise MalformedMessage("oversized", f"more than {limit} bytes when decompressed")
        chunks.append(chunk)
        if last is not None and len(table) <= LAST_CODE:
            table.append(last + chunk[:1])
        last = chunk
        if len(table) == 1 << width and width < LAST_WIDTH:
            width += 1
    yield b"".join(chunks)


def _next_entry(code: int, table: list[bytes], last: bytes | None) -> bytes:
    """The value of ``code`` when it is the next entry to be added to ``table``."""
    if code != len(table) or last is None:
        raise MalformedMessage("wrong compression", "invalid code")
    return last + last[:1]
