"""Sample values of the wire types, and which parts of those types a set of values covers.

A *goal* is something that a fixture must show: each field of a struct with a value other than its
default, each struct with all its defaults (a changed default changes what omitted fields mean),
and each member of an enum or literal.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from enum import Enum
from functools import cache
from itertools import count
from pathlib import Path

import msgspec
import msgspec.inspect as types

from .wire_types import FORMATS

FIXTURES = Path(__file__).parent
DEFAULTS = "all defaults"
SEQUENCES = {
    types.ListType: list,
    types.VarTupleType: tuple,
    types.SetType: set,
    types.FrozenSetType: frozenset,
}


def stored_samples(pattern: str = "*") -> list[dict]:
    """The wire fixtures of the versions whose folder matches ``pattern``."""
    return [
        json.loads(line) | {"version": path.parent.name}
        for path in sorted(FIXTURES.glob(f"{pattern}/wire.jsonl"))
        for line in path.read_text().splitlines()
    ]


def decoded(sample: dict):
    return FORMATS[sample["format"]].decode(bytes.fromhex(sample["bytes"]))


@cache
def type_of(name: str) -> types.Type:
    return types.type_info(FORMATS[name].type)


def default_of(field):
    factory = field.default_factory
    return field.default if factory is msgspec.NODEFAULT else factory()


def parts(kind: types.Type) -> tuple[types.Type, ...]:
    """The types directly inside ``kind``."""
    match kind:
        case types.StructType():
            return tuple(field.type for field in kind.fields)
        case types.UnionType():
            return kind.types
        case types.TupleType():
            return kind.item_types
        case types.CollectionType():
            return (kind.item_type,)
        case types.DictType():
            return kind.key_type, kind.value_type
        case types.Metadata():
            return (kind.type,)
    return ()


def reachable(kind: types.Type) -> Iterator[types.Type]:
    """``kind`` and every type inside it, each once."""
    seen, pending = set(), [kind]
    while pending:
        each = pending.pop()
        if id(each) not in seen:
            seen.add(id(each))
            pending.extend(parts(each))
            yield each


def goals_of(kind: types.Type) -> set[tuple]:
    """The goals of ``kind`` and of every type inside it."""
    goals = set()
    for each in reachable(kind):
        if isinstance(each, types.StructType):
            goals |= {(each.cls, field.name) for field in each.fields} | {(each.cls, DEFAULTS)}
        elif isinstance(each, types.EnumType):
            goals |= {(each.cls, member.name) for member in each.cls}
        elif isinstance(each, types.LiteralType):
            goals |= {(each.values, value) for value in each.values}
    return goals


@cache
def _fields(struct):
    return types.type_info(struct).fields


def _literals(kind: types.Type | None) -> Iterator[types.LiteralType]:
    """The literal types in ``kind``, but not those of a struct's fields."""
    if isinstance(kind, types.LiteralType):
        yield kind
    elif not isinstance(kind, types.StructType):
        for each in parts(kind):
            yield from _literals(each)


def goals_met(value, kind: types.Type | None = None) -> Iterator[tuple]:
    """The goals that ``value`` shows."""
    for literal in _literals(kind):
        if value in literal.values:
            yield literal.values, value
    if isinstance(value, msgspec.Struct):
        fields = _fields(type(value))
        changed = [each for each in fields if getattr(value, each.name) != default_of(each)]
        if all(field.required for field in changed):
            yield type(value), DEFAULTS
        for field in fields:
            if field in changed:
                yield type(value), field.name
            yield from goals_met(getattr(value, field.name), field.type)
    elif isinstance(value, Enum):
        yield type(value), value.name
    elif isinstance(value, Mapping | list | tuple | set | frozenset):
        for each in value.values() if isinstance(value, Mapping) else value:
            yield from goals_met(each, kind)


class Sampler:
    """Builds values that meet the goals not yet in ``met``. No two scalars are equal."""

    def __init__(self, met: set[tuple]) -> None:
        self.met = met
        self._numbers = count(1001)
        self._open: list[type] = []
        """The structs being built; a recursive one ends at its second level."""

    def is_wanted(self, kind: types.Type) -> bool:
        return not goals_of(kind) <= self.met

    def build(self, kind: types.Type, name: str = "value"):
        number = next(self._numbers)
        match kind:
            case types.StructType():
                return self._struct(kind)
            case types.UnionType():
                choices = [each for each in kind.types if not isinstance(each, types.NoneType)]
                return self.build(next(filter(self.is_wanted, choices), choices[0]), name)
            case types.Metadata():
                return self.build(kind.type, name)
            case types.TupleType():
                return tuple(self.build(each, name) for each in kind.item_types)
            case types.CollectionType():
                return SEQUENCES[type(kind)]([self.build(kind.item_type, name)])
            case types.DictType():
                return {self.build(kind.key_type, "key"): self.build(kind.value_type, name)}
            case types.EnumType():
                unmet = (each for each in kind.cls if (kind.cls, each.name) not in self.met)
                return next(unmet, [*kind.cls][-1])
            case types.LiteralType():
                unmet = (each for each in kind.values if (kind.values, each) not in self.met)
                return next(unmet, kind.values[-1])
        return {
            types.BoolType: True,
            types.IntType: number,
            types.FloatType: number + 0.5,
            types.StrType: f"{name}-{number}",
            types.AnyType: f"{name}-{number}",
            types.BytesType: b"\xff" + str(number).encode(),
            types.RawType: msgspec.Raw(msgspec.msgpack.encode(f"{name}-{number}")),
        }[type(kind)]

    def _struct(self, kind: types.StructType, *, full: bool = False):
        full = full or not goals_of(kind) - {(kind.cls, DEFAULTS)} <= self.met
        full = full and kind.cls not in self._open
        self._open.append(kind.cls)
        fields = [field for field in kind.fields if full or field.required]
        value = kind.cls(**{field.name: self._field(kind.cls, field) for field in fields})
        self._open.pop()
        return value

    def _field(self, struct: type, field: types.Field):
        value = self.build(field.type, field.name)
        if value != default_of(field) or (struct, field.name) in self.met:
            return value
        match field.type:
            case types.StructType():
                return self._struct(field.type, full=True)
            case types.BoolType():
                return False
            case types.EnumType() | types.LiteralType():
                members = getattr(field.type, "values", None) or field.type.cls
                return next((each for each in members if each != value), value)
        return value
