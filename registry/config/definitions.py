"""Service and check definitions in configuration files.

Files may use ``enable_tag_override`` or ``EnableTagOverride``. This module converts both to the
names and nesting of the HTTP API, so that one parser reads files and requests.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from lictor.registry.compat import unsupported

from .keys import OBSOLETE, Key, ignored, refused
from .schema import Kind, ListOf, MapOf, Shape


def _not_built(feature: unsupported.Feature) -> Key:
    """A key that the HTTP API refuses too."""
    reason = feature.reason[0].upper() + feature.reason[1:]
    return refused(f"{reason}.", unless=("", feature.neutral))


_NAMESPACES: Final = _not_built(unsupported.NAMESPACES)
_PARTITIONS: Final = _not_built(unsupported.PARTITIONS)
_TENANCY: Final = {"namespace": _NAMESPACES, "partition": _PARTITIONS}
_EXPOSED: Final = ignored("Use `proxy.expose.checks`.", unless=("",))

_CHECK: Final[dict[str, Kind]] = {
    **dict.fromkeys(_TENANCY, "string"),
    "id": "string",
    "name": "string",
    "notes": "string",
    "service_id": "string",
    "token": "string",
    "status": "string",
    "args": "strings",
    "script_args": "strings",
    "http": "string",
    "header": "headers",
    "method": "string",
    "body": "string",
    "disable_redirects": "bool",
    "tcp": "string",
    "tcp_use_tls": "bool",
    "udp": "string",
    "grpc": "string",
    "grpc_use_tls": "bool",
    "h2ping": "string",
    "h2ping_use_tls": "bool",
    "os_service": "string",
    "docker_container_id": "string",
    "shell": "string",
    "alias_node": "string",
    "alias_service": "string",
    "proxy_http": "string",
    "proxy_grpc": "string",
    "tls_skip_verify": "bool",
    "tls_server_name": "string",
    "interval": "duration",
    "timeout": "duration",
    "ttl": "duration",
    "success_before_passing": "int",
    "failures_before_warning": "int",
    "failures_before_critical": "int",
    "deregister_critical_service_after": "duration",
    "output_max_size": "int",
}
_CHECK_KEYS: Final[dict[str, Key]] = {
    **_TENANCY,
    "shell": ignored("`args` are run without a shell.", unless=("",)),
    "proxy_http": _EXPOSED,
    "proxy_grpc": _EXPOSED,
}
CHECK: Final = Shape(_CHECK, camel=True, keys=_CHECK_KEYS)
_SERVICE_CHECK: Final = Shape(
    _CHECK,
    camel=True,
    keys={
        **_CHECK_KEYS,
        "token": ignored("A service's checks use the service's token.", unless=("",)),
        "service_id": ignored("The check belongs to the service around it.", unless=("",)),
    },
)

_MESH_GATEWAY: Final = Shape({"mode": "string"}, camel=True)
_UPSTREAM: Final = Shape(
    {
        "destination_type": "string",
        "destination_namespace": "string",
        "destination_partition": "string",
        "destination_peer": "string",
        "destination_name": "string",
        "destination_port": "string",
        "datacenter": "string",
        "local_bind_address": "string",
        "local_bind_port": "int",
        "local_bind_socket_path": "string",
        "local_bind_socket_mode": "string",
        "config": "any",
        "mesh_gateway": _MESH_GATEWAY,
    },
    camel=True,
    keys={
        "destination_namespace": _NAMESPACES,
        "destination_partition": _PARTITIONS,
        "destination_peer": _not_built(unsupported.PEERING),
        "destination_port": _not_built(unsupported.MULTIPORT_MESH),
    },
)
_EXPOSED_PATH: Final = Shape(
    {
        "listener_port": "int",
        "path": "string",
        "local_path_port": "int",
        "protocol": "string",
    },
    camel=True,
)
_PROXY: Final = Shape(
    {
        "destination_service_name": "string",
        "destination_service_id": "string",
        "local_service_address": "string",
        "local_service_port": "int",
        "local_service_socket_path": "string",
        "mode": "string",
        "transparent_proxy": Shape(
            {"outbound_listener_port": "int", "dialed_directly": "bool"}, camel=True
        ),
        "config": "any",
        "upstreams": ListOf(_UPSTREAM),
        "mesh_gateway": _MESH_GATEWAY,
        "expose": Shape(
            {"checks": "bool", "paths": ListOf(_EXPOSED_PATH), "port": "int"},
            camel=True,
            keys={"port": OBSOLETE},
        ),
    },
    camel=True,
)
_SERVICE: Final[dict[str, Kind]] = {
    **dict.fromkeys(_TENANCY, "string"),
    "kind": "string",
    "id": "string",
    "name": "string",
    "tags": "strings",
    "address": "string",
    "socket_path": "string",
    "tagged_addresses": MapOf(Shape({"address": "string", "port": "int"}, camel=True)),
    "meta": "map",
    "port": "int",
    "ports": ListOf(Shape({"name": "string", "port": "int", "default": "bool"}, camel=True)),
    "check": _SERVICE_CHECK,
    "checks": ListOf(_SERVICE_CHECK),
    "token": "string",
    "weights": Shape({"passing": "int", "warning": "int"}, camel=True),
    "enable_tag_override": "bool",
    "proxy": _PROXY,
    "locality": Shape({"region": "string", "zone": "string"}, camel=True),
}
_SIDECAR: Final = Shape(_SERVICE, camel=True, keys=_TENANCY)
SERVICE: Final = Shape(
    {
        **_SERVICE,
        "connect": Shape({"native": "bool", "sidecar_service": _SIDECAR}, camel=True),
    },
    camel=True,
    keys=_TENANCY,
)

_INITIALISMS: Final = {
    part: part.upper() for part in ("id", "http", "tcp", "udp", "tls", "ttl", "grpc", "h2ping")
} | {"os": "OS"}
_IRREGULAR: Final = {"script_args": "Args", "h2ping_use_tls": "H2PingUseTLS"}


def service(definition: dict[str, Any]) -> dict[str, Any]:
    """A decoded service definition with the API's names, less the unimplemented keys."""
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
            renamed: dict[str, Any] = {}
            for name, field in value.items():
                # The API stores and returns "default" as an upstream's namespace.
                if name in kind.keys and name != "destination_namespace":
                    continue
                to = _IRREGULAR.get(name) or _api_name(name)
                if kind is _SERVICE_CHECK and name == "id":
                    to = "CheckID"
                renamed[to] = _renamed(field, kind.fields[name])
            return renamed
        case _:
            return value


def _api_name(name: str) -> str:
    return "".join(_INITIALISMS.get(part, part.capitalize()) for part in name.split("_"))
