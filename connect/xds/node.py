"""Reads who a client is from the ``Node`` of its first request."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from lictor.connect.proxycfg.credential_grace import CREDENTIAL_GRACE

from .client import (
    BOOTSTRAP_KEYS,
    GRACE_KEY,
    IDENTITY_KEY,
    INJECTOR_KEY,
    IPV6_KEY,
    LEASE_KEY,
    MIN_LEASE,
    PROXYLESS_KEY,
    SCHEDULED_KEY,
    STANDALONE_KEY,
    TOKEN_KEY,
    Client,
)
from .feed import StreamError
from .versions import Feature

MAX_TEXT: Final = 1024
"""Characters of a node ID or a token."""
MAX_SECONDS: Final = 365 * 86400.0


def client_of(node: Any, token: str) -> Client:
    """The client that ``node`` describes. Raises StreamError."""
    if not node.id or len(node.id) > MAX_TEXT:
        raise StreamError("INVALID_ARGUMENT", "node.id must be the ID of a proxy's registration")
    metadata = {key: value.string_value for key, value in node.metadata.fields.items()}
    lease = _seconds(metadata, LEASE_KEY, 0.0)
    build = node.user_agent_build_version.version
    version = (build.major_number, build.minor_number)
    is_recent = version >= Feature.ALL
    is_from_lictor = not BOOTSTRAP_KEYS.isdisjoint(metadata)
    return Client(
        node_id=node.id,
        # gRPC's own xDS client cannot send headers
        token=checked_token(token or metadata.get(TOKEN_KEY, "")),
        version=version if any(version) else Feature.ALL,  # gRPC's own client has none
        has_lictor_bootstrap=is_from_lictor,
        is_outdated=is_from_lictor and not metadata.keys() >= BOOTSTRAP_KEYS,
        reports_traffic=is_from_lictor,
        fail_closed_after=lease and max(lease, MIN_LEASE),
        credential_grace=_seconds(metadata, GRACE_KEY, CREDENTIAL_GRACE),
        injects_token=INJECTOR_KEY in metadata,
        is_scheduled=SCHEDULED_KEY in metadata,
        is_standalone=STANDALONE_KEY in metadata,
        holds_upgrades=is_recent,
        formats_tags=is_recent,
        has_lua_stats=is_recent,
        has_ipv6=IPV6_KEY in metadata,
        proxyless=PROXYLESS_KEY in metadata,
        identity=metadata.get(IDENTITY_KEY, "")[:MAX_TEXT],
    )


def checked_token(text: str) -> str:
    """``text``, if a header can carry it. Raises StreamError."""
    if len(text) > MAX_TEXT or not (text.isascii() and text.isprintable()):
        raise StreamError("UNAUTHENTICATED", "the token is malformed")
    return text


def version_of(node: Any) -> str:
    """The version of the client's software."""
    if node.HasField("user_agent_build_version"):
        build = node.user_agent_build_version.version
        return f"{build.major_number}.{build.minor_number}.{build.patch}"
    return str(node.user_agent_version)[:64]


def _seconds(metadata: Mapping[str, str], key: str, default: float) -> float:
    problem = f"node.metadata.{key} must be a number of seconds"
    try:
        seconds = float(metadata.get(key, default))
    except ValueError as error:
        raise StreamError("INVALID_ARGUMENT", problem) from error
    if not seconds >= 0:
        raise StreamError("INVALID_ARGUMENT", problem)
    return min(seconds, MAX_SECONDS)
