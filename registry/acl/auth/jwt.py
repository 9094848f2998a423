"""JWTs: parsing, validation of the registered claims, and claim mappings. Pure.

Source: behaviour observed on Consul 1.8.7.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from lictor.connect.intentions import jose
from lictor.connect.intentions.jose import SignedToken as SignedToken
from lictor.registry.errors import Refused

from .binding_rules import Claims, Identity
from .methods import JWTSettings, leeway

DEFAULT_LEEWAY: Final = 150.0
"""Seconds for which a JWT with only one time claim is valid before or after that time."""

DEFAULT_SKEW: Final = 60.0
"""Allowed clock skew in seconds."""

MALFORMED: Final = "the JWT has malformed claims: "
ISSUED_AHEAD: Final = "the JWT's issue time (iat) lies ahead; compare the clocks"
NO_KEY: Final = "no key of the auth method verifies the JWT's signature"

_ARRAY_INDEX: Final = re.compile("0|[1-9][0-9]{0,8}")


def claims_of(token: SignedToken) -> dict[str, Any]:
    """The payload of ``token``.

    Raises:
        Refused: it is not a JSON object.
    """
    try:
        return token.claims()
    except jose.Malformed as error:
        raise Refused(f"{MALFORMED}{error}") from error


def parse(proof: str) -> SignedToken:
    """Parse the JWT ``proof``.

    Raises:
        Refused: it is malformed.
    """
    if not proof:
        raise Refused("BearerToken is empty; send the JWT in it")
    if proof.count(".") != 2:
        raise Refused("BearerToken is not a JWT, which has three parts with dots between them")
    try:
        return jose.parse(proof)
    except jose.Malformed as error:
        raise Refused(f"BearerToken is not a JWT: {error}") from error


def check_algorithm(token: SignedToken, settings: JWTSettings) -> None:
    """Require an algorithm that the auth method supports.

    Raises:
        Refused: ``token`` has another.
    """
    if not token.algorithm:  # such as "none" and HS256
        raise Refused(NO_KEY)
    if token.algorithm not in settings.algorithms:
        expected = ", ".join(settings.algorithms)
        raise Refused(
            f"the JWT is signed with the algorithm {token.algorithm}, and JWTSupportedAlgs allows "
            f"only {expected}"
        )


def check(claims: Mapping[str, Any], settings: JWTSettings, *, now: float) -> None:
    """Validate issuer, times and audience at ``now`` (seconds since the epoch).

    Raises:
        Refused: a claim has the wrong type or value.
    """
    for name in ("iss", "sub"):
        if not isinstance(claims.get(name), str | None):
            raise Refused(f"{MALFORMED}{name} is not a string")
    audiences = _audiences(claims)
    issued, begins, ends = (_instant(claims, name) for name in ("iat", "nbf", "exp"))
    skew = leeway(settings.clock_skew_leeway, DEFAULT_SKEW)
    if settings.oidc_discovery_url:
        _check_id_token(claims, settings, ends=ends, now=now)
    elif not (issued or begins or ends):
        raise Refused("the JWT needs one of the time claims iat, nbf and exp")
    else:
        ends = ends or max(issued, begins) + leeway(settings.expiration_leeway, DEFAULT_LEEWAY)
        begins = begins or issued or ends - leeway(settings.not_before_leeway, DEFAULT_LEEWAY)
    if settings.bound_issuer and claims.get("iss") != settings.bound_issuer:
        raise Refused("the JWT's issuer (iss) differs from BoundIssuer")
    if now + skew < begins:
        raise Refused(_why_early(claims))
    if now - skew > ends:
        raise Refused(_why_expired(claims))
    if now + skew < issued:
        raise Refused(ISSUED_AHEAD)
    _check_audiences(audiences, settings)


def _why_early(claims: Mapping[str, Any]) -> str:
    """Name the claim or the setting that the start of the validity comes from."""
    if _instant(claims, "nbf"):
        return "the JWT is not valid yet (nbf); compare the clocks"
    if _instant(claims, "iat"):
        return ISSUED_AHEAD
    return (
        "the JWT is not valid yet: without iat or nbf, it is valid only for NotBeforeLeeway before "
        "its exp; have the issuer add iat, or raise NotBeforeLeeway in the auth method"
    )


def _why_expired(claims: Mapping[str, Any]) -> str:
    """Name the claim or the setting that the end of the validity comes from."""
    if _instant(claims, "exp"):
        return "the JWT has expired (exp); get a new one"
    return (
        "the JWT has expired: without exp, it is valid only for ExpirationLeeway after its iat or "
        "nbf; get a new one, or raise ExpirationLeeway in the auth method"
    )


def _check_id_token(
    claims: Mapping[str, Any], settings: JWTSettings, *, ends: float, now: float
) -> None:
    """Source: OpenID Connect Core 1.0, sections 2 and 3.1.3.7."""
    if claims.get("iss") != settings.oidc_discovery_url:
        raise Refused("the JWT's issuer (iss) differs from OIDCDiscoveryURL")
    if not ends:
        raise Refused("the JWT has no expiration time (exp), which an OIDC ID token needs")
    if now - leeway(settings.clock_skew_leeway, 0.0) > ends:
        raise Refused(_why_expired(claims))


def _check_audiences(audiences: set[str], settings: JWTSettings) -> None:
    if settings.bound_audiences:
        if audiences.isdisjoint(settings.bound_audiences):
            raise Refused("none of the JWT's audiences (aud) is in BoundAudiences")
    elif audiences:  # RFC 7519, section 4.1.3
        raise Refused("the JWT has an audience (aud), so the auth method needs BoundAudiences")


def _audiences(claims: Mapping[str, Any]) -> set[str]:
    """Source: RFC 7519, section 4.1.3."""
    audience = claims.get("aud")
    listed = [] if audience is None else audience if isinstance(audience, list) else [audience]
    if not all(isinstance(one, str) for one in listed):
        raise Refused(f"{MALFORMED}aud is neither a string nor an array of strings")
    return set(listed)


def _instant(claims: Mapping[str, Any], name: str) -> float:
    """A NumericDate; 0 if the claim is absent."""
    value = claims.get(name)
    if value is None:
        return 0.0
    if type(value) not in {int, float} or abs(value) >= 2**63:
        raise Refused(f"{MALFORMED}{name} is not a number of seconds")
    return float(value)


def proven(claims: Mapping[str, Any], settings: JWTSettings) -> Identity:
    """The identity that ``claims`` describe, by the claim mappings in ``settings``.

    Raises:
        Refused: a mapped claim cannot be converted to a string.
    """
    values = {
        name: _text(claim, found)
        for claim, name in settings.claim_mappings.items()
        if (found := _claim(claims, claim)) is not None
    }
    lists = {
        name: tuple(_text(claim, one) for one in (found if isinstance(found, list) else [found]))
        for claim, name in settings.list_claim_mappings.items()
        if (found := _claim(claims, claim)) is not None
    }
    return Identity(Claims(values, lists), {f"value.{name}": text for name, text in values.items()})


def _claim(claims: Mapping[str, Any], claim: str) -> Any:
    """The claim of this name, or at this JSON pointer (RFC 6901) if it begins with a slash."""
    if not claim.startswith("/"):
        return claims.get(claim)
    found: Any = claims
    for part in claim[1:].split("/"):
        if isinstance(found, Mapping):
            found = found.get(part.replace("~1", "/").replace("~0", "~"))
        elif isinstance(found, list) and _ARRAY_INDEX.fullmatch(part) and int(part) < len(found):
            found = found[int(part)]
        else:
            return None
    return found


def _text(claim: str, value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str | int | float):
        return str(value)
    raise Refused(f"the claim '{claim}' cannot be mapped: it is not a string, number or boolean")
