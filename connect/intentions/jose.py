"""JSON Web Signatures and Keys: parsing and signature verification. Pure.

Shared by ACL auth methods and the mesh. It loads ``cryptography``, so a proxy imports it only when
an intention requires a JWT. Source: RFC 7515, 7517 and 7518.
"""

from __future__ import annotations

import hmac
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeAlias

import jwt
import msgspec
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa

from lictor.connect.errors import ConnectError

ALGORITHMS: Final = (
    "RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "PS256", "PS384", "PS512", "EdDSA",
)  # fmt: skip
"""The asymmetric algorithms. Auth methods allow no others: a verifier could forge tokens."""
HMAC_DIGESTS: Final = {"HS256": "sha256", "HS384": "sha384", "HS512": "sha512"}

MAX_KEYS: Final = 256
"""Keys in a key set."""
MAX_MEMBER: Final = 4096
"""Characters of a number in a key: above the 16,384 bits that OpenSSL takes for RSA."""

_PUBLIC_MEMBERS: Final = ("kty", "alg", "crv", "n", "e", "x", "y")

PublicKey: TypeAlias = (
    rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey | ed448.Ed448PublicKey
)


class Malformed(ValueError, ConnectError):
    """A token or a key set cannot be parsed."""


@dataclass(frozen=True, slots=True)
class SignedToken:
    """A parsed JWT whose signature is not verified yet."""

    algorithm: str
    """Empty if it is not in ``ALGORITHMS``."""
    key_id: str
    """Empty if the header has no ``kid``."""
    signed: bytes = field(repr=False)
    signature: bytes = field(repr=False)
    payload: bytes = field(repr=False)
    hmac_digest: str = ""
    """The hash function, if the algorithm is symmetric."""

    def is_signed_by(self, key: PublicKey | bytes) -> bool:
        """Whether ``key``, a public key or a shared secret, made the signature."""
        if isinstance(key, bytes):
            return bool(self.hmac_digest) and hmac.compare_digest(
                hmac.digest(key, self.signed, self.hmac_digest), self.signature
            )
        if not self.algorithm:
            return False
        algorithm = jwt.get_algorithm_by_name(self.algorithm)
        try:
            return algorithm.verify(self.signed, algorithm.prepare_key(key), self.signature)
        except jwt.PyJWTError, TypeError, ValueError:
            return False  # a key for another algorithm

    def claims(self) -> dict[str, Any]:
        """The payload.

        Raises:
            Malformed: it is not a JSON object.
        """
        try:
            return msgspec.json.decode(self.payload, type=dict[str, Any])
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise Malformed("the payload is not a JSON object") from error


def parse(text: str) -> SignedToken:
    """Parse a JWT in compact serialization.

    Raises:
        Malformed: it is not one.
    """
    try:
        data = text.encode("ascii")
        parts = jwt.PyJWS().decode_complete(data, options={"verify_signature": False})
    except (jwt.PyJWTError, TypeError, ValueError, RecursionError) as error:
        # it may quote the header
        raise Malformed(str(error)[:200].encode("ascii", "replace").decode()) from error
    header = parts["header"]
    algorithm = header.get("alg")
    return SignedToken(
        algorithm=algorithm if algorithm in ALGORITHMS else "",
        key_id=str(header.get("kid") or ""),
        signed=data.rpartition(b".")[0],
        signature=parts["signature"],
        payload=parts["payload"],
        hmac_digest=HMAC_DIGESTS.get(algorithm, "") if isinstance(algorithm, str) else "",
    )


class SigningKey(NamedTuple):
    """A public key; ``key_id`` is empty where it has no ``kid``."""

    key_id: str
    key: PublicKey


def signing_key(jwk: Any) -> SigningKey | None:
    """The public key in ``jwk``; ``None`` for one that RFC 7517, section 5, says to ignore."""
    if not isinstance(jwk, dict) or jwk.get("alg") not in (None, "", *ALGORITHMS):
        return None
    # private members stay out: to validate a private RSA key takes tenths of a second
    public = {name: jwk[name] for name in _PUBLIC_MEMBERS if jwk.get(name)}
    if not all(isinstance(value, str) and len(value) <= MAX_MEMBER for value in public.values()):
        return None
    try:
        key = jwt.PyJWK(public).key
    except jwt.PyJWTError, KeyError, TypeError, ValueError:
        return None
    key_id = jwk.get("kid") or ""
    return (
        SigningKey(key_id, key) if isinstance(key_id, str) and isinstance(key, PublicKey) else None
    )


class KeySet:
    """The keys of a ``jwt-provider``. As in Envoy, they may be shared secrets (``oct``)."""

    def __init__(self, jwks: list[Any]) -> None:
        self._keys: list[tuple[str, str, PublicKey | bytes]] = []
        """Each key's ``kid`` and ``alg``, which may be empty, and the key."""
        for jwk in jwks[:MAX_KEYS]:
            public = signing_key(jwk)
            key = public.key if public else _secret(jwk)
            if key is not None and jwk.get("use") != "enc":
                self._keys.append((str(jwk.get("kid") or ""), str(jwk.get("alg") or ""), key))

    @property
    def is_empty(self) -> bool:
        """Whether none of the keys can verify a token."""
        return not self._keys

    def verifies(self, token: SignedToken) -> bool:
        """Whether one of the keys signed ``token``, with an algorithm that the key allows."""
        return any(
            token.is_signed_by(key)
            for key_id, algorithm, key in self._keys
            if not token.key_id or key_id in {"", token.key_id}
            if algorithm in {"", token.algorithm}
            or HMAC_DIGESTS.get(algorithm) == token.hmac_digest
        )


def _secret(jwk: Any) -> bytes | None:
    if not isinstance(jwk, dict) or jwk.get("kty") != "oct":
        return None
    try:
        key = jwt.PyJWK({"kty": "oct", "k": jwk["k"]}).key
    except jwt.PyJWTError, KeyError, TypeError, ValueError:
        return None
    return key if isinstance(key, bytes) and key else None
