"""Consul's version and connection limit, and the requests that an older version would misread."""

from __future__ import annotations

import re
from typing import NamedTuple

import msgspec

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.migration.consul import ConsulClient, ConsulRefused
from lictor.registry.model.migration.forwarding import (
    EXACT_INTENTION,
    TRANSACTION,
    ForwardedRequest,
)

from .slots import DEFAULT_LIMIT, Slots


class _Settings(msgspec.Struct):
    version: str = msgspec.field(name="Version", default="")
    max_connections: int = msgspec.field(name="HTTPMaxConnsPerClient", default=DEFAULT_LIMIT)


class _Self(msgspec.Struct):
    settings: _Settings = msgspec.field(name="DebugConfig", default_factory=_Settings)


class _Feature(NamedTuple):
    name: str
    since: tuple[int, int]
    code: ErrorCode = ErrorCode.OWNED_BY_CONSUL


async def _settings(consul: ConsulClient) -> _Settings:
    return (await consul.read_json("/v1/agent/self", _Self)).settings


async def connection_limit(consul: ConsulClient) -> int:
    """The connections that Consul allows from one address. Raises ``ConsulUnreachable``."""
    try:
        return (await _settings(consul)).max_connections
    except ConsulRefused:  # callers' tokens must work also if the migration's own is revoked
        return DEFAULT_LIMIT


async def require_support(
    consul: ConsulClient, slots: Slots, request: ForwardedRequest, accessor: str
) -> None:
    """Raise ``Refused`` if ``request`` needs a later version of Consul."""
    feature = _newer_feature(request)
    if feature is None:
        return
    async with slots.take(accessor):
        version = (await _settings(consul)).version
    if tuple(map(int, re.findall(r"\d+", version)[:2])) < feature.since:
        raise Refused(
            f"this request goes to Consul until `lictor migrate finish`, and Consul {version} "
            f"cannot {feature.name}",
            code=feature.code,
        )


def _newer_feature(request: ForwardedRequest) -> _Feature | None:
    if request.route == EXACT_INTENTION:  # on this code, the CLI repeats it with the ID
        return _Feature("write an intention without its ID", (1, 9), ErrorCode.INVALID_ID)
    if request.route == "/v1/config/{entry}" and request.parameters.get("cas"):
        return _Feature("delete a config entry with ?cas", (1, 11))
    if request.route == TRANSACTION and re.search(rb'"Verb":\s*"get-or-empty"', request.body):
        return _Feature("read a key with get-or-empty", (1, 14))
    return None
