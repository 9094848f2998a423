"""Decodes text as editors save it and shells pipe it, for every command and for the agent."""

from __future__ import annotations

import json
import re
import unicodedata
from typing import Final

_CURLY_QUOTES: Final = "\u2018\u2019\u201a\u201c\u201d\u201e\u00ab\u00bb"
_LONE_CR: Final = re.compile(r"\r(?!\n)")
"""A line end that our parsers would not see: a comment would swallow the lines after it."""


class NotText(ValueError):
    """The bytes are not valid in their encoding. The message names the line."""


def encoding_of(start: bytes) -> str:
    """The codec for the text that begins with ``start``: a form of UTF-8, UTF-16 or UTF-32.

    A legacy encoding such as Windows-1252 cannot be told from its relatives, and is not guessed.
    """
    return json.detect_encoding(start)


def decode_verbatim(content: bytes, errors: str = "strict") -> str:
    """The characters of ``content``, without a byte order mark. ``errors`` is as for a codec.

    Raises:
        NotText: a byte is not valid in the encoding.
    """
    try:
        return content.decode(encoding_of(content), errors)
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1
        raise NotText(
            f"line {line} is not valid {error.encoding.upper()} "
            f"(byte 0x{error.object[error.start]:02X}); save the file as UTF-8"
        ) from error


def decode_text(content: bytes) -> str:
    """``content`` for a parser: every line ends with a line feed. Raises NotText."""
    return _LONE_CR.sub("\n", decode_verbatim(content))


def json_hint(text: str, at: int) -> str:
    """:func:`hint` for a JSON syntax error at the offset ``at`` of ``text``."""
    if text.startswith(("#", "//", "/*"), at):
        return ": JSON has no comments"
    if text.startswith(("}", "]"), at) and text[:at].rstrip().endswith(","):
        return ": JSON allows no comma before a closing bracket"
    return hint(text[at : at + 1])


def hint(char: str) -> str:
    """What to append to a syntax error at ``char``, if it has a usual cause; otherwise empty."""
    if char == "`":
        return ": a backtick; if this is a Markdown code fence, remove its two lines"
    if char == "'":
        return ": a single quote; use double quotes"
    if not char or char.isascii():
        return ""
    code = f"U+{ord(char):04X}"
    if char in _CURLY_QUOTES:
        return f': a curly quote {char} ({code}); use a straight one (")'
    return f": {code} {unicodedata.name(char, '')}".rstrip()
