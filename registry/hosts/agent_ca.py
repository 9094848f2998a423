"""The agent CA of a cluster that manages its hosts: roots, hosts' keys and their certificates.

Certificates and private keys are PEM text, public keys are DER, and times are seconds since the
epoch. Malformed input raises ValueError, and an unusable CA raises CannotIssue.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa

from lictor.connect.ca.clock_skew import CLOCK_SKEW
from lictor.registry.model.hosts import AgentRoot

from . import certificates
from .certificate_names import DEFAULT_DOMAIN, is_permitted
from .certificates import CertificateSpec, Pair, PrivateKey, public_der
from .identity import HostIdentity, key_id, parse_uri

ROOT_DAYS: Final = 3650
LAST_EXPIRY: Final = 253_402_300_800
"""The year 10000, which no certificate can name."""


class Facts(NamedTuple):
    """What a certificate states."""

    public_key: bytes
    identity: HostIdentity | None
    """``None`` if it was issued outside the cluster."""
    names: tuple[str, ...]
    addresses: tuple[str, ...]
    begins_at: int
    expires_at: int

    @property
    def key_id(self) -> str:
        """The ID of its key."""
        return key_id(self.public_key)


def inspect(certificate: str | bytes) -> Facts:
    """The facts of the first certificate in PEM text, or of one in DER bytes."""
    loaded = _load(certificate)
    uris = _sans(loaded, x509.UniformResourceIdentifier)
    return Facts(
        public_key=public_der(loaded.public_key()),
        identity=next(filter(None, map(parse_uri, uris)), None),
        names=_sans(loaded, x509.DNSName),
        addresses=_sans(loaded, x509.IPAddress),
        begins_at=int(loaded.not_valid_before_utc.timestamp()),
        expires_at=int(loaded.not_valid_after_utc.timestamp()),
    )


def split(bundle: str) -> list[str]:
    """Each certificate of a CA file or a chain."""
    return [_pem(each) for each in x509.load_pem_x509_certificates(bundle.encode())]


def root_of(certificate: str) -> AgentRoot:
    """The record of a root certificate."""
    facts = inspect(certificate)
    return AgentRoot(key_id=facts.key_id, certificate=certificate, expires_at=facts.expires_at)


def make_root(
    *, now: float, days: int = ROOT_DAYS, constraints: Sequence[str] = ()
) -> tuple[AgentRoot, str]:
    """A new root and its private key. With ``constraints``, it signs for no other DNS names."""
    since = _instant(now - CLOCK_SKEW)
    made = certificates.make_authority(days=days, now=since, constraints=constraints)
    return root_of(made.certificate.decode()), made.key.decode()


def make_successor(
    old: AgentRoot, *, now: float, constraints: Sequence[str]
) -> tuple[AgentRoot, str]:
    """A new root and its key. It begins when ``old`` did, so it works even if ``now`` is wrong."""
    since = inspect(old.certificate).begins_at
    age_days = max(0, int(now - since) // 86_400)
    return make_root(now=since + CLOCK_SKEW, days=age_days + ROOT_DAYS, constraints=constraints)


def certificate_domain(roots: Iterable[AgentRoot], domain: str) -> str:
    """The domain of the roles' names: the default one if ``domain`` is newer than a root."""
    is_usable = all(is_permitted(domain.strip("."), _constraints(root)) for root in roots)
    return domain if is_usable else DEFAULT_DOMAIN


def extend_root(root: AgentRoot, key: str, *, until: float) -> AgentRoot:
    """``root`` with a later expiry. What either form has signed verifies under both."""
    return root_of(_pem(certificates.extend_authority(_pair(root, key), until=_instant(until))))


def cross_sign(new: AgentRoot, old: AgentRoot, old_key: str) -> str:
    """The certificate that makes ``new`` acceptable to those who trust only ``old``."""
    return _pem(certificates.cross_certify(_pair(old, old_key), _load(new.certificate)))


def issue(
    root: AgentRoot,
    root_key: str,
    public_key: bytes,
    identity: HostIdentity,
    *,
    now: float,
    ttl: float,
    domain: str = "consul",
    names: Sequence[str] = (),
    addresses: Sequence[str] = (),
) -> str:
    """A host's certificate, also for loopback, ``names`` and ``addresses``.

    It expires after ``ttl`` seconds, or with the root if that is earlier. It lacks those of
    ``names`` that the root may not sign for, since one of them would make it invalid as a whole.
    """
    constraints = _constraints(root)
    names = [name for name in names if is_permitted(name, constraints)]
    spec = CertificateSpec(
        names=list(dict.fromkeys([identity.role_name(domain), "localhost", *names])),
        addresses=list(dict.fromkeys(map(ip_address, [*addresses, "127.0.0.1"]))),
        usages=[certificates.SERVER_AUTH, certificates.CLIENT_AUTH],
        uris=[identity.uri],
    )
    since, until = _instant(now - CLOCK_SKEW), _instant(min(now + ttl, root.expires_at))
    key = _public(public_key)
    return _pem(certificates.certify(_pair(root, root_key), spec, key, since=since, until=until))


def chains_to(
    certificate: str | bytes, root_keys: Collection[bytes], links: Sequence[str] = ()
) -> bool:
    """Whether one of ``root_keys`` has signed ``certificate``, directly or through ``links``.

    ``links`` are cross-signed roots, the newest first. Times are ignored, so that a host can still
    recognize its cluster after an expiry, or with a wrong clock.
    """
    trusted = list(root_keys)
    for link in map(_load, reversed(links)):
        if _is_authority(link) and _is_signed_by(link, trusted):
            trusted.append(public_der(link.public_key()))
    return _is_signed_by(_load(certificate), trusted)


def make_key() -> str:
    """A new private key for a host."""
    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()


def public_key_of(private_key: str) -> bytes:
    """The public half of ``private_key``."""
    return public_der(_private(private_key).public_key())


def sign(private_key: str, message: bytes) -> bytes:
    """The signature of ``message``."""
    key = _private(private_key)
    if isinstance(key, rsa.RSAPrivateKey):
        return key.sign(message, padding.PKCS1v15(), hashes.SHA256())
    return key.sign(message, ec.ECDSA(hashes.SHA256()))


def verify(public_key: bytes, signature: bytes, message: bytes) -> bool:
    """Whether ``signature`` of ``message``, with SHA-256, was made with this key."""
    try:
        key = _public(public_key)
        if isinstance(key, rsa.RSAPublicKey):
            key.verify(signature, message, padding.PKCS1v15(), hashes.SHA256())
        else:
            key.verify(signature, message, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature, ValueError:
        return False
    return True


def _sans(certificate: x509.Certificate, kind: type[x509.GeneralName]) -> tuple[str, ...]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    return tuple(str(each.value) for each in names if isinstance(each, kind))


def _constraints(root: AgentRoot) -> list[str]:
    return certificates.constraints_of(root.certificate.encode())


def _is_signed_by(certificate: x509.Certificate, keys: Sequence[bytes]) -> bool:
    signature, content = certificate.signature, certificate.tbs_certificate_bytes
    return any(verify(key, signature, content) for key in reversed(keys))


def _is_authority(certificate: x509.Certificate) -> bool:
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        return False


def _load(certificate: str | bytes) -> x509.Certificate:
    try:
        if isinstance(certificate, str):
            loaded = x509.load_pem_x509_certificate(certificate.encode())
        else:
            loaded = x509.load_der_x509_certificate(certificate)
        _ = loaded.extensions, loaded.public_key()  # both are parsed on first use
    except (
        x509.InvalidVersion,
        x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
        UnsupportedAlgorithm,
    ) as error:
        raise ValueError(str(error)) from error
    return loaded


def _public(der: bytes) -> ec.EllipticCurvePublicKey | rsa.RSAPublicKey:
    try:
        key = serialization.load_der_public_key(der)
    except UnsupportedAlgorithm as error:
        raise ValueError(str(error)) from error
    # Another encoding of the same key would have another ID than its certificate.
    if isinstance(key, ec.EllipticCurvePublicKey | rsa.RSAPublicKey) and public_der(key) == der:
        return key
    raise ValueError("not an elliptic curve or RSA key in its usual encoding")


def _private(pem: str) -> PrivateKey:
    try:
        key = serialization.load_pem_private_key(pem.encode(), password=None)
    except (TypeError, UnsupportedAlgorithm) as error:
        raise ValueError(str(error)) from error
    if isinstance(key, PrivateKey):
        return key
    raise ValueError("not an elliptic curve or RSA key")


def _pair(root: AgentRoot, key: str) -> Pair:
    return Pair(root.certificate.encode(), key.encode())


def _pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _instant(seconds: float) -> datetime:
    return datetime.fromtimestamp(int(seconds), UTC)
