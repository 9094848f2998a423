"""Which proxies and which traffic an Envoy extension is for. Pure.

Stored arguments may be invalid, so an unknown value stands for all known ones.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from .config_entries import EnvoyExtension

SUPPORTED: Final = frozenset({"builtin/ext-authz", "builtin/lua"})
"""The extensions that Lictor configures in Envoy. Only Consul runs any other."""

SIDECAR: Final = "connect-proxy"
PROXY_TYPES: Final = frozenset(
    {SIDECAR, "api-gateway", "ingress-gateway", "mesh-gateway", "terminating-gateway"}
)
INBOUND: Final = "inbound"
OUTBOUND: Final = "outbound"


def restricts(extension: EnvoyExtension) -> bool:
    """Whether a proxy that cannot run it must deny its traffic."""
    return extension.required or extension.name == "builtin/ext-authz"


def proxy_types(extension: EnvoyExtension) -> frozenset[str]:
    """The kinds of proxy that it may be for."""
    return _among([*_values(extension.arguments, "proxytype")] or [SIDECAR], PROXY_TYPES)


def directions(extension: EnvoyExtension) -> frozenset[str]:
    """The traffic that it may affect. For an unsupported one, that includes inbound traffic."""
    arguments = extension.arguments
    named = [*_values(arguments, "listener"), *_values(arguments, "listenertype")]
    for patch in _values(arguments, "patches"):  # of builtin/property-override
        named += [*_values(patch, "resourcefilter", "trafficdirection")] or [INBOUND, OUTBOUND]
    if not named or extension.name not in SUPPORTED:
        named.append(INBOUND)
    return _among(named, frozenset({INBOUND, OUTBOUND}))


def _among(values: list[object], known: frozenset[str]) -> frozenset[str]:
    named = frozenset(str(each).lower() for each in values)
    return named if named.issubset(known) else known


def _values(value: object, *path: str) -> Iterator[object]:
    """The values that are set at ``path``, in any spelling. HCL may wrap each level in a list."""
    for item in value if isinstance(value, list | tuple) else (value,):
        if item and not path:
            yield item
        elif isinstance(item, dict):
            for key, inner in item.items():
                if str(key).lower().replace("_", "") == path[0]:
                    yield from _values(inner, *path[1:])
