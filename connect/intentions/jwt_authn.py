"""JWT authentication of a request: finds its tokens, verifies them and checks their claims. Pure.

The proxy, the library and ``intention explain`` pass :meth:`Tokens.refusal` to
:func:`~.match.decide`. Source: the behaviour of Envoy's ``jwt_authn`` filter.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias
from urllib.parse import unquote

import msgspec

from lictor.connect.errors import ConnectError
from lictor.runtime.lru import LRUMap

from .jwt_claims import has_claim
from .jwt_config import (
    DEFAULT_CLOCK_SKEW,
    DEFAULT_LOCATIONS,
    ClaimVerification,
    JWTProvider,
    JWTRequirement,
    Location,
)

if TYPE_CHECKING:
    from .jose import KeySet

Headers: TypeAlias = tuple[tuple[str, str], ...]

DEFAULT_CACHE_SIZE: Final = 100
_BASE64URL: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
MISSING: Final = "the request has no token"


class InvalidToken(ConnectError):
    """A token is not accepted; the message says why, and quotes nothing of it."""


class _KeyMissing(InvalidToken):
    """A newer key set of the provider might verify the token."""


class _KeySetDocument(msgspec.Struct):
    keys: list[Any]


def listed_keys(jwks: str | bytes) -> list[Any]:
    """The keys in the JSON Web Key Set ``jwks``, not yet parsed.

    Raises:
        ValueError: it is not a key set.
    """
    try:
        return msgspec.json.decode(jwks, type=_KeySetDocument).keys
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise ValueError("not a JSON Web Key Set") from error


class _Verified(NamedTuple):
    claims: Mapping[str, Any]
    payload: str
    """As the token encodes it."""
    location: Location


class _Verifier:
    """Verifies the tokens of one provider. ``jwks`` is empty while its keys are unknown."""

    def __init__(self, provider: JWTProvider, jwks: str) -> None:
        self.provider = provider
        self._keys: KeySet | None = None
        if jwks:
            from .jose import KeySet  # loads cryptography

            self._keys = KeySet(listed_keys(jwks))
        size = (provider.cache_config and provider.cache_config.size) or DEFAULT_CACHE_SIZE
        self._cache: LRUMap[str, Mapping[str, Any]] = LRUMap(size)
        """The claims of tokens with a valid signature, oldest first."""

    def verify(self, query: str, headers: Headers, now: float) -> _Verified:
        """The first valid token in the provider's locations. Raises InvalidToken."""
        failure = InvalidToken(MISSING)
        locations = self.provider.locations or DEFAULT_LOCATIONS
        found = [(each, _tokens_at(each, query, headers)) for each in locations]
        # the application might read another one than was verified
        if any(len(tokens) > 1 for _, tokens in found):
            raise InvalidToken("the request has several tokens in one place")
        if len({token for _, tokens in found for token in tokens if token}) > 1:
            raise InvalidToken("the request has different tokens in several places")
        for location, tokens in found:
            for token in tokens:
                try:
                    claims = self._claims(token)
                    _check_registered(claims, self.provider, now)
                except InvalidToken as error:
                    failure = error
                else:
                    return _Verified(claims, token.split(".")[1], location)
        raise failure

    def _claims(self, text: str) -> Mapping[str, Any]:
        if (claims := self._cache.get(text)) is not None:
            return claims
        if self._keys is None:
            raise InvalidToken("the provider's keys are not available")
        from .jose import Malformed, parse

        try:
            token = parse(text)
            claims = token.claims()
            if not self._keys.verifies(token):
                kind = _KeyMissing if self._may_get_key(claims) else InvalidToken
                raise kind("no key of the provider verifies the signature")
        except Malformed as error:
            raise InvalidToken("the token is malformed") from error
        self._cache[text] = claims
        return claims

    def _may_get_key(self, unverified: Mapping[str, Any]) -> bool:
        source, issuer = self.provider.json_web_key_set, self.provider.issuer
        is_inline = source is None or (source.local is not None and not source.local.filename)
        return not is_inline and issuer in ("", unverified.get("iss"))


class Authenticator:
    """The providers that one service's intentions name, with their key sets by provider name."""

    def __init__(self, providers: Iterable[JWTProvider], key_sets: Mapping[str, str]) -> None:
        self.verifiers = {
            each.name.lower(): _Verifier(each, key_sets.get(each.name, "")) for each in providers
        }
        self.headers = credential_headers(each.provider for each in self.verifiers.values())

    def tokens(self, target: str, headers: Headers, *, now: float) -> Tokens:
        """The tokens of a request for ``target`` at ``now`` (seconds since the epoch)."""
        return Tokens(self.verifiers, target.partition("?")[2], headers, now)


class Tokens:
    """The tokens of one request. Each is verified when a requirement first names its provider."""

    def __init__(
        self, verifiers: Mapping[str, _Verifier], query: str, headers: Headers, now: float
    ) -> None:
        self._verifiers = verifiers
        self._request = (query, headers, now)
        self._verified: dict[str, _Verified] = {}
        self.missing_keys: set[str] = set()
        """The providers that may have published a key for a refused token meanwhile."""

    @property
    def claims(self) -> dict[str, Mapping[str, Any]]:
        """The claims of the tokens that were verified, by provider."""
        return {name: token.claims for name, token in self._verified.items()}

    def refusal(self, requirement: JWTRequirement) -> str:
        """Why ``requirement`` is not met; empty if it is."""
        reasons = []
        for reference in requirement.providers:
            try:
                claims = self._token(reference.name.lower()).claims
                for required in reference.verify_claims:
                    _check_claim(claims, required)
            except InvalidToken as error:
                if isinstance(error, _KeyMissing):
                    self.missing_keys.add(self._verifiers[reference.name.lower()].provider.name)
                reasons.append(f"provider {reference.name}: {error}")
            else:
                return ""
        return "; ".join(reasons)

    def inspected(self, headers: Headers, fields: Container[str]) -> Headers:
        """``headers`` as permissions on ``fields`` see them: with only the verified payloads."""
        for name, verifier in self._verifiers.items():
            if forwarding := verifier.provider.forwarding:
                header = _spelling(forwarding.header_name)
                if header in fields:
                    with suppress(InvalidToken):  # then the request has no such header
                        self._token(name)
        vouched = payload_headers(each.provider for each in self._verifiers.values())
        return (
            *(each for each in headers if _spelling(each[0]) not in vouched),
            *(each for each in self.forwarded(()) if _spelling(each[0]) in fields),
        )

    def forwarded(self, headers: Headers, *, keep_tokens: bool = False) -> Headers:
        """``headers`` as the application gets them.

        A verified token's header is removed unless it is to be forwarded, and its payload is added.
        A payload header from the caller is always removed, in either spelling (``_`` or ``-``).
        """
        removed, added = set(), []
        for name, verifier in self._verifiers.items():
            token, forwarding = self._verified.get(name), verifier.provider.forwarding
            if token and (header := token.location.header) and not (header.forward or keep_tokens):
                removed.add(_spelling(header.name))
            if forwarding:
                removed.add(_spelling(forwarding.header_name))
            if token and forwarding:
                payload = token.payload.rstrip("=")
                if forwarding.pad_forward_payload_header:
                    payload += "=" * (-len(payload) % 4)
                added.append((forwarding.header_name.lower(), payload))
        return (*(each for each in headers if _spelling(each[0]) not in removed), *added)

    def _token(self, provider: str) -> _Verified:
        if provider not in self._verified:
            if provider not in self._verifiers:
                raise InvalidToken("its jwt-provider entry is not available")
            self._verified[provider] = self._verifiers[provider].verify(*self._request)
        return self._verified[provider]


def payload_headers(providers: Iterable[JWTProvider]) -> set[str]:
    """The headers for verified payloads, in lower case and with hyphens only."""
    return {_spelling(each.forwarding.header_name) for each in providers if each.forwarding}


def credential_headers(providers: Iterable[JWTProvider]) -> set[str]:
    """The headers for tokens and for payloads, which are never forwarded as trailers."""
    providers = tuple(providers)
    locations = (each for one in providers for each in one.locations or DEFAULT_LOCATIONS)
    tokens = {_spelling(each.header.name) for each in locations if each.header}
    return tokens | payload_headers(providers)


def _spelling(header: str) -> str:
    return header.lower().replace("_", "-")


def _tokens_at(location: Location, query: str, headers: Headers) -> list[str]:
    if location.header is not None:
        prefix = location.header.value_prefix.lower()  # a scheme such as Bearer ignores case
        spelling = _spelling(location.header.name)
        values = [value for name, value in headers if _spelling(name) == spelling]
        joined = ",".join(values)  # as another proxy may have done
        if not values or (at := joined.lower().find(prefix)) < 0:
            return []
        token = joined[len(prefix) :].strip(" \t")
        if "," in token or not _values(headers, location.header.name.lower()):
            return [joined, token]  # a list, or a header that only some applications read
        if at or token[:1] not in _BASE64URL:
            raise InvalidToken("the token is malformed")
        return [token]
    if location.query_param is not None:
        pairs = (each.partition("=") for each in query.split("&"))
        name = location.query_param.name
        return [unquote(value) for key, _, value in pairs if unquote(key) == name]
    assert location.cookie is not None
    cookies = (each.partition("=") for one in _values(headers, "cookie") for each in one.split(";"))
    name = location.cookie.name
    return [value.strip().strip('"') for key, _, value in cookies if key.strip() == name]


def _values(headers: Headers, header: str) -> list[str]:
    return [value for name, value in headers if name.lower() == header]


def _check_registered(claims: Mapping[str, Any], provider: JWTProvider, now: float) -> None:
    """Check issuer, times and audience. Source: RFC 7519, section 4.1."""
    if provider.issuer and claims.get("iss") != provider.issuer:
        raise InvalidToken("the token has another issuer (iss)")
    for name in ("nbf", "exp"):
        if name in claims and type(claims[name]) not in {int, float}:
            raise InvalidToken(f"the claim {name} is not a number")
    skew = provider.clock_skew_seconds or DEFAULT_CLOCK_SKEW
    if now + skew < claims.get("nbf", now):
        raise InvalidToken("the token is not valid yet (nbf)")
    if "exp" not in claims:
        raise InvalidToken("the token never expires (exp)")
    if now - skew > claims["exp"]:
        raise InvalidToken("the token has expired (exp)")
    if not provider.audiences and "aud" in claims:
        raise InvalidToken("the token has an audience (aud), and the provider has no Audiences")
    if provider.audiences and not any(_has(claims.get("aud"), one) for one in provider.audiences):
        raise InvalidToken("the token is for another audience (aud)")


def _check_claim(claims: Mapping[str, Any], required: ClaimVerification) -> None:
    if not has_claim(claims, required):
        raise InvalidToken(f'the claim {".".join(required.path)} is not "{required.value}"')


def _has(claim: object, value: str) -> bool:
    return claim == value or (isinstance(claim, list) and value in claim)
