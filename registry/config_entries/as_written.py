"""The parts of an entry that mean nothing, and are stored only so that it reads back as written.

They are the ``default`` partition or namespace of a reference, and which lists of an API gateway's
entries were given as empty. Format versions before 9 drop them. :mod:`.verbatim` adds more.
The times of an intention without an ID count too, since its entry does not show them.
"""

from __future__ import annotations

from functools import cache
from typing import Any

import msgspec
from msgspec.structs import replace

from lictor.connect.intentions.match import DEFAULT_NS
from lictor.connect.records import DefaultName
from lictor.registry.compat.struct_types import fields
from lictor.registry.model.records import AnyConfigEntry, ServiceIntentions, SourceIntention


def bare[T](value: T) -> T:
    """``value``, an entry or a part of one, without these parts."""
    result: T = _bare(value)
    return result


def meaning_of(entry: AnyConfigEntry) -> AnyConfigEntry:
    """``entry`` for comparing: bare, and without the default namespace of intentions' sources."""
    if isinstance(entry, ServiceIntentions):
        sources = (
            replace(each, namespace="") if each.namespace == DEFAULT_NS else each
            for each in entry.sources
        )
        entry = replace(entry, sources=tuple(sources))
    return bare(entry)


def _bare(value: Any) -> Any:
    """Unchanged parts stay the same objects: a default is printed unless it is the same one."""
    if isinstance(value, tuple):
        items = tuple(map(_bare, value))
        return value if items == value else items
    if isinstance(value, dict):
        members = {key: _bare(each) for key, each in value.items()}
        return value if members == value else members
    if not isinstance(value, msgspec.Struct):
        return value
    unset = _unset(type(value))
    if isinstance(value, SourceIntention) and value.legacy_update_time and not value.legacy_id:
        value = replace(value, legacy_create_time=0, legacy_update_time=0)
    changes = {
        name: new
        for name, old in msgspec.structs.asdict(value).items()
        if old and (new := unset[name] if name in unset else _bare(old)) is not old
    }
    return replace(value, **changes) if changes else value


@cache
def _unset(struct: Any) -> dict[str, Any]:
    """The defaults of the fields of ``struct`` that hold these parts."""
    return {
        each.name: each.default
        for each in fields(struct)
        if each.type is DefaultName or each.name in {"empty_lists", "verbatim"}
    }
