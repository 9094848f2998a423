"""HCL formatter: aligns consecutive lines, and preserves names, values and comments.

Source: the observed output of Consul's ``acl translate-rules``.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from .parser import parse
from .scanner import Scanner, Token

INDENT: Final = "  "

MAX_ALIGNED: Final = 256
"""Maximum padding in columns, so that one long name cannot inflate every line."""

Rename: TypeAlias = Callable[[str, int], str]
"""Maps a name as written (with quotes) and its nesting depth to the name to print."""


@dataclass
class _Comment:
    """Comments on consecutive lines."""

    lines: list[str]
    first: int
    last: int


@dataclass
class _Item:
    """``keys = value``, or ``keys { ... }``."""

    keys: list[str]
    first: int
    is_assigned: bool = False
    value: _Value = ""
    last: int = 0
    lead: list[str] = field(default_factory=list)
    """Comments on the lines before it."""
    tail: str = ""
    """A comment on its last line."""

    @property
    def is_short(self) -> bool:
        """Whether it takes one line in both the input and the output."""
        return self.first == self.last and not (isinstance(self.value, _Object) and self.value.body)


@dataclass
class _Object:
    body: list[_Item | _Comment]


@dataclass
class _List:
    values: list[_Value | _Comment]
    is_long: bool


_Value: TypeAlias = "str | _Object | _List"


def formatted(text: str, *, rename: Rename = lambda name, _: name) -> str:
    """``text`` in canonical layout; a trailing comment is followed by an empty line.

    Raises:
        MalformedHCL: the syntax is invalid.
    """
    parse(text)  # reports syntax errors
    body = _Tree(text, rename).body(0)
    ends_in_comment = bool(body) and isinstance(body[-1], _Comment)
    return "\n".join([*_lines(body, is_inner=False), *([""] if ends_in_comment else [])])


class _Tree:
    """Builds the syntax tree of a well-formed text."""

    def __init__(self, text: str, rename: Rename) -> None:
        self._scanner = Scanner(text)
        self._tokens = self._scanner.everything()
        self._at = 0
        self._rename = rename

    @property
    def _next(self) -> Token:
        return self._tokens[self._at]

    def _take(self) -> Token:
        token = self._next
        self._at += token.kind != "EOF"
        return token

    def _line(self, token: Token, *, end: bool = False) -> int:
        return self._scanner.line(token.at + (len(token.text) - 1 if end and token.text else 0))

    def _comment(self) -> _Comment:
        """Reads comments up to an empty line or another token."""
        token = self._take()
        found = _Comment([token.text.rstrip()], self._line(token), self._line(token, end=True))
        while self._next.kind == "COMMENT" and self._line(self._next) == found.last + 1:
            token = self._take()
            found.lines.append(token.text.rstrip())
            found.last = self._line(token, end=True)
        return found

    def body(self, depth: int) -> list[_Item | _Comment]:
        """Reads items and comments up to the end of the text, or a closing brace (not consumed)."""
        found: list[_Item | _Comment] = []
        while self._next.kind not in {"RBRACE", "EOF"}:
            if self._next.kind == "COMMA":
                self._take()
            elif self._next.kind == "COMMENT":
                self._attach_comment(found, self._comment())
            elif (item := self._item(found, depth)).value != "":  # the text may end after the "="
                found.append(item)
        return found

    @staticmethod
    def _attach_comment(found: list[_Item | _Comment], comment: _Comment) -> None:
        """Attaches a comment to the item on the same line; its other lines stand alone."""
        before = found[-1] if found else None
        if isinstance(before, _Item) and before.last == comment.first and not before.tail:
            before.tail = comment.lines.pop(0)
            comment.first += 1
        if comment.lines:
            found.append(comment)

    def _item(self, found: list[_Item | _Comment], depth: int) -> _Item:
        item = _Item([], self._line(self._next))
        before = found[-1] if found else None
        if isinstance(before, _Comment) and before.last + 1 == item.first:
            item.lead = before.lines
            found.pop()
        inner: list[_Item | _Comment] = []
        while (token := self._take()).kind not in {"ASSIGN", "LBRACE"}:
            if token.kind == "COMMENT":
                inner.append(_Comment([token.text.rstrip()], 0, 0))
            else:
                item.keys.append(token.text if item.keys else self._rename(token.text, depth))
        item.is_assigned = token.kind == "ASSIGN"
        while item.is_assigned and self._next.kind == "COMMENT":
            item.lead.append(self._take().text.rstrip())
        item.value, item.last = self._value(self._take() if item.is_assigned else token, depth)
        if isinstance(item.value, _Object):
            item.value.body[:0] = inner
        return item

    def _value(self, token: Token, depth: int) -> tuple[_Value, int]:
        """The value that begins with ``token``, and its last line."""
        if token.kind == "LBRACE":
            value: _Value = _Object(self.body(depth + 1))
            return value, self._line(self._take())
        if token.kind != "LBRACK":
            return token.text, self._line(token, end=True)
        values: list[_Value | _Comment] = []
        while self._next.kind != "RBRACK":
            if self._next.kind == "COMMENT":
                values.append(self._comment())
            elif (inner := self._take()).kind != "COMMA":
                values.append(self._value(inner, depth + 1)[0])
        last = self._line(self._take())
        is_long = last > self._line(token) or any(not isinstance(each, str) for each in values)
        return _List(values, is_long), last


def _lines(body: list[_Item | _Comment], *, is_inner: bool) -> list[str]:
    """The lines of ``body``, with an empty line between unrelated items."""
    found: list[str] = []
    start = 0
    while start < len(body):
        end = _end_of_run(body, start) if is_inner else start + 1
        run, start = body[start:end], end
        if found:
            found.append("")
        if isinstance(run[0], _Comment):
            found += run[0].lines
        else:
            found += _aligned([item for item in run if isinstance(item, _Item)])
    return found


def _end_of_run(body: list[_Item | _Comment], start: int) -> int:
    """The end of the run of items that are aligned with the one at ``start``."""
    for end in range(start + 1, len(body)):
        one, other = body[end - 1], body[end]
        if not isinstance(one, _Item) or not isinstance(other, _Item) or other.lead:
            return end
        if not one.is_short or not other.is_short or other.first != one.last + 1:
            return end
    return len(body)


def _aligned(items: list[_Item]) -> list[str]:
    names = [" ".join(item.keys) for item in items]
    if len(items) == 1:
        equals = " = " if items[0].is_assigned else " "
        first, *more = _value_lines(items[0].value)
        lines = [f"{names[0]}{equals}{first}", *more]
        lines[-1] += f" {items[0].tail}" if items[0].tail else ""
        return [*items[0].lead, *lines]
    width = min(max(map(len, names)), MAX_ALIGNED)
    written = [
        f"{name:{width}} = {_value_lines(item.value)[0]}"
        for name, item in zip(names, items, strict=True)
    ]
    width = min(max(map(len, written)), MAX_ALIGNED)
    return [
        *items[0].lead,
        *(
            f"{line:{width}} {item.tail}" if item.tail else line
            for line, item in zip(written, items, strict=True)
        ),
    ]


def _value_lines(value: _Value) -> list[str]:
    if isinstance(value, str):
        return value.split("\n")
    if isinstance(value, _Object):
        if not value.body:
            return ["{}"]
        return ["{", *_indented(_lines(value.body, is_inner=True)), "}"]
    if not value.is_long:
        return [f"[{', '.join(each for each in value.values if isinstance(each, str))}]"]
    lines: list[str] = []
    for each in value.values:
        if isinstance(each, _Comment):
            lines += each.lines
        else:
            *inner, last = _value_lines(each)
            lines += [*inner, f"{last},"]
    return ["[", *_indented(lines), "]"]


def _indented(lines: list[str]) -> list[str]:
    """Indents ``lines`` by one level, except inside heredocs."""
    found: list[str] = []
    anchor = ""
    for line in lines:
        found.append(line if anchor or not line else INDENT + line)
        if anchor:
            anchor = "" if line.strip() == anchor else anchor
        elif "= <<" in line:
            anchor = line.rpartition("<<")[2].removeprefix("-").strip()
    return found
