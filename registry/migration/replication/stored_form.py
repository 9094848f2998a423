"""Gives records from Consul's HTTP API the form that they have in a snapshot. Pure.

The snapshot import then converts them, so both ways into Lictor have the same losses.
"""

from __future__ import annotations

from base64 import b64decode
from typing import Any, Final

from lictor.connect.discovery.config_entries import INTENTIONS
from lictor.registry.compat import durations
from lictor.registry.compat.json_decode import Instant, decode_value
from lictor.registry.errors import Refused
from lictor.registry.snapshots.consul.fields import Fields, Raw, binary_time

HIDDEN: Final = "<hidden>"
"""What Consul shows in place of a secret that the reader may not see."""


def record(fields: Fields) -> Raw:
    """A record that differs only in its encoding."""
    return {name.encode(): _encoded(value) for name, value in fields.items()}


def _encoded(value: Any) -> Any:
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, dict):
        return record(value)
    return list(map(_encoded, value)) if isinstance(value, list) else value


def _with_times(fields: Fields, *names: str) -> Fields:
    return fields | {name: binary_time(decode_value(fields.get(name), Instant)) for name in names}


def _require_shown(secret: object) -> None:
    if secret == HIDDEN:
        raise Refused("Consul hides secrets from the migration's token")


def token(fields: Fields) -> Raw:
    """A token. Raises ``Refused`` if its secret is hidden."""
    _require_shown(fields["SecretID"])
    return record(_with_times(fields, "CreateTime", "ExpirationTime"))


def auth_method(fields: Fields) -> Raw:
    """An auth method."""
    ttl = fields.get("MaxTokenTTL") or 0
    return record(fields | {"MaxTokenTTL": durations.parse_ns(ttl) if type(ttl) is str else ttl})


def query(fields: Fields) -> Raw:
    """A prepared query. Raises ``Refused`` if its token is hidden."""
    _require_shown(fields.get("Token"))
    return record(fields)


def intention(fields: Fields) -> Raw:
    """A single intention, as before Consul 1.9."""
    return record(_with_times(fields, "CreatedAt", "UpdatedAt"))


def config_entry(fields: Fields) -> Raw:
    """The content of a config entry. Its durations stay text, which the import accepts too."""
    if fields["Kind"] == INTENTIONS:
        times = ("LegacyCreateTime", "LegacyUpdateTime")
        sources = [_with_times(source, *times) for source in fields.get("Sources") or ()]
        return record(fields | {"Sources": sources})
    stored = record(fields)
    if fields["Kind"] == "jwt-provider":
        trusted: Any = stored
        for name in (b"JSONWebKeySet", b"Remote", b"JWKSCluster", b"TLSCertificates", b"TrustedCA"):
            trusted = trusted.get(name) or {}
        if trusted.get(b"InlineBytes"):
            trusted[b"InlineBytes"] = b64decode(trusted[b"InlineBytes"])
    return stored
