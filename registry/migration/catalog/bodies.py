"""The bodies of ``/v1/catalog/register`` for Consul, which refuses fields it does not know."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Any, Final

import msgspec

from lictor.registry.model.records import HealthCheck, Node, NodeService

_UNKNOWN_FIELD: Final = re.compile(rb'unknown field "(\w+)"')

_OPTIONAL: Final = {
    "": "Locality",
    "Service": "Locality SocketPath Ports",
    "Service.Proxy": "Mode TransparentProxy EnvoyExtensions AccessLogs LocalServiceSocketPath",
    "Service.Proxy.Upstreams": "LocalBindSocketPath LocalBindSocketMode",
    "Checks": "Interval Timeout ExposedPort",
    "Checks.Definition": (
        "TLSServerName TCPUseTLS UDP H2PING H2PingUseTLS OSService DisableRedirects SessionName"
    ),
}
"""By their place in a body, the fields that Consul 1.8 lacks. Its error names no place."""


def unknown_field(error: bytes) -> str:
    """The field for which Consul refused a body, if that can be left out; otherwise empty."""
    match = _UNKNOWN_FIELD.search(error)
    name = match[1].decode() if match else ""
    return name if any(name in names.split() for names in _OPTIONAL.values()) else ""


def registration(
    node: Node,
    service: NodeService | None,
    checks: Iterable[HealthCheck],
    *,
    writes_node: bool,
    without: Collection[str],
) -> bytes:
    """A body, ``without`` the optional fields of these names."""
    body = _fields(node) | {"SkipNodeUpdate": not writes_node}
    body["NodeMeta"] = body.pop("Meta")
    del body["Datacenter"]
    body["Checks"] = [_fields(check) | {"Node": node.name} for check in checks]
    if service is not None:
        body["Service"] = _fields(service)
    for place, names in _OPTIONAL.items():
        for name in filter(without.__contains__, names.split()):
            for fields in _at(body, place):
                fields.pop(name, None)
    for proxy in _at(body, "Service.Proxy"):
        if "Upstreams" in proxy and not proxy.get("Mode"):  # Consul wants a listener for each
            proxy["Upstreams"] = list(filter(_has_listener, proxy["Upstreams"]))
    return msgspec.json.encode(body)


def _fields(record: Node | NodeService | HealthCheck) -> dict[str, Any]:
    fields: dict[str, Any] = msgspec.to_builtins(record)
    del fields["CreateIndex"], fields["ModifyIndex"]
    return fields


def _at(body: dict[str, Any], place: str) -> list[dict[str, Any]]:
    found = [body]
    for name in filter(None, place.split(".")):
        values = (fields[name] for fields in found if name in fields)
        found = [it for each in values for it in ([each] if isinstance(each, dict) else each)]
    return found


def _has_listener(upstream: dict[str, Any]) -> bool:
    return bool(upstream["LocalBindPort"] or upstream.get("LocalBindSocketPath"))
