"""Declarations of settings, from which parsing, validation and the reference page are derived.

A setting is an annotated field of a :class:`Section`, with its metadata in a :class:`Key`. It is
implemented (``Key``), rejected by name (:func:`refused`), or warned about (:func:`ignored`).
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    NamedTuple,
    TypeAlias,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec


class Key(NamedTuple):
    """A setting's metadata."""

    help: str
    """One line for the reference page; for a setting that is not implemented, the reason."""

    reload: bool = False
    """Whether a reload applies it; otherwise it needs a restart."""

    default: str = ""
    """A description of the default, if it differs from the field's."""

    support: Literal["implemented", "refused", "ignored"] = "implemented"
    """A refused setting is an error, an ignored one a warning."""

    unless: tuple[object, ...] = ()
    """The values of a refused or ignored setting that ask for what Lictor does anyway."""


def ignored(reason: str, *, unless: tuple[object, ...] = ()) -> Key:
    """A setting without effect. One that restricts access must be refused instead."""
    return Key(reason, support="ignored", unless=unless)


def refused(reason: str, *, unless: tuple[object, ...] = ("", False, [])) -> Key:
    """A setting of a feature that is not built."""
    return Key(reason, support="refused", unless=unless)


ENTERPRISE: Final = ignored("It belongs to Consul Enterprise.")
INTERNAL: Final = ignored("It is internal to Consul, which ignores it in files too.")
OBSOLETE: Final = ignored("It is obsolete in Consul too.")


class Unit(NamedTuple):
    """Marks a field whose type in files differs from its Python type."""

    name: str


Duration: TypeAlias = Annotated[float, Unit("duration")]
"""Seconds; text such as ``1h30m`` in files."""

Size: TypeAlias = Annotated[int, Unit("unsigned")]
"""A non-negative integer."""


class Section(msgspec.Struct, frozen=True, kw_only=True):
    """A group of settings: an object in files, a frozen struct in the program."""


class Computed(Section, frozen=True):
    """A group of values that are derived from settings and cannot be set."""


class Setting(NamedTuple):
    """One row of the table of settings."""

    path: str
    kind: str
    """``string``, ``bool``, ``int``, ``unsigned``, ``float``, ``duration``, ``strings``, ``map``
    (to strings), ``durations`` (a map), ``any`` (an opaque map) or ``objects``.
    """
    default: Any
    key: Key


KINDS: Final[dict[Any, str]] = {
    str: "string",
    bool: "bool",
    int: "int",
    float: "float",
    tuple[str, ...]: "strings",
    dict[str, str]: "map",
    dict[str, Duration]: "durations",
    dict[str, Any]: "any",
    tuple[dict[str, Any], ...]: "objects",
}
"""The kind of a setting, by its type."""


class Field(NamedTuple):
    """A field of a section: a setting or a nested section."""

    name: str
    kind: str
    default: Any
    key: Key | None
    section: type[Section] | None


@cache
def fields(section: type[Section]) -> tuple[Field, ...]:
    """The settings and nested sections of ``section``, in order. Computed fields are skipped."""
    hints = get_type_hints(section, include_extras=True)
    found: list[Field] = []
    for field in msgspec.structs.fields(section):
        hint = hints[field.name]
        extras: tuple[Any, ...] = ()
        if get_origin(hint) is Annotated:
            hint, *rest = get_args(hint)
            extras = tuple(rest)
        key = next((extra for extra in extras if isinstance(extra, Key)), None)
        unit = next((extra for extra in extras if isinstance(extra, Unit)), None)
        if isinstance(hint, type) and issubclass(hint, Section):
            if not issubclass(hint, Computed):
                found.append(Field(field.name, "section", None, key, hint))
        elif key is not None:
            default = field.default
            if default is msgspec.NODEFAULT and field.default_factory is not msgspec.NODEFAULT:
                default = field.default_factory()
            kind = unit.name if unit else KINDS[hint]
            found.append(Field(field.name, kind, default, key, None))
    return tuple(found)


def table(section: type[Section], prefix: str = "") -> Iterator[Setting]:
    """Every setting below ``section``, depth first, in order of declaration."""
    for field in fields(section):
        if field.section is not None:
            yield from table(field.section, f"{prefix}{field.name}.")
        elif field.key is not None:
            yield Setting(prefix + field.name, field.kind, field.default, field.key)
