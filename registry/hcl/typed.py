"""Converts parsed HCL to JSON values. The type of the document says which blocks are lists.

Each block of a list is one item. Other blocks with one name combine into one object, and a key
with two values is refused, so that nothing in a file is lost.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache
from types import UnionType
from typing import Any, Union, get_args, get_origin

import msgspec

from .parser import Blocks, Name, given_twice


def folded(key: str) -> str:
    """Lower-case ``key`` and drop its underscores, so that a field's spellings compare equal."""
    return key.replace("_", "").lower()


def plain(value: Any) -> Any:
    """Convert HCL of unknown type to JSON values: one block to an object, several to a list."""
    if isinstance(value, Blocks) and len(value) == 1:
        return plain(value[0])
    if isinstance(value, list):
        return [plain(element) for element in value]
    if isinstance(value, dict):
        return {str(key): plain(element) for key, element in value.items()}
    return value


@cache
def field_types(struct: Any) -> dict[str, Any]:
    """The type of each field of ``struct``, by the field's lower-case name without underscores."""
    return {folded(each.encode_name): each.type for each in msgspec.structs.fields(struct)}


@dataclass(frozen=True)
class Converter:
    """Converts HCL, parsed with the option ``located``, to JSON values. It does not check types."""

    is_lenient: bool = False
    """Whether to apply the looser rules of an agent's configuration file.

    A key that is repeated in one block keeps its last value. :func:`plain` converts untyped values
    and empty blocks; the decoder takes an empty block for an empty list.
    """

    def convert(self, value: Any, hint: Any = Any) -> Any:
        """Convert ``value`` to JSON values of the type ``hint``.

        Raises ValueError if a key has two values.
        """
        if not isinstance(value, dict | list) or (
            self.is_lenient and (hint is Any or value == [{}])
        ):
            return plain(value)
        options = get_args(hint) if get_origin(hint) in {Union, UnionType} else (hint,)
        items = [get_args(each)[0] for each in options if get_origin(each) in {tuple, list}]
        if isinstance(value, list) and (items or not isinstance(value, Blocks)):
            return [self.convert(each, items[0] if items else hint) for each in value]
        if items:
            return self.convert(value, items[0])
        return self._object(value if isinstance(value, Blocks) else [value], options)

    def _object(self, blocks: Iterable[dict[str, Any]], options: Iterable[Any]) -> dict[str, Any]:
        fields: dict[str, Any] = {}
        other: Any = Any
        is_struct = False
        for option in options:
            if get_origin(option) is dict:
                other = get_args(option)[1]
            elif isinstance(option, type) and issubclass(option, msgspec.Struct):
                is_struct = True
                fields |= field_types(option)
        found: dict[str, Any] = {}
        spellings: dict[str, str] = {}
        for block in blocks:
            for key, member in block.items():
                name = spellings.setdefault(folded(key), str(key)) if is_struct else str(key)
                converted = self.convert(member, fields.get(folded(key), other))
                has_lost = isinstance(key, Name) and key.lost and not self.is_lenient
                if has_lost or found.setdefault(name, converted) != converted:
                    raise ValueError(given_twice(key))
        return found
