"""The fields of Consul's stored records: their encoding, and those that Lictor has no place for.

A stored record is not an HTTP body. It has every field of its Go struct, also empty and internal
ones, and old MessagePack has one type for text and bytes.
"""

from __future__ import annotations

import typing
from collections.abc import Collection, Hashable, Iterable, Mapping
from functools import cache, lru_cache
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from lictor.connect.discovery import config_entries, gateway_entries, traffic_entries
from lictor.connect.records import DefaultName
from lictor.registry.compat import durations, unsupported
from lictor.registry.compat.url import quoted
from lictor.registry.model.prepared_query import QueryTarget
from lictor.registry.model.records import Upstream

Raw: TypeAlias = Mapping[bytes, Any]
"""A record as it was unpacked."""
Fields: TypeAlias = dict[str, Any]
"""A record with its bytes decoded as text."""

_YEAR_ONE_TO_EPOCH: Final = 62_135_596_800
"""Seconds."""

_ZERO_TIME: Final = "\x01" + "\0" * 12
"""How an unset Go time begins."""

_REMOVABLE: Final = frozenset(
    {
        Upstream,
        QueryTarget,
        config_entries.ExportedService,
        config_entries.IngressService,
        config_entries.LinkedService,
        config_entries.UpstreamSettings,
        gateway_entries.ResourceReference,
        traffic_entries.Failover,
        traffic_entries.FailoverTarget,
    }
)
"""List items and map values that can be removed without changing what the others mean."""


_KEEP_PARTITION: Final = frozenset({traffic_entries.RouteDestination, traffic_entries.Split})
"""Here the partition is as it was written; to other references Consul Enterprise adds one."""


class Fitted(NamedTuple):
    """A stored record, reduced to the fields of one of Lictor's structs.

    Each list has a description of every such field that is set; none has the value of an unknown
    field, which may be a secret.
    """

    fields: Fields
    foreign: list[str]
    """They ask for a feature that is not built, such as a peer. Without them ``fields`` means
    something else, and must not be imported."""
    removed: list[str]
    """The same within an item of :data:`_REMOVABLE`, which ``fields`` lacks."""
    unknown: list[str]
    """Their meaning is unknown."""


def fit(fields: Mapping[str, Any], struct: type[Any], *, ignored: Collection[str] = ()) -> Fitted:
    """Fit ``fields`` to ``struct``. ``ignored`` names Consul's bookkeeping, at any depth."""
    fitted = Fitted({}, [], [], [])
    fitted.fields.update(_struct(fields, struct, "", fitted, ignored))
    return fitted


def scope_problems(fields: Mapping[str, Any]) -> list[str]:
    """Why a record belongs to a peer, or to a namespace or partition other than the default."""
    own = {**fields, **(fields.get("EnterpriseMeta") or {})}
    names = ("PeerName", "Partition", "Namespace")
    return list(filter(None, (_feature_problem(name, own.get(name), name) for name in names)))


def left_out(problems: Iterable[str]) -> str:
    """The reason of a record that is not imported."""
    return f"left out: {'; '.join(problems)}"


def incomplete(problems: Iterable[str]) -> str:
    """The reason of a record that is imported without some parts."""
    return f"imported in part: {'; '.join(problems)}"


def one_line(error: Exception) -> str:
    """The message of a validation error, which may be a list of lines."""
    return " ".join(str(error).split())


class _Field(NamedTuple):
    name: str
    struct: type[Any] | None
    """The struct that it holds, alone or in a container."""
    is_map: bool


@cache
def _fields_of(struct: Hashable) -> dict[str, _Field]:
    """The fields of a struct by their lower-cased Go names."""
    found = {}
    for field in msgspec.structs.fields(typing.cast("type[msgspec.Struct]", struct)):
        if field.type is DefaultName and struct not in _KEEP_PARTITION:
            continue
        hints = (field.type, *typing.get_args(field.type))  # it may be optional
        is_map = any(typing.get_origin(hint) is dict for hint in hints)
        found[field.encode_name.lower()] = _Field(field.encode_name, _struct_in(field.type), is_map)
    return found


def _struct_in(hint: Any) -> type[Any] | None:
    if typing.get_origin(hint) is None:
        return hint if isinstance(hint, type) and issubclass(hint, msgspec.Struct) else None
    return next(filter(None, map(_struct_in, typing.get_args(hint))), None)


def _struct(
    fields: Mapping[str, Any], struct: type[Any], path: str, into: Fitted, ignored: Collection[str]
) -> Fields:
    known, retained = _fields_of(typing.cast("Hashable", struct)), {}
    for name, value in fields.items():
        if name in ignored:
            continue
        field = known.get(name.lower())
        if not value:
            if field is not None:
                retained[field.name] = value
        elif name == "EnterpriseMeta":
            retained |= _struct(value, struct, path, into, ignored)
        elif problem := _feature_problem(name, value, path + name, struct):
            into.foreign.append(problem)
        elif field is not None:
            retained[field.name] = _value(value, field, path + name, into, ignored)
        elif _is_set(name, value):
            into.unknown.append(f"{path}{name} is not a known field")
    return retained


def _value(value: Any, field: _Field, path: str, into: Fitted, ignored: Collection[str]) -> Any:
    struct = field.struct
    if struct is None or not isinstance(value, dict | list):
        return value
    if isinstance(value, dict) and not field.is_map:
        return _struct(value, struct, f"{path}.", into, ignored)
    retained = {}
    for key, item in value.items() if isinstance(value, dict) else enumerate(value):
        item_path, before = f"{path}[{key}]", len(into.foreign)
        is_struct = isinstance(item, dict)
        fitted = _struct(item, struct, f"{item_path}.", into, ignored) if is_struct else item
        if struct in _REMOVABLE and len(into.foreign) > before:
            name = item.get("Name") or item.get("DestinationName") or item.get("Service")
            why = " and ".join(each.removeprefix(f"{item_path}.") for each in into.foreign[before:])
            into.removed.append(f"{item_path}{f' ({name})' if name else ''} is removed, as {why}")
            del into.foreign[before:]
        else:
            retained[key] = fitted
    return retained if isinstance(value, dict) else list(retained.values())


@lru_cache(maxsize=1024)
def _feature_of(name: str, struct: Hashable) -> unsupported.Feature | None:
    if struct is config_entries.Consumer:  # exports are stored, also for peers
        return None
    if name.endswith("Namespace"):
        return unsupported.NAMESPACES
    return unsupported.feature_of(name, getattr(struct, "__name__", ""))


def _feature_problem(name: str, value: Any, path: str, struct: Any = None) -> str:
    feature = _feature_of(name, struct)
    if feature is None or not feature.is_requested(value):
        return ""
    return f"{path} is {quoted(value) if isinstance(value, str) else 'set'} ({feature.reason})"


def _is_set(name: str, value: Any) -> bool:
    if isinstance(value, dict):
        return any(_is_set(*item) for item in value.items())
    if isinstance(value, str) and value.startswith(_ZERO_TIME):
        return False
    feature = _feature_of(str(name), None)
    return bool(value) if feature is None else feature.is_requested(value)


def present(value: Any) -> Any:
    """``value`` without the members that are ``None``, at any depth."""
    if isinstance(value, dict):
        return {name: present(each) for name, each in value.items() if each is not None}
    if isinstance(value, list):
        return [present(each) for each in value]
    return value


def texts(value: Any) -> Any:
    """``value`` with bytes decoded to strings, at any depth: old MessagePack has one raw type."""
    if isinstance(value, bytes):
        return text(value)
    if isinstance(value, dict):
        return {texts(name): texts(each) for name, each in value.items()}
    if isinstance(value, list):
        return [texts(each) for each in value]
    if isinstance(value, float) and value.is_integer():
        return int(value)  # a number in free-form config: JSON has only one number type
    return value


def text(value: bytes) -> str:
    """Decode ``value`` as UTF-8, tolerating invalid bytes."""
    return value.decode("utf-8", "replace")


def time_ns(value: bytes | None) -> int:
    """A Go time in its binary form, in nanoseconds since the Unix epoch; 0 for none."""
    if value is None or len(value) < 13:
        return 0
    seconds, nanoseconds = int.from_bytes(value[1:9], "big"), int.from_bytes(value[9:13], "big")
    return max(0, (seconds - _YEAR_ONE_TO_EPOCH) * durations.NANOSECONDS + nanoseconds)


def binary_time(nanoseconds: int) -> bytes:
    """The inverse of :func:`time_ns`, in UTC."""
    seconds, rest = divmod(nanoseconds, durations.NANOSECONDS)
    seconds += _YEAR_ONE_TO_EPOCH if nanoseconds else 0
    return b"\x01" + seconds.to_bytes(8, "big") + rest.to_bytes(4, "big") + b"\xff\xff"
