"""Ends the TLS connections that would not open again, as a certificate is replaced or expired."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache, partial
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, runtime_checkable
from weakref import WeakKeyDictionary

import structlog

from lictor.runtime.tls import ObservedContext, SecureStream

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

log = structlog.get_logger("agent")

DISTRUSTED_GRACE: Final = 2.0
"""Seconds for the requests in flight on a connection whose peer's CA was removed."""

SUPERSEDED_GRACE: Final = 60.0
"""Seconds for the requests in flight on an RPC connection that this agent opened with its previous
certificate, and on any connection whose peer's certificate has expired."""


@runtime_checkable
class Retirable(Protocol):
    """A protocol that can move its next requests to a new connection."""

    def retire(self) -> None:
        """Finish the requests in flight; the connection will be closed."""


class Terms(NamedTuple):
    """What one TLS context accepts and presents, as PEM."""

    role: str
    authorities: bytes | None
    """``None`` if it does not verify peers."""
    client_certificate: bytes = b""


def still_trusted(peer: bytes | None, then: bytes | None, now: bytes | None) -> bool:
    """Whether the authorities ``now`` accept a ``peer`` (DER) that those of ``then`` accepted.

    ``ssl`` does not tell the verified chain. So after any removal, a peer that needs an
    intermediate CA counts as not trusted, and proves itself on a new connection.
    """
    if now is None or now == then:
        return True
    if then is None or peer is None:
        return False
    from cryptography import exceptions, x509  # saves 7 MB without TLS

    try:
        anchors, leaf = _certificates(now), x509.load_der_x509_certificate(peer)
        if leaf in anchors or _certificates(then) <= anchors:
            return True
    except ValueError, x509.InvalidVersion:
        return False
    for anchor in anchors:
        with suppress(
            ValueError, TypeError, exceptions.InvalidSignature, exceptions.UnsupportedAlgorithm
        ):
            leaf.verify_directly_issued_by(anchor)
            return True
    return False


@lru_cache(maxsize=8)
def _certificates(pem: bytes) -> frozenset[Certificate]:
    from cryptography import x509  # saves 7 MB without TLS

    return frozenset(x509.load_pem_x509_certificates(pem))


class OpenStreams:
    """The agent's TLS connections, each with the terms of its handshake."""

    def __init__(self, check: Callable[[str, SecureStream], None]) -> None:
        """``check`` gets each new connection and its role, and may raise ``ssl.SSLError``."""
        self._check = check
        self._current: dict[str, Terms] = {}
        self._streams: WeakKeyDictionary[SecureStream, Terms] = WeakKeyDictionary()
        self._deadlines: dict[SecureStream, float] = {}
        self._is_reviewed = True
        self._new_expiries: WeakKeyDictionary[SecureStream, float] = WeakKeyDictionary()
        """When the peers' certificates expire, as Unix times, until the next poll."""
        self._expiries: WeakKeyDictionary[SecureStream, float] = WeakKeyDictionary()
        """The expiries on the monotonic clock, so that a jumping wall clock ends no connection."""
        self._next_expiry = inf

    def observe(self, contexts: Iterable[tuple[ssl.SSLContext | None, Terms]]) -> None:
        """Track the connections of ``contexts``, which replace the previous ones."""
        self._current, self._is_reviewed = {}, False
        for context, given in contexts:
            if isinstance(context, ObservedContext):
                verifies = context.verify_mode != ssl.CERT_NONE
                terms = given if verifies else given._replace(authorities=None)
                self._current[terms.role] = terms
                context.on_stream = partial(self._add, terms)

    def _add(self, terms: Terms, stream: SecureStream) -> None:
        """Record a completed handshake, which may have begun under earlier terms."""
        self._check(terms.role, stream)
        self._streams[stream] = terms
        self._is_reviewed &= terms is self._current.get(terms.role)
        if verified := stream.get_extra_info("ssl_object").getpeercert():
            self._new_expiries[stream] = ssl.cert_time_to_seconds(verified["notAfter"])

    def retire_expired(self, *, now: float, wall: float) -> None:
        """Retire the connections whose peer's certificate has expired since the handshake."""
        while self._new_expiries:
            stream, end = self._new_expiries.popitem()
            self._expiries[stream] = now + end - wall
            self._next_expiry = min(self._next_expiry, self._expiries[stream])
        if now < self._next_expiry:
            return
        expired = [stream for stream, end in self._expiries.items() if end <= now]
        for stream in expired:
            del self._expiries[stream]
        self._next_expiry = min(self._expiries.values(), default=inf)
        if still_open := [stream for stream in expired if not stream.is_closing()]:
            log.info("closing connections with expired certificates", connections=len(still_open))
        for stream in still_open:
            self._close_by(stream, now + SUPERSEDED_GRACE)

    def _close_by(self, stream: SecureStream, deadline: float) -> None:
        self._deadlines[stream] = min(deadline, self._deadlines.get(stream, inf))
        if isinstance(protocol := stream.get_protocol(), Retirable):
            protocol.retire()

    def review(self, *, now: float) -> None:
        """Retire the connections that the terms no longer allow, and close the overdue ones."""
        if not self._is_reviewed:
            self._is_reviewed = True
            self._retire(now)
        for stream in [each for each, deadline in self._deadlines.items() if deadline <= now]:
            del self._deadlines[stream]
            stream.close()
            stream.abort()  # the peer may not read

    def _retire(self, now: float) -> None:
        distrusted = 0
        for stream, then in list(self._streams.items()):
            terms, protocol = self._current.get(then.role, then), stream.get_protocol()
            if terms == then or stream.is_closing():
                continue
            peer = stream.get_extra_info("ssl_object").getpeercert(binary_form=True)
            if not still_trusted(peer, then.authorities, terms.authorities):
                grace, distrusted = DISTRUSTED_GRACE, distrusted + 1
            elif terms.client_certificate != then.client_certificate and isinstance(
                protocol, Retirable
            ):
                grace = SUPERSEDED_GRACE  # before the server drops the previous one's CA
            else:
                continue
            self._close_by(stream, now + grace)
        if distrusted:
            log.info("closing connections after a change of trusted CAs", connections=distrusted)
