"""JWT authentication: the filter that verifies tokens, and the RBAC conditions on their claims.

In the mesh the filter refuses nothing. It puts the claims of valid tokens where RBAC finds them.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import Final

from lictor.connect.intentions.jwt_config import (
    DEFAULT_CLOCK_SKEW,
    DEFAULT_LOCATIONS,
    ClaimVerification,
    JWTProvider,
    JWTRequirement,
)
from lictor.connect.xds.resource import EXTENSION, JSON, Built, Definition, Unsupported

from .base import BadSetting, extension, noted
from .key_sources import key_source

MESSAGE: Final = "filters.http.jwt_authn.v3.JwtAuthentication"
METADATA: Final = "envoy.filters.http.jwt_authn"


def resources(
    name: str,
    providers: Iterable[JWTProvider],
    inspected: Container[str],
    required: Mapping[str, Iterable[str]] | None = None,
) -> Built:
    """The ECDS filter ``name``, and the clusters that fetch keys.

    A token's header is kept if it is among the ``inspected`` ones, which RBAC still has to see.
    With ``required``, it acts only on the routes that name one of its keys, and refuses a request
    without a valid token of one of that key's providers.
    """
    configs = {}
    for provider in providers:
        try:
            keys, needed = key_source(provider)
        except BadSetting as error:
            yield Unsupported(f"jwt-provider {provider.name}: {error}; its tokens are refused")
        else:
            yield from needed
            configs[provider.name.lower()] = _provider(provider, inspected) | keys
    optional: list[JSON] = [
        {
            "requires_any": {
                "requirements": [{"provider_name": key}, {"allow_missing_or_failed": {}}]
            }
        }
        for key in configs
    ]
    if len(optional) > 1:
        optional = [{"requires_all": {"requirements": optional}}]
    rules = [{"match": {"prefix": "/"}, "requires": each} for each in optional]
    when = {"rules": rules} if required is None else _by_route(required, configs)
    verifying = extension(name, MESSAGE, providers=configs, **when)
    yield Definition(EXTENSION, verifying, fallback=extension(name, MESSAGE))


def _by_route(required: Mapping[str, Iterable[str]], usable: Container[str]) -> JSON:
    """The requirements that routes name. Envoy refuses the requests of one that is left out."""
    found = {}
    for name, keys in required.items():
        if any_of := [{"provider_name": key} for key in keys if key in usable]:
            found[name] = {"requires_any": {"requirements": any_of}} if any_of[1:] else any_of[0]
    return {"requirement_map": found}


def conditions(requirement: JWTRequirement, providers: Iterable[JWTProvider]) -> list[list[JSON]]:
    """The ways to meet ``requirement``: for each, the RBAC permissions that must all match."""
    known = {each.name.lower(): each for each in providers}
    found = []
    for reference in requirement.providers:
        key = reference.name.lower()
        if (provider := known.get(key)) is None:
            continue
        several = noted(f"several tokens {key}", {"bool_match": True})
        all_of = [_claim(key, (), {"present_match": True}), {"not_rule": several}]
        if provider.issuer:  # Envoy accepts a token that names no issuer
            all_of.append(_claim(key, ("iss",), {"string_match": {"exact": provider.issuer}}))
        found.append([*all_of, *(_verified(key, each) for each in reference.verify_claims)])
    return found


def _verified(provider: str, claim: ClaimVerification) -> JSON:
    equal = {"string_match": {"exact": claim.value}}
    either = {"or_match": {"value_matchers": [equal, {"list_match": {"one_of": equal}}]}}
    return _claim(provider, claim.path, either)


def _claim(provider: str, path: tuple[str, ...], value: JSON) -> JSON:
    keys = [{"key": key} for key in (f"jwt_payload_{provider}", *path)]
    matcher = {"filter": METADATA, "path": keys, "value": value}
    return {"sourced_metadata": {"metadata_matcher": matcher}}


def _provider(provider: JWTProvider, inspected: Container[str]) -> JSON:
    locations = provider.locations or DEFAULT_LOCATIONS
    headers = [each.header for each in locations if each.header]
    config: JSON = {
        "issuer": provider.issuer,
        "audiences": list(provider.audiences),
        "payload_in_metadata": f"jwt_payload_{provider.name.lower()}",
        "clock_skew_seconds": provider.clock_skew_seconds or DEFAULT_CLOCK_SKEW,
        "from_headers": [{"name": one.name, "value_prefix": one.value_prefix} for one in headers],
        "from_params": [each.query_param.name for each in locations if each.query_param],
        "from_cookies": [each.cookie.name for each in locations if each.cookie],
        "forward": any(one.forward or one.name.lower() in inspected for one in headers),
    }
    if provider.cache_config is not None:  # not by default: a cached token outlives its key
        config["jwt_cache_config"] = {"jwt_cache_size": provider.cache_config.size}
    if provider.forwarding is not None:
        config["forward_payload_header"] = provider.forwarding.header_name
        config["pad_forward_payload_header"] = provider.forwarding.pad_forward_payload_header
    return config
