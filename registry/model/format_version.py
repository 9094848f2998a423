"""What a command may contain while servers of an older format version are in the cluster.

An older server stops at a tag that it does not know, and silently drops a field that it does not
know, after which its state differs. So such a command is refused until every server is upgraded.
A test compares the tables below with the fixtures of the last release (``docs/formats.md``).
"""

from __future__ import annotations

from typing import Any, Final, TypeVar

import msgspec

T = TypeVar("T")

NEW_TYPES: Final[frozenset[str]] = frozenset(
    {
        "APIGateway",
        "FileSystemCertificate",
        "HTTPRoute",
        "InlineCertificate",
        "TCPRoute",
        "JWTProvider",
        "SetManualVirtualIPs",
        "SetRetention",
        "RollBackKeys",
        "PurgeHistory",
        "RecordAudit",
    }
)
"""The classes that the last release cannot decode."""

NEW_FIELDS: Final[dict[str, tuple[str, ...]]] = {
    "ACLToken": ("name",),
    "AuthMethod": ("token_name_format",),
    "BeginRestore": ("snapshot_with_history",),
    "CASigner": ("provider",),
    "CheckDefinition": (
        "tcp_use_tls",
        "udp",
        "h2ping",
        "h2ping_use_tls",
        "os_service",
        "disable_redirects",
        "session_name",
    ),
    "Failover": ("policy",),
    "GatewayTLS": ("sds",),
    "HealthCheck": ("exposed_port",),
    "IngressService": ("tls",),
    "ListenerTLS": ("sds",),
    "Mesh": ("validate_clusters",),
    "NodeService": ("ports",),
    "Permission": ("jwt",),
    "Proxy": ("envoy_extensions", "access_logs", "local_service_socket_path"),
    "ProxyDefaults": ("failover_policy", "prioritize_by_locality"),
    "RouteDestination": ("fault", "mirror"),
    "ServiceDefaults": ("max_request_headers_kb", "rate_limits"),
    "ServiceIntentions": ("jwt",),
    "ServiceResolver": ("prioritize_by_locality",),
    "SetAuthMethod": ("long_lived",),
    "SetBindingRule": ("binds_policy",),
    "SetPolicy": ("allows_slash",),
    "SetToken": ("long_lived",),
    "Upstream": ("local_bind_socket_mode", "local_bind_socket_path"),
    "VirtualAddress": ("manual",),
}
"""By class, the fields that it does not know, and that a caller sets on purpose."""

OPTIONAL_FIELDS: Final[dict[str, tuple[str, ...]]] = {"HealthCheck": ("interval", "timeout")}
"""Likewise, the informational fields that agents fill in unasked. These are left out."""


class NeedsUpgrade(Exception):
    """A command uses something new; the message is its name in the API."""


def for_older_servers(value: T) -> T:
    """``value`` without its :data:`OPTIONAL_FIELDS`.

    Raises:
        NeedsUpgrade: it contains one of :data:`NEW_TYPES`, or sets one of :data:`NEW_FIELDS`.
    """
    found: Any = value
    if isinstance(value, msgspec.Struct):
        found = _struct(value)
    elif isinstance(value, tuple | list):
        items = [for_older_servers(each) for each in value]
        if any(new is not old for new, old in zip(items, value, strict=True)):
            found = type(value)(items)
    elif isinstance(value, dict):
        found = {key: for_older_servers(each) for key, each in value.items()}
    result: T = found
    return result


def _struct(value: msgspec.Struct) -> msgspec.Struct:
    name = type(value).__name__
    if name in NEW_TYPES:
        raise NeedsUpgrade(value.__struct_config__.tag or name)
    if name in NEW_FIELDS or name in OPTIONAL_FIELDS:
        value = _without_new_fields(value, name)
    changed = {}
    for field in value.__struct_fields__:
        old = getattr(value, field)
        if (new := for_older_servers(old)) is not old:
            changed[field] = new
    return msgspec.structs.replace(value, **changed) if changed else value


def _without_new_fields(value: msgspec.Struct, name: str) -> msgspec.Struct:
    left_out = {}
    for field in msgspec.structs.fields(value):
        factory = field.default_factory
        default = field.default if factory is msgspec.NODEFAULT else factory()
        if getattr(value, field.name) == default:
            continue
        if field.name in NEW_FIELDS.get(name, ()):
            raise NeedsUpgrade(field.encode_name)
        if field.name in OPTIONAL_FIELDS.get(name, ()):
            left_out[field.name] = default
    return msgspec.structs.replace(value, **left_out)
