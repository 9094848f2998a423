"""The TLS contexts of a snapshot, peer identity verification and the session cache.

A new leaf, new roots or new TLS settings mean new contexts. Established connections continue;
new ones do a full handshake, because a new context does not accept old tickets.
"""

from __future__ import annotations

import ssl
from collections.abc import Container, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from lictor.connect.ca.spiffe import NotAnIdentity, ServiceIdentity, parse
from lictor.connect.discovery.config_entries import MeshTLS
from lictor.connect.errors import ConnectError
from lictor.connect.proxy.io.interfaces import Private
from lictor.connect.proxycfg.snapshot import Endpoint, Leaf, Snapshot
from lictor.runtime.lru import LRUMap
from lictor.runtime.tls_context import add_trust_anchors, new_context

from .ciphers import restrict

TICKETS: Final = 1
"""Session tickets that a server issues; our clients keep one."""
RESUMED: Final = 64
"""Consecutive resumptions after which clients are assumed to reuse their tickets."""
SESSION_REFRESH: Final = 5.0
"""Seconds before a cached session is replaced, which costs 120 us."""
MAX_SESSIONS: Final = 4096
CURVE: Final = "prime256v1"
"""The client's key exchange curve. A host's default may be P-384, at four times the CPU."""


class BadPeer(ConnectError):
    """The peer failed verification; ``kind`` is a low-cardinality label."""

    def __init__(self, kind: str, why: str) -> None:
        super().__init__(why)
        self.kind = kind


class BadCredentials(ValueError, ConnectError):
    """The certificates from the agent are unusable; the message says why."""


@dataclass(slots=True)
class Contexts:
    """The client and server contexts for one leaf and one set of roots."""

    server: ssl.SSLContext
    client: ssl.SSLContext
    _resumed: int = 0

    def accepted(self, tls: ssl.SSLObject) -> None:
        """Issue tickets only while some client lacks one: each costs a fifth of a handshake."""
        self._resumed = self._resumed + 1 if tls.session_reused else 0
        self.server.num_tickets = TICKETS if self._resumed < RESUMED else 0


def tls_inputs(snapshot: Snapshot) -> tuple[Leaf, tuple[str, ...], MeshTLS]:
    """The arguments of :func:`contexts`; the contexts are renewed when they change."""
    return snapshot.leaf, snapshot.roots_pem, snapshot.mesh.tls


def contexts(
    private: Private, leaf: Leaf, roots: Sequence[str], tls: MeshTLS | None = None
) -> Contexts:
    """Contexts that present ``leaf`` and trust ``roots``, within the mesh's ``tls`` settings.

    Raises:
        BadCredentials: they cannot be loaded.
    """
    content = (leaf.key_pem.rstrip() + "\n" + leaf.cert_pem).encode()
    try:
        trusted = "\n".join(roots)
        with private.private_file(content) as path:
            server = _context(ssl.PROTOCOL_TLS_SERVER, path, trusted)
            client = _context(ssl.PROTOCOL_TLS_CLIENT, path, trusted)
    except (OSError, ValueError) as error:
        raise BadCredentials(f"leaf {leaf.serial} cannot be used: {error}") from error
    try:
        if tls is not None:
            restrict(server, tls.incoming)
            restrict(client, tls.outgoing)
    except (OSError, ValueError) as error:
        raise BadCredentials(f"TLS of the mesh entry cannot be used: {error}") from error
    return Contexts(server=server, client=client)


def _context(side: int, path: str, trusted: str) -> ssl.SSLContext:
    context = new_context(side, check_hostname=False)  # names are SPIFFE IDs: see identity_of
    context.options |= ssl.OP_NO_RENEGOTIATION
    add_trust_anchors(context, trusted.encode())
    context.load_cert_chain(path)
    if side == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = TICKETS
    else:
        context.set_ecdh_curve(CURVE)
    return context


def identity_of(
    tls: ssl.SSLObject, *, trust_domain: str, wall: float, others: Container[str] = ()
) -> ServiceIdentity:
    """The service identity in the peer's certificate, whose chain is already verified.

    The validity period is checked again, since a resumed session was verified in the past.

    Raises:
        BadPeer: it does not name exactly one service of ``trust_domain`` or ``others``.
    """
    certificate: dict[str, Any] | None = tls.getpeercert()
    if not certificate:
        raise BadPeer("no certificate", "no certificate was presented")
    if not _instant(certificate["notBefore"]) <= wall <= _instant(certificate["notAfter"]):
        raise BadPeer("expired", "the certificate is not valid now")
    uris = [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]
    if len(uris) != 1:
        raise BadPeer("no identity", f"the certificate has {len(uris)} URIs instead of one")
    identity = _service(uris[0])
    if identity is None:
        raise BadPeer("no identity", f"{uris[0]} is not a service")
    if (domain := identity.trust_domain.lower()) != trust_domain.lower() and domain not in others:
        raise BadPeer("trust domain", f"{uris[0]} is from another trust domain")
    return identity


def expect(identity: ServiceIdentity, endpoint: Endpoint) -> None:
    """Check that ``identity`` is that of ``endpoint``; :func:`identity_of` checks the domain.

    Raises:
        BadPeer: it is not.
    """
    expected = _service(endpoint.identity)
    if expected is None or _identity_key(identity) != _identity_key(expected):
        raise BadPeer("other service", f"{identity.uri} and not {endpoint.identity}")


def _identity_key(identity: ServiceIdentity) -> tuple[str, str, str]:
    return (identity.namespace, identity.datacenter, identity.service)


@lru_cache(maxsize=4096)
def _instant(text: str) -> float:
    return float(ssl.cert_time_to_seconds(text))


@lru_cache(maxsize=4096)
def _service(uri: str) -> ServiceIdentity | None:
    try:
        identity = parse(uri)
    except NotAnIdentity:
        return None
    return identity if isinstance(identity, ServiceIdentity) else None


class Sessions:
    """The latest TLS session per endpoint, for resumption. Belongs to one client context."""

    def __init__(self) -> None:
        self._cache = LRUMap[tuple[str, int, str], tuple[float, ssl.SSLSession]](MAX_SESSIONS)

    def of(self, endpoint: Endpoint) -> ssl.SSLSession | None:
        """A session to resume."""
        found = self._cache.get(endpoint.key)
        return found[1] if found else None

    def wants(self, endpoint: Endpoint, now: float) -> bool:
        """Whether the session for ``endpoint`` is missing or due for replacement."""
        found = self._cache.get(endpoint.key)
        return found is None or now - found[0] >= SESSION_REFRESH

    def keep(self, endpoint: Endpoint, session: ssl.SSLSession | None, now: float) -> None:
        """Cache ``session`` if it has a ticket."""
        if session is not None and session.has_ticket:
            self._cache.put(endpoint.key, (now, session))

    def drop(self, endpoint: Endpoint) -> None:
        """Drop the session after the endpoint failed verification or rejected our certificate."""
        self._cache.pop(endpoint.key, None)


_KINDS: Final = {
    "CERTIFICATE_VERIFY_FAILED": "untrusted",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "no certificate",
    "HTTP_REQUEST": "plain text",
    "WRONG_VERSION_NUMBER": "plain text",
    "UNSUPPORTED_PROTOCOL": "version",
    "NO_APPLICATION_PROTOCOL": "protocol",
}
_VALIDITY_ERRORS: Final = frozenset({9, 10})
"""Source: OpenSSL, ``X509_V_ERR_CERT_NOT_YET_VALID`` and ``_HAS_EXPIRED``."""


def failed(error: OSError) -> BadPeer:
    """Classify a handshake failure."""
    if isinstance(error, ssl.SSLCertVerificationError):
        kind = "expired" if error.verify_code in _VALIDITY_ERRORS else "untrusted"
        return BadPeer(kind, error.verify_message)
    if isinstance(error, ssl.SSLError):
        reason = error.reason or ""
        kind = _KINDS.get(reason, "alert" if "ALERT" in reason else "tls")
        return BadPeer(kind, reason.replace("_", " ").lower() or str(error))
    return BadPeer("cut off", error_text(error))


def error_text(error: OSError) -> str:
    """``error`` as text."""
    return error.strerror or str(error) or type(error).__name__
