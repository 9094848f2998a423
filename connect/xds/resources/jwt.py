"""JWT authentication: the filter that verifies tokens, and the RBAC conditions on their claims.

In the mesh the filter refuses nothing. It puts the claims of valid tokens where RBAC finds them.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import Final

from lictor.connect.intentions.jwt_claims import is_scope, literal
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
    configs, providers = {}, list(providers)
    for at, provider in enumerate(providers):
        try:
            keys, needed = key_source(provider)
        except BadSetting as error:
            yield Unsupported(f"jwt-provider {provider.name}: {error}; its tokens are refused")
        else:
            yield from needed
            configs[provider.name.lower()] = _provider(provider, inspected) | keys
            if required is None and any(_overlap(provider, one) for one in providers[at + 1 :]):
                # or the later one would find no token
                configs[provider.name.lower()]["forward"] = True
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


def _overlap(one: JWTProvider, other: JWTProvider) -> bool:
    """Whether the two accept some of the same tokens of one issuer."""
    audiences = set(one.audiences), set(other.audiences)
    return (
        (one.json_web_key_set, one.issuer) == (other.json_web_key_set, other.issuer)
        and one.locations == other.locations
        and (not all(audiences) or bool(audiences[0] & audiences[1]))
    )


def _by_route(required: Mapping[str, Iterable[str]], usable: Mapping[str, JSON]) -> JSON:
    """The requirements that routes name. Envoy refuses the requests of one that is left out."""
    found = {}
    for name, keys in required.items():
        # Envoy stops at the first that verifies, and one without audiences verifies any ``aud``
        known = [key for key in keys if key in usable]
        known.sort(key=lambda key: not usable[key]["audiences"])
        if any_of := [{"provider_name": key} for key in known]:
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
        claims = [_verified(key, each) for each in reference.verify_claims]
        if provider.audiences:  # Envoy compares them without their scheme and final slash
            claims.append(_claim(key, ("aud",), _listing(list(map(_text, provider.audiences)))))
        found.append([*validity(provider), {"not_rule": several}, *claims])
    return found


def validity(provider: JWTProvider) -> list[JSON]:
    """The RBAC permissions that all match if the request has a valid token of ``provider``.

    Envoy's filter takes an ``exp`` of 0 for none, ignores ``crit``, and may not ask for ``iss``.
    Without audiences it accepts any ``aud``.
    """
    key = provider.name.lower()
    all_of = [
        _claim(key, (), {"present_match": True}),
        {"not_rule": _claim(key, ("exp",), {"double_match": {"range": {"start": -1, "end": 1}}})},
        {"not_rule": _claim(key, ("crit",), {"present_match": True}, part="header")},
    ]
    if provider.issuer:
        all_of.append(_claim(key, ("iss",), _text(provider.issuer)))
    if not provider.audiences:
        all_of.append({"not_rule": _has_audience(provider)})
    return all_of


def forwarding_guards(providers: Iterable[JWTProvider]) -> list[JSON]:
    """RBAC permissions that all match unless a payload header has another application's token.

    Envoy's filter adds that header before RBAC sees ``aud``, also where no JWT is required.
    """
    unchecked = (each for each in providers if each.forwarding and not each.audiences)
    return [{"not_rule": _has_audience(each)} for each in unchecked]


def _has_audience(provider: JWTProvider) -> JSON:
    return _claim(provider.name.lower(), ("aud",), {"present_match": True})


def _verified(provider: str, claim: ClaimVerification) -> JSON:
    """The counterpart of :func:`lictor.connect.intentions.jwt_claims.has_claim`."""
    text, value = claim.value, literal(claim)
    values = [_text(text)]
    if isinstance(value, bool):
        values.append({"bool_match": value})
    elif value is not None:
        values.append({"double_match": {"exact": value}})
    words = {"prefix": f"{text} ", "suffix": f" {text}", "contains": f" {text} "}
    others = [_text(each, kind) for kind, each in words.items() if is_scope(claim)]
    return _claim(provider, claim.path, _listing(values, others))


def _text(text: str, kind: str = "exact") -> JSON:
    return {"string_match": {kind: text}}


def _listing(values: list[JSON], others: Iterable[JSON] = ()) -> JSON:
    """Matches one of ``values``, a list with one of them, or one of ``others``."""
    lists = ({"list_match": {"one_of": each}} for each in values)
    return {"or_match": {"value_matchers": [*values, *lists, *others]}}


def _claim(provider: str, path: tuple[str, ...], value: JSON, *, part: str = "payload") -> JSON:
    keys = [{"key": key} for key in (f"jwt_{part}_{provider}", *path)]
    matcher = {"filter": METADATA, "path": keys, "value": value}
    return {"sourced_metadata": {"metadata_matcher": matcher}}


def _provider(provider: JWTProvider, inspected: Container[str]) -> JSON:
    locations = provider.locations or DEFAULT_LOCATIONS
    headers = [each.header for each in locations if each.header]
    config: JSON = {
        "issuer": provider.issuer,
        "audiences": list(provider.audiences),
        "require_expiration": True,
        "payload_in_metadata": f"jwt_payload_{provider.name.lower()}",
        "header_in_metadata": f"jwt_header_{provider.name.lower()}",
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
