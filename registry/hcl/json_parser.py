"""Parser for HCL's JSON syntax; returns the same structure as :mod:`.parser`.

As in Consul, it tolerates missing or extra commas and a truncated end. A repeated key accumulates.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

import msgspec

from lictor.registry.limits.input_limits import Limit
from lictor.runtime.text import json_hint

from .parser import MAX_DEPTH, Blocks, put, replaces
from .scanner import Budget, MalformedHCL, describe

_TOKEN: Final = re.compile(
    r"""\s*+(?:(?P<STRING>"(?:[^"\\]++|\\.)*+")
    | (?P<NUMBER>-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?)
    | (?P<BOOL>true|false) | (?P<NULL>null)
    | (?P<LBRACE>{) | (?P<RBRACE>}) | (?P<LBRACK>\[) | (?P<RBRACK>]) | (?P<COLON>:) | (?P<COMMA>,)
    | (?P<EOF>$))""",
    re.VERBOSE,
)

_TEXT: Final = r'\s*+"([^"\\\x00-\x1f\ud800-\udfff]*+)"\s*+'
_SIMPLE_MEMBER: Final = re.compile(
    rf"{_TEXT}:\s*+(\[\s*+)?\{{{_TEXT}:{_TEXT}(?:,{_TEXT}:{_TEXT})?\}}(?(2)\s*+\])(?:\s*+,)?"
)
"""``"label": {"a": "b", "c": "d"}`` with one or two pairs, perhaps in a list: an ACL rule."""


def parse_json(
    text: str,
    limit: Limit | None = None,
    *,
    repeated: Callable[[str], None] | None = None,
    skipped: Callable[[str], None] | None = None,
) -> dict[str, Any]:
    """Parses the object in ``text`` and ignores what follows it.

    ``repeated`` is called with a message for each key whose earlier value is lost, and ``skipped``
    if more keys follow the object.

    Raises:
        MalformedHCL: the syntax is invalid.
        TooLarge: it has more tokens than ``limit``; a simple member counts as one.
    """
    reader = _Reader(text, limit, repeated)
    reader.expect("LBRACE")
    found = reader.object(1)
    if skipped is not None and '"' in reader.rest():
        skipped(str(reader.error("the object ends here, but more keys follow")))
    return found


class _Reader:
    """A recursive descent parser. ``kind`` and ``token`` describe the current token."""

    def __init__(
        self, text: str, limit: Limit | None, repeated: Callable[[str], None] | None
    ) -> None:
        self._repeated = repeated
        self._budget = Budget(limit)
        self._text = text
        self._at = 0
        self.kind = ""
        self.token = ""

    def read(self) -> str:
        self._budget.spend()
        match = _TOKEN.match(self._text, self._at)
        if match is None:
            self._at += len(self._text[self._at :]) - len(self._text[self._at :].lstrip())
            raise self.error(f"unexpected character{json_hint(self._text, self._at)}")
        self.kind = match.lastgroup or ""
        self.token = match[self.kind]
        self._at = match.end()
        return self.kind

    def rest(self) -> str:
        return self._text[self._at :]

    def expect(self, kind: str) -> None:
        if self.read() != kind:
            raise self.error(f"expected {describe(kind)}, but found {describe(self.kind)}")

    def error(self, message: str) -> MalformedHCL:
        before = self._text[: self._at]
        line, column = before.count("\n") + 1, len(before) - before.rfind("\n")
        return MalformedHCL(f"line {line}, column {column}: {message}")

    def object(self, depth: int) -> dict[str, Any]:
        """The object whose opening brace was just read."""
        if depth > MAX_DEPTH:
            raise self.error(f"nested deeper than {MAX_DEPTH} levels")
        found: dict[str, Any] = {}
        while self._past_simple_members(found, depth) not in {"RBRACE", "EOF"}:
            if self.kind == "COMMA" and found:
                continue
            if self.kind != "STRING":
                raise self.error(
                    f"expected a key in double quotes, but found {describe(self.kind)}"
                )
            key = self.scalar()
            self.expect("COLON")
            self.read()
            self._put(found, key, self.value(depth))
        return found

    def _put(self, into: dict[str, Any], key: str, value: Any) -> None:
        if self._repeated is not None and replaces(value, into.get(key, value)):
            self._repeated(f'the key "{key}" is given twice')
        put(into, key, value)

    def _past_simple_members(self, into: dict[str, Any], depth: int) -> str:
        """Fast path: adds consecutive simple members, then reads the next token."""
        while depth + 2 <= MAX_DEPTH and (member := _SIMPLE_MEMBER.match(self._text, self._at)):
            self._budget.spend()
            label, _, key, value, other_key, other_value = member.groups()
            items = {key: value}
            if other_key is not None:
                self._put(items, other_key, other_value)
            self._put(into, label, Blocks([items]))
            self._at = member.end()
        return self.read()

    def value(self, depth: int) -> Any:
        """The value whose first token was just read. A list of objects becomes blocks."""
        match self.kind:
            case "LBRACE":
                return Blocks([self.object(depth + 1)])
            case "LBRACK":
                return self.list(depth + 1)
            case "STRING" | "NUMBER" | "BOOL" | "NULL":
                return self.scalar()
            case kind:
                raise self.error(f"expected a value, but found {describe(kind)}")

    def list(self, depth: int) -> Any:
        if depth > MAX_DEPTH:
            raise self.error(f"nested deeper than {MAX_DEPTH} levels")
        found: list[Any] = []
        while self.read() not in {"RBRACK", "EOF"}:
            if self.kind != "COMMA":
                found.append(self.value(depth))
        if all(isinstance(value, Blocks) for value in found):
            return Blocks([block for blocks in found for block in blocks])
        return found

    def scalar(self) -> Any:
        try:
            return msgspec.json.decode(self.token)
        except msgspec.DecodeError as error:
            raise self.error(
                "this string has an invalid escape or a control character, or this number is "
                "too large"
            ) from error
