"""X.509 for agent TLS, which is separate from the mesh CA.

New keys are ECDSA P-256, and their identifiers SHA-256 of the public key. A CA from another tool
may have an RSA key, and any identifier.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final, TypeAlias

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

Address: TypeAlias = ipaddress.IPv4Address | ipaddress.IPv6Address
PrivateKey: TypeAlias = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey

ORGANIZATION: Final = "Lictor"
SERVER_AUTH: Final = ExtendedKeyUsageOID.SERVER_AUTH
CLIENT_AUTH: Final = ExtendedKeyUsageOID.CLIENT_AUTH


class CannotIssue(Exception):
    """The CA's certificate or key is unusable."""


@dataclass(frozen=True)
class Pair:
    """A certificate and its private key, as PEM."""

    certificate: bytes
    key: bytes


@dataclass(frozen=True)
class CertificateSpec:
    """The contents of a certificate. The first name is also its common name."""

    names: Sequence[str]
    addresses: Sequence[Address]
    usages: Sequence[x509.ObjectIdentifier]
    uris: Sequence[str] = ()


def make_authority(
    *,
    days: int,
    now: datetime,
    constraints: Sequence[str] = (),
    common_name: str = "",
    uri: str = "",
    early: int = 0,
) -> Pair:
    """A new CA, valid for ``days``. ``constraints`` are the DNS names it may sign for.

    It is also valid for ``early`` seconds before ``now``.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    serial = x509.random_serial_number()
    name = x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, ORGANIZATION),
            x509.NameAttribute(
                NameOID.COMMON_NAME, common_name or f"{ORGANIZATION} Agent CA {serial}"
            ),
        ]
    )
    since, until = now - timedelta(seconds=early), now + timedelta(days=days)
    builder = _builder(name, name, key.public_key(), serial, since, until)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    usage = _key_usage(signs_certificates=True)
    builder = builder.add_extension(usage, critical=True)
    builder = builder.add_extension(_authority_identifier(key.public_key()), critical=False)
    if uri:
        names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
        builder = builder.add_extension(names, critical=False)
    if constraints:
        permitted = [x509.DNSName(one) for one in constraints]
        limits = x509.NameConstraints(permitted_subtrees=permitted, excluded_subtrees=None)
        builder = builder.add_extension(limits, critical=True)
    return _pair(builder.sign(key, hashes.SHA256()), key)


def issue(
    authority: Pair,
    spec: CertificateSpec,
    *,
    days: int,
    now: datetime,
    key_pem: bytes | None = None,
    early: int = 0,
) -> Pair:
    """A certificate signed by ``authority``, valid for ``days``, for ``key_pem`` or a new key.

    It is also valid for ``early`` seconds before ``now``.

    Raises:
        CannotIssue: the CA cannot be parsed, does not match its key, or is not a CA; or
            ``key_pem`` is unusable.
    """
    key = ec.generate_private_key(ec.SECP256R1()) if key_pem is None else _read_key(key_pem, "its")
    since, until = now - timedelta(seconds=early), now + timedelta(days=days)
    return _pair(certify(authority, spec, key.public_key(), since=since, until=until), key)


def certify(
    authority: Pair,
    spec: CertificateSpec,
    key: CertificatePublicKeyTypes,
    *,
    since: datetime,
    until: datetime,
) -> x509.Certificate:
    """A certificate for the public ``key``. Raises CannotIssue if ``authority`` is unusable."""
    issuer, issuer_key = _read(authority)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, spec.names[0])])
    serial = x509.random_serial_number()
    builder = _builder(name, issuer.subject, key, serial, since, until)
    builder = builder.add_extension(
        x509.BasicConstraints(ca=False, path_length=None), critical=True
    )
    builder = builder.add_extension(_key_usage(signs_certificates=False), critical=True)
    if spec.usages:
        builder = builder.add_extension(x509.ExtendedKeyUsage(spec.usages), critical=False)
    builder = builder.add_extension(_identifier_of(issuer), critical=False)
    alternatives: list[x509.GeneralName] = [x509.DNSName(one) for one in spec.names]
    alternatives += [x509.IPAddress(one) for one in spec.addresses]
    alternatives += [x509.UniformResourceIdentifier(one) for one in spec.uris]
    builder = builder.add_extension(x509.SubjectAlternativeName(alternatives), critical=False)
    return builder.sign(issuer_key, hashes.SHA256())


def cross_certify(authority: Pair, root: x509.Certificate) -> x509.Certificate:
    """The CA ``root`` as an intermediate of ``authority``. Raises CannotIssue."""
    issuer, issuer_key = _read(authority)
    since, until = root.not_valid_before_utc, root.not_valid_after_utc
    serial = x509.random_serial_number()
    return (
        _builder(root.subject, issuer.subject, root.public_key(), serial, since, until)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .add_extension(_identifier_of(issuer), critical=False)
        .sign(issuer_key, hashes.SHA256())
    )


def extend_authority(authority: Pair, *, until: datetime) -> x509.Certificate:
    """The same CA, by name and key, with another expiry. Raises CannotIssue."""
    root, key = _read(authority)
    serial, since = x509.random_serial_number(), root.not_valid_before_utc
    builder = _builder(root.subject, root.subject, key.public_key(), serial, since, until)
    for extension in root.extensions:
        if not isinstance(extension.value, x509.SubjectKeyIdentifier):
            builder = builder.add_extension(extension.value, extension.critical)
    return builder.sign(key, hashes.SHA256())


def constraints_of(authority: bytes) -> list[str]:
    """The DNS names that a CA may sign for; empty if it has no limit, or cannot be parsed."""
    try:
        extensions = x509.load_pem_x509_certificate(authority).extensions
        found = extensions.get_extension_for_class(x509.NameConstraints)
    except ValueError, x509.ExtensionNotFound:
        return []
    permitted = found.value.permitted_subtrees or ()
    return [each.value for each in permitted if isinstance(each, x509.DNSName)]


def expiry_under(authority: bytes, certificate: bytes) -> datetime | None:
    """When ``certificate`` expires; ``None`` unless the CA ``authority`` has signed it."""
    try:
        issued = x509.load_pem_x509_certificate(certificate)
        issued.verify_directly_issued_by(x509.load_pem_x509_certificate(authority))
    except ValueError, TypeError, InvalidSignature:
        return None
    return issued.not_valid_after_utc


def _read_key(pem: bytes, whose: str) -> PrivateKey:
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except (ValueError, TypeError) as error:
        raise CannotIssue(f"Failed to parse {whose} key: {error}") from error
    if not isinstance(key, PrivateKey):
        raise CannotIssue(f"{whose[0].upper()}{whose[1:]} key is not an elliptic curve or RSA key")
    return key


def _read(authority: Pair) -> tuple[x509.Certificate, PrivateKey]:
    try:
        certificate = x509.load_pem_x509_certificate(authority.certificate)
    except ValueError as error:
        raise CannotIssue(f"Failed to parse the CA's certificate: {error}") from error
    key = _read_key(authority.key, "the CA's")
    if public_der(key.public_key()) != public_der(certificate.public_key()):
        raise CannotIssue("The CA's key does not belong to its certificate")
    try:
        authority_bit = certificate.extensions.get_extension_for_class(x509.BasicConstraints)
    except x509.ExtensionNotFound:
        raise CannotIssue("The CA's certificate is not one of a CA") from None
    if not authority_bit.value.ca:
        raise CannotIssue("The CA's certificate is not one of a CA")
    return certificate, key


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: CertificatePublicKeyTypes,
    serial: int,
    since: datetime,
    until: datetime,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(serial)
        .not_valid_before(since)
        .not_valid_after(until)
        .add_extension(x509.SubjectKeyIdentifier(_digest(key)), critical=False)
    )


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,  # RFC 8813, section 3: never for an elliptic key
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _authority_identifier(key: CertificatePublicKeyTypes) -> x509.AuthorityKeyIdentifier:
    return x509.AuthorityKeyIdentifier(_digest(key), None, None)


def _identifier_of(issuer: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    """A verifier finds the issuer by the identifier that it states. Source: RFC 5280, 4.2.1.2."""
    try:
        stated = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
    except x509.ExtensionNotFound:
        return _authority_identifier(issuer.public_key())
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(stated.value)


def _digest(key: CertificatePublicKeyTypes) -> bytes:
    return hashlib.sha256(public_der(key)).digest()


def public_der(key: CertificatePublicKeyTypes) -> bytes:
    """``key`` as a SubjectPublicKeyInfo."""
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _pair(certificate: x509.Certificate, key: PrivateKey) -> Pair:
    private = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    return Pair(certificate.public_bytes(serialization.Encoding.PEM), private)
