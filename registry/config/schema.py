"""The schema of configuration files: the field names and kinds of each object."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cache
from typing import TypeAlias

from .keys import Key, Section, fields

Kind: TypeAlias = "str | Shape | ListOf | MapOf"
"""A nested schema, or a kind of :class:`~.keys.Setting`, or ``headers`` (a map to string lists)."""


@dataclass(eq=False, slots=True)
class Shape:
    """An object with known fields. With ``camel``, underscores in their names are optional."""

    fields: dict[str, Kind]
    camel: bool = False
    keys: dict[str, Key] = field(default_factory=dict)
    """The declarations of its fields; a field without one is implemented."""
    api_names: dict[str, str] = field(default_factory=dict)
    """In a service or check definition, the HTTP API's name for each field that is passed on."""

    def canonical(self, key: str) -> str | None:
        """The field that ``key`` names, ignoring case; ``None`` if it is unknown."""
        if key in self.fields:
            return key
        lower = key.lower()
        if lower in self.fields:
            return lower
        if self.camel:
            return self._folded().get(lower)
        dotless = lower.replace(".", "_")  # Consul spells one key "disable_compat_1.9"
        return dotless if dotless == "disable_compat_1_9" and dotless in self.fields else None

    def _folded(self) -> dict[str, str]:
        return {name.replace("_", ""): name for name in self.fields}


@dataclass(frozen=True, eq=False, slots=True)
class ListOf:
    """A list of objects."""

    shape: Shape


@dataclass(frozen=True, eq=False, slots=True)
class MapOf:
    """A map from arbitrary names to objects."""

    shape: Shape


@cache
def shape_of(section: type[Section]) -> Shape:
    """The schema of a section."""
    return Shape(
        {
            each.name: each.kind if each.section is None else shape_of(each.section)
            for each in fields(section)
        },
        keys={each.name: each.key for each in fields(section) if each.key is not None},
    )
