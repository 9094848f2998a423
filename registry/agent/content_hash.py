"""The ``ContentHash`` of a service: equal to Consul's, unless the service is very large.

Source: the fields of ``AgentService`` in Consul's Go client.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final

import msgspec

from lictor.connect.discovery.struct_hash import GoStruct, Value, struct_hash
from lictor.registry.queries.answer_cache import encode_json

from .responses import AgentExpose, AgentProxy, AgentService, AgentUpstream

MAX_SIZE: Final = 64 * 1024
"""Bytes of JSON up to which Consul's hash is used; it is slow and blocks the event loop."""


def fingerprint(service: AgentService) -> str:
    """The hash of all of ``service`` but its content hash."""
    encoded = encode_json(service)
    if len(encoded) > MAX_SIZE:
        return blake2b(encoded, digest_size=8).hexdigest()
    places = {
        name: GoStruct("ServiceAddress", {"Address": place.address, "Port": place.port})
        for name, place in (service.tagged_addresses or {}).items()
    }
    weights = {"Passing": service.weights.passing, "Warning": service.weights.warning}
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
        "TaggedAddresses": places,
        "Weights": GoStruct("AgentWeights", weights),
        "EnableTagOverride": service.enable_tag_override,
        "CreateIndex": 0,
        "ModifyIndex": 0,
        "ContentHash": "",
        "Proxy": _proxy(service.proxy) if service.proxy else None,
        "Connect": GoStruct("AgentServiceConnect", native) if connect else None,
    }
    if service.socket_path:
        fields["SocketPath"] = service.socket_path
    if service.ports:
        fields["Ports"] = _as_json(msgspec.to_builtins(service.ports))
    if service.locality:
        where = {"Region": service.locality.region, "Zone": service.locality.zone}
        fields["Locality"] = GoStruct("Locality", where)
    return struct_hash(GoStruct("AgentService", fields))


def _proxy(proxy: AgentProxy) -> GoStruct:
    fields: dict[str, Value] = {
        "DestinationServiceName": proxy.destination_service_name,
        "DestinationServiceID": proxy.destination_service_id,
        "LocalServiceAddress": proxy.local_service_address,
        "LocalServicePort": proxy.local_service_port,
        "Config": _as_json(proxy.config or {}),
        "Upstreams": [_upstream(one) for one in proxy.upstreams],
        "MeshGateway": GoStruct("MeshGatewayConfig", {"Mode": proxy.mesh_gateway.mode}),
        "Expose": _expose(proxy.expose),
    }
    if proxy.local_service_socket_path:
        fields["LocalServiceSocketPath"] = proxy.local_service_socket_path
    if proxy.mode:
        fields["Mode"] = proxy.mode
    if proxy.envoy_extensions:
        fields["EnvoyExtensions"] = _as_json(msgspec.to_builtins(proxy.envoy_extensions))
    if proxy.access_logs is not None:
        fields["AccessLogs"] = _as_json(msgspec.to_builtins(proxy.access_logs))
    if (transparent := proxy.transparent_proxy) is not None:
        fields["TransparentProxy"] = GoStruct(
            "TransparentProxyConfig",
            {
                "OutboundListenerPort": transparent.outbound_listener_port,
                "DialedDirectly": transparent.dialed_directly,
            },
        )
    return GoStruct("AgentServiceConnectProxyConfig", fields)


def _upstream(upstream: AgentUpstream) -> GoStruct:
    socket = {
        "LocalBindSocketPath": upstream.local_bind_socket_path,
        "LocalBindSocketMode": upstream.local_bind_socket_mode,
    }
    return GoStruct(
        "Upstream",
        {
            "DestinationType": upstream.destination_type,
            "DestinationNamespace": upstream.destination_namespace,
            "DestinationName": upstream.destination_name,
            "Datacenter": upstream.datacenter,
            "LocalBindAddress": upstream.local_bind_address,
            "LocalBindPort": upstream.local_bind_port,
            "Config": _as_json(upstream.config or {}),
            "MeshGateway": GoStruct("MeshGatewayConfig", {"Mode": upstream.mesh_gateway.mode}),
            **(socket if upstream.local_bind_socket_path else {}),
        },
    )


def _expose(expose: AgentExpose) -> GoStruct:
    paths = [
        GoStruct(
            "ExposePath",
            {
                "ListenerPort": path.listener_port,
                "Path": path.path,
                "LocalPathPort": path.local_path_port,
                "Protocol": path.protocol,
                "ParsedFromCheck": path.parsed_from_check,
            },
        )
        for path in expose.paths
    ]
    return GoStruct("ExposeConfig", {"Checks": expose.checks, "Paths": paths})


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
