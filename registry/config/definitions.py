"""Service and check definitions in configuration files.

Files may use ``enable_tag_override`` or ``EnableTagOverride``. This module converts both to the
names and nesting of the HTTP API, so that one parser reads files and requests. The schema is
derived from the API's structs; only what differs in files is declared here.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, Final, get_args, get_origin

from lictor.connect.records import Expose, ExposePath, Record, UpstreamDefinition
from lictor.registry.compat import unsupported
from lictor.registry.compat.durations import Duration
from lictor.registry.compat.struct_types import fields, without_none
from lictor.registry.errors import InvalidConfig
from lictor.registry.model.definitions import (
    CheckDefinition,
    ConnectDefinition,
    ProxyDefinition,
    ServiceDefinition,
)

from .keys import KINDS, OBSOLETE, Key, ignored, refused
from .legacy import lookup
from .schema import Kind, ListOf, MapOf, Shape

_KINDS: Final = KINDS | {Duration: "duration", dict[str, tuple[str, ...]]: "headers"}


def _shape(
    struct: type[Record],
    *,
    keys: dict[str, Key] | None = None,
    api_only: Collection[str] = (),
    **kinds: Kind,
) -> Shape:
    """The schema of ``struct`` in files, which lack the fields in ``api_only``.

    ``keys`` are not implemented, so they are not passed on; they are strings unless ``struct`` has
    them. ``kinds`` replace those that the fields' types imply.
    """
    shape = Shape(dict.fromkeys(keys or (), "string") | kinds, camel=True, keys=keys or {})
    for field in fields(struct):
        if field.name not in api_only:
            shape.fields[field.name] = kinds.get(field.name) or _kind(without_none(field.type))
            if field.name not in shape.keys:
                shape.api_names[field.name] = field.encode_name
    return shape


def _kind(hint: Any) -> Kind:
    if hint in _KINDS:
        return _KINDS[hint]
    if get_origin(hint) is tuple:
        return ListOf(_shape(get_args(hint)[0]))
    if get_origin(hint) is dict:
        return MapOf(_shape(get_args(hint)[1]))
    return _shape(hint)


def _not_built(feature: unsupported.Feature) -> Key:
    """A key that the HTTP API refuses too."""
    reason = feature.reason[0].upper() + feature.reason[1:]
    return refused(f"{reason}.", unless=("", feature.neutral))


_NAMESPACES: Final = _not_built(unsupported.NAMESPACES)
_PARTITIONS: Final = _not_built(unsupported.PARTITIONS)
_TENANCY: Final = {"namespace": _NAMESPACES, "partition": _PARTITIONS}
_SERVICE_KEYS: Final = {**_TENANCY, "ai": refused("AI services are not built.", unless=({},))}
_PATH: Final = "string"
_EXPOSED: Final = ignored("Use `proxy.expose.checks`.", unless=("",))

_CHECK_KEYS: Final[dict[str, Key]] = {
    **_TENANCY,
    "shell": ignored("`args` are run without a shell.", unless=("",)),
    "proxy_http": _EXPOSED,
    "proxy_grpc": _EXPOSED,
}
CHECK: Final = _shape(CheckDefinition, keys=_CHECK_KEYS, token_file=_PATH)
CHECK.api_names["script_args"] = "Args"

_SERVICE_CHECK: Final = _shape(
    CheckDefinition,
    keys={
        **_CHECK_KEYS,
        "service_id": ignored("The check belongs to the service around it.", unless=("",)),
        "token": ignored("A service's checks use the service's token.", unless=("",)),
    },
)
_SERVICE_CHECK.api_names.update(id="CheckID", script_args="Args")

_UPSTREAM: Final = _shape(
    UpstreamDefinition,
    keys={
        "destination_namespace": _NAMESPACES,
        "destination_partition": _PARTITIONS,
        "destination_peer": _not_built(unsupported.PEERING),
        "destination_port": _not_built(unsupported.MULTIPORT_MESH),
    },
)
# The API stores and returns "default" as an upstream's namespace.
_UPSTREAM.api_names["destination_namespace"] = "DestinationNamespace"

_PROXY: Final = _shape(
    ProxyDefinition,
    api_only=("envoy_extensions", "access_logs"),
    upstreams=ListOf(_UPSTREAM),
    expose=_shape(
        Expose,
        keys={"port": OBSOLETE},
        port="int",
        paths=ListOf(_shape(ExposePath, api_only=("parsed_from_check",))),
    ),
)
_SIDECAR: Final = _shape(
    ServiceDefinition,
    keys=_SERVICE_KEYS,
    api_only=("connect",),
    ai="any",
    token_file=_PATH,
    check=_SERVICE_CHECK,
    checks=ListOf(_SERVICE_CHECK),
    proxy=_PROXY,
)
SERVICE: Final = _shape(
    ServiceDefinition,
    keys=_SERVICE_KEYS,
    ai="any",
    token_file=_PATH,
    check=_SERVICE_CHECK,
    checks=ListOf(_SERVICE_CHECK),
    proxy=_PROXY,
    connect=_shape(ConnectDefinition, api_only=("proxy",), sidecar_service=_SIDECAR),
)


def service(definition: dict[str, Any]) -> dict[str, Any]:
    """A decoded service definition with the API's names, less the unimplemented keys.

    Raises:
        InvalidConfig: it has a ``token_file``, which an agent has read and removed by now.
    """
    if definition.get("token_file") or lookup(definition, "connect.sidecar_service.token_file"):
        raise InvalidConfig("only an agent's configuration takes token_file; give -token-file")
    renamed: dict[str, Any] = _renamed(definition, SERVICE)
    return renamed


def check(definition: dict[str, Any]) -> dict[str, Any]:
    """A decoded check definition with the API's names."""
    renamed: dict[str, Any] = _renamed(definition, CHECK)
    return renamed


def durations(definition: Any, kind: Kind) -> Iterator[tuple[str, str]]:
    """Yields the key and text of every duration in ``definition``."""
    if isinstance(kind, ListOf):
        for element in definition:
            yield from durations(element, kind.shape)
    elif isinstance(kind, Shape):
        for name, value in definition.items():
            if kind.fields[name] == "duration":
                yield name, value
            elif isinstance(kind.fields[name], Shape | ListOf):
                yield from durations(value, kind.fields[name])


def _renamed(value: Any, kind: Kind) -> Any:
    match kind:
        case ListOf(shape):
            return [_renamed(element, shape) for element in value]
        case MapOf(shape):
            return {name: _renamed(element, shape) for name, element in value.items()}
        case Shape():
            return {
                kind.api_names[name]: _renamed(field, kind.fields[name])
                for name, field in value.items()
                if name in kind.api_names
            }
        case _:
            return value
