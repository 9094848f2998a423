"""What the decoders need to know about the type of a struct's field."""

from __future__ import annotations

from types import NoneType
from typing import Any, get_args


def is_optional(hint: Any) -> bool:
    """Whether ``hint`` is ``T | None``."""
    return NoneType in get_args(hint)


def without_none(hint: Any) -> Any:
    """``T`` of ``T | None``; any other type as it is."""
    if not is_optional(hint):
        return hint
    return next(part for part in get_args(hint) if part is not NoneType)
