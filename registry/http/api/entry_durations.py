"""The durations of config entries that Consul prints as nanoseconds, not as text.

Go clients can read them only as numbers. Earlier releases printed text, which a request still gets
with ``?durations=text``, as do the programs of those releases that read them.
"""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec

from lictor.connect.discovery.config_entries import PassiveHealthCheck
from lictor.connect.discovery.gateway_entries import TimeoutFilter
from lictor.connect.discovery.traffic_entries import HashCookie
from lictor.registry.compat.durations import parse_ns
from lictor.registry.http.routing.request import Request

NUMERIC: Final[dict[type, tuple[str, ...]]] = {
    PassiveHealthCheck: ("interval", "base_ejection_time"),
    HashCookie: ("ttl",),
    TimeoutFilter: ("request_timeout", "idle_timeout"),
}

CLI: Final = re.compile("lictor-cli")
SIDECAR: Final = re.compile(r"lictor-cli|Python/\S+ aiohttp/\S+")
"""Of the built-in proxy and of native services, which may outlive an upgrade of their agent."""


def wants_text(request: Request, user_agent: re.Pattern[str]) -> bool:
    """Whether to print text: by ``?durations``, or else for ``user_agent``."""
    if form := request.query.get("durations"):
        return form == "text"
    return user_agent.fullmatch(request.headers.get("User-Agent", "")) is not None


def has_any(body: bytes) -> bool:
    """Whether the JSON ``body`` may have one of these durations; much cheaper than converting."""
    return (
        b'"PassiveHealthCheck"' in body or b'"CookieConfig"' in body or b'"TimeoutFilter"' in body
    )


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
