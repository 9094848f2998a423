"""Valid settings of config entries that admit more than their author may expect. Pure."""

from __future__ import annotations

import base64
from collections.abc import Iterator

from lictor.connect.intentions.jwt_authn import listed_keys
from lictor.connect.intentions.jwt_config import JWTProvider

from .gateway_entries import APIGateway


def exposures(entry: object) -> Iterator[str]:
    """A warning for each such setting of ``entry``, which has passed validation."""
    if isinstance(entry, APIGateway):
        for listener in entry.listeners:
            if (proxies := listener.trusted_proxies) and proxies.hops and not proxies.cidrs:
                yield (
                    f"anyone who reaches port {listener.port} can choose its client address and"
                    " scheme; set TrustedProxies.CIDRs"
                )
    elif isinstance(entry, JWTProvider) and _has_signing_key(entry):
        yield (
            "every service can read the secret key in JSONWebKeySet.Local.JWKS and sign tokens"
            " with it; replace the key, and use Filename or only public keys"
        )


def _has_signing_key(provider: JWTProvider) -> bool:
    local = provider.json_web_key_set.local if provider.json_web_key_set else None
    try:
        keys = listed_keys(base64.b64decode(local.jwks if local else ""))
    except ValueError:  # the entry holds no key set
        return False
    return any(isinstance(each, dict) and each.keys() & {"k", "d"} for each in keys)
