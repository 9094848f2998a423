"""Builds a model from the keys below a prefix. Pure.

``db/pool`` is the field ``pool`` of the field ``db``. A value is offered to the model as typed, so
``010`` stays text in a ``str`` field. If the model rejects it, it is offered without surrounding
white space, as a boolean, a duration or JSON, and as bytes. Where the field shows which reading it
needs, that one comes first.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, is_dataclass
from datetime import timedelta
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple, TypeAlias, get_origin

import msgspec
from msgspec import inspect

from lictor.client.errors import InvalidSettings
from lictor.runtime.decoding import compiled

Path: TypeAlias = tuple[str, ...]
Tree: TypeAlias = dict[str, Any]

_LOCATION: Final = re.compile(r" - at (?:`key` in )?`\$(.*)`$", re.DOTALL)
_FIELD: Final = re.compile(r"^Object (?:missing required|contains unknown) field `(.*?)`")
_BOOLEANS: Final = dict.fromkeys(("true", "yes", "on"), True) | dict.fromkeys(
    ("false", "no", "off"), False
)
_UNITS: Final = {
    "ms": timedelta(milliseconds=1),
    "s": timedelta(seconds=1),
    "m": timedelta(minutes=1),
    "h": timedelta(hours=1),
}
_DURATION_PART: Final = re.compile(r"([0-9]+(?:\.[0-9]+)?)(ms|s|m|h)")
_DURATION: Final = re.compile(f"(?:{_DURATION_PART.pattern})+")
_ANY_KEY: Final = "[...]"
"""How msgspec names a key of a mapping."""
_NEEDED: Final[dict[type, type]] = {
    inspect.BoolType: bool,
    inspect.IntType: int,
    inspect.FloatType: float,
    inspect.TimeDeltaType: timedelta,
    **dict.fromkeys((inspect.ListType, inspect.SetType, inspect.FrozenSetType), list),
    **dict.fromkeys((inspect.TupleType, inspect.VarTupleType), list),
    **dict.fromkeys((inspect.DictType, inspect.StructType, inspect.DataclassType), dict),
}
"""The reading for each type of field. msgspec reports one error a pass, so trying is quadratic."""


class _Fault(NamedTuple):
    path: Path
    reason: str
    takes_booleans: bool = True
    """Pydantic would take one for a number, and needs one only for a strict field."""


class _Rejected(Exception):
    """Its arguments are the first fault, and others that do not depend on it."""


@dataclass(slots=True)
class _Key:
    """One key, and the reading of its value that the model is offered."""

    name: str
    reading: object
    others: Iterator[object]
    reason: str = ""

    def advance(self, fault: _Fault, inside: Path) -> bool:
        """Take the next reading, if there is one."""
        if not self.reason or isinstance(self.reading, list | dict):
            self.reason = fault.reason + (f" at {'.'.join(inside)}" if inside else "")
        for reading in self.others:
            if fault.takes_booleans or not isinstance(reading, bool):
                self.reading = reading
                return True
        return False


def require_model(model: object) -> None:
    """Raise TypeError unless :func:`build` can make a ``model``."""
    kind = get_origin(model) or model
    if not isinstance(kind, type) or not (
        is_dataclass(kind) or issubclass(kind, msgspec.Struct) or _is_pydantic(kind)
    ):
        raise TypeError(f"not a dataclass, a msgspec Struct or a pydantic model: {model!r}")


def _is_pydantic(model: object) -> bool:
    """Also true of pydantic's dataclasses, whose constraints msgspec would skip."""
    return hasattr(model, "__pydantic_validator__")


def build[T](model: type[T], prefix: str, values: Mapping[str, bytes]) -> T:
    """A ``model`` from ``values``, by key without ``prefix``. Raises InvalidSettings."""
    # A key that ends with a slash only marks a folder.
    values = {name: value for name, value in values.items() if name.rpartition("/")[2]}
    if not _is_pydantic(model):
        return _search(partial(_msgspec, model), prefix, _keys(values, inspect.type_info(model)))
    validate = partial(_pydantic, model)
    library = sys.modules.get("pydantic_settings")
    if library is None or not issubclass(get_origin(model) or model, library.BaseSettings):
        return _search(validate, prefix, _keys(values, None))
    if values:
        _require_arguments(model, prefix)
    try:
        return _search(validate, prefix, _variables(model, values, decoded=True))
    except InvalidSettings as error:
        if error.__cause__ is None:
            raise
    # One of its validators has crashed, perhaps because it decodes the text itself.
    return _search(validate, prefix, _variables(model, values, decoded=False))


def _require_arguments(model: type, prefix: str) -> None:
    """Raise InvalidSettings if the ``BaseSettings`` would ignore every key."""
    from .settings_env import takes_arguments

    try:
        is_applied = takes_arguments(model)
    except Exception as error:  # the model's own sources may raise anything
        raise InvalidSettings(prefix, f"the model raised {error!r}") from error
    if not is_applied:
        reason = "the model would ignore the keys; return init_settings from its"
        raise InvalidSettings(prefix, f"{reason} settings_customise_sources")


def _search[T](validate: Callable[[Tree], T], prefix: str, keys: Mapping[Path, _Key]) -> T:
    """Replace the readings that ``validate`` rejects, until it accepts all."""
    while True:
        tree, conflicts = _tree(keys)
        try:
            settings = validate(tree)
        except _Rejected as rejected:
            faults: tuple[_Fault, ...] = rejected.args
        except Exception as error:  # the model's own checks may raise anything
            raise InvalidSettings(prefix, f"the model raised {error!r}") from error
        else:
            for path in conflicts:
                if not _is_ignored(validate, keys, path, settings):
                    reason = keys[path].reason or "it also has keys below it"
                    raise InvalidSettings(prefix + keys[path].name, reason)
            return settings
        by_key: dict[Path, _Fault] = {}
        for fault in faults:
            at = fault.path
            path = next((at[:n] for n in range(len(at), 0, -1) if at[:n] in keys), at)
            by_key.setdefault(path, fault)
        for path, fault in by_key.items():
            key = keys.get(path) or _Key("/".join(path), None, iter(()))
            if not key.advance(fault, fault.path[len(path) :]) and fault is faults[0]:
                raise InvalidSettings(prefix + key.name, key.reason)


def _is_ignored[T](
    validate: Callable[[Tree], T], keys: Mapping[Path, _Key], path: Path, settings: T
) -> bool:
    """Whether the keys below ``path`` give the same ``settings`` as the key at ``path``."""
    tree, _ = _tree({other: key for other, key in keys.items() if other != path})
    try:
        return validate(tree) == settings
    except Exception:  # noqa: BLE001 - the model's own checks may raise anything
        return False


def _keys(values: Mapping[str, bytes], model: inspect.Type | None) -> dict[Path, _Key]:
    keys = {}
    for name, value in values.items():
        path = tuple(name.split("/"))
        kinds, readings = set(_kinds(model, path)), _readings(value)
        if kinds & {inspect.BytesType, inspect.ByteArrayType}:  # msgspec would read text as base64
            readings = iter([value])
        elif len(kinds) == 1 and (needed := _NEEDED.get(kinds.pop())):
            readings = iter(sorted(readings, key=lambda each: type(each) is not needed))
        keys[path] = _Key(name, next(readings), readings)
    return keys


def _variables(model: type, values: Mapping[str, bytes], *, decoded: bool) -> dict[Path, _Key]:
    from .settings_env import Variables

    variables = Variables(model)
    keys: dict[Path, _Key] = {}
    # Of several keys for one field, the one that is spelled like the field wins.
    for name, value in values.items():
        if (variable := variables.read(name, value)) is None:
            continue
        if variable.path[0].startswith("_"):  # options of the constructor, such as _env_file
            continue
        if variable.path not in keys or name == "/".join(variable.path):
            readings = chain(variable.readings if decoded else (), _readings(value))
            keys[variable.path] = _Key(name, next(readings), readings)
    return keys


def _kinds(kind: inspect.Type | None, path: Path) -> Iterator[type]:
    """The types of the field at ``path``, other than ``None``."""
    match kind:
        case inspect.UnionType():
            for member in kind.types:
                yield from _kinds(member, path)
        case inspect.Metadata():
            yield from _kinds(kind.type, path)
        case inspect.DictType() if path:
            yield from _kinds(kind.value_type, path[1:])
        case inspect.StructType() | inspect.DataclassType() if path:
            for field in kind.fields:
                if field.encode_name == path[0]:
                    yield from _kinds(field.type, path[1:])
        case inspect.NoneType() | None:
            return
        case _:
            yield type(kind)


def _readings(value: bytes) -> Iterator[object]:
    with suppress(UnicodeDecodeError):
        text = value.decode("utf-8-sig")
        yield text
        if (word := text.strip()) != text:
            yield word
        if word.lower() in _BOOLEANS:
            yield _BOOLEANS[word.lower()]
        elif _DURATION.fullmatch(word):
            with suppress(OverflowError):
                parts = _DURATION_PART.findall(word)
                yield sum((float(count) * _UNITS[unit] for count, unit in parts), timedelta())
        else:
            with suppress(ValueError, RecursionError):
                yield msgspec.json.decode(word)
    yield value


def _tree(keys: Mapping[Path, _Key]) -> tuple[Tree, list[Path]]:
    """The values as a tree, and the keys whose value hides the keys below them.

    The keys below a JSON object override its members.
    """
    tree: Tree = {}
    conflicts = set()
    for path, key in sorted(keys.items()):
        folder = tree
        for depth, name in enumerate(path[:-1], 1):
            if not isinstance(inner := folder.setdefault(name, {}), dict):
                conflicts.add(next(path[:n] for n in range(depth, 0, -1) if path[:n] in keys))
                break
            folder = inner
        else:
            folder[path[-1]] = key.reading
    return tree, sorted(conflicts)


def _pydantic[T](model: type[T], tree: Tree) -> T:
    import pydantic  # the model has loaded it

    try:
        return pydantic.TypeAdapter(model).validate_python(tree)
    except pydantic.ValidationError as error:  # its text has the value, which may be a secret
        errors = error.errors()
    faults: list[_Fault] = []
    for each in errors:
        names = tuple(map(str, each["loc"]))
        path = _without_unions(names, tree)
        # A validator or a member of a union may have failed only because of another key.
        if not faults or (path == names and each["type"] not in {"value_error", "assertion_error"}):
            faults.append(_Fault(path, each["msg"], takes_booleans=each["type"] == "bool_type"))
    raise _Rejected(*faults)


def _without_unions(names: Path, tree: Tree) -> Path:
    """Pydantic's location also names the member of a union, which is no key."""
    path: Path = ()
    folder: object = tree
    for position, name in enumerate(names, 1):
        if not isinstance(folder, dict) or name in folder or position == len(names):
            path, folder = (*path, name), folder.get(name) if isinstance(folder, dict) else None
    return path


def _msgspec[T](model: type[T], tree: Tree) -> T:
    def convert(candidate: Tree) -> T:
        return msgspec.convert(candidate, compiled(model), strict=False, dec_hook=_path)

    def fails_alike(candidate: Tree) -> bool:
        try:
            convert(candidate)
        except msgspec.ValidationError as other:
            return str(other) == message
        return False

    try:
        return convert(tree)
    except msgspec.ValidationError as error:
        message = str(error)
    location = _LOCATION.search(message)
    reason = message[: location.start()] if location else message
    path: Path = ()
    folder: object = tree
    for part in re.findall(r"\[[^]]*\]|[^.[]+", location[1] if location else ""):
        name = part.strip("[]")
        if part == _ANY_KEY and isinstance(folder, dict):
            name = _culprit(folder, lambda: fails_alike(tree))
        path, folder = (*path, name), folder.get(name) if isinstance(folder, dict) else None
    field = _FIELD.match(reason)
    raise _Rejected(_Fault((*path, field[1]) if field else path, reason))


def _culprit(folder: Tree, fails_alike: Callable[[], bool]) -> str:
    """The item of a mapping that is enough to cause the error."""
    items = dict(folder)
    try:
        for name, value in items.items():
            folder.clear()
            folder[name] = value
            if fails_alike():
                return name
        return ""
    finally:
        folder.clear()
        folder.update(items)


def _path(kind: type, value: object) -> object:
    """Make the types that msgspec leaves to us, and that settings often have."""
    if isinstance(value, str) and kind.__module__.partition(".")[0] in {"pathlib", "ipaddress"}:
        return kind(value)
    raise TypeError(f"a field of type {kind.__name__} cannot be made from a key")
