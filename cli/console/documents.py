"""Parses HCL and JSON input into plain values. HCL blocks keep their own type."""

from __future__ import annotations

import json
import math
from collections.abc import Collection, Mapping
from typing import Any, Final, NoReturn

import msgspec

from lictor.registry.compat.unsupported import feature_of
from lictor.runtime.text import json_hint

MAX_DEPTH: Final = 200
TOO_DEEP: Final = f"it is nested deeper than {MAX_DEPTH} levels"


def _shallow[T](document: T) -> T:
    """Return ``document``; raise ValueError if it is deep enough to overflow the stack later."""
    level: list[Any] = [document]
    for _ in range(MAX_DEPTH + 1):
        level = [
            inner
            for one in level
            if isinstance(one, dict | list)
            for inner in (one.values() if isinstance(one, dict) else one)
        ]
    if level:
        raise ValueError(TOO_DEEP)
    return document


def _finite(text: str) -> float:
    """Parse a float. NaN and infinity are rejected, because they would be sent as null."""
    number = float(text)
    if not math.isfinite(number):
        raise ValueError(f"{text[:40]} is not a valid JSON number")
    return number


def _refuse(message: str) -> NoReturn:
    raise ValueError(message)


def _members(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, member in pairs:
        if found.setdefault(key, member) != member:
            _refuse(f'the key "{key}" is given twice')
    return found


def parse_json(text: str) -> Any:
    """Parse JSON. Raises ValueError."""
    try:
        return _shallow(
            json.loads(
                text, parse_float=_finite, parse_constant=_finite, object_pairs_hook=_members
            )
        )
    except RecursionError:
        raise ValueError(TOO_DEEP) from None
    except json.JSONDecodeError as error:
        raise json_syntax_error(text, error) from error


def json_syntax_error(text: str, error: json.JSONDecodeError) -> ValueError:
    """``error`` with its position in ``text``, and a hint if the cause is hard to see."""
    if not text[error.pos :].strip():
        return ValueError(f"the JSON ends too early, at line {error.lineno}")
    return ValueError(f"{error.msg} at {error.lineno}:{error.colno}{json_hint(text, error.pos)}")


def parse_hcl(text: str) -> dict[str, Any]:
    """Parse HCL, for :func:`as_json` or :func:`as_entry`. Raises ValueError with its position."""
    from lictor.registry.hcl import MalformedHCL, parse

    try:
        return _shallow(parse(text, skipped=_refuse, located=True))
    except RecursionError:
        raise ValueError(TOO_DEEP) from None
    except MalformedHCL as error:
        raise ValueError(str(error)) from error


def parse_either(text: str) -> Any:
    """Parse ``text`` as JSON if it starts with a brace, else as HCL. Raises ValueError."""
    return parse_json(text) if text.lstrip().startswith("{") else parse_hcl(text)


def split_entries(text: str) -> list[Any]:
    """Parse one entry, a JSON list, or several under ``Entries``, for :func:`as_entry`.

    Raises:
        ValueError: the syntax is invalid.
    """
    from lictor.registry.hcl.parser import given_twice

    found = parse_json(text) if text.lstrip().startswith("[") else parse_either(text)
    if isinstance(found, list):
        return found
    several = found.get("Entries", found.get("entries"))
    if not isinstance(several, list) or len(found) != 1:
        return [found]
    [key] = found
    if getattr(key, "lost", ()):
        _refuse(given_twice(key))
    return several


def parse_entries(text: str) -> list[Any]:
    """The config entries in ``text``, as JSON values. Raises ValueError."""
    return [as_entry(each) for each in split_entries(text)]


def as_entry(parsed: Any, other_kinds: Mapping[str, type] | None = None) -> Any:
    """:func:`as_json` for a config entry, or for an item of ``other_kinds``."""
    from lictor.registry.config_entries.hcl_blocks import entry_document

    return entry_document(parsed, other_kinds)


def as_json(parsed: Any, hint: Any) -> Any:
    """Convert HCL blocks to objects, or to lists where the type ``hint`` has one.

    Raises:
        ValueError: a key has two values.
    """
    from lictor.registry.hcl.typed import Converter

    return Converter().convert(parsed, hint)


def as_struct[StructT: msgspec.Struct](
    value: Any, struct: type[StructT], *, ignoring: Collection[str] = ()
) -> StructT:
    """Convert an object whose keys may be in any letter case, with or without underscores.

    ``null`` means the field's default. ``ignoring`` names other keys that the object may have.

    Raises:
        ValueError: a key is unknown or given twice, or a value has the wrong type.
    """
    if not isinstance(value, dict):
        return msgspec.convert(value, struct)
    names = {_plain(field.name): field.encode_name for field in msgspec.structs.fields(struct)}
    ignored = set(map(_plain, ignoring))
    found: dict[str, Any] = {}
    for key, member in value.items():
        name = names.get(_plain(key))
        if name is None:
            if feature := feature_of(key):
                if feature.is_requested(member):
                    raise ValueError(f'"{key}" is not supported: {feature.reason}')
            elif _plain(key) not in ignored:
                raise ValueError(f'unknown field "{key}"')
        elif name in found:
            _refuse(f'the key "{key}" is given twice')
        elif member is not None:
            found[name] = member
    return msgspec.convert(found, struct)


def _plain(key: str) -> str:
    return key.replace("_", "").lower()
