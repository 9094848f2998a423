"""Filter expressions (``?filter=``): boolean expressions over the rows of an endpoint.

Pure and bounded: compiles text to a predicate over records. Filter a list with

    rows = apply_filter(rows, request.query.get("filter", ""), HEALTH_FIELDS)

and anything else with :func:`compile_filter`. Recently used filters are cached. To use a service's
selectors on another record type, call ``fields_of(AgentService, SERVICE_SELECTORS)``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.limits.budget import LOOP_BUDGET, spend
from lictor.runtime.lru import SizedLRU

from .compiler import FieldMismatch, compiled
from .fields import (
    CATALOG_SERVICE_FIELDS,
    CHECK_FIELDS,
    DUMP_FIELDS,
    ENTRY_FIELDS,
    FLOW_FIELDS,
    HEALTH_FIELDS,
    KEY_FIELDS,
    MESH_ADDRESS_FIELDS,
    NODE_FIELDS,
    QUERY_FIELDS,
    SERVICE_FIELDS,
    SERVICE_SELECTORS,
    SESSION_FIELDS,
    Fields,
    fields_of,
    selectors_of,
)
from .parser import Malformed, parse

PREFIX: Final = f"{phrases.INVALID_FILTER}: "
"""The prefix of every filter error."""

PATTERN_UNITS: Final = 128

RECENT_FILTERS: Final[SizedLRU[Callable[[Any], bool]]] = SizedLRU(4 << 20, max_age=300.0)
"""The compiled filters of this process."""

FILTER_BYTES: Final = 1000
CHARACTER_BYTES: Final = 50
PATTERN_BYTES: Final = 64 << 10
"""Estimated bytes of a compiled filter, of each character, and of a usual regular expression."""


class InvalidFilter(Refused):
    """The expression ``is_malformed``, or else does not fit the fields."""

    code = ErrorCode.INVALID_FILTER

    def __init__(self, reason: str, *, is_malformed: bool) -> None:
        super().__init__(PREFIX + reason)
        self.reason = reason
        self.is_malformed = is_malformed


def apply_filter[Row](rows: Iterable[Row], text: str, fields: Fields) -> list[Row]:
    """The rows that ``text`` selects, in order; all of them if it is empty.

    Raises:
        Refused: as :func:`compile_filter`, even if there are no rows.
    """
    return list(filter(compile_filter(text, fields), rows))


def compile_filter(text: str, fields: Fields) -> Callable[[Any], bool]:
    """Compile ``text`` to a predicate over rows with ``fields``; empty text matches every row.

    The predicate is thread-safe and never raises.

    Raises:
        Refused: a syntax error, an unknown selector, or an operator or value of the wrong type.
    """
    if not text:
        return _everything
    if (matches := RECENT_FILTERS.get((text, fields))) is not None:
        return matches
    spend(compile_units(text))
    try:
        matches = compiled(parse(text), fields)
    except (Malformed, FieldMismatch) as error:
        raise InvalidFilter(str(error), is_malformed=isinstance(error, Malformed)) from None
    size = FILTER_BYTES + CHARACTER_BYTES * len(text) + PATTERN_BYTES * text.count("matches")
    RECENT_FILTERS.put((text, fields), matches, size)
    return matches


def compile_units(text: str) -> int:
    """The least work of compiling ``text``. A short regular expression can take milliseconds."""
    return min(len(text) // 4, LOOP_BUDGET // 4) + (PATTERN_UNITS if "matches" in text else 0)


def _everything(_row: object) -> bool:
    return True


__all__ = [
    "CATALOG_SERVICE_FIELDS",
    "CHECK_FIELDS",
    "DUMP_FIELDS",
    "ENTRY_FIELDS",
    "FLOW_FIELDS",
    "HEALTH_FIELDS",
    "KEY_FIELDS",
    "MESH_ADDRESS_FIELDS",
    "NODE_FIELDS",
    "PREFIX",
    "QUERY_FIELDS",
    "SERVICE_FIELDS",
    "SERVICE_SELECTORS",
    "SESSION_FIELDS",
    "Fields",
    "apply_filter",
    "compile_filter",
    "fields_of",
    "selectors_of",
]
