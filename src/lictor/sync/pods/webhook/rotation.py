"""Which certificate a replica of the webhook presents, and which ones the API server trusts. Pure.

Invariants
    I1  A replica presents a certificate only after the bundle has had it for ``SETTLE`` seconds.
    I2  The bundle keeps the older certificates for ``OVERLAP`` seconds after it got a new one, so
        that the other replicas can follow.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID
from msgspec import Struct

from lictor.connect.ca import certificates

DAY: Final = 86400
LIFETIME: Final = 365 * DAY
RENEW_BEFORE: Final = 120 * DAY
SETTLE: Final = 2.0
"""Seconds for every API server to learn of a changed bundle."""
OVERLAP: Final = 60.0
_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----\n")


class KeyPair(Struct, frozen=True):
    """A self-signed certificate and its key, as PEM."""

    certificate: str
    key: str


def new_pair(host: str, *, wall: float) -> KeyPair:
    """Make a key, and a certificate for the DNS name ``host``."""
    key = certificates.read_key(key_pem := certificates.make_key())
    serial = x509.random_serial_number()
    name = certificates.common_name(f"lictor-webhook-{serial:x}")
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), serial)
        .not_valid_before(datetime.fromtimestamp(wall - DAY, UTC))
        .not_valid_after(datetime.fromtimestamp(wall + LIFETIME, UTC))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .sign(key, hashes.SHA256())
    )
    return KeyPair(certificates.certificate_pem(certificate), key_pem)


def is_usable(pair: KeyPair, host: str, *, wall: float) -> bool:
    """Whether ``pair`` is intact, is for ``host``, and is not due for renewal."""
    try:
        certificate = certificates.read_certificate(pair.certificate)
        key = certificates.read_key(pair.key)
        hosts = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except certificates.Unusable, x509.ExtensionNotFound:
        return False
    validity = certificates.validity_of(certificate)
    return (
        split(pair.certificate) == [pair.certificate]
        and certificates.key_matches(certificate, key)
        and host in hosts.get_values_for_type(x509.DNSName)
        and validity.not_before <= wall < validity.not_after - RENEW_BEFORE
    )


def split(bundle: str) -> list[str]:
    """Return the certificates in the PEM text ``bundle``."""
    return _CERTIFICATE.findall(bundle)


class Rotation:
    """One replica's progress towards the pair that the replicas share."""

    def __init__(self) -> None:
        self.presented: KeyPair | None = None
        self._trusted_since: dict[str, float] = {}

    @property
    def is_trusted(self) -> bool:
        """Whether the API server accepts this replica, by the last bundle that was seen."""
        return self.presented is not None and self.presented.certificate in self._trusted_since

    def observe(self, shared: KeyPair, bundle: Sequence[str], *, now: float) -> None:
        """Note the API server's ``bundle``, and present ``shared`` once that is safe."""
        self._trusted_since = {each: self._trusted_since.get(each, now) for each in bundle}
        if self._age(shared, now) >= SETTLE:  # I1
            self.presented = shared

    def wanted_bundle(self, shared: KeyPair, *, now: float) -> list[str]:
        """Return the certificates that the API server should trust, sorted."""
        older = self._trusted_since if self._age(shared, now) < OVERLAP else ()  # I2
        return sorted({shared.certificate, (self.presented or shared).certificate, *older})

    def _age(self, pair: KeyPair, now: float) -> float:
        return now - self._trusted_since.get(pair.certificate, now)
