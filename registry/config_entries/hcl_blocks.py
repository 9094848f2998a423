"""Config entries that are written in HCL."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from types import GenericAlias
from typing import Any

import msgspec

from lictor.registry.hcl.parser import given_twice
from lictor.registry.hcl.typed import Converter, folded

from .shapes import SHAPES


def entry_document(
    parsed: Any, other_kinds: Mapping[str, type] | None = None, *, is_lenient: bool = False
) -> Any:
    """Convert a config entry, or an item of ``other_kinds``, from parsed HCL to JSON values.

    Raises ValueError if a key has two values, or if a deny has two ``HTTP`` blocks.
    """
    kind = str(parsed.get("Kind", parsed.get("kind")) if isinstance(parsed, dict) else None)
    hint = _type_of_kind(kind) if kind in SHAPES else (other_kinds or {}).get(kind, Any)
    document = Converter(is_lenient=is_lenient).convert(parsed, hint)
    _refuse_narrowed_denies(parsed)
    return document


@cache
def _type_of_kind(kind: str) -> Any:
    return _type_of(SHAPES[kind])


def _type_of(shape: Any) -> Any:
    """A type with this shape, for the converter."""
    if shape is None:
        return Any
    if isinstance(shape, list):
        return GenericAlias(list, _type_of(shape[0]))
    if "*" in shape:
        return GenericAlias(dict, (str, _type_of(shape["*"])))
    return msgspec.defstruct("Block", [(name, _type_of(inner)) for name, inner in shape.items()])


def _refuse_narrowed_denies(value: Any) -> None:
    """Raise ValueError for a deny permission with two ``HTTP`` blocks.

    The blocks read as two denies, but once combined they deny only the requests that match both.
    """
    for each in value if isinstance(value, list) else ():
        _refuse_narrowed_denies(each)
    if isinstance(value, dict):
        denies = any(folded(key) == "action" and it == "deny" for key, it in value.items())
        matches = [(key, it) for key, it in value.items() if denies and folded(key) == "http"]
        if sum(len(it) if isinstance(it, list) else 1 for _, it in matches) > 1:
            raise ValueError(f"{given_twice(matches[-1][0])}: give each deny its own permission")
        _refuse_narrowed_denies(list(value.values()))
