"""Decodes JSON bodies into structs, as leniently as Go's ``encoding/json`` does for Consul.

Member names are case-insensitive, the last duplicate wins, ``null`` leaves a member unchanged,
text after the first value is ignored, and missing members get Go's zero values. The first mismatch
is reported with its path. :mod:`lictor.registry.limits.input_limits` applies to the fields.
A ``durations.Duration`` field accepts Go text (``"10s"``) or whole nanoseconds.
"""

from __future__ import annotations

import base64
import re
import typing
from collections.abc import Callable, Hashable
from datetime import datetime
from functools import cache
from math import isinf
from typing import Any, Final, NewType

import msgspec

from lictor.registry.limits import input_limits
from lictor.registry.limits.input_limits import Limit

from . import durations, json_fast, unsupported
from .durations import Duration
from .json_syntax import InvalidJson, Number, Object, UnknownField, Value, check_structure, parse
from .struct_types import build, fields, is_optional, without_none, zero_factory

LockDelay = NewType("LockDelay", int)
"""Nanoseconds, or seconds when below 1000: text with units or a number on the wire."""

ReadableDuration = NewType("ReadableDuration", int)
"""Nanoseconds: only Go text or a number on the wire."""

Instant = NewType("Instant", int)
"""Nanoseconds since the Unix epoch: RFC 3339 on the wire; 0 for none."""

Uint = NewType("Uint", int)
"""Unsigned, 64 bits."""

LOCK_DELAY_SECONDS_BELOW: Final = 1000
"""A lock delay of fewer nanoseconds counts as seconds. Source: observed on Consul 1.8."""

_INT: Final = (-(2**63), 2**63 - 1)
_UINT: Final = (0, 2**64 - 1)

MAX_WHOLE: Final = 19
"""Maximum characters of a number in an untyped field that is decoded as an integer."""

MAX_EXACT: Final = 2**53
"""Whole floats up to this value are printed without a decimal point."""


class Shape(msgspec.Struct, frozen=True):
    """Decoding options of one struct."""

    strict: bool | None = None
    """Whether unknown members are rejected; ``None`` inherits from the enclosing struct."""
    aliases: tuple[str, ...] = ()
    """Fields that also accept their snake_case names; the regular spelling wins."""
    snake: bool = False
    """Whether all fields accept their snake_case names, except those in ``not_snake``."""
    not_snake: tuple[str, ...] = ()


_SHAPES: dict[type, Shape] = {}


def declare(type_: type, shape: Shape) -> None:
    """Registers the decoding options of ``type_``; the default is ``Shape()``."""
    _SHAPES[type_] = shape


class _Mismatch(Exception):
    """A type mismatch. ``path`` grows as the error propagates out of containers."""

    def __init__(self, problem: str) -> None:
        super().__init__(problem)
        self.path = ""


def _expected(expected: str, value: Value) -> _Mismatch:
    kinds = {Number: "a number", str: "a string", bool: "a boolean", Object: "an object"}
    return _Mismatch(f"expected {expected}, got {kinds.get(type(value), 'an array')}")


def decode[T](
    body: bytes, type_: type[T], *, strict: bool = True, empty_is_null: bool = False
) -> T:
    """Decodes the first JSON value of ``body`` as ``type_``, a msgspec struct.

    ``strict`` rejects unknown members unless the type overrides it. ``empty_is_null`` treats an
    empty body as an empty object. The caller bounds the size of ``body``.

    Raises:
        InvalidJson: the text is malformed or does not match the type.
        InvalidDuration: a duration is invalid.
        TooLarge: it exceeds a limit.
    """
    if len(body) > input_limits.JSON_VALUES.maximum:
        check_structure(body)
    made: T = json_fast.read(body, type_)
    if made is not json_fast.REFUSED:
        return made
    value = None if empty_is_null and not body else parse(body)
    return decode_value(value, type_, strict=strict)


def decode_value[T](value: Value, type_: type[T], *, strict: bool = True) -> T:
    """Converts a parsed ``value`` to a struct or a tuple of structs; raises like :func:`decode`."""
    hint = typing.cast("Hashable", type_)
    convert, zero = _converter(hint), zero_factory(hint)
    try:
        return typing.cast("T", zero() if value is None else convert(value, strict))
    except _Mismatch as error:
        where = f"{error.path.removeprefix('.')}: " if error.path else ""
        raise InvalidJson(f"{where}{error}") from error


def decode_any(body: bytes) -> Any:
    """Decodes the first JSON value of ``body`` to plain Python values.

    Raises:
        InvalidJson: the text is malformed, or a number overflows a float.
        TooLarge: it exceeds a limit.
    """
    return decode_value(parse(body), typing.cast("type[Any]", Any))


_Convert = Callable[[Any, bool], Any]
"""Converts a non-null value; the second argument is ``strict``."""


@cache
def _converter(type_: Hashable) -> _Convert:
    type_ = without_none(type_)
    if type_ in _SCALARS:
        read = _SCALARS[type_]
        return lambda value, _: read(value)
    origin = typing.get_origin(type_)
    if origin in {tuple, list}:
        return _sequence_converter(origin, typing.get_args(type_)[0])
    if origin is dict:
        return _map_converter(typing.get_args(type_)[1])
    if isinstance(type_, type) and issubclass(type_, msgspec.Struct):
        return _StructReader(type_).convert
    message = f"no plan for {type_!r}"
    raise AssertionError(message)


# -- scalars --------------------------------------------------------------------------------------


def _plain(value: Value) -> Any:
    if isinstance(value, Number):
        if len(value) <= MAX_WHOLE and value.lstrip("-").isdigit():
            return int(value)
        number = _float(value)
        return int(number) if number.is_integer() and abs(number) <= MAX_EXACT else number
    if isinstance(value, Object):
        return {key: _plain(member) for key, member in value.members}
    return [_plain(item) for item in value] if isinstance(value, list) else value


def _string(value: Value) -> str:
    if type(value) is not str:
        raise _expected("a string", value)
    return value


def _bool(value: Value) -> bool:
    if not isinstance(value, bool):
        raise _expected("a boolean", value)
    return value


def _integer(minimum: int, maximum: int) -> Callable[[Value], int]:
    def read(value: Value) -> int:
        if not isinstance(value, Number):
            raise _expected("an integer", value)
        digits = value.removeprefix("-")
        # Python refuses to convert very long numbers, which are out of range anyway
        if len(digits) <= 20 and digits.isdigit() and minimum <= int(value) <= maximum:
            return int(value)
        raise _Mismatch(f"expected an integer from {minimum} to {maximum}")

    return read


def _float(value: Value) -> float:
    if not isinstance(value, Number):
        raise _expected("a number", value)
    number = float(value)
    if isinf(number):
        raise _Mismatch("the number overflows a 64-bit float")
    return number


_octet: Final = _integer(0, 255)


def _base64(value: Value) -> bytes:
    if isinstance(value, list):
        return bytes(0 if part is None else _octet(part) for part in value)
    text = _string(value).replace("\r", "").replace("\n", "")  # Go ignores these
    try:
        return base64.b64decode(text, validate=True)
    except ValueError as error:  # not just binascii.Error: non-ASCII input fails earlier
        raise _Mismatch("expected base64") from error


def _duration(value: Value) -> int:
    """Text or nanoseconds; Consul silently decodes any other type as zero."""
    if isinstance(value, Number):
        amount = int(_float(value))
        return amount if _INT[0] <= amount <= _INT[1] else _INT[0]  # as where Go runs
    if not isinstance(value, str):
        return 0
    input_limits.NAME.check(len(value), "a duration")
    return durations.parse_ns(value)


def _readable_duration(value: Value) -> int:
    if not isinstance(value, str):
        raise _expected("a duration", value)
    return _duration(value)


def _lock_delay(value: Value) -> int:
    amount = _duration(value)
    if amount >= LOCK_DELAY_SECONDS_BELOW:
        return amount
    return (amount * durations.NANOSECONDS - _INT[0]) % 2**64 + _INT[0]  # 64 bits with a sign


_INSTANT: Final = re.compile(
    r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d++))?(Z|[+-]\d\d:\d\d)", re.ASCII
)


class _ZonedInstant(int):
    """An :data:`Instant` that remembers the zone in which it was written."""

    offset: int


def utc_offset(instant: Instant) -> int:
    """The seconds by which the zone of a decoded time is ahead of UTC."""
    number: int = instant
    return number.offset if isinstance(number, _ZonedInstant) else 0


def _instant(value: Value) -> int:
    """An RFC 3339 time; 0 if it is before 1970."""
    found = _INSTANT.fullmatch(value) if isinstance(value, str) else None
    try:
        if found is None:
            raise ValueError
        written = datetime.fromisoformat(found[1] + found[3])
        seconds = written.timestamp()
    except ValueError as error:
        raise _Mismatch("expected an RFC 3339 time, such as 2030-01-31T12:00:00Z") from error
    nanoseconds = int(seconds) * durations.NANOSECONDS + int((found[2] or "0")[:9].ljust(9, "0"))
    if nanoseconds <= 0 or not (offset := written.utcoffset()):
        return max(nanoseconds, 0)
    zoned = _ZonedInstant(nanoseconds)
    zoned.offset = int(offset.total_seconds())
    return zoned


_SCALARS: Final[dict[Any, Callable[[Value], Any]]] = {
    str: _string,
    bool: _bool,
    int: _integer(*_INT),
    Uint: _integer(*_UINT),
    float: _float,
    bytes: _base64,
    Duration: _duration,
    ReadableDuration: _readable_duration,
    LockDelay: _lock_delay,
    Instant: _instant,
    Any: _plain,
}


# -- containers -----------------------------------------------------------------------------------


def _sequence_converter(origin: type[Any], item: Hashable) -> _Convert:
    read, zero = _converter(item), zero_factory(item)

    def convert(value: Value, strict: bool) -> Any:  # noqa: FBT001 - see _Convert
        if not isinstance(value, list):
            raise _expected("an array", value)
        items: list[Any] = []
        try:
            for part in value:
                items.append(zero() if part is None else read(part, strict))  # noqa: PERF401 - its length is the error's index
        except _Mismatch as error:
            error.path = f"[{len(items)}]{error.path}"
            raise
        return origin(items)

    return convert


def _map_converter(item: Hashable) -> _Convert:
    read, zero = _converter(item), zero_factory(item)

    def convert(value: Value, strict: bool) -> Any:  # noqa: FBT001 - see _Convert
        if not isinstance(value, Object):
            raise _expected("an object", value)
        result: dict[str, Any] = {}
        for key, part in value.members:
            try:
                result[key] = zero() if part is None else read(part, strict)
            except _Mismatch as error:
                error.path = f".{key}{error.path}"
                raise
        return result

    return convert


class _Member(msgspec.Struct, frozen=True):
    field: str
    hint: Any
    """Its converter is looked up on each use, because types may be recursive."""
    nullable: bool
    """Whether ``null`` is a distinct value, as for Go's maps, slices and pointers."""
    limit: Limit | None

    def read(self, key: str, value: Value, *, strict: bool) -> Any:
        """Converts the ``value`` of member ``key``; ``None`` for ``null``."""
        if value is None:
            return None
        sized = value.members if isinstance(value, Object) else value
        if self.limit is not None and isinstance(sized, list | str):
            self.limit.check(len(sized), key)
        try:
            return _converter(self.hint)(value, strict)
        except _Mismatch as error:
            error.path = f".{key}{error.path}"
            raise


class _StructReader:
    """The decoder of one struct type."""

    def __init__(self, type_: type[msgspec.Struct]) -> None:
        self._type = type_
        self._shape = shape = _SHAPES.get(type_, Shape())
        self._members: dict[str, _Member] = {}
        self._aliases: dict[str, _Member] = {}
        for field in fields(typing.cast("Hashable", type_)):
            hint, nullable = field.type, is_optional(field.type)
            member = _Member(field.name, hint, nullable, json_fast.limit_of(field.name, hint))
            self._members[field.encode_name.lower()] = member
            if field.name in shape.aliases or (shape.snake and field.name not in shape.not_snake):
                self._aliases[field.name] = member

    def convert(self, value: Value, strict: bool) -> Any:  # noqa: FBT001 - see _Convert
        """Converts ``value`` to the struct."""
        if not isinstance(value, Object):
            raise _expected("an object", value)
        strict = strict if self._shape.strict is None else self._shape.strict
        found: dict[str, Any] = {}
        aliased: dict[str, Any] = {}
        for key, part in value.members:
            name = key.lower()
            member, target = self._members.get(name), found
            if member is None:
                member, target = self._aliases.get(name), aliased
            if member is not None:
                converted = member.read(key, part, strict=strict)
                if converted is not None or member.nullable:
                    target[member.field] = converted
            else:
                self._check_unknown(key, part, strict=strict)
        for field, aliased_value in aliased.items():
            if not found.get(field):  # a member's own spelling wins, unless it says nothing
                found[field] = aliased_value
        return build(self._type, found)

    def _check_unknown(self, key: str, value: Value, *, strict: bool) -> None:
        feature = unsupported.feature_of(key, self._type.__name__)
        if feature is not None and feature.is_requested(_plain(value)):
            raise InvalidJson(f'unsupported field "{key}": {feature.reason}')
        if feature is None and strict:
            quoted = key.replace("\\", "\\\\").replace('"', '\\"')
            raise UnknownField(f'unknown field "{quoted}"', key)
