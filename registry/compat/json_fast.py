"""Fast path of :mod:`.json_decode`: msgspec decodes canonical bodies, about ten times faster.

Other bodies fall back to ``json_decode``, which also produces the error messages. So this module
must refuse all that the two could decode differently: other spellings, unknown members, ``null``
in non-nullable fields, numbers beyond signed 64 bits, more than one value, fields above their
limits, and types with special rules. ``tests/registry/compat/test_json_fast.py`` compares them.
"""

from __future__ import annotations

import types
import typing
from collections.abc import Hashable
from functools import cache
from typing import Annotated, Any, Final

import msgspec

from lictor.registry.limits import input_limits
from lictor.runtime.decoding import compiled

from .json_syntax import ESCAPED_SURROGATE
from .struct_types import fields, is_optional, without_none, zero_factory

REFUSED: Final = object()
"""The result for a body that needs the slow path."""

_INT: Final = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]
_UINT: Final = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
_NEVER: Final = Annotated[int, msgspec.Meta(gt=0, lt=0)]
"""A type that matches no value."""

_UNCONVERTED: Final[frozenset[Any]] = frozenset({str, bool, float, bytes})

_unsigned: set[Any] = set()
_twins: set[type] = set()


def enable_fast_path(*structs: type[msgspec.Struct], unsigned: Hashable) -> None:
    """Enables the fast path for ``structs``. ``unsigned`` is their type for unsigned fields.

    The result is a subclass with defaults. Do not compare it with another instance, or store it
    in a record, whose encoding omits defaults.
    """
    _twins.update(structs)
    _unsigned.add(unsigned)


def read(body: bytes, type_: Any) -> Any:
    """Decodes ``body`` as ``type_``; returns :data:`REFUSED` if it needs the slow path."""
    decoder = _decoder(type_)
    if decoder is None or ESCAPED_SURROGATE.search(body):
        return REFUSED
    try:
        return decoder.decode(body)
    except msgspec.DecodeError, RecursionError:
        return REFUSED


@cache
def _decoder(type_: Hashable) -> msgspec.json.Decoder[Any] | None:
    hint = _wire_type(type_)
    return None if hint is _NEVER else msgspec.json.Decoder(compiled(hint))


def limit_of(field: str, hint: Any) -> input_limits.Limit | None:
    """The length limit of ``field``, which has the type ``hint``; both decoders apply it."""
    hint = without_none(hint)
    if typing.get_origin(hint) in {tuple, list, dict}:
        return input_limits.of_collection(field)
    return input_limits.of_text(field) if hint is str else None


def _wire_type(hint: Any, limit: input_limits.Limit | None = None) -> Any:
    """The msgspec type that decodes ``hint`` as ``json_decode`` does."""
    if is_optional(hint):
        return _wire_type(without_none(hint), limit) | None
    fitting = _unbounded(hint)
    if limit is None or fitting is _NEVER:
        return fitting
    return Annotated[fitting, msgspec.Meta(max_length=limit.maximum)]


def _unbounded(hint: Any) -> Any:
    if hint in _UNCONVERTED:
        return hint
    if hint is int:
        return _INT
    if hint in _unsigned:
        return _UINT
    origin, parts = typing.get_origin(hint), typing.get_args(hint)
    if origin is tuple:
        return types.GenericAlias(tuple, (_wire_type(parts[0]), ...))
    if origin is list:
        item = _wire_type(parts[0])
        return _NEVER if item is _NEVER else types.GenericAlias(list, (item,))
    if origin is dict:
        return types.GenericAlias(dict, (str, _wire_type(parts[1])))
    return _strict_type(hint) if hint in _twins else _NEVER


@cache
def _strict_type(type_: type[msgspec.Struct]) -> type[msgspec.Struct]:
    """A subclass that rejects unknown members and makes all members optional."""
    members = []
    for field in fields(typing.cast("Hashable", type_)):
        hint = _wire_type(field.type, limit_of(field.name, field.type))
        default = field.default
        if default is msgspec.NODEFAULT:
            default = zero_factory(field.type)()
        members.append((field.name, hint, msgspec.field(name=field.encode_name, default=default)))
    return msgspec.defstruct(
        type_.__name__,
        members,
        bases=(type_,),
        frozen=True,
        kw_only=True,
        forbid_unknown_fields=True,
    )
