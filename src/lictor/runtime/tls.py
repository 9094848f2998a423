"""A TLS layer for any stream, between a transport below and a protocol above.

It uses ``ssl.MemoryBIO``, so the same code secures real and simulated streams, and TLS can start
after the first bytes were read: one port can serve plaintext and TLS.

Invariants
    S1  The upper protocol gets ``connection_made`` only after the handshake, and then
        ``connection_lost`` exactly once.
    S2  OpenSSL's pending output is sent before the stream ends, so that the peer gets the alert.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple, TypeAlias, cast, override

from .interfaces import Clock, Network
from .logs.path_failures import NoAnswer

FIRST_BYTE: Final = 0x16
"""The first byte of every TLS stream: a handshake record. Source: RFC 8446, section 5.1."""

VALIDITY_HINTS: Final = {9: "; compare the clocks", 10: "; renew it, or compare the clocks"}
"""By OpenSSL's verification code: not yet valid, and expired."""

READ_BYTES: Final = 64 * 1024


class ObservedContext(ssl.SSLContext):
    """A context that is told of each :class:`SecureStream` that completes a handshake with it."""

    on_stream: Callable[[SecureStream], None] | None = None
    """It may raise ``ssl.SSLError``, which fails the handshake."""


class ProgressProtocol(asyncio.Protocol):
    """A protocol that tells a slow peer from a dead one by the bytes that arrive.

    Its ``data_received`` gets empty bytes for a part of a TLS record, which cannot be read yet.
    """


class SecureStream(asyncio.Transport, asyncio.Protocol):
    """A TLS stream: a protocol to the transport below, and a transport to the protocol above.

    ``failed`` is called if the handshake fails: with an ``ssl.SSLError``, with another error that
    ended the stream, or with ``None`` after a plain close.
    """

    def __init__(
        self,
        context: ssl.SSLContext,
        inner: asyncio.BaseProtocol,
        *,
        server_side: bool,
        server_name: str | None = None,
        failed: Callable[[Exception | None], None],
        ready: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__()
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_side=server_side, server_hostname=server_name
        )
        self._inner = cast("asyncio.Protocol", inner)
        self._failed = failed
        self._ready = ready
        self._below: asyncio.Transport | None = None
        self._handshake_done = False
        self._closing = False
        self._paused = False
        self._peer_closed = False
        """Whether the peer has closed its direction."""
        self._error: Exception | None = None

    # -- a protocol to the transport below ------------------------------------------------------

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._below = cast("asyncio.Transport", transport)  # uvloop's does not inherit from it
        self._handshake()

    @override
    def data_received(self, data: bytes) -> None:
        if self._closing:
            return
        self._incoming.write(data)
        if not self._handshake_done:
            self._handshake()
        elif not self._read() and self.is_reading() and isinstance(self._inner, ProgressProtocol):
            self._inner.data_received(b"")

    @override
    def eof_received(self) -> bool:
        if not self._peer_closed:  # a FIN may follow the close_notify
            self._peer_closed = True
            keep_open = self._handshake_done and not self._closing and self._inner.eof_received()
            if not keep_open:
                self.close()
        return not self._closing

    @override
    def pause_writing(self) -> None:
        if self._handshake_done:
            self._inner.pause_writing()

    @override
    def resume_writing(self) -> None:
        if self._handshake_done:
            self._inner.resume_writing()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._closing = True
        if self._handshake_done:
            self._inner.connection_lost(self._error or exc)
        else:
            self._failed(self._error or exc)

    def _handshake(self) -> None:
        try:
            self._tls.do_handshake()
            if isinstance(context := self._tls.context, ObservedContext) and context.on_stream:
                context.on_stream(self)
        except ssl.SSLWantReadError:
            self._flush()
            return
        except (ssl.SSLError, ssl.CertificateError) as error:
            self._fail_stream(error)
            return
        self._flush()
        self._handshake_done = True
        self._inner.connection_made(self)
        self._ready()
        self._read()

    def _read(self) -> bool:
        """Deliver the complete records; return whether there was one."""
        content = b""
        try:
            while not self._paused and not self._closing:
                content = self._tls.read(READ_BYTES)
                if not content:  # the peer sent close_notify
                    self.eof_received()
                    return True
                self._inner.data_received(content)
        except ssl.SSLWantReadError:
            self._flush()
        except ssl.SSLZeroReturnError:
            self.eof_received()
        except ssl.SSLError as error:
            self._fail_stream(error)
        return bool(content)

    def _flush(self) -> None:
        if self._below is not None and self._outgoing.pending:
            self._below.write(self._outgoing.read())

    def _fail_stream(self, error: Exception) -> None:
        self._error = error
        self._closing = True
        self._flush()  # S2: the alert
        if self._below is not None:
            self._below.close()

    # -- a transport to the protocol above ------------------------------------------------------

    @override
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """``ssl_object``, ``sslcontext``, and the information of the transport below."""
        if name == "ssl_object":
            return self._tls
        if name == "sslcontext":
            return self._tls.context
        return default if self._below is None else self._below.get_extra_info(name, default)

    @override
    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._inner = cast("asyncio.Protocol", protocol)

    @override
    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._inner

    @override
    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        if self._closing or not data:
            return
        view = memoryview(data)
        try:
            while view:
                view = view[self._tls.write(view) :]
        except ssl.SSLError as error:
            self._fail_stream(error)
            return
        self._flush()

    @override
    def can_write_eof(self) -> bool:
        """TLS streams end in both directions at once."""
        return False

    @override
    def close(self) -> None:
        if self._closing:
            return
        self._closing = True
        if self._handshake_done:
            with suppress(ssl.SSLError):  # the peer's close_notify is not awaited
                self._tls.unwrap()
        self._flush()
        if self._below is not None:
            self._below.close()

    @override
    def abort(self) -> None:
        self._closing = True
        if self._below is not None:
            self._below.abort()

    @override
    def is_closing(self) -> bool:
        return self._closing

    @override
    def pause_reading(self) -> None:
        self._paused = True
        if self._below is not None and not self._closing:
            self._below.pause_reading()

    @override
    def resume_reading(self) -> None:
        if self._paused and not self._closing:
            self._paused = False
            if self._below is not None:
                self._below.resume_reading()
            asyncio.get_running_loop().call_soon(self._read)

    @override
    def is_reading(self) -> bool:
        return not self._paused and not self._closing

    @override
    def get_write_buffer_size(self) -> int:
        return 0 if self._below is None else self._below.get_write_buffer_size()

    @override
    def get_write_buffer_limits(self) -> tuple[int, int]:
        return (0, 0) if self._below is None else self._below.get_write_buffer_limits()

    @override
    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        if self._below is not None:
            self._below.set_write_buffer_limits(high, low)


def describe_tls_error(error: Exception) -> str:
    """A short description of a TLS handshake error."""
    if isinstance(error, ssl.SSLCertVerificationError):
        hint = VALIDITY_HINTS.get(error.verify_code, "")
        return f"certificate not accepted: {error.verify_message.rstrip('.')}{hint}"
    if isinstance(error, ssl.SSLError) and error.reason:
        return error.reason.replace("_", " ").lower()
    return str(error)


Failed: TypeAlias = Callable[[Exception | None], None]
"""Called with the reason when a handshake fails."""


class Outgoing(NamedTuple):
    """The TLS settings of outbound streams."""

    context: ssl.SSLContext
    server_name: str | None = None
    """The name that the peer's certificate must have, if the context checks names."""


class SecuredNetwork:
    """A network that uses TLS on outbound streams whenever ``outgoing`` returns settings."""

    def __init__(
        self, network: Network, clock: Clock, outgoing: Callable[[], Outgoing | None]
    ) -> None:
        self._network = network
        self._clock = clock
        self._outgoing = outgoing
        self.serve_stream = network.serve_stream  # the accepting protocol handles TLS itself
        self.serve_datagrams = network.serve_datagrams
        self.connect_datagrams = network.connect_datagrams

    async def connect_stream[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, timeout: float
    ) -> tuple[asyncio.Transport, ProtocolT]:
        """Connect to ``host:port``.

        Raises:
            ssl.SSLError: the peer failed verification, or does not speak TLS.
            OSError: refused, unreachable, or ``timeout`` seconds passed.
        """
        outgoing = self._outgoing()
        if outgoing is None:
            return await self._network.connect_stream(factory, host, port, timeout=timeout)
        context, server_name = outgoing
        inner = factory()

        def secured(failed: Failed, ready: Callable[[], None]) -> SecureStream:
            return SecureStream(
                context,
                inner,
                server_side=False,
                server_name=server_name,
                failed=failed,
                ready=ready,
            )

        network, clock = self._network, self._clock
        return await open_secured(network, clock, secured, host, port, timeout=timeout), inner


async def open_secured[StreamT: SecureStream](
    network: Network,
    clock: Clock,
    secured: Callable[[Failed, Callable[[], None]], StreamT],
    host: str,
    port: int,
    *,
    timeout: float,
) -> StreamT:
    """Connect to ``host:port``, and return the stream when its handshake is done.

    ``secured`` builds the stream from the callbacks for a failed and a completed handshake.

    Raises:
        ssl.SSLError: the peer failed verification, or does not speak TLS.
        OSError: refused, unreachable, or ``timeout`` seconds passed.
    """
    until = clock.now() + timeout
    settled = asyncio.Event()
    failure: list[Exception | None] = []

    def failed(error: Exception | None) -> None:
        failure.append(error)
        settled.set()

    stream = secured(failed, settled.set)
    await network.connect_stream(lambda: stream, host, port, timeout=timeout)
    try:
        is_settled = await clock.wait(settled, until=until)
        if not is_settled or any(isinstance(each, TimeoutError) for each in failure):
            raise NoAnswer(f"{host}:{port} does not finish the TLS handshake")
    except BaseException:
        stream.abort()
        raise
    if failure:
        raise failure[0] or ConnectionResetError("the stream ended in the TLS handshake")
    return stream
