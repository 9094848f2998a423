"""The built-in CA provider: what it signs, for how long, and what it refuses.

Pure: keys and certificates are PEM text, times are seconds since the Unix epoch. The servers hold
the keys, allocate serial numbers and store the state.

Source: lifetimes and names of Consul 1.8's built-in provider.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final, TypeAlias, override

from cryptography import x509

from lictor.connect.errors import ConnectError

from . import certificates
from .certificates import Issuer, Request, Unusable, Validity
from .clock_skew import CLOCK_SKEW, ca_allowance
from .spiffe import (
    DEFAULT_NAMESPACE,
    AgentIdentity,
    AuthorityIdentity,
    NotAnIdentity,
    ServiceIdentity,
    parse,
    trust_domain,
)

HOUR: Final = 3600
MARGIN: Final = 60
"""Seconds before its signing from which a lifetime counts; for a short one, a tenth of it."""
MIN_LIFETIME: Final = 2
"""Minimum lifetime of a leaf in seconds: X.509 times have a resolution of one second."""

CROSS_SIGNING_LIFETIME: Final = 7 * 24 * HOUR
"""Seconds for which a cross-signed certificate is valid."""

MIN_LEAF_TTL: Final = HOUR
MAX_LEAF_TTL: Final = 8760 * HOUR
MIN_INTERMEDIATE_TTL: Final = 3 * HOUR
MAX_NAME: Final = 64
"""Characters of a common name. Source: X.520, ub-common-name."""

LOCAL_NAMES: Final[Sequence[x509.DNSName | x509.IPAddress]] = (
    x509.DNSName("localhost"),
    x509.IPAddress(ipaddress.ip_address("127.0.0.1")),
    x509.IPAddress(ipaddress.ip_address("::1")),
)
"""The SANs of an agent's certificate besides its SPIFFE ID."""

_UNNAMED: Final = re.compile("[^a-z0-9]")

LeafIdentity: TypeAlias = ServiceIdentity | AgentIdentity
"""The identities for which leaves are signed."""


class NotSigned(ValueError, ConnectError):
    """The CA refuses to sign; the message is Consul's."""


class BadSettings(ValueError, ConnectError):
    """The CA configuration is invalid; the message is Consul's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The configuration of the built-in CA. Durations are in seconds."""

    leaf_ttl: float = 72.0 * HOUR
    intermediate_ttl: float = 8760.0 * HOUR
    root_ttl: float = 0.0
    """0 means ten calendar years."""
    csr_max_per_second: float = 50.0
    """Signing rate limit; 0 is unlimited."""
    csr_max_concurrent: int = 0
    """Concurrent signings, used if the rate is 0; 0 is unlimited."""
    key_type: str = "ec"
    key_bits: int = 256
    private_key: str = ""
    """An operator-supplied key, as PEM; never logged."""
    root_certificate: str = ""
    """The certificate for that key, as PEM; generated if empty."""

    @override
    def __repr__(self) -> str:
        return f"Settings(leaf_ttl={self.leaf_ttl}, key_type={self.key_type!r})"

    def check(self, *, any_lifetime: bool = False) -> None:
        """Validate the settings; ``any_lifetime`` skips the TTL range checks.

        Raises:
            BadSettings: for the first invalid setting.
        """
        if self.root_certificate and not self.private_key:
            raise BadSettings("RootCert needs its key in PrivateKey")
        if not any_lifetime:
            self._check_lifetimes()
        elif self.leaf_ttl <= 0:
            raise BadSettings("LeafCertTTL must be positive")
        if self.root_ttl and self.root_ttl < MIN_LIFETIME:
            raise BadSettings(f"RootCertTTL is below the minimum of {MIN_LIFETIME}s")
        if self.key_type == "ec":
            if self.key_bits not in certificates.CURVES:
                known = ", ".join(map(str, certificates.CURVES))
                message = f"PrivateKeyBits is {self.key_bits}; an EC key has one of {known}"
                raise BadSettings(message)
        elif self.key_type == "rsa":
            if self.key_bits not in certificates.RSA_BITS:
                raise BadSettings(f"PrivateKeyBits is {self.key_bits}; an RSA key has 2048 or 4096")
        else:
            raise BadSettings(f'PrivateKeyType is "{self.key_type}"; use ec or rsa')

    def _check_lifetimes(self) -> None:
        if self.leaf_ttl < MIN_LEAF_TTL:
            raise BadSettings("LeafCertTTL is below the minimum of 1h")
        if self.leaf_ttl > MAX_LEAF_TTL:
            raise BadSettings("LeafCertTTL is above the maximum of 8760h")
        if self.intermediate_ttl < MIN_INTERMEDIATE_TTL:
            raise BadSettings("IntermediateCertTTL is below the minimum of 3h")
        if self.intermediate_ttl < 3 * self.leaf_ttl:
            minimum = _duration_text(3 * self.leaf_ttl)
            message = (
                f"IntermediateCertTTL must cover three times LeafCertTTL; raise it to {minimum}"
            )
            raise BadSettings(message)


@dataclass(frozen=True, slots=True)
class Root:
    """A CA certificate with its key, as PEM."""

    certificate: str
    private_key: str

    @override
    def __repr__(self) -> str:
        return "Root(...)"

    @property
    def id(self) -> str:
        """The fingerprint that identifies the root in the API."""
        return certificates.fingerprint(certificates.read_certificate(self.certificate))


@dataclass(frozen=True, slots=True)
class Leaf:
    """A signed leaf."""

    certificate: str
    """PEM, without intermediates."""
    serial: int
    uri: str
    validity: Validity
    lifetime_start: int
    """The start without the allowance for clocks. Renewals count from it."""


def new_root(settings: Settings, *, cluster_id: str, label: str, serial: int, now: int) -> Root:
    """The root for ``settings``, imported or generated. ``label`` makes the common name unique.

    Raises:
        Unusable: a supplied key or certificate is invalid.
    """
    given = settings.private_key
    key_pem = given or certificates.make_key(settings.key_type, settings.key_bits)
    key = certificates.read_key(key_pem)
    if settings.root_certificate:
        certificate = certificates.read_certificate(settings.root_certificate)
        _check_root(certificate, now=now)
        if not certificates.key_matches(certificate, key):
            raise Unusable("the root certificate does not belong to the private key")
        return Root(certificates.certificate_pem(certificate), key_pem)
    end = now + int(settings.root_ttl) if settings.root_ttl else _ten_years_after(now)
    pem = certificates.make_root(
        key,
        name=f"pri-{label}.consul.ca.{cluster_id[:8]}.consul",
        uri=AuthorityIdentity(trust_domain(cluster_id)).uri,
        serial=serial,
        validity=Validity(now - ca_allowance(end - now), end),
    )
    return Root(pem, key_pem)


def _ten_years_after(now: int) -> int:
    start = datetime.fromtimestamp(now, UTC)
    leap = (start.month, start.day) == (2, 29)  # Go normalizes this to March 1
    begin = start.replace(month=3, day=1) if leap else start
    return int(begin.replace(year=start.year + 10).timestamp())


def _check_root(certificate: x509.Certificate, *, now: int) -> None:
    try:
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except (x509.ExtensionNotFound, ValueError) as error:
        raise Unusable("the root certificate is not a CA certificate") from error
    if not constraints.ca:
        raise Unusable("the root certificate is not a CA certificate")
    if certificates.validity_of(certificate).not_after <= now:
        raise Unusable("the root certificate has expired")
    if is_postdated(certificates.certificate_pem(certificate), now=now):
        raise Unusable("the root certificate is not valid yet")


def is_postdated(certificate: str, *, now: float) -> bool:
    """Whether ``certificate`` is not valid yet, and will not be in a moment."""
    start = certificates.validity_of(certificates.read_certificate(certificate)).not_before
    return start > now + MARGIN


def backdated(root: Root, *, cluster_id: str, serial: int, now: int) -> Root:
    """``root`` with a certificate that is valid from ``now``, and has the same key, name and end.

    Each certificate verifies the other's leaves, so this is harmless even if ``now`` is wrong.
    """
    old = certificates.read_certificate(root.certificate)
    pem = certificates.sign_authority(
        _issuer(root),
        subject=old.subject,
        key=certificates.public_key_of(old),
        identifier=certificates.subject_key_id(old),
        uri=AuthorityIdentity(trust_domain(cluster_id)).uri,
        serial=serial,
        validity=Validity(now - CLOCK_SKEW, certificates.validity_of(old).not_after),
    )
    return Root(pem, root.private_key)


def cross_sign(old: Root, new: str, *, cluster_id: str, serial: int, now: int) -> str:
    """Sign the root ``new`` (PEM) with ``old``, valid for a week.

    Peers that trust only ``old`` can then verify what ``new`` signs.
    """
    successor = certificates.read_certificate(new)
    return certificates.sign_authority(
        _issuer(old),
        subject=successor.subject,
        key=certificates.public_key_of(successor),
        identifier=certificates.subject_key_id(successor),
        uri=AuthorityIdentity(trust_domain(cluster_id)).uri,
        serial=serial,
        validity=Validity(now - CLOCK_SKEW, now - MARGIN + CROSS_SIGNING_LIFETIME),
    )


def check_request(
    pem: str,
    *,
    cluster_id: str,
    datacenter: str,
    ingress_hosts: Callable[[str], Container[str] | None] = lambda _: None,
) -> tuple[Request, LeafIdentity]:
    """Parse and validate a CSR.

    An agent's trust domain is replaced by ours, because it does not know it yet. A service keeps
    DNS SANs only if it is an ingress gateway, for which ``ingress_hosts`` gives its hosts.

    Raises:
        NotSigned: the CSR is malformed, or for another cluster.
    """
    try:
        request = certificates.read_request(pem)
        identity = parse(request.uri)
    except (Unusable, NotAnIdentity) as error:
        raise NotSigned(str(error)) from error
    ours = trust_domain(cluster_id)
    if isinstance(identity, AgentIdentity):
        identity = AgentIdentity(ours, identity.datacenter, identity.agent)
        request = Request(request.key, identity.uri, _agent_names(request, datacenter))
    elif not isinstance(identity, ServiceIdentity):
        raise NotSigned("the certificate request names neither a service nor an agent")
    elif identity.trust_domain.lower() != ours:
        message = (
            f"the certificate request is for the trust domain {identity.trust_domain}, and this "
            f"CA signs for {ours}"
        )
        raise NotSigned(message)
    elif identity.namespace != DEFAULT_NAMESPACE:
        raise NotSigned(
            f"the certificate request is for the unknown namespace {identity.namespace}"
        )
    else:
        names = _ingress_names(request, ingress_hosts(identity.service), datacenter)
        request = Request(request.key, request.uri, names)
    if identity.datacenter != datacenter:
        message = (
            f"the certificate request is for the datacenter {identity.datacenter}, and this CA "
            f"signs for {datacenter}"
        )
        raise NotSigned(message)
    return request, identity


def _agent_names(request: Request, datacenter: str) -> tuple[x509.DNSName | x509.IPAddress, ...]:
    """The SANs of an agent's leaf. Raises NotSigned for one that would pass as a server's."""
    for name in request.names:
        if isinstance(name, x509.DNSName) and _is_reserved(name.value, datacenter):
            raise NotSigned(f"the name {name.value} is reserved for servers")
    return tuple(dict.fromkeys((*LOCAL_NAMES, *request.names)))


def _is_reserved(name: str, datacenter: str) -> bool:
    first, *rest = name.lower().rstrip(".").split(".")
    is_ours = rest[:1] == [datacenter] or rest[1:] == ["consul"]
    return is_ours and (first == "server" or "*" in first)


def _ingress_names(
    request: Request, hosts: Container[str] | None, datacenter: str
) -> tuple[x509.DNSName, ...]:
    """The DNS SANs that an ingress gateway with ``hosts`` may have; none without ``hosts``."""
    return tuple(
        name
        for name in request.names
        if hosts is not None and isinstance(name, x509.DNSName)
        if (name.value.startswith("*.ingress.") and datacenter != "ingress")
        or (name.value in hosts and not _is_reserved(name.value, datacenter))
    )


def sign(
    root: Root, request: Request, identity: LeafIdentity, *, serial: int, now: int, ttl: float
) -> Leaf:
    """A leaf for ``identity``. If ``root`` is an intermediate, the leaf does not outlive it.

    Raises:
        NotSigned: the root has expired.
    """
    certificate = certificates.read_certificate(root.certificate)
    end = certificates.validity_of(certificate).not_after
    if end <= now:
        raise NotSigned("certificate authority has expired")
    life = max(int(ttl), MIN_LIFETIME)
    start = now - min(MARGIN, life // 10)
    is_root = certificate.subject == certificate.issuer
    validity = Validity(now - CLOCK_SKEW, start + life if is_root else min(start + life, end))
    pem = certificates.sign_leaf(
        _issuer(root),
        request,
        name=leaf_name(identity),
        serial=serial,
        validity=validity,
        extra=request.names,
    )
    return Leaf(pem, serial, request.uri, validity, start)


def leaf_name(identity: LeafIdentity) -> str:
    """The common name of a leaf: informational, never used for authorization.

    Characters invalid in a DNS name are dropped, and long parts are truncated.
    """
    domain = f"{identity.trust_domain[:8]}.consul"
    if isinstance(identity, ServiceIdentity):
        namespace = _UNNAMED.sub("", identity.namespace.lower())
        rest, name = f".svc.{namespace}.{domain}", identity.service
    else:
        rest, name = f".agnt.{identity.datacenter.lower()}.{domain}", identity.agent
    return _UNNAMED.sub("", name.lower())[: max(0, MAX_NAME - len(rest))] + rest


def _issuer(root: Root) -> Issuer:
    certificate = certificates.read_certificate(root.certificate)
    return Issuer.of(certificate, certificates.read_key(root.private_key))


def _duration_text(seconds: float) -> str:
    """``seconds`` as Go prints a duration of an hour or more."""
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}h{minutes}m{rest}s"
