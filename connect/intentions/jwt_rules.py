"""What Envoy rejects in a JWT provider. Shared by write validation and by proxies. Pure.

All providers of a listener share one filter, so a stored one with such a fault is left out of it.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from typing import Final

from .jwt_authn import listed_keys
from .jwt_config import JWTProvider

MAX_UINT32: Final = 2**32 - 1
URI: Final = re.compile(r"[!-~]+")
MEMBERS: Final = {"RSA": ("n", "e"), "EC": ("x", "y"), "OKP": ("crv", "x"), "oct": ("k",)}
"""What a key must have, by its ``kty``."""


def envoy_problems(provider: JWTProvider) -> Iterator[str]:
    """The fields of ``provider`` that Envoy would reject."""
    source, cache = provider.json_web_key_set, provider.cache_config
    local, remote = (source.local, source.remote) if source else (None, None)
    if local and local.jwks and not _has_keys(local.jwks):
        yield "JSONWebKeySet.Local.JWKS must be a JSON Web Key Set, and its keys complete"
    if remote and not URI.fullmatch(remote.uri):
        yield "JSONWebKeySet.Remote.URI must be visible ASCII"
    retries = remote.retry_policy.num_retries if remote and remote.retry_policy else 0
    for field, value in (
        ("ClockSkewSeconds", provider.clock_skew_seconds),
        ("CacheConfig.Size", cache.size if cache else 0),
        ("JSONWebKeySet.Remote.RetryPolicy.NumRetries", retries),
    ):
        if value > MAX_UINT32:
            yield f"{field} must be at most {MAX_UINT32}"
    for at, location in enumerate(provider.locations):
        if location.header and not location.header.value_prefix.isprintable():
            yield f"Locations[{at}].Header.ValuePrefix contains a control character"


def _has_keys(encoded: str) -> bool:
    try:
        keys = listed_keys(base64.b64decode(encoded))
    except ValueError:
        return False
    if not all(isinstance(each, dict) and isinstance(each.get("kty"), str) for each in keys):
        return False
    known = [(each, MEMBERS[each["kty"]]) for each in keys if each["kty"] in MEMBERS]
    return bool(known) and all(
        isinstance(key.get(name), str) and key[name] for key, names in known for name in names
    )
