"""The durations of config entries that Consul prints as nanoseconds, not as text.

Go clients can read them only as numbers. A request with ``?durations=text`` gets text.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from lictor.connect.discovery.config_entries import PassiveHealthCheck
from lictor.connect.discovery.gateway_entries import TimeoutFilter
from lictor.connect.discovery.traffic_entries import HashCookie
from lictor.connect.intentions.jwt_config import JWKSCluster, RemoteJWKS, RetryBackOff
from lictor.registry.compat.durations import parse_ns

NUMERIC: Final[dict[type, tuple[str, ...]]] = {
    PassiveHealthCheck: ("interval", "base_ejection_time"),
    HashCookie: ("ttl",),
    TimeoutFilter: ("request_timeout", "idle_timeout"),
    RemoteJWKS: ("cache_duration",),
    RetryBackOff: ("base_interval", "max_interval"),
    JWKSCluster: ("connect_timeout",),
}
_BLOCKS: Final = (b'"PassiveHealthCheck"', b'"CookieConfig"', b'"TimeoutFilter"', b'"Remote"')
"""The JSON keys below which these durations are."""


def has_any(body: bytes) -> bool:
    """Whether the JSON ``body`` may have one of these durations; much cheaper than converting."""
    return any(block in body for block in _BLOCKS)


def with_numbers(value: Any) -> Any:
    """A copy of ``value`` for encoding, with these durations in nanoseconds."""
    if isinstance(value, dict):
        return {key: with_numbers(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(map(with_numbers, value))
    if not isinstance(value, msgspec.Struct):
        return value
    changes = {
        name: parse_ns(field) if name in NUMERIC.get(type(value), ()) else with_numbers(field)
        for name, field in msgspec.structs.asdict(value).items()
        if field
    }
    # a field that equals its default must stay the same object, or it would be printed
    changed = {name: new for name, new in changes.items() if new != getattr(value, name)}
    return msgspec.structs.replace(value, **changed) if changed else value
