"""Settings of config entries that would admit more than their author means. Pure.

A user's write is refused for them. An entry that is stored or imported keeps them.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator

from lictor.connect.discovery.gateway_entries import APIGateway
from lictor.connect.intentions.jwt_authn import listed_keys
from lictor.connect.intentions.jwt_config import JWTProvider


def exposure_problems(entry: object) -> Iterator[str]:
    """A problem for each such setting of ``entry``, which has passed validation."""
    if isinstance(entry, APIGateway):
        for at, listener in enumerate(entry.listeners):
            if listener.trusted_proxies and not listener.trusted_proxies.cidrs:
                yield (
                    f"Listeners[{at}].TrustedProxies needs the CIDRs of the load balancers, or any "
                    'client could choose its address. To trust every peer, list "0.0.0.0/0" and '
                    '"::/0"'
                )
    elif isinstance(entry, JWTProvider) and _has_signing_key(entry):
        yield (
            "JSONWebKeySet.Local.JWKS has a secret key, with which every service could sign tokens;"
            " use Filename, or only public keys"
        )


def _has_signing_key(provider: JWTProvider) -> bool:
    local = provider.json_web_key_set.local if provider.json_web_key_set else None
    try:
        keys = listed_keys(base64.b64decode(local.jwks if local else ""))
    except ValueError:  # the entry holds no key set
        return False
    return any(isinstance(key, dict) and key.keys() & {"k", "d"} for key in keys)
