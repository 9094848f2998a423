"""Type-checks a configuration file against the schema, and reports all of its errors at once.

Values are returned under their canonical names. Durations remain text.
"""

from __future__ import annotations

import sys
from typing import Any

from lictor.registry.compat.error_text import problem_list
from lictor.registry.errors import InvalidConfig
from lictor.registry.hcl import Blocks
from lictor.registry.hcl.parser import given_twice
from lictor.registry.hcl.typed import plain

from .schema import Kind, ListOf, MapOf, Shape

_INT_LIMIT = 2**63
_EXPECTED = {
    "string": "a string",
    "duration": 'a duration such as "10s"',
    "bool": "a boolean",
    "float": "a number",
    "int": "a 64-bit integer",
    "unsigned": "a non-negative 64-bit integer",
}


def decode(raw: dict[str, Any], shape: Shape, *, source: str) -> dict[str, Any]:
    """The fields of ``raw`` that are set, by canonical name.

    Raises:
        InvalidConfig: a type is wrong or a key is unknown.
    """
    decoder = _Decoder()
    found = decoder.object(raw, shape, "")
    if decoder.wrong:
        raise InvalidConfig(f"{source}: {problem_list(decoder.wrong)}")
    if decoder.unknown:
        lines = problem_list([f'unknown setting "{path}"' for path in decoder.unknown])
        raise InvalidConfig(f"{source}: {lines}")
    return found


def valid_part(raw: dict[str, Any], shape: Shape) -> dict[str, Any]:
    """As :func:`decode`, but leaves out what is invalid."""
    return _Decoder().object(raw, shape, "")


def _is_list(kind: Kind) -> bool:
    return isinstance(kind, ListOf) or kind == "objects"


class _Decoder:
    def __init__(self) -> None:
        self.wrong: list[str] = []
        self.unknown: list[str] = []

    def object(self, raw: dict[str, Any], shape: Shape, path: str) -> dict[str, Any]:
        found: dict[str, Any] = {}
        # The exact spelling of a key takes precedence over its other spellings.
        exact = {name for name in raw if name in shape.fields}
        unknown: list[str] = []
        for key, value in raw.items():
            name = shape.canonical(str(key))
            if name is None or name in found or (name != key and name in exact):
                unknown.append(f"{path}.{key}" if path else key)
            elif isinstance(value, Blocks) and len(value) > 1 and not _is_list(shape.fields[name]):
                where = f"{path}.{name}" if path else name
                self.wrong.append(f"'{where}' must be an object: {given_twice(key)}")
            elif value is not None:
                decoded = self.value(value, shape.fields[name], f"{path}.{name}" if path else name)
                if decoded is not None:
                    found[name] = decoded
        self.unknown.extend(unknown)
        return found

    def value(self, value: Any, kind: Kind, path: str) -> Any:
        """The checked value. A wrong type is recorded as an error, and gives ``None``."""
        match kind:
            case Shape() as shape:
                mapping = self._mapping(value, path)
                return None if mapping is None else self.object(mapping, shape, path)
            case ListOf(shape):
                return [self.object(entry, shape, at) for at, entry in self._objects(value, path)]
            case MapOf(shape):
                mapping = self._mapping(value, path) or {}
                entries = {
                    str(key): self.value(entry, shape, f"{path}[{key}]")
                    for key, entry in mapping.items()
                }
                return {key: entry for key, entry in entries.items() if entry is not None}
            case "objects":
                return [self._opaque(entry, at) for at, entry in self._objects(value, path)]
            case "strings":
                return [
                    self._scalar(element, "string", f"{path}[{at}]") or ""
                    for at, element in enumerate(self._sequence(value, path))
                ]
            case "any":
                mapping = self._mapping(value, path)
                return None if mapping is None else plain(mapping)
            case "map" | "durations" | "headers":
                inner = "strings" if kind == "headers" else "string"
                return {
                    str(key): self.value(entry, inner, f"{path}[{key}]")
                    for key, entry in (self._mapping(value, path) or {}).items()
                }
            case str():
                return self._scalar(value, kind, path)

    def _opaque(self, value: dict[str, Any], path: str) -> Any:
        if not path.startswith("config_entries."):
            return plain(value)
        from lictor.registry.config_entries.hcl_blocks import entry_document  # few files have any

        try:
            return entry_document(value, is_lenient=True)
        except ValueError as error:
            self.wrong.append(f"{path}: {error}")
            return None

    def _mapping(self, value: Any, path: str) -> dict[str, Any] | None:
        if isinstance(value, list) and len(value) == 1:
            value = value[0]
        if isinstance(value, dict):
            return value
        if value == []:
            return {}
        self.wrong.append(f"'{path}' must be an object")
        return None

    def _sequence(self, value: Any, path: str) -> list[Any]:
        if isinstance(value, list) and not isinstance(value, Blocks):
            return value
        self.wrong.append(f"'{path}' must be a list")
        return []

    def _objects(self, value: Any, path: str) -> list[tuple[str, dict[str, Any]]]:
        """The objects of a list, each with its path. A single object is a list of one."""
        if isinstance(value, dict):
            value = [value]
        if isinstance(value, Blocks):
            value = list(value)
        found: list[tuple[str, dict[str, Any]]] = []
        for at, entry in enumerate(self._sequence(value, path)):
            mapping = self._mapping(entry, f"{path}[{at}]")
            if mapping is not None:
                found.append((f"{path}[{at}]", mapping))
        return found

    def _scalar(self, value: Any, kind: str, path: str) -> Any:
        is_number = isinstance(value, int | float) and not isinstance(value, bool)
        is_whole = is_number and value % 1 == 0
        match kind:
            case "string" | "duration" if isinstance(value, str):
                return value
            case "bool" if isinstance(value, bool):
                return value
            case "float" if is_number:
                return max(-sys.float_info.max, min(sys.float_info.max, value)) + 0.0
            case "int" if is_whole and -_INT_LIMIT <= value < _INT_LIMIT:
                return int(value)
            case "unsigned" if is_whole and 0 <= value < _INT_LIMIT:
                return int(value)
            case _:
                self.wrong.append(f"'{path}' must be {_EXPECTED[kind]}")
                return None
