"""What the decoders share: the fields of a struct, and Go's zero values for those not given."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import cache
from types import NoneType
from typing import Any, NewType, cast, get_args, get_origin

import msgspec
from msgspec.structs import FieldInfo


def is_optional(hint: Any) -> bool:
    """Whether ``hint`` is ``T | None``."""
    return NoneType in get_args(hint)


def without_none(hint: Any) -> Any:
    """``T`` of ``T | None``; any other type as it is."""
    if not is_optional(hint):
        return hint
    return next(part for part in get_args(hint) if part is not NoneType)


@cache
def fields(struct: Hashable) -> tuple[FieldInfo, ...]:
    """The fields of the type ``struct``; msgspec would resolve their types on every call."""
    return msgspec.structs.fields(cast("type[msgspec.Struct]", struct))


@cache
def zero_factory(hint: Any) -> Callable[[], Any]:
    """Makes zero values of the type ``hint``. A struct's fields retain their defaults."""
    if hint is Any or is_optional(hint):
        return lambda: None
    if isinstance(hint, NewType):
        return zero_factory(hint.__supertype__)
    if hint == int | float:
        return int
    kind: type[object] = get_origin(hint) or hint
    return (lambda: build(kind, {})) if issubclass(kind, msgspec.Struct) else kind


def build(struct: Any, given: dict[str, Any]) -> Any:
    """A ``struct`` with the fields in ``given``, to which the missing required ones are added."""
    for name, zero in _required(struct):
        if name not in given:
            given[name] = zero()
    return struct(**given)


@cache
def _required(struct: Hashable) -> tuple[tuple[str, Callable[[], Any]], ...]:
    return tuple((each.name, zero_factory(each.type)) for each in fields(struct) if each.required)
