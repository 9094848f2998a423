"""Reads keys as pydantic-settings reads environment variables. Loaded only for its models."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import is_dataclass
from functools import cache
from typing import Any, NamedTuple, get_args, get_origin, get_type_hints

from pydantic import AliasChoices, AliasPath, BaseModel
from pydantic.fields import FieldInfo
from pydantic_settings import (
    DotEnvSettingsSource,
    EnvSettingsSource,
    InitSettingsSource,
    SecretsSettingsSource,
)


class _Field(NamedTuple):
    name: str
    """As validation expects it."""
    declaration: FieldInfo
    is_container: bool = False
    """Whether an ``AliasPath`` takes the field from inside the value."""


class Variable(NamedTuple):
    """What a key means to a ``BaseSettings``."""

    path: tuple[str, ...]
    readings: tuple[object, ...]
    """The decoded value, if pydantic-settings decodes it."""


def takes_arguments(model: Any) -> bool:
    """Whether a source of ``model`` passes on the constructor's arguments, which the keys are."""
    marker = "lictor marker"
    arguments = InitSettingsSource(model, {marker: ""})
    sources = model.settings_customise_sources(
        model,
        init_settings=arguments,
        env_settings=EnvSettingsSource(model),
        dotenv_settings=DotEnvSettingsSource(model, env_file=None),
        file_secret_settings=SecretsSettingsSource(model),
    )
    return arguments in sources or any(marker in source() for source in sources)


class Variables:
    """Applies the rules of ``model``: case, prefix, delimiter, and the decoding of values."""

    def __init__(self, model: Any) -> None:
        self._model = model
        self._config = model.model_config
        # Without a delimiter, it mixes nothing from the environment into a value.
        self._source = EnvSettingsSource(model, env_nested_delimiter="")
        self._fields = cache(self._fields_of)

    def read(self, key: str, value: bytes) -> Variable | None:
        """``None`` if the model ignores the key."""
        if not value and self._config.get("env_ignore_empty"):
            return None
        path: tuple[str, ...] = ()
        field = _Field("", FieldInfo.from_annotation(self._model))
        for name in self._names(key):
            field = self._find(field.declaration.annotation, name)
            path = (*path, field.name)
        with suppress(ValueError, RecursionError):  # the other readings remain
            text = value.decode("utf-8-sig")
            if text == self._config.get("env_parse_none_str"):
                return Variable(path, (None,))
            decoded = self._source.prepare_field_value(
                field.name, field.declaration, text, field.is_container
            )
            if decoded is not text:
                return Variable(path, (self._renamed(field.declaration.annotation, decoded),))
        return Variable(path, ())

    def _names(self, key: str) -> list[str]:
        first, *rest = key.split("/")
        if self._folded(first) in self._fields(self._model):
            return [first, *rest]
        prefix = self._config.get("env_prefix", "")
        if self._folded(first).startswith(self._folded(prefix)):
            return [*self._split(first[len(prefix) :]), *rest]
        return [*self._split(first), *rest]

    def _split(self, name: str) -> list[str]:
        """The delimiter may also occur in the name of a field."""
        fields, delimiter = self._fields(self._model), self._config.get("env_nested_delimiter")
        if delimiter and self._folded(name) not in fields:
            for head in sorted(fields, key=len, reverse=True):
                if self._folded(name).startswith(head + delimiter):
                    splits = (self._config.get("env_nested_max_split") or 0) - 1
                    return [head, *name[len(head + delimiter) :].split(delimiter, splits)]
        return [name]

    def _find(self, annotation: Any, name: str) -> _Field:
        inner: Any = Any
        for kind in _members(annotation):
            if get_origin(kind) in (dict, Mapping):
                inner = (Any, *get_args(kind))[-1]
            elif isinstance(kind, type) and (field := self._fields(kind).get(self._folded(name))):
                return field
        return _Field(name, FieldInfo.from_annotation(inner))

    def _renamed(self, annotation: Any, value: object) -> object:
        """Decoded JSON, with its names spelled as the model spells them."""
        if not isinstance(value, dict):
            return value
        found = ((self._find(annotation, name), item) for name, item in value.items())
        return {each.name: self._renamed(each.declaration.annotation, item) for each, item in found}

    def _fields_of(self, kind: type) -> dict[str, _Field]:
        is_model = issubclass(kind, BaseModel)
        declared = getattr(kind, "model_fields" if is_model else "__pydantic_fields__", {})
        if not declared and is_dataclass(kind):  # of the standard library
            with suppress(NameError):  # an annotation that only pydantic can resolve
                hints = get_type_hints(kind).items()
                declared = {name: FieldInfo(annotation=hint) for name, hint in hints}
        fields = [_Field(name, each) for name, each in declared.items()]
        fields += [alias for each in declared.values() for alias in _aliases(each)]
        return {self._folded(each.name): each for each in fields}

    def _folded(self, name: str) -> str:
        return name if self._config.get("case_sensitive") else name.lower()


def _members(annotation: Any) -> Iterable[Any]:
    """The types that a value may have, without ``Union`` and ``Annotated``."""
    if get_origin(annotation) in (None, dict, Mapping):
        return [annotation]
    return [member for each in get_args(annotation) for member in _members(each)]


def _aliases(declaration: FieldInfo) -> Iterator[_Field]:
    alias = declaration.validation_alias
    for choice in alias.choices if isinstance(alias, AliasChoices) else [alias]:
        if isinstance(choice, AliasPath):
            yield _Field(str(choice.path[0]), declaration, is_container=len(choice.path) > 1)
        elif choice is not None:
            yield _Field(choice, declaration)
