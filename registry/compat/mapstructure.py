"""Converts a parsed document to a typed struct, as leniently as Consul's mapstructure decoder.

Keys ignore case and underscores. Scalars are coerced, a single value becomes a list of one, a
number is a duration in nanoseconds, and null means unset. Unknown keys are reported by path.
Source: the behaviour observed on Consul 1.8.7.
"""

from __future__ import annotations

import math
import re
import typing
from collections.abc import Callable, Hashable, Mapping
from functools import cache
from typing import Any, Final

from msgspec.structs import FieldInfo

from lictor.connect.records import DefaultName, GoDuration, Uint32
from lictor.registry.errors import InvalidRequest

from . import unsupported
from .durations import InvalidDuration, format_ns, parse_ns
from .error_text import problem_list
from .strconv import boolean
from .struct_types import build, fields, without_none, zero_factory

MIN_INT64: Final = -(2**63)
MAX_FLOAT32: Final = (2 - 2**-23) * 2.0**127
"""The largest 32-bit float."""
MAX_DEPTH: Final = 32
"""Maximum nesting of an opaque value."""

_OCTAL: Final = re.compile("[-+]?0[0-7_]+")


class Undecodable(InvalidRequest):
    """A document does not match its type; the message lists the problems."""


def decode[T](
    document: Mapping[str, Any],
    type_: type[T],
    *,
    ignored: frozenset[str] = frozenset(),
    strict: bool = True,
    empty_lists: list[str] | None = None,
    zeros: list[str] | None = None,
) -> T:
    """Converts ``document`` to ``type_``, a msgspec struct.

    The top-level keys in ``ignored`` (lower case, no underscores) are skipped. So are unknown keys,
    unless ``strict`` or they ask for a feature in :mod:`.unsupported`. The paths of the lists
    that are given as ``[]`` are appended to ``empty_lists``, and those of the fields that are
    given as zero or as their default to ``zeros``.

    Raises:
        Undecodable: values have the wrong type, or keys are unknown; all of them are listed.
    """
    decoder = _Decoder(strict=strict)
    result = decoder.struct(document, type_, "", ignored)
    if decoder.mismatches:
        raise Undecodable(problem_list(sorted(decoder.mismatches)))
    if decoder.unknown:
        raise Undecodable(problem_list(decoder.unknown))
    if empty_lists is not None:
        empty_lists += decoder.empty_lists
    if zeros is not None:
        zeros += decoder.zeros
    return typing.cast("T", result)


@cache
def _fields(struct: Hashable) -> dict[str, FieldInfo]:
    """The fields of a struct by normalized name."""
    return {_plain(field.encode_name): field for field in fields(struct)}


def _plain(key: str) -> str:
    return key.replace("_", "").lower()


class _Decoder:
    """Decodes one document and collects its errors."""

    def __init__(self, *, strict: bool) -> None:
        self._strict = strict
        self.mismatches: list[str] = []
        self.unknown: list[str] = []
        self.empty_lists: list[str] = []
        self.zeros: list[str] = []

    def struct(
        self, value: Any, type_: type[Any], path: str, ignored: frozenset[str] = frozenset()
    ) -> Any:
        """``value`` as a struct."""
        members = self._object(value, path)
        if members is None:
            return None
        known = _fields(typing.cast("Hashable", type_))
        found: dict[str, Any] = {}
        unknown: list[str] = []
        for key, part in members.items():
            if _plain(key) in ignored:
                continue
            field = known.get(_plain(key))
            if field is not None and field.type is DefaultName:
                if _unwrapped(part) == "default":
                    found[field.name] = "default"
                    continue
                field = None  # any other value asks for the feature, or for nothing
            if field is None or field.name in found:
                field_path = f"{path}.{key}" if path else key
                feature = None if field else unsupported.feature_of(key, type_.__name__)
                if feature is not None and feature.is_requested(plain(part)):
                    unknown.append(f'unsupported field "{field_path}": {feature.reason}')
                elif feature is None and self._strict:
                    fault = "repeated" if field else "unknown"
                    unknown.append(f'{fault} field "{field_path}"')
                continue
            inside = f"{path}.{field.encode_name}" if path else field.encode_name
            written = _literal(part) if field.name in getattr(type_, "LITERALS", ()) else part
            found[field.name] = None if part is None else self._field(written, field, inside)
        self.unknown += unknown
        if self.mismatches:
            return None
        given = {name: read for name, read in found.items() if read is not None}
        return build(type_, getattr(type_, "OMITTED", {}) | given)

    def _field(self, written: Any, field: FieldInfo, path: str) -> Any:
        value = self.value(written, field.type, path)
        if value is not None and (not value or value == field.default):
            self.zeros.append(path)
        return value

    def value(self, value: Any, hint: Any, path: str) -> Any:
        """Converts ``value`` to type ``hint``; ``None`` means unset."""
        if hint is Any:
            return plain(value)
        hint = without_none(hint)
        origin = typing.get_origin(hint)
        if origin is tuple:
            return self._list(value, typing.get_args(hint)[0], path)
        if origin is dict:
            return self._map(value, typing.get_args(hint)[1], path)
        if hint in _SCALARS:
            value = _unwrapped(value)
            return None if value is None else self._scalar(value, hint, path)
        return self.struct(value, hint, path)

    def _object(self, value: Any, path: str) -> Mapping[str, Any] | None:
        value = _unwrapped(value)
        if isinstance(value, Mapping):
            return value
        self.mismatches.append(f"'{path}' must be an object")
        return None

    def _list(self, value: Any, item: Any, path: str) -> tuple[Any, ...]:
        if value == []:
            self.empty_lists.append(path)
        items = value if isinstance(value, list) else [] if value == {} else [value]
        return tuple(self._item(part, item, f"{path}[{at}]") for at, part in enumerate(items))

    def _map(self, value: Any, item: Any, path: str) -> dict[str, Any]:
        members = {} if _unwrapped(value) == [] else self._object(value, path) or {}
        return {str(key): self._item(part, item, f"{path}[{key}]") for key, part in members.items()}

    def _item(self, value: Any, hint: Any, path: str) -> Any:
        return zero_factory(hint)() if value is None else self.value(value, hint, path)

    def _scalar(self, value: Any, hint: Any, path: str) -> Any:
        expected, read = _SCALARS[hint]
        problem = f"'{path}' must be {expected}"
        try:
            if not isinstance(value, Mapping | list):
                return read(value)
        except InvalidDuration as error:
            problem = f"'{path}': {error}"
        except ValueError:
            problem += f', not "{value}"'
        self.mismatches.append(problem)
        return None


def _unwrapped(value: Any) -> Any:
    """The item of a list of one, such as an HCL block; any other value as it is."""
    return value[0] if isinstance(value, list) and len(value) == 1 else value


def plain(value: Any, depth: int = 0) -> Any:
    """An opaque ``value``, with a depth limit and without nulls in lists, which crash Consul."""
    if depth > MAX_DEPTH:
        raise Undecodable("the document is nested too deeply")
    if isinstance(value, Mapping):
        return {str(key): plain(part, depth + 1) for key, part in value.items()}
    if isinstance(value, list | tuple):
        return [plain(part, depth + 1) for part in value if part is not None]
    return value


def _literal(value: Any) -> Any:
    return str(single).lower() if isinstance(single := _unwrapped(value), bool) else value


def _text(value: Any) -> str:
    if isinstance(value, bool):
        return "1" if value else "0"
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return str(value)


def as_flag(value: str) -> bool:
    """Parses a Go boolean; empty text is false. Raises ``ValueError`` for anything else."""
    return bool(value) and boolean(value)


def _bool(value: Any) -> bool:
    return as_flag(value) if isinstance(value, str) else bool(value)


def _int(value: Any) -> int:
    """``value`` as a 64-bit integer. An overflow gives the lowest one, as in Go on amd64."""
    if isinstance(value, str):
        return _read_int(value, range(MIN_INT64, -MIN_INT64))
    number = int(value)
    return number if MIN_INT64 <= number < -MIN_INT64 else MIN_INT64


def _uint32(value: Any) -> int:
    if not isinstance(value, str):
        return _int(value) % 2**32  # a negative one is a large one
    if value.startswith(("-", "+")):
        raise ValueError
    return _read_int(value, range(2**32))


def _read_int(text: str, bounds: range) -> int:
    number = int(_plain_number(text), 8 if _OCTAL.fullmatch(text) else 0)
    if number not in bounds:
        raise ValueError
    return number


def _float(value: Any) -> float:
    if not isinstance(value, str):
        return float(value)
    number = float(_plain_number(value))
    if MAX_FLOAT32 < abs(number) < math.inf:
        raise ValueError
    return number


def _plain_number(text: str) -> str:
    """Rejects number spellings that only Python accepts."""
    if not text.isascii() or text != text.strip():
        raise ValueError
    return text


def _duration(value: Any) -> str:
    # the lowest integer can be formatted as a duration, but not parsed back
    amount = parse_ns(value) if isinstance(value, str) else max(_int(value), MIN_INT64 + 1)
    return format_ns(amount) if amount else ""


_SCALARS: Final[dict[Any, tuple[str, Callable[[Any], Any]]]] = {
    str: ("a string", _text),
    bool: ("a boolean", _bool),
    int: ("a 64-bit integer", _int),
    Uint32: ("an unsigned 32-bit integer", _uint32),
    float: ("a 32-bit float", _float),
    int | float: ("a 32-bit float", _float),
    GoDuration: ("a duration", _duration),
}
"""By field type: its description in errors, and its converter."""
