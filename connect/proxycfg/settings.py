"""Merges proxy and upstream settings from registrations and config entries. Pure.

Per setting, the registration overrides ``service-defaults``, which overrides ``proxy-defaults``.
A setting that cannot be parsed counts as unset.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from math import isfinite
from typing import Any, Final, TypeAlias

from msgspec.structs import asdict, replace

from lictor.connect.discovery.config_entries import TransparentProxy
from lictor.connect.records import Record
from lictor.registry.compat import durations

from .agent_responses import ProxyDefaultsEntry, ProxySettings, ServiceDefaultsEntry

Config: TypeAlias = Mapping[str, Any]

WORDS: Final = re.compile("(?<=[a-z])(?=[A-Z0-9])")


def of_proxy(own: Config, service: ServiceDefaultsEntry, proxies: ProxyDefaultsEntry) -> Config:
    """The proxy's merged settings. The default protocol comes from the discovery chain instead."""
    usual = {name: given for name, given in (proxies.config or {}).items() if name != "protocol"}
    of_service = {
        "max_inbound_connections": service.max_inbound_connections,
        "local_connect_timeout_ms": service.local_connect_timeout_ms,
        "local_request_timeout_ms": service.local_request_timeout_ms,
        "balance_inbound_connections": service.balance_inbound_connections,
        "max_request_headers_kb": service.max_request_headers_kb,
    }
    return usual | _given(of_service) | dict(own)


def of_upstream(name: str, own: Config, service: ServiceDefaultsEntry) -> Config:
    """The merged settings of upstream ``name``; ``service`` is the downstream's entry."""
    central = _snake(service.upstream_config or {})
    others = central.get("overrides") or ()
    of_this: Config = next((each for each in others if each.get("name") == name), {})
    return _given(central.get("defaults") or {}) | _given(of_this) | dict(own)


def merged(*layers: ProxySettings) -> ProxySettings:
    """Each setting from the first of ``layers`` that has it; extensions add up, the last first."""
    logs = (each.access_logs for each in layers if each.access_logs and each.access_logs.enabled)
    return ProxySettings(
        mode=next((each.mode for each in layers if each.mode), ""),
        transparent_proxy=_nearest(
            *(each.transparent_proxy or TransparentProxy() for each in layers)
        ),
        mutual_tls_mode=next((each.mutual_tls_mode for each in layers if each.mutual_tls_mode), ""),
        mesh_gateway=_nearest(*(each.mesh_gateway for each in layers)),
        expose=_nearest(*(each.expose for each in layers)),
        access_logs=next(logs, None),
        envoy_extensions=tuple(one for each in layers[::-1] for one in each.envoy_extensions or ()),
    )


def _nearest[R: Record](*layers: R) -> R:
    """Each field from the first of ``layers`` that sets it."""
    values = {name: value for each in layers[::-1] for name, value in asdict(each).items() if value}
    return replace(layers[0], **values)


def block(config: Config, key: str) -> Config:
    """The object under ``key``, which HCL may have wrapped in a list."""
    given = config.get(key)
    if isinstance(given, list) and len(given) == 1:
        (given,) = given
    return given if isinstance(given, dict) else {}


def text(config: Config, key: str, otherwise: str) -> str:
    """The text under ``key``."""
    given = config.get(key)
    return given if isinstance(given, str) and given else otherwise


def number(config: Config, key: str, otherwise: float) -> float:
    """The number under ``key``, which may be written as text."""
    given = config.get(key)
    if isinstance(given, bool) or not isinstance(given, int | float | str):
        return otherwise
    try:
        found = float(given)
    except OverflowError, ValueError:
        return otherwise
    return max(0.0, found) if isfinite(found) else otherwise


def seconds(given: object, otherwise: float = 5.0) -> float:
    """Parse a Go duration."""
    if isinstance(given, str) and given:
        try:
            return durations.parse(given)
        except durations.InvalidDuration:
            return otherwise
    return given / durations.NANOSECONDS if isinstance(given, int) and given else otherwise


def _given(config: Config) -> dict[str, Any]:
    """The settings that have a value."""
    return {name: value for name, value in config.items() if value}


def _snake(value: Any) -> Any:
    """Convert an entry's keys (``MaxFailures``) to a registration's (``max_failures``)."""
    if isinstance(value, dict):
        return {WORDS.sub("_", name).lower(): _snake(each) for name, each in value.items()}
    return [_snake(each) for each in value] if isinstance(value, list) else value
