"""Serializes resources from their JSON form, importing Envoy's message types on first use."""

from __future__ import annotations

import importlib
import pkgutil
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

from lictor.connect.errors import ConnectError

from .resource import ENDPOINTS, JSON, SERVICES, TYPE_PREFIX

TYPE_NAME: Final = re.compile(r"((?:envoy|xds|udpa)(?:\.[a-z][a-z0-9_]*)+)(?:\.[A-Z]\w*)+")
"""The message types that may be imported; the group is the Python package."""

COMMON_TYPES: Final = (
    "envoy.extensions.access_loggers.grpc.v3.HttpGrpcAccessLogConfig",
    "envoy.extensions.filters.http.rbac.v3.RBAC",
    "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
    "envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy",
    "envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
)
COMPOSITE: Final = "envoy.extensions.clusters.composite.v3"
"""A package that xds-protos lacks. Envoy takes no ``TypedStruct`` for the type of a cluster."""


class InvalidResource(ValueError, ConnectError):
    """The JSON does not describe a message of its type."""


def preload() -> None:
    """Import the types that nearly every proxy needs; this takes some tenths of a second."""
    for name in (*SERVICES, *COMMON_TYPES):
        _message_class(name.removeprefix(TYPE_PREFIX))


def serialize(type_url: str, config: JSON) -> bytes:
    """``config`` as a message of ``type_url``. Raises InvalidResource."""
    message = _message_class(type_url.removeprefix(TYPE_PREFIX))()
    with _parsing():
        for name in _embedded_types(config):
            _message_class(name)
        json_format.ParseDict(config, message)
    return _bytes(message)


def serialize_endpoint(config: JSON) -> bytes:
    """A ``LocalityLbEndpoints`` with only this ``LbEndpoint``. Raises InvalidResource."""
    group = _message_class("envoy.config.endpoint.v3.LocalityLbEndpoints")()
    weight = {"value": config["load_balancing_weight"]}
    with _parsing():  # ``ParseDict`` would need 100 µs
        group.lb_endpoints.add(**config | {"load_balancing_weight": weight})
    return _bytes(group)


def serialize_assignment(config: JSON, groups: Iterable[bytes]) -> bytes:
    """A ``ClusterLoadAssignment``: ``config``, with the endpoints of each of its groups.

    Those are joined results of :func:`serialize_endpoint`. Raises InvalidResource.
    """
    message = _message_class(ENDPOINTS.removeprefix(TYPE_PREFIX))()
    with _parsing():
        json_format.ParseDict(config, message)
    for group, endpoints in zip(message.endpoints, groups, strict=True):
        group.MergeFromString(endpoints)
    return _bytes(message)


@contextmanager
def _parsing() -> Iterator[None]:
    try:
        yield
    except (json_format.Error, RecursionError, TypeError, ValueError) as error:
        raise InvalidResource(str(error).partition("\n")[0][:500]) from error


def _bytes(message: Any) -> bytes:
    body: bytes = message.SerializeToString(deterministic=True)
    return body


def _embedded_types(value: object) -> Iterator[str]:
    """The type names of every ``Any`` within ``value``."""
    if isinstance(value, dict):
        if "@type" in value:
            yield str(value["@type"]).rpartition("/")[2]
        value = list(value.values())
    if isinstance(value, list):
        for each in value:
            yield from _embedded_types(each)


def _declare_composite() -> None:
    """Declare the one message of :data:`COMPOSITE`: a list of clusters, each with a name."""
    file = descriptor_pb2.FileDescriptorProto(
        name="lictor/composite_cluster.proto", package=COMPOSITE, syntax="proto3"
    )
    config = file.message_type.add(name="ClusterConfig")
    entry = config.nested_type.add(name="ClusterEntry")
    entry.field.add(name="name", number=1, type="TYPE_STRING", label="LABEL_OPTIONAL")
    config.field.add(
        name="clusters", number=1, type="TYPE_MESSAGE", type_name=entry.name, label="LABEL_REPEATED"
    )
    descriptor_pool.Default().Add(file)


def _is_installed(package: str) -> bool:
    try:
        importlib.import_module(package)
    except ImportError:
        return False
    return True


@lru_cache(maxsize=512)
def _message_class(name: str) -> Any:
    try:
        if name.startswith(f"{COMPOSITE}.") and not _is_installed(COMPOSITE):
            _declare_composite()
        elif found := TYPE_NAME.fullmatch(name):
            for module in pkgutil.iter_modules(importlib.import_module(found[1]).__path__):
                if module.name.endswith("_pb2"):
                    importlib.import_module(f"{found[1]}.{module.name}")
        return message_factory.GetMessageClass(
            descriptor_pool.Default().FindMessageTypeByName(name)
        )
    except (AttributeError, ImportError, KeyError) as error:
        raise InvalidResource(f"unknown message type {name[:200]}") from error
