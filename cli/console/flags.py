"""Go-style flag parsing on top of click's parameters.

``-name value``, ``-name=value`` and ``--name`` are equivalent; a boolean takes a value only after
``=``; parsing stops at the first non-flag argument or at ``--``. Unlike in Go, nothing that
was typed is dropped: a repeated single flag, a stray argument and a flag after the arguments are
errors.
"""

from __future__ import annotations

import keyword
import re
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import click

from lictor.process.errors import BadFlag, UnknownFlag
from lictor.registry.compat import durations
from lictor.runtime.os_text import parse_bool

MANY: Final = sys.maxsize
"""As ``max_args``: any number of arguments."""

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


class Kind[T]:
    """The type of a flag's value. ``name`` is its placeholder in the help."""

    def __init__(self, name: str, read: Callable[[str], T], *, separator: str = "") -> None:
        self.name = name
        self.read = read
        """The parser; raises ValueError with the reason."""
        self.separator = separator
        """In a pair, what follows the key. A repeatable flag takes each key once."""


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
PAIR: Final = Kind("value", _split_pair, separator="=")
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
        for_several: str = "",
    ) -> None:
        self.word = name.lstrip("-")
        self.variable = self.word.replace("-", "_")
        if keyword.iskeyword(self.variable):
            self.variable += "_"
        super().__init__((f"-{self.word}", self.variable), help=text, multiple=multiple)
        self.kind = kind
        self.http = http
        self.for_several = for_several
        """The flag to suggest if this one is repeated."""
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


def flag[F: Callable[..., Any]](
    name: str,
    kind: Kind[Any],
    text: str,
    *,
    default: object = None,
    multiple: bool = False,
    for_several: str = "",
) -> Callable[[F], F]:
    """Add the flag ``name`` to a command, which receives its value as a keyword argument.

    Dashes become underscores, and a Python keyword gets a trailing one. An omitted flag is False
    for a boolean (use ``default=...`` to detect omission), () if repeatable, and otherwise
    ``default``.
    """

    def attach(function: F) -> F:
        parameters = function.__dict__.setdefault("__click_params__", [])
        parameters.append(
            Flag(name, kind, text, default=default, multiple=multiple, for_several=for_several)
        )
        return function

    return attach


class GivenFlag(NamedTuple):
    """One occurrence of a flag on a command line."""

    flag: Flag
    text: str
    words: tuple[str, ...]
    """The one or two words as they were typed."""

    @property
    def target(self) -> str | None:
        """What a later occurrence could overwrite: the flag, or a key. ``None`` in a list."""
        if not self.flag.multiple:
            return f"-{self.flag.word}"
        if separator := self.flag.kind.separator:
            return f'the key "{self.text.partition(separator)[0]}" of -{self.flag.word}'
        return None


class CommandLine(NamedTuple):
    """A command line, split into flags and positional arguments."""

    flags: list[GivenFlag]
    args: tuple[str, ...]
    has_separator: bool
    """Whether ``--`` ended the flags."""


def split(
    flags: Iterable[Flag], arguments: Sequence[str], *, interspersed: bool = False
) -> CommandLine:
    """Find the flags in ``arguments``. With ``interspersed``, only ``--`` ends them.

    Raises:
        BadFlag: an unknown flag, or a missing value.
    """
    known = {one.word: one for one in flags}
    rest = list(arguments)
    given: list[GivenFlag] = []
    words: list[str] = []
    while rest and (interspersed or not words):
        start = len(arguments) - len(rest)
        argument = rest.pop(0)
        if argument == "--":
            return CommandLine(given, (*words, *rest), has_separator=True)
        if argument == "-" or not argument.startswith("-"):
            words.append(argument)
            continue
        one, text = _flag_and_text(known, argument, rest)
        given.append(GivenFlag(one, text, tuple(arguments[start : len(arguments) - len(rest)])))
    return CommandLine(given, (*words, *rest), has_separator=False)


def parse(
    flags: Collection[Flag],
    arguments: Sequence[str],
    *,
    interspersed: bool = False,
    max_args: int = MANY,
    program_at: int | None = None,
    overridable: Collection[str] = (),
) -> tuple[dict[str, object], tuple[str, ...]]:
    """Parse ``arguments`` into flag values, by parameter name, and positional arguments.

    Args:
        flags: The command's flags.
        arguments: The words after the command's name.
        interspersed: Flags may also follow the arguments.
        max_args: The most positional arguments that the command takes.
        program_at: The position of an argument that names a program. The words after it belong
            to that program, also those that look like a flag of this command.
        overridable: The names of single flags whose first occurrence is only a default.

    Raises:
        BadFlag: a flag is unknown, repeated or misplaced, a value is missing or of the wrong type,
            or there are too many arguments.
    """
    line = split(flags, arguments, interspersed=interspersed)
    _refuse_repeats(line.flags, overridable)
    if line.args and not max_args:
        raise BadFlag(_stray_argument(line))
    if not line.has_separator:
        own_args = line.args if program_at is None else line.args[: program_at + 1]
        _refuse_late_flags(flags, own_args)
    if len(line.args) > max_args:  # they are not shown: one may be a secret
        raise BadFlag(
            f"Error: too many arguments: {len(line.args)}, but this command takes at most"
            f" {max_args}; put a value with spaces in quotes"
        )
    return values_of(flags, line.flags), line.args


def values_of(flags: Collection[Flag], given: Iterable[GivenFlag]) -> dict[str, object]:
    """The value of each flag, by parameter name. Of a single flag, the last occurrence counts.

    Raises:
        BadFlag: a value has the wrong type.
    """
    single = {one.variable: one.fallback for one in flags if not one.multiple}
    many: dict[str, list[object]] = {one.variable: [] for one in flags if one.multiple}
    for one, text, _ in given:
        if one.multiple:
            many[one.variable].append(one.read(text))
        else:
            single[one.variable] = one.read(text)
    return single | {name: tuple(values) for name, values in many.items()}


def _refuse_repeats(given: Iterable[GivenFlag], overridable: Collection[str]) -> None:
    counts: Counter[str] = Counter()
    for occurrence in given:
        if (target := occurrence.target) is None:
            continue
        counts[target] += 1
        if counts[target] > (2 if occurrence.flag.word in overridable else 1):
            other = occurrence.flag.for_several
            advice = f"; for several, use {other}" if other else ""
            raise BadFlag(f"Error: {target} is repeated, but takes one value{advice}")


def _stray_argument(line: CommandLine) -> str:
    """The error of a command without arguments. The word is not shown: it may be a secret."""
    message = "Error: this command takes no arguments"
    if not line.flags or line.has_separator:
        return message
    last = line.flags[-1].flag
    advice = (
        f"a boolean takes a value only after =, as in -{last.word}=false"
        if last.switch
        else "put a value with spaces in quotes"
    )
    return f"{message}, but got one after -{last.word}; {advice}"


def _refuse_late_flags(flags: Iterable[Flag], args: Iterable[str]) -> None:
    """Other words with a dash, such as a negative number, are ordinary arguments."""
    spellings = {"--", *(dashes + one.word for one in flags for dashes in ("-", "--"))}
    for argument in args:
        if (name := argument.partition("=")[0]) in spellings:
            raise BadFlag(
                f"Error: {name} follows an argument, but flags go before the arguments",
                "If it is meant as an argument, put -- before the first argument.",
            )


def _flag_and_text(known: Mapping[str, Flag], argument: str, rest: list[str]) -> tuple[Flag, str]:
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
