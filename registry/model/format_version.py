"""What each format version added to the commands, and the gate that keeps it from older servers.

An older server stops at a tag that it does not know, and silently drops a field that it does not
know, after which its state differs. So such a command is refused until every server has the version
that added it. A test compares :data:`ADDITIONS` with each version's fixtures
(``docs/reference/formats.md``).
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any, Final

import msgspec


class Additions(msgspec.Struct, frozen=True):
    """What a command may contain since one format version. Classes are matched by name."""

    types: frozenset[str] = frozenset()
    fields: Mapping[str, tuple[str, ...]] = {}
    """By class, the fields that a caller sets on purpose. Setting one is refused."""
    optional_fields: Mapping[str, tuple[str, ...]] = {}
    """By class, the fields that agents fill in unasked or that mean nothing. They are left out."""
    values: Mapping[str, tuple[tuple[str, str], ...]] = {}
    """By class, the new values of older fields, each after its field's name. They are refused."""
    keys: Mapping[str, tuple[tuple[str, str], ...]] = {}
    """By class, the new keys of free-form settings, in lower case and without underscores."""


ADDITIONS: Final[dict[int, Additions]] = {
    3: Additions(
        types=frozenset(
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
        ),
        fields={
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
        },
        optional_fields={"HealthCheck": ("interval", "timeout")},
    ),
    4: Additions(),
    5: Additions(),
    6: Additions(
        types=frozenset({"EnableEntryVirtualIPs"}),
        optional_fields={"ServiceDefaults": ("inherits_protocol",)},
        fields={
            "APIListener": ("default", "override", "trusted_proxies"),
            "HTTPFilters": ("jwt", "request_redirect", "cors", "rate_limit"),
            "URLRewrite": ("hostname",),
        },
        values={"PathMatch": (("match", "segment-prefix"),)},
    ),
    7: Additions(),
    8: Additions(
        types=frozenset({"InstallIntermediate", "SetTrustDomains", "TrustRoots"})
        | {"InitializeIdentity", "StageChanges", "ApplyChanges", "StopReplication"}
        | {"PurgeEntry"}
        | {"ImportRecords", "PrepareACLs", "SetFairRetention"},
        fields={
            "BeginRestore": ("snapshot_with_intermediate",),
            "CASigner": ("intermediate", "is_copy"),
            "SetConfigEntry": ("unchanged_since", "restores"),
            "DeleteConfigEntry": ("unchanged_since",),
            "SetServiceIntentions": ("unchanged_since",),
            "Retention": ("fair", "exclude", "warn_below"),
        },
        optional_fields={"SetServiceIntentions": ("restores",)},
    ),
    9: Additions(
        optional_fields={
            "APIGateway": ("empty_lists",),
            "FailoverTarget": ("partition",),
            "HTTPRoute": ("empty_lists",),
            "HTTPService": ("namespace", "partition"),
            "IngressService": ("namespace", "partition"),
            "LinkedService": ("namespace", "partition"),
            "Redirect": ("partition",),
            "ResourceReference": ("namespace", "partition"),
            "RouteDestination": ("partition",),
            "SetConfigEntry": ("as_written",),
            "SetServiceIntentions": ("as_written",),
            "SourceIntention": ("partition",),
            "Split": ("partition",),
            "TCPRoute": ("empty_lists",),
            "TCPService": ("namespace", "partition"),
            "UpstreamSettings": ("partition",),
        },
    ),
    10: Additions(
        types=frozenset({"ReapTombstones", "RecordSeeds", "SetPrimary", "SetTokenVersion"})
        | {"SetMigrationPhase", "SetMigrationAccess"}
        | {"ApplyConsulChanges"}
        | {"MirrorNode", "SetNodeOwner", "ReleaseNodes"}
        | {"BeginCutover", "FailCutover", "StageCutover", "CompleteCutover", "UpdateCutover"}
        | {"HaltMigration", "SetMigrationStale"}
        | {"AdoptHosts", "SetHostTrust", "SetInvitation", "DeleteInvitations", "EnrollHost"}
        | {"ReplaceHostKey", "ConfirmHostKey", "SetHostStatuses", "RecordAbsences", "RemoveHost"},
        fields={
            "ProxyDefaults": ("tracing",),
            "RetryFilter": ("retry_budget",),
            "RouteDestination": ("retry_budget",),
        },
        optional_fields={
            "CARoot": ("replaces",),
            "DeleteKeys": ("crowded",),
            "SetManualVirtualIPs": ("assigns",),
        },
    ),
    11: Additions(
        fields={"EnableEntryVirtualIPs": ("any_mode",)},
        types=frozenset({"RecordHostBaseline", "ClearHostBaseline", "SetFormat"}),
        optional_fields={
            "APIGateway": ("verbatim",),
            "CARoot": ("connection_epoch",),
            "CompleteRestore": ("recovers_hosts",),
            "HostTrust": ("lost_periods",),
            "HTTPRoute": ("verbatim",),
            "IngressGateway": ("verbatim",),
            "ProxyDefaults": ("verbatim",),
            "ServiceDefaults": ("verbatim",),
            "SetConfigEntry": ("exact",),
            "SetRole": ("keeps_order",),
            "SetToken": ("keeps_order",),
        },
    ),
    12: Additions(
        types=frozenset({"NarrowWildcards"}),
        fields={"Invitation": ("services",), "NewToken": ("service",)},
        optional_fields={"ACLToken": ("expiration_offset",)},
    ),
    13: Additions(),
    14: Additions(
        types=frozenset({"StartMaintenance", "EndMaintenance", "ExpireMaintenance"}),
        optional_fields={
            "CompleteRestore": ("requested_by", "keeps_deletions", "has_former_id"),
            "DeleteKeys": ("after",),
        },
        keys={"CAConfiguration": (("config", "tokenfile"),)},
    ),
}
"""By format version. Versions 1 and 2 have the same commands."""


FORMAT_VERSION: Final = max(ADDITIONS)
"""The version of the stored formats, which agents advertise."""

OLDEST_PEER_FORMAT: Final = 13
"""The format of the last release. An agent that advertises an older one is outdated and refused."""


class Since:
    """The first format version of each feature that depends on the format of the cluster."""

    FAIR_RETENTION: Final = 8
    """The history and the audit log can have fair retention."""
    REAPED_TOMBSTONES: Final = 10
    """A snapshot can have floors by name in place of old tombstones."""
    RECORDED_WILDCARDS: Final = 12
    """Servers follow the cluster's record that the wildcards of gateways are narrow."""
    HOST_SERVICES: Final = 12
    """An invitation can name services."""
    LASTING_MANUAL_IPS: Final = 13
    """A service has its manual virtual IPs also while nothing else defines the service."""
    SERVER_KEY: Final = 14
    """Servers prove tokens to each other, and a server key on Raft streams."""
    KEPT_DELETIONS: Final = 14
    """A restore keeps deleted tokens deleted."""
    INTENTION_TIMES: Final = 14
    """An intention that a config entry writes has the times of its creation and its last change."""
    DELETE_STEPS: Final = 14
    """The history records which entries are the steps of one recursive delete."""
    FORMER_LOCKS: Final = 14
    """A rollback restores a key that was locked at its target, and is not locked now."""
    FORMER_DESCRIPTIONS: Final = 14
    """An audit record has the descriptions of the tokens that its write changed or deleted."""


class NewerFormat(ValueError):
    """Stored data is from a newer release, and this one would misread it."""


class NeedsUpgrade(Exception):
    """A command uses something of format version ``since``; the message is its name in the API."""

    def __init__(self, name: str, since: int) -> None:
        super().__init__(name)
        self.since = since


def for_version[T](value: T, version: int) -> T:
    """``value`` without the optional fields that format ``version`` lacks.

    Raises:
        NeedsUpgrade: it contains a type, or sets another field, that ``version`` lacks.
    """
    result: T = _convert(value, version) if _lacking(version) else value
    return result


@cache
def _lacking(version: int) -> dict[str, list[tuple[int, Additions]]]:
    """By class, the versions after ``version`` that added or changed it."""
    found: dict[str, list[tuple[int, Additions]]] = {}
    for since, added in ADDITIONS.items():
        if since > version:
            tables = added.types, added.fields, added.optional_fields, added.values, added.keys
            for name in {name for table in tables for name in table}:
                found.setdefault(name, []).append((since, added))
    return found


def _convert(value: Any, version: int) -> Any:
    if isinstance(value, msgspec.Struct):
        return _convert_struct(value, version)
    if isinstance(value, tuple | list):
        items = [_convert(each, version) for each in value]
        if any(new is not old for new, old in zip(items, value, strict=True)):
            return type(value)(items)
    elif isinstance(value, dict):
        return {key: _convert(each, version) for key, each in value.items()}
    return value


def _convert_struct(value: msgspec.Struct, version: int) -> msgspec.Struct:
    for since, added in _lacking(version).get(type(value).__name__, ()):
        value = _without(value, added, since)
    changed = {}
    for field in value.__struct_fields__:
        old = getattr(value, field)
        if (new := _convert(old, version)) is not old:
            changed[field] = new
    return msgspec.structs.replace(value, **changed) if changed else value


def _without(value: msgspec.Struct, added: Additions, since: int) -> msgspec.Struct:
    name = type(value).__name__
    if name in added.types:
        raise NeedsUpgrade(str(value.__struct_config__.tag or name), since)
    for field_name, new_key in added.keys.get(name, ()):
        for key, setting in (getattr(value, field_name) or {}).items():
            if setting and key.replace("_", "").lower() == new_key:
                raise NeedsUpgrade(key, since)
    left_out = {}
    for field in msgspec.structs.fields(value):
        factory = field.default_factory
        default = field.default if factory is msgspec.NODEFAULT else factory()
        if getattr(value, field.name) == default:
            continue
        if field.name in added.fields.get(name, ()):
            raise NeedsUpgrade(field.encode_name, since)
        if (field.name, given := getattr(value, field.name)) in added.values.get(name, ()):
            raise NeedsUpgrade(f'{field.encode_name} "{given}"', since)
        if field.name in added.optional_fields.get(name, ()):
            left_out[field.name] = default
    return msgspec.structs.replace(value, **left_out)
