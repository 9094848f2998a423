"""A certificate authority that signs whatever a test asks for, right or wrong."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from lictor.connect.ca import certificates
from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.proxycfg.snapshot import Leaf

DOMAIN = "11111111-2222-3333-4444-555555555555.consul"
OTHER_DOMAIN = "99999999-2222-3333-4444-555555555555.consul"
NOW = datetime(2026, 6, 1, tzinfo=UTC)
"""When everything here happens."""
DAY = timedelta(days=1)


def uri(service: str, *, domain: str = DOMAIN, datacenter: str = "dc1") -> str:
    return ServiceIdentity(domain, datacenter, service).uri


class Authority:
    """One root. Its certificates carry whatever the test asks for."""

    def __init__(self, name: str = "root", *, now: datetime = NOW) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
        self._now = now
        self._serial = 1
        certificate = (
            self._builder(self._name, self._key.public_key(), now - DAY, now + 3650 * DAY)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .sign(self._key, hashes.SHA256())
        )
        self.pem = certificates.certificate_pem(certificate)

    def leaf(
        self,
        *uris: str,
        since: timedelta = -DAY,
        until: timedelta = DAY,
    ) -> Leaf:
        """A leaf with these URIs, valid from and to so long after now."""
        key = ec.generate_private_key(ec.SECP256R1())
        start, end = self._now + since, self._now + until
        name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "leaf")])
        builder = self._builder(name, key.public_key(), start, end)
        builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), True)
        if uris:
            names: Sequence[x509.GeneralName] = [x509.UniformResourceIdentifier(u) for u in uris]
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        certificate = builder.sign(self._key, hashes.SHA256())
        return Leaf(
            uri=uris[0] if uris else "",
            serial=f"{self._serial:02x}",
            cert_pem=certificates.certificate_pem(certificate),
            key_pem=certificates.key_pem(key),
            valid_after=start.isoformat(),
            valid_before=end.isoformat(),
        )

    def _builder(self, name, key, start, end) -> x509.CertificateBuilder:
        self._serial += 1
        return (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(self._name)
            .public_key(key)
            .serial_number(self._serial)
            .not_valid_before(start)
            .not_valid_after(end)
        )


@cache
def authority(name: str = "root") -> Authority:
    """One of these is enough for a whole run. Its "now" is the real one: OpenSSL asks the clock."""
    return Authority(name, now=datetime.now(UTC))
