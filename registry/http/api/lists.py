"""Builds the ``listing`` of a route: the sort order of its pages, and its ``?filter`` selectors.

``tests/simulated/api/test_lists.py`` checks that every route that returns a list has one.
"""

from __future__ import annotations

from typing import Any

import msgspec

from lictor.registry.compat import struct_types
from lictor.registry.filter import fields_of
from lictor.registry.http.routing.pagination import Key, Listing, SortKey
from lictor.runtime.decoding import compiled


def _member(item: Any, path: str) -> Any:
    for name in path.split("."):
        item = item.get(name) if isinstance(item, dict) else None
    return item


def sortable(value: object) -> str:
    """A string that sorts like ``value``; a missing field sorts first."""
    return f"{value:020}" if type(value) is int else str(value or "")


def by(*paths: str) -> SortKey:
    """The order by these JSON fields; a dot selects a nested one."""
    return lambda item: tuple(sortable(_member(item, path)) for path in paths)


def caseless(*paths: str) -> SortKey:
    """A case-insensitive order; values of the last field may differ only in case."""
    exact = by(*paths)

    def sort_key(item: Any) -> Key:
        key = exact(item)
        return (*map(str.lower, key), key[-1])

    return sort_key


def by_text(text: str) -> Key:
    """The order of strings, and of the names in a map."""
    return (text,)


def records(sort_key: SortKey, record: type[msgspec.Struct], *selectors: str) -> Listing:
    """A list of ``record``; only the selectable fields of each item are decoded again."""
    selected = {selector.partition(".")[0] for selector in selectors}
    members = [
        (field.name, field.type, msgspec.field(name=field.encode_name, default=None))
        for field in struct_types.fields(record)
        if field.encode_name in selected
    ]
    row = msgspec.defstruct(record.__name__, members)
    decode = msgspec.json.Decoder(compiled(row)).decode
    return Listing(sort_key, fields_of(row, selectors), read=decode)


def texts(selector: str, *, is_map: bool = False, by_distance: bool = False) -> Listing:
    """A list of strings, or a map keyed by them; ``selector`` is their name in a filter."""
    row = msgspec.defstruct("Text", [("text", str, msgspec.field(name=selector))])
    return Listing(
        by_text,
        fields_of(row, (selector,)),
        read=lambda text: row(msgspec.json.decode(text)),
        is_map=is_map,
        by_distance=by_distance,
    )
