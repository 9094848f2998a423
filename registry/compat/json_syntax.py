"""JSON text to untyped values, within the limits of size and nesting.

Only syntax: :mod:`.json_decode` gives the values their types. As in Go's ``Decoder``, the first
value of the text counts and whatever follows it is ignored; bytes that are not UTF-8 and lone
surrogates become U+FFFD.
"""

from __future__ import annotations

import json
import re
from codecs import iterdecode
from collections.abc import Iterator
from itertools import accumulate
from typing import AnyStr, Final, NoReturn, TypeAlias

from lictor.registry.errors import InvalidRequest
from lictor.registry.limits.input_limits import JSON_DEPTH, JSON_VALUES


class InvalidJson(InvalidRequest):
    """The body is not JSON, or does not fit its type."""


class UnknownField(InvalidJson):
    """The body has the field ``name``, which its type lacks."""

    def __init__(self, message: str, name: str) -> None:
        super().__init__(message)
        self.name = name


class Number(str):
    """A number as written; the target type determines how it is converted."""

    __slots__ = ()


class Object:
    """An object: its members in order, duplicates included."""

    __slots__ = ("members",)

    def __init__(self, members: list[tuple[str, Value]]) -> None:
        self.members = members


Value: TypeAlias = "bool | str | Number | Object | list[Value] | None"

ESCAPED_SURROGATE: Final = re.compile(rb"\\u[dD][89a-fA-F]")

_SLICE: Final = 64 * 1024
"""Bytes or characters per call into C, which holds the GIL."""

_SURROGATE: Final = re.compile("[\ud800-\udfff]")
_NOT_STRUCTURE: Final = bytes(set(range(256)) - set(b'"[]{},'))
_STEPS: Final = dict.fromkeys(b"[{", 1) | dict.fromkeys(b"]}", -1) | {ord(","): 0}


def parse(body: bytes) -> Value:
    """The first JSON value in ``body``.

    Raises:
        InvalidJson: there is none, it ends early, is malformed or nests too deeply.
        TooLarge: it has too many values.
    """
    check_structure(body)
    text = "".join(iterdecode(_slices(body), "utf-8", "replace"))
    start = len(text) - len(text.lstrip(" \t\r\n"))
    if start == len(text):
        raise InvalidJson("expected JSON, but it is empty")
    try:
        value: Value = _DECODER.raw_decode(text, start)[0]
    except json.JSONDecodeError as error:
        if error.pos >= len(text) or error.msg.startswith("Unterminated"):
            raise InvalidJson("the JSON ends early") from error
        message = f"invalid JSON at line {error.lineno}, column {error.colno}"
        raise InvalidJson(f"{message}: {error.msg.removesuffix(' at').lower()}") from error
    return _without_surrogates(value) if ESCAPED_SURROGATE.search(body) else value


def check_structure(body: bytes) -> None:
    """Refuse a ``body`` with too many values or too deep a nesting, before any value is built.

    Every comma and opening bracket outside a string counts as a value.

    Raises:
        InvalidJson: it nests too deeply.
        TooLarge: it has too many values.
    """
    if (
        len(body) <= JSON_VALUES.maximum
        and body.count(b"[") + body.count(b"{") <= JSON_DEPTH.maximum
    ):
        return
    values = depth = in_string = 0
    escape = b""
    for part in _slices(body):
        unpaired = (escape + part).replace(b"\\\\", b"")
        escape = b"\\" if unpaired.endswith(b"\\") else b""
        parts = unpaired.replace(b'\\"', b"").translate(None, _NOT_STRUCTURE).split(b'"')
        outside = b"".join(parts[in_string::2])
        in_string = (in_string + len(parts) - 1) % 2
        depths = list(accumulate(map(_STEPS.__getitem__, outside), initial=depth))
        ended = 0 in depths[1:]  # text after the first value is ignored
        if ended:
            del depths[depths.index(0, 1) + 1 :]
            outside = outside[: len(depths) - 1]
        if max(depths) > JSON_DEPTH.maximum:
            raise InvalidJson(JSON_DEPTH.exceeded())
        values += len(outside) - outside.count(b"]") - outside.count(b"}")
        JSON_VALUES.check(values)
        depth = depths[-1]
        if ended or depth < 0:
            return


def _without_surrogates(value: Value) -> Value:
    if isinstance(value, Object):
        return Object([(_replaced(key), _without_surrogates(part)) for key, part in value.members])
    if isinstance(value, list):
        return [_without_surrogates(item) for item in value]
    return _replaced(value) if type(value) is str else value


def _replaced(text: str) -> str:
    return "".join(_SURROGATE.sub("\N{REPLACEMENT CHARACTER}", part) for part in _slices(text))


def _slices[AnyStr: (bytes, str)](whole: AnyStr) -> Iterator[AnyStr]:
    return (whole[start : start + _SLICE] for start in range(0, len(whole), _SLICE))


def _refuse_constant(word: str) -> NoReturn:
    raise InvalidJson(f"invalid JSON: {word} is not a value")


_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=Object, parse_float=Number, parse_int=Number, parse_constant=_refuse_constant
)
