"""Accepts the connections of the gRPC ports, and relays them to the gRPC server's Unix socket.

gRPC's own listener can neither count connections by address nor follow ``tls.grpc`` (versions,
cipher suites, reloads), and it would take every file descriptor.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import os
import socket
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from ssl import SSLContext, SSLError
from typing import Final, cast, override

import structlog

from lictor.runtime.admission import AdmissionControl, AdmittedConnection, close_gracefully
from lictor.runtime.descriptors import DescriptorBudget, Priority, ceiling, open_file_limit
from lictor.runtime.interfaces import Clock
from lictor.runtime.rejections import Reason, Rejections
from lictor.runtime.tasks import TaskSet, cancel_and_wait
from lictor.runtime.tls import SecureStream, describe_tls_error

log = structlog.get_logger("xds")

HANDSHAKE_STEP: Final = 10.0
"""Seconds for a client's first byte, and again for the rest of its HTTP/2 preface."""

MAX_HANDSHAKES: Final = 1024
MAX_CONNECTING: Final = 4
"""Connections that the server has yet to accept; each may take a reserved descriptor briefly."""
HEADROOM: Final = 2 * MAX_CONNECTING

NOT_TLS: Final = frozenset({"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE"})
"""OpenSSL's reasons for first bytes that are no TLS record."""
TLS_RECORD: Final = b"\x16\x03"
PLAINTEXT_ON_TLS: Final = (
    "plaintext arrived on ports.grpc_tls; set -grpc-ca-file, or in Nomad grpc_ca_file"
)
TLS_ON_PLAINTEXT: Final = "TLS arrived on ports.grpc; connect to ports.grpc_tls"


class _End(asyncio.Protocol):
    """One side of a relay. It reads only while the other side can be written to."""

    def __init__(self, other: _End | None = None) -> None:
        self.other = other
        self.transport: asyncio.Transport | None = None
        self._early: list[bytes] = []
        self.lost = False
        self.on_lost: Callable[[], object] = lambda: None
        self.responded = asyncio.Event()
        """Set once the peer has sent something, or has gone."""

    @property
    def began_tls(self) -> bool:
        return bool(self._early) and self._early[0].startswith(TLS_RECORD)

    def attach(self, other: _End) -> None:
        self.other = other
        assert self.transport is not None
        assert other.transport is not None
        if other.transport.is_closing():
            return
        other.transport.write(b"".join(self._early))
        self._early.clear()
        if self.transport.is_closing():
            other.transport.close()
        else:
            self.transport.resume_reading()

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    @override
    def data_received(self, data: bytes) -> None:
        self.responded.set()
        if self.other is not None and self.other.transport is not None:
            if not self.other.transport.is_closing():
                self.other.transport.write(data)
        elif self.transport is not None:
            self._early.append(data)
            self.transport.pause_reading()

    @override
    def pause_writing(self) -> None:
        if self.other is not None and self.other.transport is not None and not self.other.lost:
            self.other.transport.pause_reading()

    @override
    def resume_writing(self) -> None:
        if self.other is not None and self.other.transport is not None and not self.other.lost:
            self.other.transport.resume_reading()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        self.responded.set()
        self.on_lost()
        if self.other is not None and self.other.transport is not None and not self.other.lost:
            close_gracefully(self.other.transport)


class _Accepted(asyncio.Protocol):
    """Passes a new connection to ``accept``, which gives it its protocol."""

    def __init__(self, accept: Callable[[asyncio.Transport], None]) -> None:
        self._accept = accept

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._accept(cast("asyncio.Transport", transport))


class GRPCRelay:
    """The protocol factories of the gRPC ports. The server listens at ``path``."""

    def __init__(
        self, clock: Clock, path: Path, rejections: Rejections, descriptors: DescriptorBudget
    ) -> None:
        self._clock = clock
        self._path = path
        self._descriptors = descriptors
        admission = partial(
            AdmissionControl,
            rejections,
            handshake_timeout=HANDSHAKE_STEP,
            ungreeted_limit=MAX_HANDSHAKES,
        )
        self.tcp = admission()
        self._unix = admission(per_source=0)
        self._connecting = asyncio.Semaphore(MAX_CONNECTING)
        self._numbers = itertools.count()
        self._by_peer: dict[str, AdmittedConnection] = {}
        self._opening = TaskSet()
        self.on_refused: Callable[[], None] = lambda: None
        """Called for each connection for which there is no room."""

    def plain(self, *, is_unix: bool) -> asyncio.Protocol:
        """The protocol of a new plaintext connection."""
        return _Accepted(partial(self._accept, is_unix=is_unix))

    def secure(
        self, context: Callable[[], SSLContext | None], timeout: float, *, is_unix: bool
    ) -> asyncio.Protocol:
        """The protocol of a new TLS connection, whose TLS handshake may take ``timeout``."""
        if (tls := context()) is None:
            return _Accepted(lambda transport: transport.close())
        return _Accepted(partial(self._accept, is_unix=is_unix, tls=tls, timeout=timeout))

    def exempt(self, peer: str) -> None:
        """Stop counting the connection that the gRPC server calls ``peer`` against its address."""
        if (admitted := self._by_peer.pop(peer.rpartition("/")[2], None)) is not None:
            admitted.leave()

    async def close(self) -> None:
        """Drop the connections that have not reached the server."""
        await cancel_and_wait(*self._opening)

    def _accept(
        self,
        transport: asyncio.Transport,
        *,
        is_unix: bool,
        tls: SSLContext | None = None,
        timeout: float = 0.0,
    ) -> None:
        admitted = (self._unix if is_unix else self.tcp).admit(transport)
        if admitted is None:
            self.on_refused()
            return
        client, name = _End(), str(next(self._numbers))
        self._by_peer[name] = admitted
        client.on_lost = partial(self.exempt, name)

        def failed(error: Exception | None) -> None:
            if isinstance(error, SSLError) and error.reason in NOT_TLS:
                admitted.refuse(Reason.PLAIN, PLAINTEXT_ON_TLS)
            elif isinstance(error, SSLError):
                admitted.refuse(Reason.TLS, describe_tls_error(error))
            else:
                log.debug("grpc tls handshake failed", error=str(error))
            client.connection_lost(error)

        def expect(seconds: float) -> None:
            admitted.cancel_timer()
            admitted.expect_handshake(seconds)

        protocol: asyncio.Protocol = client
        if tls is not None:
            expect(timeout)
            ready = partial(expect, HANDSHAKE_STEP)
            protocol = SecureStream(tls, client, server_side=True, failed=failed, ready=ready)
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        self._opening.start(self._open(transport, client, admitted, name))

    async def _open(
        self, transport: asyncio.Transport, client: _End, admitted: AdmittedConnection, name: str
    ) -> None:
        """Connect ``client`` to the server once it has sent something: silence costs little."""
        try:
            await client.responded.wait()
            if client.began_tls:
                admitted.reject(Reason.TLS, TLS_ON_PLAINTEXT)
                return
            admitted.settle()
            async with self._connecting:
                if not client.lost:
                    server = await self._connect(client, name)
                    client.attach(server)
                    until = self._clock.now() + HANDSHAKE_STEP
                    await self._clock.wait(server.responded, until=until)
                    _require_free_descriptors()
        except OSError as error:
            admitted.reject(Reason.CROWDED, str(error))
            self.on_refused()
        except asyncio.CancelledError:
            transport.abort()
            raise

    async def _connect(self, client: _End, name: str) -> _End:
        """A connection to the server, which sees ``name`` at the end of the peer's address."""
        own, stream = self._path.with_name(name), socket.socket(socket.AF_UNIX)
        try:
            stream.setblocking(False)  # noqa: FBT003
            stream.bind(str(own))
            own.unlink()
            _require_free_descriptors()
            stream.connect(str(self._path))
        except OSError:
            stream.close()
            raise
        loop = asyncio.get_running_loop()
        transport, server = await loop.create_unix_connection(lambda: _End(client), sock=stream)
        if not self._descriptors.admit(transport, Priority.CLIENT):
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return server


def _require_free_descriptors() -> None:
    """Raise OSError unless a client may hold each of the next :data:`HEADROOM` descriptors.

    The budget cannot see the one that gRPC accepts in its own thread, so this is checked before
    and after, with a margin for the connections that arrive in between.
    """
    with ExitStack() as stack:
        probes = [stack.enter_context(socket.socket(socket.AF_UNIX)) for _ in range(HEADROOM)]
        if probes[-1].fileno() >= ceiling(open_file_limit(), Priority.CLIENT):
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
