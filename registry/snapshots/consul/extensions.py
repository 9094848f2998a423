"""Fails closed for Envoy extensions that only Consul runs, since one may be a firewall. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.connect.discovery import support
from lictor.connect.discovery.config_entries import EnvoyExtension


def is_skipped(extension: EnvoyExtension) -> bool:
    """Whether every data plane serves without ``extension``, whichever proxy it is for."""
    uses = support.in_extensions([replace(extension, arguments=None)])
    return any(use.setting is support.OTHER_EXTENSION for use in uses)


def with_required(extensions: tuple[EnvoyExtension, ...], at: int) -> tuple[EnvoyExtension, ...]:
    """``extensions``, denying the traffic of the one at ``at``. Each keeps its position."""
    required = replace(extensions[at], required=True)
    changed = (*extensions[:at], required, *extensions[at + 1 :])
    arguments = required.arguments or {}
    if not _patches_outbound(arguments):
        return changed
    # a proxy reads the direction only from the top of the arguments
    kind = {name: value for name, value in arguments.items() if _folded(name) == "proxytype"}
    return (*changed, replace(required, arguments={**kind, "Listener": "outbound"}))


def _patches_outbound(value: object, name: str = "") -> bool:
    """``builtin/property-override`` has a direction in each of its patches."""
    if isinstance(value, dict):
        return any(_patches_outbound(each, key) for key, each in value.items())
    if isinstance(value, list | tuple):
        return any(map(_patches_outbound, value))
    return value == "outbound" and _folded(name) == "trafficdirection"


def _folded(name: str) -> str:
    return name.replace("_", "").lower()
