"""HTTPS: a TLS handshake with the current certificates, then the ordinary HTTP protocol."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import Final, cast, override

from lictor.raft.transport.handshake import Rejected
from lictor.runtime.admission import AdmissionControl, AdmittedConnection
from lictor.runtime.rejections import Reason
from lictor.runtime.tls import FIRST_BYTE, SecureStream, describe_tls_error

PLAIN: Final = (
    b"HTTP/1.0 400 Bad Request\r\n\r\nThis port speaks only HTTPS; use an https:// address.\n"
)
"""Go's response to plain HTTP on a TLS port. Source: observed."""


class TLSConnections:
    """The protocol factory of an HTTPS listener.

    ``connections`` creates the HTTP protocol; ``context`` returns the TLS context, or ``None``
    without a certificate. A connection counts against ``arrivals`` until its handshake completes.
    """

    def __init__(
        self,
        connections: Callable[[], asyncio.BaseProtocol],
        context: Callable[[], ssl.SSLContext | None],
        arrivals: AdmissionControl,
    ) -> None:
        self._connections = connections
        self._context = context
        self.arrivals = arrivals

    def __call__(self) -> asyncio.Protocol:
        """The protocol of a new connection."""
        return _Unsecured(self)

    def secure(self, first: bytes, arrival: AdmittedConnection) -> SecureStream:
        """Start TLS on a connection whose first bytes are ``first``.

        Raises:
            Rejected: the client sent plain HTTP, or there is no certificate.
        """
        if first[0] != FIRST_BYTE:
            raise Rejected(Reason.PLAIN, "HTTP without TLS")
        context = self._context()
        if context is None:
            raise Rejected(Reason.TLS, "no certificate is configured here")

        def failed(error: Exception | None) -> None:
            if error is not None:
                arrival.refuse(Reason.TLS, describe_tls_error(error))
            arrival.leave()

        return SecureStream(
            context, self._connections(), server_side=True, failed=failed, ready=arrival.leave
        )


class _Unsecured(asyncio.Protocol):
    """A connection that has not sent any bytes yet."""

    def __init__(self, connections: TLSConnections) -> None:
        self._connections = connections
        self._transport: asyncio.Transport | None = None
        self._arrival: AdmittedConnection | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # as in connection.py
        self._arrival = self._connections.arrivals.admit(self._transport)

    @override
    def data_received(self, data: bytes) -> None:
        arrival, transport = self._arrival, self._transport
        if arrival is None or transport is None or transport.is_closing():
            return
        try:
            stream = self._connections.secure(data, arrival)
        except Rejected as error:
            arrival.refuse(error.reason, str(error))
            if error.reason is Reason.PLAIN:
                transport.write(PLAIN)
            transport.close()
            return
        self._arrival = None
        transport.set_protocol(stream)
        stream.connection_made(transport)
        stream.data_received(data)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self._arrival is not None:
            self._arrival.leave()
