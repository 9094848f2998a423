"""Parser of filter expressions, with error positions.

The grammar is a PEG. Each rule is a method that takes an offset and returns its result and end
offset, or ``None``. The general error lists what was expected at the farthest offset reached. A
specific error (a missing parenthesis) replaces it, and stands even if another choice matches.

No rule is tried twice below a nesting, so time is linear in the text.

Source: the expressions accepted by Consul 1.8.7.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, TypeAlias

from lictor.registry.compat.strconv import quoted, string_value
from lictor.registry.limits import input_limits

from .expressions import And, Expression, Match, Not, Operator, Or

MAX_SIZE_BYTES: Final = input_limits.FILTER.maximum
"""The longest expression. A Lictor limit; Consul was seen to accept 100 kB."""

MAX_DEPTH: Final = input_limits.FILTER_DEPTH.maximum
"""The deepest nesting of parentheses and ``not``. A Lictor limit.

Consul's time was seen to grow about fourfold with the fourth and the fifth parenthesis.
"""

type Read[T] = tuple[T, int] | None
"""A rule's result and end offset; ``None`` if it does not match."""

_BLANK: Final = re.compile(r"[ \t\r\n]*")
_IDENTIFIER: Final = re.compile(r"[a-zA-Z][a-zA-Z0-9_]*")
_DIGITS: Final = re.compile(r"[0-9]*")
_STRING: Final = re.compile(r'`[^`]*`|"[^"]*"')

_SPACE: Final = "a space"
"""Allowed almost anywhere, so an error names it only if nothing else can follow."""

Words: TypeAlias = tuple[str, ...]

_SYMBOLS: Final = (("==", False), ("!=", True))
_WITH_VALUE: Final[tuple[tuple[Words, Operator, bool], ...]] = (
    (("contains",), Operator.IN, False),
    (("not", "contains"), Operator.IN, True),
    (("matches",), Operator.MATCHES, False),
    (("not", "matches"), Operator.MATCHES, True),
)
_EMPTY: Final[tuple[tuple[Words, bool], ...]] = (
    (("is", "empty"), False),
    (("is", "not", "empty"), True),
)
_IN: Final[tuple[tuple[Words, bool], ...]] = ((("in",), False), (("not", "in"), True))


class Malformed(Exception):
    """The expression has a syntax error."""


def parse(text: str) -> Expression:
    """Parse a filter expression.

    Raises:
        Malformed: with one line per error.
    """
    try:
        size = len(text.encode())
    except UnicodeEncodeError as error:
        raise Malformed(f"{position(text, error.start)}: this is not UTF-8") from None
    if size > MAX_SIZE_BYTES:
        raise Malformed(f"the expression is longer than {MAX_SIZE_BYTES} bytes")
    try:
        return _Parser(text, explains=False).parse()
    except _NoMatch:
        return _Parser(text, explains=True).parse()


def position(text: str, at: int) -> str:
    """The line and the column of the offset ``at``, both counted from one."""
    line = text.count("\n", 0, at) + 1
    column = at - text.rfind("\n", 0, at)
    return f"line {line}, column {column}"


class _NoMatch(Exception):
    """The text does not parse, and what was expected was not recorded."""


class _Parser:
    def __init__(self, text: str, *, explains: bool) -> None:
        """Recording what was expected takes most of the time, and only an error needs it."""
        self._text = text
        self._explains = explains
        self._farthest = 0 if explains else len(text) + 1
        self._expected: set[str] = set()
        self._errors: dict[str, None] = {}
        self._depth = 0

    def parse(self) -> Expression:
        text = self._text
        read = self._or(self._blank(0))
        if read is not None:
            end = self._blank(read[1])
            if end == len(text) and not self._errors:
                return read[0]
            self._miss(end, "the end")
        if self._errors:
            raise Malformed("; ".join(self._errors))
        if not self._explains:
            raise _NoMatch
        *others, last = sorted(self._expected - {_SPACE}) or [_SPACE]
        expected = f"{', '.join(others)} or {last}" if others else last
        raise Malformed(f"{position(text, self._farthest)}: expected {expected}")

    def _miss(self, at: int, expected: str) -> None:
        if at > self._farthest:
            self._farthest = at
            self._expected = set()
        if at == self._farthest:
            self._expected.add(expected)

    def _report(self, at: int, sentence: str) -> None:
        self._errors[f"{position(self._text, at)}: {sentence}"] = None

    # Terminals.

    def _literal(self, at: int, literal: str) -> int | None:
        if self._text.startswith(literal, at):
            return at + len(literal)
        if self._explains:
            self._miss(at, quoted(literal))
        return None

    def _blank(self, at: int) -> int:
        """The end of the blanks at ``at``, if any."""
        match = _BLANK.match(self._text, at)
        assert match is not None
        if self._explains:
            self._miss(match.end(), _SPACE)
        return match.end()

    def _blanks(self, at: int) -> int | None:
        """The end of one or more blanks."""
        end = self._blank(at)
        return end if end > at else None

    def _words(self, at: int, words: Words) -> int | None:
        """The end of ``words``, each after blanks."""
        for word in words:
            start = self._blanks(at)
            end = None if start is None else self._literal(start, word)
            if end is None:
                return None
            at = end
        return at

    def _spaced_words(self, at: int, words: Words) -> int | None:
        """The end of the blanks after ``words``, which must be there."""
        end = self._words(at, words)
        return None if end is None else self._blanks(end)

    # Expressions.

    def _or(self, at: int) -> Read[Expression]:
        return self._chain(at, "or", Or, self._and)

    def _and(self, at: int) -> Read[Expression]:
        return self._chain(at, "and", And, self._not)

    def _chain(
        self,
        at: int,
        word: str,
        join: Callable[[tuple[Expression, ...]], Expression],
        operand: Callable[[int], Read[Expression]],
    ) -> Read[Expression]:
        read = operand(at)
        if read is None:
            return None
        first, end = read
        terms = [first]
        while (start := self._spaced_words(end, (word,))) is not None:
            read = operand(start)
            if read is None:
                break
            terms.append(read[0])
            end = read[1]
        return (join(tuple(terms)) if len(terms) > 1 else first), end

    def _not(self, at: int) -> Read[Expression]:
        end = self._literal(at, "not")
        start = None if end is None else self._blanks(end)
        if start is not None and (read := self._nested(start, self._not)) is not None:
            return Not(read[0]), read[1]
        return self._group(at) or self._match(at)

    def _group(self, at: int) -> Read[Expression]:
        if (start := self._literal(at, "(")) is None:
            return None
        read = self._nested(self._blank(start), self._or)
        if read is None:
            return None
        end = self._blank(read[1])
        if not self._text.startswith(")", end):
            self._report(end, "a closing parenthesis is missing")
            return None
        return read[0], end + 1

    def _nested(self, at: int, rule: Callable[[int], Read[Expression]]) -> Read[Expression]:
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise Malformed(f"the expression nests deeper than {MAX_DEPTH} levels")
        read = rule(at)
        self._depth -= 1
        return read

    def _match(self, at: int) -> Read[Expression]:
        selector = self._selector(at)
        if selector is None:
            value = self._number(at) or self._string(at)
        else:
            if (read := self._selector_first(*selector)) is not None:
                return read
            value = ".".join(selector[0]), selector[1]
        return None if value is None else self._value_first(*value)

    def _selector_first(self, selector: tuple[str, ...], at: int) -> Read[Expression]:
        for symbol, negated in _SYMBOLS:
            if (end := self._literal(self._blank(at), symbol)) is None:
                continue
            if (value := self._value(self._blank(end))) is not None:
                return Match(selector, Operator.EQUAL, negated, value[0]), value[1]
        for words, operator, negated in _WITH_VALUE:
            if (start := self._spaced_words(at, words)) is None:
                continue
            if (value := self._value(start)) is not None:
                return Match(selector, operator, negated, value[0]), value[1]
        for words, negated in _EMPTY:
            if (end := self._words(at, words)) is not None:
                return Match(selector, Operator.EMPTY, negated), end
        return None

    def _value_first(self, value: str, at: int) -> Read[Expression]:
        for words, negated in _IN:
            if (start := self._spaced_words(at, words)) is None:
                continue
            if (selector := self._selector(start)) is not None:
                return Match(selector[0], Operator.IN, negated, value), selector[1]
            self._report(start, 'a selector must follow "in"')
        return None

    # Selectors and values.

    def _selector(self, at: int) -> Read[tuple[str, ...]]:
        read = self._identifier(at)
        parts: list[str] = []
        while read is not None:
            parts.append(read[0])
            at = read[1]
            dot = self._literal(at, ".")
            read = self._index(at) if dot is None else self._identifier(dot)
        return (tuple(parts), at) if parts else None

    def _identifier(self, at: int) -> Read[str]:
        match = _IDENTIFIER.match(self._text, at)
        if match is None:
            self._miss(at, "a name")
            return None
        return match[0], match.end()

    def _index(self, at: int) -> Read[str]:
        if (start := self._literal(at, "[")) is None:
            return None
        start = self._blank(start)
        read = self._string(start)
        if read is None:
            self._report(start, "a key in brackets needs quotes")
            return None
        end = self._blank(read[1])
        if not self._text.startswith("]", end):
            self._report(end, "a closing bracket is missing")
            return None
        return read[0], end + 1

    def _value(self, at: int) -> Read[str]:
        selector = self._selector(at)
        if selector is not None:
            return ".".join(selector[0]), selector[1]
        return self._number(at) or self._string(at)

    def _number(self, at: int) -> Read[str]:
        start = self._literal(at, "-") or at
        if self._text.startswith("0", start):
            end = start + 1
        elif self._text[start : start + 1] in set("123456789"):
            end = self._digits(start)
        else:
            self._miss(start, "a number")
            return None
        dot = self._literal(end, ".")
        if dot is not None and (fraction := self._digits(dot)) > dot:
            end = fraction
        if self._blanks(end) is None and end < len(self._text):
            self._miss(end, "the end")
            if self._text[end] != ")":
                self._report(end, "the number is malformed; put other values in quotes")
                return None
        return self._text[at:end], end

    def _digits(self, at: int) -> int:
        match = _DIGITS.match(self._text, at)
        assert match is not None
        self._miss(match.end(), "a digit")
        return match.end()

    def _string(self, at: int) -> Read[str]:
        match = _STRING.match(self._text, at)
        if match is not None:
            value = string_value(match[0])
            if value is None:
                self._report(at, "the string has an invalid escape or a line break")
            return value or "", match.end()
        if self._text[at : at + 1] in {"`", '"'}:
            self._report(len(self._text), "a closing quote is missing")
        else:
            self._miss(at, "a quoted string")
        return None
