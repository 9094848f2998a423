"""HCL tokenizer. It continues after an error, and keeps the first one."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator
from functools import cached_property
from typing import Final

import msgspec

from lictor.registry.errors import RegistryError
from lictor.registry.limits.input_limits import Limit
from lictor.runtime.text import hint


class MalformedHCL(RegistryError):
    """An HCL syntax error, with line and column."""


class Token(msgspec.Struct, frozen=True, gc=False):
    """One token. ``text`` is as written, ``at`` its offset."""

    kind: str
    text: str
    at: int


LITERALS: Final = frozenset({"BOOL", "NUMBER", "FLOAT", "STRING", "HEREDOC"})

_PUNCTUATION: Final = {
    "[": "LBRACK",
    "]": "RBRACK",
    "{": "LBRACE",
    "}": "RBRACE",
    ",": "COMMA",
    "=": "ASSIGN",
    "+": "ADD",
    "-": "SUB",
    ".": "PERIOD",
}
_KINDS: Final = _PUNCTUATION | {"true": "BOOL", "false": "BOOL"}
_BLANK: Final = re.compile(r"[ \t\r\n]+")
_PLAIN: Final = re.compile(
    r"""[ \t\r\n]*+(?:(?P<IDENT>[^\W\d][\w\-.]*)|(?P<STRING>"[^"\\$\n]*")|(?P<MARK>[][{},=])"""
    r"|(?P<NUMBER>[0-9]++(?![.eExX]))"
    r"|(?P<HEREDOC><<-?(?P<anchor>\w++)\r?\n(?s:.*?)^[^\S\n]*+(?P=anchor)\r*+$))",
    re.MULTILINE,
)
"""Whole heredocs, and a fast path for the most common other tokens."""
_NUMBER: Final = re.compile(
    r"-?(?:(?P<hex>0[xX][0-9a-fA-F]+)"
    r"|(?P<float>[0-9]+\.[0-9]*(?:[eE][+-]?[0-9]+)?|\.[0-9]+(?:[eE][+-]?[0-9]+)?|[0-9]+[eE][+-]?[0-9]+)"
    r"|(?P<int>[0-9]+))"
)
_HEREDOC: Final = re.compile(r"<<-?(?P<anchor>\w+)\r?\n")
_SPACED_HEREDOC: Final = re.compile(r"<<-?\w++(?=[^\S\n]++\n)")
_ESCAPE: Final = re.compile(
    r"[abfnrtv\\\"]|[0-7]{3}|x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}"
)
_ESCAPE_SEQUENCE: Final = re.compile(rf"\\({_ESCAPE.pattern})")
_ORDINARY: Final = re.compile(r'[^"\\${}\n]*+')
"""Characters that mean nothing special in a string."""

_GAP: Final = r"(?:[ \t\r\n]++|(?:\#|//)[^\n]*+)*+"
_WORD: Final = rf"{_GAP}(?!true|false)([a-z_]++)"
_TEXT: Final = rf'{_GAP}"([^"\\$\n]*+)"'
_PAIR: Final = rf"{_WORD}{_GAP}={_TEXT}{_GAP},?"
_SIMPLE_BLOCK: Final = re.compile(
    rf"{_WORD}{_TEXT}{_GAP}\{{{_PAIR}(?:{_PAIR})?{_GAP}\}}(?:{_GAP},)?"
)
"""``kind "label" { a = "b" c = "d" }`` with one or two pairs: almost every ACL rule."""


_DESCRIPTIONS: Final = {kind: f'"{mark}"' for mark, kind in _PUNCTUATION.items()} | {
    "COLON": '":"',
    "IDENT": "an unquoted word",
    "STRING": "a string",
    "HEREDOC": "a heredoc",
    "NUMBER": "a number",
    "FLOAT": "a number",
    "BOOL": "a boolean",
    "NULL": "null",
    "ILLEGAL": "an unexpected character",
    "EOF": "the end of the text",
}


def describe(kind: str) -> str:
    """A kind of token, for an error. The token's text is never shown: it may be a secret."""
    return _DESCRIPTIONS[kind]


class Budget:
    """Counts the tokens of one text against ``limit``, if there is one."""

    def __init__(self, limit: Limit | None) -> None:
        self._limit = limit
        self._spent = 0

    def spend(self) -> None:
        """Counts one token; raises ``TooLarge`` above the limit."""
        self._spent += 1
        if self._limit is not None:
            self._limit.check(self._spent)


class Scanner:
    """The tokenizer of one text."""

    def __init__(self, text: str, limit: Limit | None = None) -> None:
        self._text = text
        self._at = 0
        self._budget = Budget(limit)
        self.error: MalformedHCL | None = None
        """The first error met, if any."""

    @cached_property
    def _lines(self) -> list[int]:
        return [0, *(match.end() for match in re.finditer("\n", self._text))]

    def simple_blocks(self, ahead: Token | None) -> Iterator[tuple[str, str, dict[str, str]]]:
        """Fast path: reads consecutive simple blocks as their kinds, labels and items.

        ``ahead`` is a scanned but unconsumed token, and is part of the first block, if any.
        """
        at = self._at if ahead is None else ahead.at
        while block := _SIMPLE_BLOCK.match(self._text, at):
            kind, label, key, value, other_key, other_value = block.groups()
            if key == other_key:
                break  # the parser reports it
            self._budget.spend()
            items = {key: value, other_key: other_value} if other_key else {key: value}
            at = self._at = block.end()
            yield kind, label, items

    def position(self, at: int) -> str:
        """The line and column of the offset ``at``, both counted from one."""
        line = bisect_right(self._lines, at)
        return f"line {line}, column {at - self._lines[line - 1] + 1}"

    def line(self, at: int) -> int:
        """The line of the offset ``at``, counted from one."""
        return bisect_right(self._lines, at)

    def scan(self) -> Token:
        """The next token that is not a comment; at the end, always ``EOF``."""
        while (token := self._advance()).kind == "COMMENT":
            pass
        return token

    def _advance(self) -> Token:
        self._budget.spend()
        if (plain := _PLAIN.match(self._text, self._at)) is None:
            token = self._scan()
            self._at = token.at + len(token.text)
            return token
        kind = plain.lastgroup or ""
        text, self._at = plain[kind], plain.end()
        return Token(_KINDS.get(text, kind), text, self._at - len(text))

    def _fail(self, at: int, message: str) -> None:
        self.error = self.error or MalformedHCL(f"{self.position(at)}: {message}")

    def _scan(self) -> Token:
        text = self._text
        if blank := _BLANK.match(text, self._at):
            self._at = blank.end()
        at = self._at
        if at >= len(text):
            return Token("EOF", "", at)
        if match := _NUMBER.match(text, at):
            return Token("FLOAT" if match["float"] else "NUMBER", match[0], at)
        match text[at]:
            case '"':
                return Token("STRING", self._string(at), at)
            case "#" | "/":
                return Token("COMMENT", self._comment(at), at)
            case "<":
                return Token("HEREDOC", self._malformed_heredoc(at), at)
            case char if char in _PUNCTUATION:
                return Token(_PUNCTUATION[char], char, at)
            case ":":
                self._fail(at, 'HCL assigns with "=", not ":"; YAML is not accepted here')
                return Token("ILLEGAL", ":", at)
            case char:
                self._fail(at, f"unexpected character{hint(char) or f' {char!r}'}")
                return Token("ILLEGAL", char, at)

    def _comment(self, at: int) -> str:
        text = self._text
        if text.startswith("/*", at):
            end = text.find("*/", at + 2)
            if end < 0:
                self._fail(at, "this comment has no closing */")
                return text[at:]
            return text[at : end + 2]
        if text[at] == "/" and not text.startswith("//", at):
            self._fail(at + 1, "a comment starts with #, // or /*; a path needs double quotes")
        end = text.find("\n", at)
        return text[at:] if end < 0 else text[at:end]

    def _string(self, start: int) -> str:
        """A quoted string. Inside ``${...}`` quotes and newlines do not end it."""
        text, at, braces = self._text, start + 1, 0
        while (at := _past_ordinary(text, at)) < len(text):
            self._budget.spend()
            char = text[at]
            at += 1
            if char == "\n" and not braces:
                break
            if char == '"' and not braces:
                return text[start:at]
            if char == "\\":
                at = self._escape(at)
            elif not braces and char == "$" and text.startswith("{", at):
                braces, at = 1, at + 1
            elif braces:
                braces += (char == "{") - (char == "}")
        self._fail(at - (text[at - 1] == "\n"), "the string has no closing quote")
        return text[start:at]

    def _escape(self, at: int) -> int:
        """Skips an escape sequence and returns the offset after it."""
        if match := _ESCAPE.match(self._text, at):
            return match.end()
        self._fail(at, "unknown escape; write two backslashes for one")
        return at

    def _malformed_heredoc(self, at: int) -> str:
        text = self._text
        opening = _HEREDOC.match(text, at)
        if opening is None:
            if spaced := _SPACED_HEREDOC.match(text, at):
                self._fail(spaced.end(), "remove the white space after the heredoc's <<NAME")
            else:
                self._fail(at + 1, "a heredoc starts with <<NAME at the end of a line")
            return text[at]
        self._fail(at, f"this heredoc has no closing line {opening['anchor']}")
        return text[at:]


def _past_ordinary(text: str, at: int) -> int:
    run = _ORDINARY.match(text, at)
    assert run is not None
    return run.end()


_SIMPLE: Final = {
    "a": "\a",
    "b": "\b",
    "f": "\f",
    "n": "\n",
    "r": "\r",
    "t": "\t",
    "v": "\v",
    "\\": "\\",
    '"': '"',
}


def string_value(text: str) -> str:
    """Unquotes ``text``. ``${...}`` is preserved."""
    if "\\" not in text:
        return text[1:-1]
    if "${" not in text:
        return _ESCAPE_SEQUENCE.sub(lambda match: _unescape(match[1]), text[1:-1])
    parts: list[str] = []
    at, end, braces = 1, len(text) - 1, 0
    while at < end:
        if (past := min(_past_ordinary(text, at), end)) > at:
            parts.append(text[at:past])
            at = past
            continue
        char = text[at]
        if char == "$" and not braces and text.startswith("{", at + 1):
            braces, at = 1, at + 2
            parts.append("${")
            continue
        if braces:
            braces += (char == "{") - (char == "}")
        elif char == "\\" and (match := _ESCAPE.match(text, at + 1)):
            parts.append(_unescape(match[0]))
            at = match.end()
            continue
        parts.append(char)
        at += 1
    return "".join(parts)


def _unescape(escape: str) -> str:
    if escape in _SIMPLE:
        return _SIMPLE[escape]
    point = int(escape[1:], 16) if escape[0] in "xuU" else int(escape, 8)
    return (
        chr(point)
        if point <= 0x10FFFF and not 0xD800 <= point <= 0xDFFF
        else "\N{REPLACEMENT CHARACTER}"
    )


def heredoc_value(text: str) -> str:
    """The lines of the here-document ``text``, without the indent of its closing anchor."""
    _, *lines, closing = text.split("\n")
    if text.startswith("<<-"):
        indent = closing[: len(closing) - len(closing.lstrip())]
        if all(line.startswith(indent) for line in lines):
            lines = [line[len(indent) :] for line in lines]
    return "\n".join([*lines, ""])


def number_value(token: Token) -> int | float:
    """The value of a ``NUMBER`` or ``FLOAT``; a leading zero means octal."""
    if token.kind == "FLOAT":
        return float(token.text)
    if token.text[0] not in "-0":
        return int(token.text)
    sign, digits = (-1, token.text[1:]) if token.text.startswith("-") else (1, token.text)
    if digits[:2] in {"0x", "0X"}:
        return sign * int(digits, 16)
    if digits.startswith("0") and all(digit in "01234567" for digit in digits):
        return sign * int(digits, 8)
    return sign * int(digits)
