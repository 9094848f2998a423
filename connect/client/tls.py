"""TLS contexts that authorize the peer as part of the handshake.

An ``ssl.SSLContext`` cannot check SPIFFE IDs, and a framework may forget to, so these contexts fail
the handshake for an unauthorized peer. New streams use the current leaf and roots; existing ones
continue until :meth:`AuthorizedStream.revoke`.

Only for the memory BIO TLS of asyncio and uvloop; blocking sockets are refused.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterable
from functools import partial
from io import BytesIO
from typing import Any, NoReturn, TypeAlias, override

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.errors import ConnectError
from lictor.connect.proxy.http.parser import Malformed
from lictor.connect.proxy.tls.alpn import SUPPORTED, check_hello
from lictor.runtime.logs.library_log import LibraryLog
from lictor.runtime.tls_context import new_context

from .request_gate import RequestGate

log = LibraryLog("mesh", fallback="lictor.mesh")


class Unwelcome(ssl.SSLError, ConnectError):
    """The peer has the wrong identity or is not authorized; the message says why."""

    def __init__(self, why: str) -> None:
        super().__init__(ssl.SSL_ERROR_SSL, why)
        self.reason = ""  # OpenSSL has none


Verify: TypeAlias = "Callable[[AuthorizedStream], ServiceIdentity]"


class AuthorizedStream(ssl.SSLObject):
    """A TLS stream and the identity of its peer."""

    verify: Verify
    """Returns the peer's identity, or raises :class:`Unwelcome`."""
    peer: ServiceIdentity | None = None
    """``None`` until the handshake completes."""
    check_client_hello: Callable[[], None] = staticmethod(lambda: None)
    """Raises if the ClientHello is incomplete or offers no supported protocol."""
    revoked: str = ""
    """The reason for revocation; empty if not revoked."""
    cut: Callable[[], None] = staticmethod(lambda: None)
    """Closes the underlying transport, if the stream's creator set it."""
    gate: RequestGate | None = None
    """Set if the application is to read only the requests that were authorized."""
    protocols: tuple[str, ...] = ()
    """What this side offers or accepts in ALPN."""
    is_draining: bool = False
    """Whether its next HTTP response must close it."""

    @override
    def do_handshake(self) -> None:
        """Run the handshake and authorize the peer.

        Raises:
            Unwelcome: the peer is not authorized.
            ssl.SSLError: the handshake failed, or needs more bytes.
        """
        self.check_client_hello()
        self.check_client_hello = lambda: None
        self.context.set_alpn_protocols(self.protocols)  # other streams share the context
        super().do_handshake()
        self.peer = self.verify(self)

    def drain(self) -> None:
        """Make an HTTP caller move to a new connection, without failing a request."""
        self.is_draining = True
        if self.gate is not None:
            self.gate.drain()

    def revoke(self, why: str) -> None:
        """Fail all further reads and writes."""
        self.revoked = why
        self.cut()

    @override
    def read(self, len: int = 1024, buffer: Any = None) -> Any:
        """Read from the peer; raises :class:`Unwelcome` once revoked."""
        self._check()
        if self.gate is None:
            return super().read(len, buffer)
        size = len
        if buffer is not None:
            room = memoryview(buffer).nbytes
            size = len if 0 < len < room else room
        try:
            content = self.gate.read(size, super().read)
        except Malformed as error:
            self._fail(f"invalid request: {error}")
        return content if buffer is None else BytesIO(content).readinto(buffer)

    @override
    def pending(self) -> int:
        return super().pending() + (self.gate.pending if self.gate else 0)

    @override
    def write(self, data: Any) -> int:
        """Write to the peer; raises :class:`Unwelcome` once revoked."""
        self._check()
        if self.gate is None:
            return super().write(data)
        try:
            self.gate.write(content := bytes(data))
        except Malformed as error:
            self._fail(f"invalid response: {error}")
        return len(content)

    def send(self, content: bytes) -> None:
        """Write all of ``content``, past the gate."""
        view = memoryview(content)
        while view:
            view = view[super().write(view) :]

    def _fail(self, why: str) -> NoReturn:
        log.warning("connection closed", reason=why)
        self.revoke(why)
        raise Unwelcome(why)

    def _check(self) -> None:
        if self.revoked:
            raise Unwelcome(self.revoked)


class _AuthorizingContext(ssl.SSLContext):
    """Delegates each new stream to the current context."""

    newest: Callable[[], ssl.SSLContext]
    verify: Verify
    _protocols: tuple[str, ...] = ()

    @override
    def set_alpn_protocols(self, alpn_protocols: Iterable[str]) -> None:
        """Negotiate those that the mesh supports; a peer rejects an offer of only others."""
        self._protocols = tuple(name for name in alpn_protocols if name.encode() in SUPPORTED)

    @override
    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        """A stream that authorizes its peer at the end of the handshake."""
        context = self.newest()
        context.sslobject_class = AuthorizedStream
        context.set_alpn_protocols(self._protocols)  # a client copies them when it is created
        stream = context.wrap_bio(incoming, outgoing, server_side, server_hostname, session)
        assert isinstance(stream, AuthorizedStream)
        stream.verify = self.verify
        stream.protocols = self._protocols
        if server_side:
            stream.check_client_hello = partial(check_hello, incoming, outgoing)
        return stream

    @override
    def wrap_socket(self, *_args: Any, **_named: Any) -> NoReturn:
        """Unsupported: always raises :class:`TypeError`."""
        raise TypeError("mesh TLS supports only asyncio streams, not blocking sockets")


def authorizing_context(
    side: int, newest: Callable[[], ssl.SSLContext], verify: Verify
) -> ssl.SSLContext:
    """A context for ``side`` (``ssl.PROTOCOL_TLS_...``) that uses ``newest`` and ``verify``."""
    context = new_context(side, check_hostname=False, kind=_AuthorizingContext)  # SPIFFE IDs
    assert isinstance(context, _AuthorizingContext)
    context.newest = newest
    context.verify = verify
    return context


def authorized(stream: object) -> AuthorizedStream:
    """The authorized stream behind ``transport.get_extra_info("ssl_object")``.

    Raises:
        Unwelcome: it is not a mesh stream.
    """
    if not isinstance(stream, AuthorizedStream):
        raise Unwelcome("the connection is not secured by the mesh")
    return stream
