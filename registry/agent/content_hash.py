"""The ``ContentHash`` of a service: equal to Consul's, unless the service is very large.

The fields of Consul 1.8 are always hashed. A later field is hashed only where it is set, so that
adding one changes no service's hash.

Source: the fields of ``AgentService`` in Consul's Go client.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final

import msgspec

from lictor.connect.discovery.struct_hash import GoStruct, Value, struct_hash
from lictor.connect.records import Record, UpstreamDefinition, go_name
from lictor.registry.compat.encoding import encode_json
from lictor.registry.model.definitions import ProxyDefinition

from .responses import AgentService

MAX_SIZE: Final = 64 * 1024
"""Bytes of JSON up to which Consul's hash is used; it is slow and blocks the event loop."""


def fingerprint(service: AgentService) -> str:
    """The hash of all of ``service`` but its content hash."""
    encoded = encode_json(service)
    if len(encoded) > MAX_SIZE:
        return blake2b(encoded, digest_size=8).hexdigest()
    tagged = service.tagged_addresses or {}
    connect = service.connect
    native = {"Native": bool(connect and connect.native), "SidecarService": None}
    fields: dict[str, Value] = {
        "Kind": service.kind,
        "ID": service.id,
        "Service": service.service,
        "Tags": service.tags,
        "Meta": service.meta,
        "Port": service.port,
        "Address": service.address,
        "TaggedAddresses": {tag: _flat("ServiceAddress", each) for tag, each in tagged.items()},
        "Weights": _flat("AgentWeights", service.weights),
        "EnableTagOverride": service.enable_tag_override,
        "CreateIndex": 0,
        "ModifyIndex": 0,
        "ContentHash": "",
        "Proxy": _proxy(service.proxy) if service.proxy else None,
        "Connect": GoStruct("AgentServiceConnect", native) if connect else None,
    }
    if service.locality:
        fields["Locality"] = _flat("Locality", service.locality)
    own = msgspec.structs.replace(service, datacenter="", node_locality=None)
    return struct_hash(_with_later_fields("AgentService", own, fields))


def _proxy(proxy: ProxyDefinition) -> GoStruct:
    paths = [_flat("ExposePath", path) for path in proxy.expose.paths]
    fields: dict[str, Value] = {
        "DestinationServiceName": proxy.destination_service_name,
        "DestinationServiceID": proxy.destination_service_id,
        "LocalServiceAddress": proxy.local_service_address,
        "LocalServicePort": proxy.local_service_port,
        "Config": _as_json(proxy.config or {}),
        "Upstreams": [_upstream(one) for one in proxy.upstreams or ()],
        "MeshGateway": _flat("MeshGatewayConfig", proxy.mesh_gateway),
        "Expose": GoStruct("ExposeConfig", {"Checks": proxy.expose.checks, "Paths": paths}),
    }
    if proxy.transparent_proxy is not None:
        fields["TransparentProxy"] = _flat("TransparentProxyConfig", proxy.transparent_proxy)
    return _with_later_fields("AgentServiceConnectProxyConfig", proxy, fields)


def _upstream(upstream: UpstreamDefinition) -> GoStruct:
    fields: dict[str, Value] = {
        "DestinationType": upstream.destination_type,
        "DestinationNamespace": upstream.destination_namespace,
        "DestinationName": upstream.destination_name,
        "Datacenter": upstream.datacenter,
        "LocalBindAddress": upstream.local_bind_address,
        "LocalBindPort": upstream.local_bind_port,
        "Config": _as_json(upstream.config or {}),
        "MeshGateway": _flat("MeshGatewayConfig", upstream.mesh_gateway),
    }
    if upstream.local_bind_socket_path:  # the mode counts exactly where there is a socket
        fields["LocalBindSocketMode"] = upstream.local_bind_socket_mode
    else:
        upstream = msgspec.structs.replace(upstream, local_bind_socket_mode="")
    return _with_later_fields("Upstream", upstream, fields)


def _with_later_fields(name: str, record: Record, fields: dict[str, Value]) -> GoStruct:
    """The Go struct ``name`` with ``fields``, and with the other fields that ``record`` sets."""
    later = {key: value for key, value in msgspec.to_builtins(record).items() if key not in fields}
    return GoStruct(name, fields | _as_json(later))


def _flat(name: str, record: Record) -> GoStruct:
    """The Go struct ``name`` with every field of ``record``, which has only scalars."""
    fields = msgspec.structs.asdict(record)
    return GoStruct(name, {go_name(field): value for field, value in fields.items()})


def _as_json(value: Any) -> Any:
    """``value`` with every number as Go reads one from JSON."""
    match value:
        case Mapping():
            return {name: _as_json(one) for name, one in value.items()}
        case list() | tuple():
            return [_as_json(one) for one in value]
        case int() if not isinstance(value, bool):
            return float(value)
        case _:
            return value
