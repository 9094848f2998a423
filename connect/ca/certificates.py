"""X.509 keys, CSRs and certificates. Pure, except for key generation.

Inputs are size-limited and outputs are PEM. The extensions and their order follow Consul's built-in
CA, as does ``key_id``: the SHA-256 of the whole public key, not the SHA-1 of RFC 5280.

Keys come from OpenSSL's generator, because the ``Runtime``'s is not cryptographically secure.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import Final, TypeAlias

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from lictor.connect.errors import ConnectError

from .clock_skew import CLOCK_SKEW, ca_allowance

PrivateKey: TypeAlias = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
PublicKey: TypeAlias = ec.EllipticCurvePublicKey | rsa.RSAPublicKey

CURVES: Final[dict[int, type[ec.EllipticCurve]]] = {
    224: ec.SECP224R1, 256: ec.SECP256R1, 384: ec.SECP384R1, 521: ec.SECP521R1,
}  # fmt: skip
RSA_BITS: Final = (2048, 4096)
PRINTABLE: Final = re.compile(r"[A-Za-z0-9 '()+,\-./:=?]+")
MAX_PEM: Final = 64 * 1024
"""Size limit in bytes of a supplied key, certificate or CSR."""

MAX_RSA_BITS: Final = 8192
"""Limit for a supplied key: validation time grows with the cube of its length."""


class Unusable(ValueError, ConnectError):
    """A key, certificate or CSR is malformed or unsupported."""


@dataclass(frozen=True, slots=True)
class Validity:
    """A validity period, inclusive, in whole seconds since the Unix epoch."""

    not_before: int
    not_after: int

    @property
    def length(self) -> int:
        """Seconds."""
        return self.not_after - self.not_before

    @property
    def ca_lifetime(self) -> int:
        """A CA certificate's length without the allowance for clocks. Renewals count by it."""
        return self.length - ca_allowance(self.length - CLOCK_SKEW)


def make_key(kind: str = "ec", bits: int = 256) -> str:
    """A new private key, as PEM in the traditional OpenSSL format.

    Raises:
        Unusable: the key type or length is unsupported.
    """
    key: PrivateKey
    if kind == "ec" and bits in CURVES:
        key = ec.generate_private_key(CURVES[bits]())
    elif kind == "rsa" and bits in RSA_BITS:
        key = rsa.generate_private_key(public_exponent=65537, key_size=bits)
    else:
        message = f"no {kind} keys of {bits} bits"
        raise Unusable(message)
    return key_pem(key)


def key_pem(key: PrivateKey) -> str:
    """``key`` as PEM."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    ).decode()


def read_key(pem: str) -> PrivateKey:
    """The private key in ``pem``.

    Raises:
        Unusable: it is malformed or unsupported. The message never contains the key.
    """
    if len(pem) > MAX_PEM:
        raise Unusable("the private key is too long")
    try:
        key = serialization.load_pem_private_key(pem.encode(), password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise Unusable("the private key cannot be read") from error
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size <= MAX_RSA_BITS:
        return key
    if isinstance(key, ec.EllipticCurvePrivateKey) and key.key_size in CURVES:
        return key
    raise Unusable("the private key is neither RSA nor on a NIST curve")


def key_kind(key: PrivateKey | PublicKey) -> tuple[str, int]:
    """``ec`` or ``rsa``, and the length in bits."""
    is_ec = isinstance(key, ec.EllipticCurvePrivateKey | ec.EllipticCurvePublicKey)
    return ("ec" if is_ec else "rsa"), key.key_size


def read_certificate(pem: str) -> x509.Certificate:
    """The first certificate in ``pem``.

    Raises:
        Unusable: there is none.
    """
    if len(pem) > MAX_PEM:
        raise Unusable("the certificate is too long")
    try:
        return x509.load_pem_x509_certificate(pem.encode())
    except ValueError as error:
        raise Unusable("the certificate cannot be read") from error


def certificate_pem(certificate: x509.Certificate) -> str:
    """``certificate`` as PEM."""
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def validity_of(certificate: x509.Certificate) -> Validity:
    """The validity period of ``certificate``."""
    return Validity(
        int(certificate.not_valid_before_utc.timestamp()),
        int(certificate.not_valid_after_utc.timestamp()),
    )


def chain_validity(pem: bytes) -> Validity:
    """The period in which all certificates in ``pem`` are valid.

    Raises:
        ValueError: there is none, or one cannot be read.
    """
    periods = [validity_of(each) for each in x509.load_pem_x509_certificates(pem)]
    return Validity(max(it.not_before for it in periods), min(it.not_after for it in periods))


def fingerprint(certificate: x509.Certificate) -> str:
    """The SHA-1 of the whole certificate, as colon-joined hex."""
    return colon_hex(certificate.fingerprint(hashes.SHA1()))  # noqa: S303 - an identifier, not for security


def key_id(key: PublicKey) -> bytes:
    """The subject or authority key identifier: the SHA-256 of the public key."""
    return hashlib.sha256(_spki(key)).digest()


def public_key_of(certificate: x509.Certificate) -> PublicKey:
    """The public key of ``certificate``.

    Raises:
        Unusable: the key type is unsupported.
    """
    key = certificate.public_key()
    if isinstance(key, ec.EllipticCurvePublicKey | rsa.RSAPublicKey):
        return key
    raise Unusable("the certificate's key is neither RSA nor elliptic")


def key_matches(certificate: x509.Certificate, key: PrivateKey) -> bool:
    """Whether ``certificate`` has the public key of ``key``."""
    return _spki(public_key_of(certificate)) == _spki(key.public_key())


def colon_hex(data: bytes) -> str:
    """``data`` as colon-joined lower-case hex."""
    return data.hex(":")


def serial_text(serial: int) -> str:
    """A serial number as the API shows it: ``01:0a``."""
    return colon_hex(serial.to_bytes(max(1, (serial.bit_length() + 7) // 8), "big"))


# -- requests --------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Request:
    """A CSR whose signature was verified."""

    key: PublicKey
    uri: str
    """Its only URI SAN."""
    names: tuple[x509.DNSName | x509.IPAddress, ...] = ()
    """Its DNS and IP SANs."""


def make_request(
    key: PrivateKey, *, uri: str, name: str, dns: Sequence[str] = (), ips: Sequence[str] = ()
) -> str:
    """A CSR for ``uri`` with the common name ``name`` and further SANs, as PEM."""
    names = [
        x509.UniformResourceIdentifier(uri),
        *map(x509.DNSName, dns),
        *(x509.IPAddress(ip_address(each)) for each in ips),
    ]
    return (
        x509.CertificateSigningRequestBuilder()
        .subject_name(common_name(name))
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .sign(key, hashes.SHA256())
        .public_bytes(serialization.Encoding.PEM)
        .decode()
    )


def read_request(pem: str) -> Request:
    """Parse the CSR in ``pem`` and verify its signature.

    Raises:
        Unusable: it is malformed, has a bad signature, or does not have exactly one URI SAN.
    """
    if len(pem) > MAX_PEM:
        raise Unusable("the certificate request is too long")
    try:
        request = x509.load_pem_x509_csr(pem.encode())
        key = request.public_key()
        if isinstance(key, rsa.RSAPublicKey) and key.key_size > MAX_RSA_BITS:
            raise Unusable("the requested key is too long")
        if not request.is_signature_valid:
            raise Unusable("the certificate request is not signed by its key")
        names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    except x509.ExtensionNotFound as error:
        raise Unusable("the certificate request has no URI; it needs exactly one") from error
    except (ValueError, UnsupportedAlgorithm, x509.DuplicateExtension) as error:
        if isinstance(error, Unusable):
            raise
        raise Unusable("the certificate request cannot be read") from error
    if len(uris) != 1:
        message = f"the certificate request has {len(uris)} URIs; it needs exactly one"
        raise Unusable(message)
    if not isinstance(key, ec.EllipticCurvePublicKey | rsa.RSAPublicKey):
        raise Unusable("the requested key is neither RSA nor elliptic")
    hosts = tuple(each for each in names if isinstance(each, x509.DNSName | x509.IPAddress))
    return Request(key, uris[0], hosts)


# -- certificates ----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Issuer:
    """A signing key and its subject name."""

    key: PrivateKey
    subject: x509.Name
    identifier: bytes
    """The issuer's subject key identifier."""

    @classmethod
    def of(cls, certificate: x509.Certificate, key: PrivateKey) -> Issuer:
        """The issuer with ``certificate`` and ``key``."""
        return cls(key, certificate.subject, subject_key_id(certificate))


def subject_key_id(certificate: x509.Certificate) -> bytes:
    """The subject key identifier of ``certificate``; computed if the extension is missing."""
    try:
        extension = certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
    except x509.ExtensionNotFound:
        return key_id(public_key_of(certificate))
    return extension.value.digest


def make_root(key: PrivateKey, *, name: str, uri: str, serial: int, validity: Validity) -> str:
    """A self-signed CA certificate."""
    issuer = Issuer(key, common_name(name), key_id(key.public_key()))
    return sign_authority(
        issuer,
        subject=issuer.subject,
        key=key.public_key(),
        identifier=issuer.identifier,
        uri=uri,
        serial=serial,
        validity=validity,
    )


def sign_authority(
    issuer: Issuer,
    *,
    subject: x509.Name,
    key: PublicKey,
    identifier: bytes,
    uri: str,
    serial: int,
    validity: Validity,
    path_length: int | None = None,
) -> str:
    """A CA certificate signed by ``issuer``; ``identifier`` is its subject key identifier."""
    builder = _builder(issuer, subject, key, serial, validity)
    builder = builder.add_extension(_usage(key, signs=True), critical=True)
    constraints = x509.BasicConstraints(ca=True, path_length=path_length)
    builder = builder.add_extension(constraints, critical=True)
    return _signed(builder, issuer, identifier, [x509.UniformResourceIdentifier(uri)])


def sign_leaf(
    issuer: Issuer,
    request: Request,
    *,
    name: str,
    serial: int,
    validity: Validity,
    extra: Sequence[x509.GeneralName] = (),
) -> str:
    """A leaf certificate for a service or agent; the ``extra`` SANs follow its SPIFFE ID."""
    builder = _builder(issuer, common_name(name), request.key, serial, validity)
    builder = builder.add_extension(_usage(request.key, signs=False), critical=True)
    purposes = [ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH]
    builder = builder.add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
    builder = builder.add_extension(
        x509.BasicConstraints(ca=False, path_length=None), critical=True
    )
    names = [x509.UniformResourceIdentifier(request.uri), *extra]
    return _signed(builder, issuer, key_id(request.key), names)


def is_signed_by(certificate: x509.Certificate, authority: x509.Certificate) -> bool:
    """Whether ``certificate`` was signed with the key of ``authority``."""
    key = public_key_of(authority)
    algorithm = certificate.signature_hash_algorithm
    if algorithm is None:
        return False
    signed = certificate.tbs_certificate_bytes
    try:
        if isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(certificate.signature, signed, ec.ECDSA(algorithm))
        else:
            key.verify(certificate.signature, signed, padding.PKCS1v15(), algorithm)
    except InvalidSignature:
        return False
    return True


def _builder(
    issuer: Issuer, subject: x509.Name, key: PublicKey, serial: int, validity: Validity
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.subject)
        .public_key(key)
        .serial_number(serial)
        .not_valid_before(_instant(validity.not_before))
        .not_valid_after(_instant(validity.not_after))
    )


def _signed(
    builder: x509.CertificateBuilder,
    issuer: Issuer,
    identifier: bytes,
    names: Sequence[x509.GeneralName],
) -> str:
    own = x509.SubjectKeyIdentifier(identifier)
    above = x509.AuthorityKeyIdentifier(issuer.identifier, None, None)
    builder = builder.add_extension(own, critical=False).add_extension(above, critical=False)
    builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return certificate_pem(builder.sign(issuer.key, _digest_for(issuer.key)))


def _digest_for(key: PrivateKey) -> hashes.SHA256 | hashes.SHA384 | hashes.SHA512:
    """The digest that matches the key's strength."""
    if isinstance(key, rsa.RSAPrivateKey) or key.key_size <= 256:
        return hashes.SHA256()
    return hashes.SHA384() if key.key_size <= 384 else hashes.SHA512()


def _usage(key: PublicKey, *, signs: bool) -> x509.KeyUsage:
    """Source: RFC 8813, section 3: an elliptic key has neither of the encipherment usages."""
    enciphers = not signs and isinstance(key, rsa.RSAPublicKey)
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=enciphers,
        data_encipherment=enciphers,
        key_agreement=not signs,
        key_cert_sign=signs,
        crl_sign=signs,
        encipher_only=False,
        decipher_only=False,
    )


def common_name(name: str) -> x509.Name:
    """A subject that has only the common name ``name``."""
    # Go encodes as PrintableString where it can, and some parsers compare names bytewise
    kind = _ASN1Type.PrintableString if PRINTABLE.fullmatch(name) else _ASN1Type.UTF8String
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name, kind)])


def _instant(seconds: int) -> datetime:
    return datetime.fromtimestamp(0, UTC) + timedelta(seconds=seconds)


def _spki(key: PublicKey) -> bytes:
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
