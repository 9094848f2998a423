"""Go-style flag parsing on top of click's parameters.

``-name value``, ``-name=value`` and ``--name`` are equivalent; a boolean takes a value only after
``=``; parsing stops at the first non-flag argument or at ``--``. The last occurrence wins, unless
the flag is repeatable.
"""

from __future__ import annotations

import keyword
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, Generic, TypeVar

import click

from lictor.process.errors import BadFlag, UnknownFlag
from lictor.registry.compat import durations
from lictor.runtime.os_text import parse_bool

F = TypeVar("F", bound=Callable[..., Any])
T = TypeVar("T")

_DIGITS = re.compile(
    r"[+-]?(0[xX](_?[0-9a-fA-F])+|0[oO]?(_?[0-7])*|0[bB](_?[01])+|[1-9](_?[0-9])*)"
)


def parse_uint(text: str) -> int:
    """Parse a decimal unsigned 64-bit integer. Raises ValueError."""
    if not text.isascii() or not text.isdecimal():
        raise ValueError("expected a whole number, 0 or more")
    if int(text[:21]) >= 2**64:
        raise ValueError(f"expected at most {2**64 - 1}")
    return int(text)


def parse_duration(text: str) -> float:
    """Parse a Go duration such as ``1h15m30.5s`` into seconds. Raises ValueError."""
    try:
        return durations.parse(text)
    except durations.InvalidDuration as error:
        raise ValueError("expected a duration such as 90s or 1h30m") from error


def _parse_integer(text: str) -> int:
    if not _DIGITS.fullmatch(text):
        raise ValueError("expected a whole number")
    sign, digits = (-1, text[1:]) if text.startswith("-") else (1, text.removeprefix("+"))
    if re.fullmatch(r"0[0-7_]+", digits):
        return sign * int(digits, 8)
    return sign * int(digits, 0)


class Kind(Generic[T]):
    """The type of a flag's value. ``name`` is its placeholder in the help."""

    def __init__(self, name: str, read: Callable[[str], T]) -> None:
        self.name = name
        self.read = read
        """The parser; raises ValueError with the reason."""


def text_named(name: str) -> Kind[str]:
    """A string type that the help shows as ``name``."""
    return Kind(name, str)


def _between(low: int, high: int) -> Callable[[str], int]:
    def read(text: str) -> int:
        number = _parse_integer(text)
        if not low <= number <= high or (low == 0 and text.startswith("-")):
            raise ValueError(f"expected a number from {low} to {high}")
        return number

    return read


def _split_pair(text: str) -> tuple[str, str]:
    key, equals, rest = text.partition("=")
    if not equals:
        raise ValueError("expected KEY=VALUE")
    return key, rest


TEXT: Final = text_named("string")
VALUE: Final = text_named("value")
BOOL: Final = Kind("", parse_bool)
INT: Final = Kind("int", _between(-(2**63), 2**63 - 1))
UINT: Final = Kind("uint", _between(0, 2**64 - 1))
DURATION: Final = Kind("duration", parse_duration)
DECIMAL: Final = Kind("uint", parse_uint)
"""Like :data:`UINT`, but a leading zero does not make it octal."""
PAIR: Final = Kind("value", _split_pair)
"""``key=value``, as a tuple of two."""


class Flag(click.Option):
    """A command's flag. ``http`` marks a connection flag, which the help lists separately."""

    def __init__(
        self,
        name: str,
        kind: Kind[Any],
        text: str,
        *,
        default: object = None,
        multiple: bool = False,
        http: bool = False,
    ) -> None:
        self.word = name.lstrip("-")
        self.variable = self.word.replace("-", "_")
        if keyword.iskeyword(self.variable):
            self.variable += "_"
        super().__init__((f"-{self.word}", self.variable), help=text, multiple=multiple)
        self.kind = kind
        self.http = http
        self.text = " ".join(text.split())
        self.switch = kind is BOOL
        self.fallback: object = (
            () if multiple else False if self.switch and default is None else default
        )

    @property
    def default_text(self) -> str:
        """The default as a user would type it; empty for a zero value."""
        if not self.fallback or self.fallback is ...:
            return ""
        if isinstance(self.fallback, float):
            return durations.format(self.fallback)
        return "true" if self.fallback is True else str(self.fallback)

    def read(self, text: str) -> object:
        """Parse ``text`` as this flag's type. Raises BadFlag."""
        try:
            return self.kind.read(text)
        except ValueError as error:
            raise BadFlag(f'Error in -{self.word}="{text}": {error}') from error


def flag(
    name: str, kind: Kind[Any], text: str, *, default: object = None, multiple: bool = False
) -> Callable[[F], F]:
    """Add the flag ``name`` to a command, which receives its value as a keyword argument.

    Dashes become underscores, and a Python keyword gets a trailing one. An omitted flag is False
    for a boolean (use ``default=...`` to detect omission), () if repeatable, and otherwise
    ``default``.
    """

    def attach(function: F) -> F:
        parameters = function.__dict__.setdefault("__click_params__", [])
        parameters.append(Flag(name, kind, text, default=default, multiple=multiple))
        return function

    return attach


def parse(
    flags: Iterable[Flag], arguments: Sequence[str], *, interspersed: bool = False
) -> tuple[dict[str, object], tuple[str, ...]]:
    """Split ``arguments`` into flag values, by parameter name, and positional arguments.

    With ``interspersed``, only ``--`` ends the flags.

    Raises:
        BadFlag: an unknown flag, a missing value, or one of the wrong type.
    """
    known = {one.word: one for one in flags}
    single = {one.variable: one.fallback for one in known.values() if not one.multiple}
    many: dict[str, list[object]] = {one.variable: [] for one in known.values() if one.multiple}
    rest = list(arguments)
    words: list[str] = []
    while rest and (interspersed or not words):
        argument = rest.pop(0)
        if argument == "--":
            break
        if argument == "-" or not argument.startswith("-"):
            words.append(argument)
            continue
        one, text = _flag_and_text(known, argument, rest)
        if one.multiple:
            many[one.variable].append(one.read(text))
        else:
            single[one.variable] = one.read(text)
    return single | {name: tuple(values) for name, values in many.items()}, (*words, *rest)


def _flag_and_text(known: dict[str, Flag], argument: str, rest: list[str]) -> tuple[Flag, str]:
    """The flag that ``argument`` names and its value, which may be popped from ``rest``."""
    word, equals, text = argument.removeprefix("-").removeprefix("-").partition("=")
    if not word or word.startswith("-"):
        raise BadFlag(
            f'Error: "{argument.partition("=")[0]}" is not a flag; write -NAME or -NAME=VALUE'
        )
    if word not in known:
        raise UnknownFlag(word)
    one = known[word]
    if equals:
        return one, text
    if one.switch:
        return one, "true"
    if not rest:
        raise BadFlag(f"Error: -{word} needs a value")
    return one, rest.pop(0)
