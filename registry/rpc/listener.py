"""The server port: multiplexes Raft and RPC connections by their first bytes.

TLS is detected in the same way, so a cluster can enable or disable it one server at a time.

A client with ``auto_encrypt`` names :data:`~.tls.AUTO_ENCRYPT_ALPN` in its ClientHello, and gets
another TLS context. Without a certificate it may only send :data:`AUTO_ENCRYPT_PREFACE`. A host
that names :data:`~.tls.HOSTS_ALPN` needs none either, and reaches only ``host_channel.py``.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import Final, Protocol, TypeAlias, cast, override

from lictor.raft.transport.frames import FIRST_BYTE, HANDSHAKE_FRAME_LIMIT, Refused, control_frame
from lictor.raft.transport.handshake import Rejected
from lictor.registry.hosts.admission import Use
from lictor.runtime.admission import AdmissionControl, AdmittedConnection, close_gracefully
from lictor.runtime.descriptors import DescriptorBudget, Priority
from lictor.runtime.rejections import Reason
from lictor.runtime.tls import FIRST_BYTE as TLS_FIRST_BYTE
from lictor.runtime.tls import SecureStream, describe_tls_error
from lictor.runtime.work_queue import Steps

from .codec import PREFACE, handshake_frame
from .host_gate import HostGate
from .tls import AUTO_ENCRYPT_ALPN, HOSTS_ALPN

ProtocolFactory: TypeAlias = Callable[[AdmittedConnection], asyncio.Protocol]
"""Creates the protocol for an admitted connection; the protocol reports its handshake and close."""

AUTO_ENCRYPT_PREFACE: Final = b"LENC\x01"
"""Replaces the RPC preface, and has its length. The frames that follow are those of RPC."""

TLS_HEADER: Final = 5
TLS_RECORD: Final = 1 << 14
"""Bytes of a record's header, and the most that follow it. Source: RFC 8446, section 5.1."""

MAX_QUEUED_HOSTS: Final = 32
"""Handshakes that wait for their turn. With more, a busy server would answer each too late."""

WAITING_LIMIT: Final = HANDSHAKE_FRAME_LIMIT + len(PREFACE)
"""Bytes buffered per connection until its protocol is known."""


class PortSecurity(Protocol):
    """The TLS policy of the port (see ``tls.py``); it may change at any time."""

    def incoming(self) -> ssl.SSLContext | None:
        """The context for incoming TLS; ``None`` if TLS is not configured."""

    def incoming_auto_encrypt(self) -> ssl.SSLContext | None:
        """The context for client agents with ``auto_encrypt``."""

    def incoming_hosts(self) -> ssl.SSLContext | None:
        """The context for the hosts' channel."""

    @property
    def required(self) -> bool:
        """Whether plain streams are refused."""

    def is_server(self, stream: ssl.SSLObject | None) -> bool:
        """Whether the peer of ``stream`` is authorized for Raft."""

    def is_agent(self, stream: ssl.SSLObject | None) -> bool:
        """Whether the peer of ``stream`` is authorized for RPC."""


class PortMultiplexer:
    """The protocol factory of the server port. Connections wait until :meth:`open` is called."""

    def __init__(
        self,
        arrivals: AdmissionControl,
        security: PortSecurity | None = None,
        descriptors: DescriptorBudget | None = None,
        gate: HostGate | None = None,
    ) -> None:
        self.gate = gate
        self.arrivals = arrivals
        self.descriptors = descriptors or DescriptorBudget(arrivals.refusals.clock)
        self._security = security
        self._raft: ProtocolFactory | None = None
        self._calls: ProtocolFactory | None = None
        self._auto_encrypt: ProtocolFactory | None = None
        self.hosts: ProtocolFactory | None = None
        """Serves the hosts' channel, once the cluster manages its hosts."""
        self.queued_hosts = 0
        self._waiting: dict[_ProtocolDetector, None] = {}

    def open(
        self,
        *,
        raft: ProtocolFactory,
        calls: ProtocolFactory | None = None,
        auto_encrypt: ProtocolFactory | None = None,
    ) -> None:
        """Start dispatching connections to ``raft``, ``calls`` or ``auto_encrypt``.

        Without ``calls``, all but Raft's connections wait until it is opened again with them.
        """
        self._auto_encrypt = auto_encrypt
        self._raft = raft
        self._calls = calls
        for undecided in list(self._waiting):
            undecided.decide()

    def __call__(self) -> asyncio.Protocol:
        """The protocol of a new connection."""
        return _ProtocolDetector(self)

    def admit(self, transport: asyncio.Transport) -> AdmittedConnection | None:
        """Admit a new connection. When descriptors are short, it replaces a pending handshake."""
        pending = self.arrivals.handshaking
        if pending and not self.descriptors.allows(transport, Priority.RPC):
            next(iter(pending)).reject(Reason.CROWDED, "too many open files")
        return self.arrivals.admit(transport)

    def needs_more(self, first: bytes) -> bool:
        """Whether :meth:`secure` needs the rest of the TLS record that ``first`` begins."""
        if not (self._auto_encrypt or self.hosts) or first[0] != TLS_FIRST_BYTE:
            return False
        return len(first) < TLS_HEADER + min(int.from_bytes(first[3:TLS_HEADER]), TLS_RECORD)

    def hosts_channel(self, first: bytes) -> ProtocolFactory | None:
        """:attr:`hosts`, if the ClientHello ``first`` asks for it."""
        return self.hosts if HOSTS_ALPN.encode() in first else None

    def secure(self, first: bytes) -> ssl.SSLContext | None:
        """The TLS context for a connection that began with ``first``; ``None`` for plaintext.

        Raises:
            Rejected: TLS is used but not configured, or required but not used.
        """
        security = self._security
        if first[0] == TLS_FIRST_BYTE:
            context = None
            if security is not None and self.hosts_channel(first):
                context = security.incoming_hosts()
            elif security is not None:
                is_auto = self._auto_encrypt is not None and AUTO_ENCRYPT_ALPN.encode() in first
                context = security.incoming_auto_encrypt() if is_auto else security.incoming()
            if context is None:
                raise Rejected(Reason.TLS, "no certificate is configured here")
            return context
        if security is not None and security.required:
            raise Rejected(Reason.PLAIN, "TLS is required here")
        return None

    def choose(self, first: bytes, stream: ssl.SSLObject | None) -> ProtocolFactory | None:
        """The handler for a connection that began with ``first``; ``None`` while undecided.

        Raises:
            Rejected: the protocol is unknown, or the TLS ``stream`` is not authorized for it.
        """
        if (self._raft if first[0] == FIRST_BYTE else self._calls) is None:
            return None
        if first[0] == FIRST_BYTE:
            if self._security is not None and not self._security.is_server(stream):
                raise Rejected(
                    Reason.WRONG_IDENTITY, "only servers speak Raft, by their certificate"
                )
            return self._raft
        if first.startswith(PREFACE):
            if self._security is not None and not self._security.is_agent(stream):
                raise Rejected(Reason.WRONG_IDENTITY, "RPC needs an agent's certificate")
            return self._calls
        if first.startswith(AUTO_ENCRYPT_PREFACE):
            if self._auto_encrypt is None or stream is None:
                raise Rejected(
                    Reason.WRONG_IDENTITY, "auto_encrypt.allow_tls is not set on the server"
                )
            return self._auto_encrypt
        if PREFACE.startswith(first) or AUTO_ENCRYPT_PREFACE.startswith(first):
            return None
        raise Rejected(Reason.MALFORMED, "neither Raft nor RPC")

    def wait(self, undecided: _ProtocolDetector) -> None:
        """Retry ``undecided`` once the port is open."""
        self._waiting[undecided] = None

    def forget(self, undecided: _ProtocolDetector) -> None:
        """``undecided`` is decided, or has ended."""
        self._waiting.pop(undecided, None)


class _ProtocolDetector(asyncio.Protocol):
    """Buffers a new connection until its first bytes identify the protocol to hand it to."""

    def __init__(
        self, multiplexer: PortMultiplexer, arrival: AdmittedConnection | None = None
    ) -> None:
        self._multiplexer = multiplexer
        self._transport: asyncio.Transport | None = None
        self._arrival = arrival
        """``None`` after the handover."""
        self._is_secured = arrival is not None
        self._first = b""

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)  # uvloop's does not subclass it
        self._transport = transport
        if not self._is_secured:
            self._arrival = self._multiplexer.admit(transport)
        if self._arrival is not None:
            self._multiplexer.wait(self)

    @override
    def data_received(self, data: bytes) -> None:
        if self._arrival is not None:
            self._first += data
            self.decide()

    def decide(self) -> None:
        """Hand the connection over, if its protocol is known."""
        arrival, transport = self._arrival, self._transport
        assert arrival is not None
        assert transport is not None
        if not self._first or (not self._is_secured and self._multiplexer.needs_more(self._first)):
            return
        try:
            context = None if self._is_secured else self._multiplexer.secure(self._first)
            if context is not None:
                self._begin_tls(context, arrival, transport)
                return
            taker = self._multiplexer.choose(self._first, transport.get_extra_info("ssl_object"))
            if taker is not None and not self._is_admitted(transport, arrival):
                taker = None
            if taker is None and len(self._first) > WAITING_LIMIT:
                raise Rejected(Reason.NOT_READY, "too much data before the port is open")
        except Rejected as error:
            self._multiplexer.forget(self)
            arrival.refuse(error.reason, str(error))
            transport.write(_rejection(self._first, str(error)))
            close_gracefully(transport)
            return
        if taker is None:
            return
        if self._first[0] == FIRST_BYTE:
            self._become(taker(arrival), transport, self._first)
        elif self._multiplexer.descriptors.admit(transport, Priority.RPC):
            self._become(taker(arrival), transport, self._first[len(PREFACE) :])
        else:
            self._multiplexer.forget(self)

    def _is_admitted(self, transport: asyncio.Transport, arrival: AdmittedConnection) -> bool:
        """Check the peer's key for Raft or RPC; ``False`` if that is decided later."""
        gate, is_raft = self._multiplexer.gate, self._first[0] == FIRST_BYTE
        if gate is None or not isinstance(transport, SecureStream):
            return True
        if is_raft or self._first.startswith(PREFACE):
            if not gate.admit(transport, Use.RAFT if is_raft else Use.SERVE_RPC, self.decide):
                return False
            arrival.check_address = gate.address_check(transport)
        return True

    def _become(self, chosen: asyncio.Protocol, transport: asyncio.Transport, rest: bytes) -> None:
        self._multiplexer.forget(self)
        self._arrival = None
        transport.set_protocol(chosen)
        chosen.connection_made(transport)
        if rest:
            chosen.data_received(rest)

    def _begin_tls(
        self, context: ssl.SSLContext, arrival: AdmittedConnection, transport: asyncio.Transport
    ) -> None:
        """Answer the ClientHello. Hosts enroll in crowds, so theirs wait for a shared turn."""
        hosts = self._multiplexer.hosts_channel(self._first)
        if hosts is None:
            inner = _ProtocolDetector(self._multiplexer, arrival)
            self._become(self._secured(context, arrival, inner), transport, self._first)
            return
        if self._multiplexer.queued_hosts >= MAX_QUEUED_HOSTS:
            raise Rejected(Reason.CROWDED, "too many hosts ask for credentials; they will retry")

        def handshake() -> Steps[None]:
            yield
            self._multiplexer.queued_hosts -= 1
            if not transport.is_closing():
                secured = self._secured(context, arrival, hosts(arrival))
                self._become(secured, transport, self._first)
                transport.resume_reading()

        self._multiplexer.forget(self)
        self._multiplexer.queued_hosts += 1
        transport.pause_reading()
        arrival.arrivals.call_work.submit(HOSTS_ALPN, handshake())

    def _secured(
        self, context: ssl.SSLContext, arrival: AdmittedConnection, inner: asyncio.Protocol
    ) -> SecureStream:
        def failed(error: Exception | None) -> None:
            if error is not None:
                arrival.refuse(Reason.TLS, describe_tls_error(error))
            arrival.leave()

        return SecureStream(context, inner, server_side=True, failed=failed)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._multiplexer.forget(self)
        if self._arrival is not None:
            self._arrival.leave()


def _rejection(first: bytes, reason: str) -> bytes:
    """A rejection in the protocol that ``first`` indicates; empty if that is unknown."""
    if first[0] == FIRST_BYTE:
        return control_frame(Refused(reason))
    return (
        handshake_frame(Refused(reason))
        if first.startswith((PREFACE, AUTO_ENCRYPT_PREFACE))
        else b""
    )
