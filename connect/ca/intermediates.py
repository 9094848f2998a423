"""The intermediate CA of a secondary datacenter: what the primary signs. Pure."""

from __future__ import annotations

from cryptography import x509

from . import certificates
from .authority import MARGIN, MIN_LIFETIME, NotSigned, Root
from .certificates import Issuer, PublicKey, Unusable, Validity
from .clock_skew import ca_allowance
from .spiffe import AuthorityIdentity, trust_domain


def common_name(cluster_id: str, label: str) -> str:
    """The name of an intermediate. ``label`` makes it unique, and so its leaves' serial numbers."""
    return f"sec-{label}.consul.ca.{cluster_id[:8]}.consul"


def uri_of(cluster_id: str) -> str:
    """The SPIFFE ID of every CA certificate of the trust domain."""
    return AuthorityIdentity(trust_domain(cluster_id)).uri


def requested_key(request_pem: str, *, cluster_id: str) -> PublicKey:
    """The key in the CSR of an intermediate. Nothing else of the CSR is ever signed.

    Raises:
        NotSigned: the CSR is malformed, is for another identity, or has a weak key.
    """
    try:
        request = certificates.read_request(request_pem)
    except Unusable as error:
        raise NotSigned(str(error)) from error
    if request.uri.lower() != uri_of(cluster_id):
        raise NotSigned(f"the CSR of an intermediate must be for {uri_of(cluster_id)}")
    kind, bits = certificates.key_kind(request.key)
    if bits not in (certificates.CURVES if kind == "ec" else certificates.RSA_BITS):
        raise NotSigned(f"an intermediate cannot have an {kind} key of {bits} bits")
    return request.key


def validity_under(root: str, *, now: int, ttl: float) -> Validity:
    """The validity of a new intermediate: for ``ttl`` seconds, but not beyond ``root``.

    Raises:
        NotSigned: ``root`` has expired, or allows no CA below it.
    """
    certificate = certificates.read_certificate(root)
    if _constraints(certificate).path_length == 0:
        raise NotSigned("the active root has the path length 0, so it cannot sign an intermediate")
    end = certificates.validity_of(certificate).not_after
    if end <= now:
        raise NotSigned("certificate authority has expired")
    life = max(int(ttl), MIN_LIFETIME)
    start = now - min(MARGIN, life // 10)
    return Validity(start - ca_allowance(life), min(start + life, end))


def sign(
    root: Root, key: PublicKey, *, cluster_id: str, label: str, serial: int, validity: Validity
) -> str:
    """An intermediate for ``key``, which can sign leaves and no further CA."""
    certificate = certificates.read_certificate(root.certificate)
    return certificates.sign_authority(
        Issuer.of(certificate, certificates.read_key(root.private_key)),
        subject=certificates.common_name(common_name(cluster_id, label)),
        key=key,
        identifier=certificates.key_id(key),
        uri=uri_of(cluster_id),
        serial=serial,
        validity=validity,
        path_length=0,
    )


def check(intermediate: str, *, key: PublicKey, root: str, cluster_id: str) -> None:
    """Verify that ``intermediate`` is what :func:`sign` would have made of ``key``.

    Raises:
        Unusable: it is not.
    """
    certificate = certificates.read_certificate(intermediate)
    if not certificates.is_signed_by(certificate, certificates.read_certificate(root)):
        raise Unusable("the intermediate is not signed by the active root")
    if certificate.public_key() != key:
        raise Unusable("the intermediate is not for the requested key")
    if _constraints(certificate) != x509.BasicConstraints(ca=True, path_length=0):
        raise Unusable("the intermediate is not a CA with the path length 0")
    names = [
        name
        for extension in certificate.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
        for name in extension.value
    ]
    if names != [x509.UniformResourceIdentifier(uri_of(cluster_id))]:
        raise Unusable("the intermediate has other names than that of the trust domain")


def _constraints(certificate: x509.Certificate) -> x509.BasicConstraints:
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound:
        return x509.BasicConstraints(ca=False, path_length=None)
