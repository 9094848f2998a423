"""Merges config entries into a proxy registration (``?merge-central-config``). Pure.

Precedence per setting: the registration, then ``service-defaults``, then ``proxy-defaults``. The
built-in sidecar computes the same from its HTTP reads;
``tests/simulated/mesh/test_central_config.py`` compares the two.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import asdict, replace

from lictor.connect.discovery.compiler import Entries, protocol_of
from lictor.connect.discovery.config_entries import UpstreamConfig
from lictor.registry.model.records import (
    MeshGateway,
    NodeService,
    Record,
    TransparentProxy,
    Upstream,
)

SERVICE_DEFAULTS_FIELDS: Final = (
    "max_inbound_connections",
    "local_connect_timeout_ms",
    "local_request_timeout_ms",
    "balance_inbound_connections",
)
"""Fields of ``service-defaults`` that go into a proxy's ``Config``."""

NO_SETTINGS: Final = frozenset({"name", "namespace", "partition", "mesh_gateway"})
"""Fields of an upstream's defaults that do not go into its ``Config``."""


def merged(entries: Entries, service: NodeService) -> NodeService:
    """``service`` with defaults merged in; unchanged unless it is a proxy or gateway."""
    if not service.kind:
        return service
    own = service.proxy
    name = own.destination_service_name or service.name
    of_service, of_all = entries.defaults(name), entries.proxy_defaults()
    layers = [each for each in (own, of_service, of_all) if each is not None]
    config = dict(of_all.config or {}) if of_all else {}
    config |= _protocol(entries, name)
    if of_service is not None:
        config |= {
            key: value for key in SERVICE_DEFAULTS_FIELDS if (value := getattr(of_service, key))
        }
    calling = (of_service.upstream_config if of_service else None) or UpstreamConfig()
    gateway = _nearest(*(each.mesh_gateway for each in layers))
    transparent = _nearest(*(each.transparent_proxy or TransparentProxy() for each in layers))
    proxy = replace(
        own,
        mode=mode_of(entries, service),
        transparent_proxy=None if transparent == TransparentProxy() else transparent,
        config=(config | (own.config or {})) or None,
        upstreams=tuple(
            _upstream(entries, each, calling, registered=own.mesh_gateway, usual=gateway)
            for each in own.upstreams
        ),
        mesh_gateway=gateway,
        expose=_nearest(*(each.expose for each in layers)),
    )
    return replace(service, proxy=proxy)


def mode_of(entries: Entries, service: NodeService) -> str:
    """The effective proxy mode of ``service``; empty if none is set."""
    name = service.proxy.destination_service_name or service.name
    layers = (service.proxy, entries.defaults(name), entries.proxy_defaults())
    return next((each.mode for each in layers if each is not None and each.mode), "")


def _upstream(
    entries: Entries,
    own: Upstream,
    calling: UpstreamConfig,
    *,
    registered: MeshGateway,
    usual: MeshGateway,
) -> Upstream:
    """``own`` with defaults; the proxy has gateway mode ``registered``, or ``usual`` merged."""
    name = own.destination_name
    override = next((each for each in calling.overrides if each.name == name), None)
    layers = [each for each in (override, calling.defaults) if each is not None]
    config = {} if own.destination_type == "prepared_query" else _protocol(entries, name)
    for layer in reversed(layers):
        config |= {
            key: value
            for key, value in _non_default(layer).items()
            if value and key not in NO_SETTINGS
        }
    gateway = _nearest(own.mesh_gateway, registered, *(each.mesh_gateway for each in layers), usual)
    return replace(own, config=(config | (own.config or {})) or None, mesh_gateway=gateway)


def _protocol(entries: Entries, service: str) -> dict[str, Any]:
    """The protocol of the discovery chain of ``service``, as config; empty for the default."""
    protocol = protocol_of(entries, service)
    return {"protocol": protocol} if protocol != "tcp" or entries.defaults(service) else {}


def _non_default(record: Record) -> dict[str, Any]:
    """The fields of ``record`` that differ from their defaults, at any depth."""
    default = type(record)()
    return {
        name: _non_default(value) if isinstance(value, Record) else value
        for name, value in asdict(record).items()
        if value != getattr(default, name)
    }


def _nearest[R: Record](*layers: R) -> R:
    """Each field from the first of ``layers`` that sets it."""
    values = {name: value for each in layers[::-1] for name, value in asdict(each).items() if value}
    return replace(layers[0], **values)
