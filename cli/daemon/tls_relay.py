"""Terminates TLS for the gRPC server, and relays the plaintext to its Unix socket."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from ssl import SSLContext
from typing import Final, cast

import structlog
from typing_extensions import override

from lictor.runtime.interfaces import Runtime
from lictor.runtime.tls import SecureStream

log = structlog.get_logger("xds")

MAX_HANDSHAKES: Final = 1024


class _End(asyncio.Protocol):
    """One side of a relay. It reads only while the other side can be written to."""

    def __init__(self, other: _End | None = None) -> None:
        self.other = other
        self.transport: asyncio.Transport | None = None
        self._early: list[bytes] = []
        self.lost = False

    def attach(self, other: _End) -> None:
        self.other = other
        assert self.transport is not None
        assert other.transport is not None
        other.transport.write(b"".join(self._early))
        self._early.clear()
        if self.lost:
            other.transport.close()
        else:
            self.transport.resume_reading()

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    @override
    def data_received(self, data: bytes) -> None:
        if self.other is not None and self.other.transport is not None:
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
        if self.other is not None and self.other.transport is not None:
            self.other.transport.close()


class TLSRelay:
    """The protocol factory of the ``grpc_tls`` port."""

    def __init__(
        self, runtime: Runtime, context: Callable[[], SSLContext | None], path: str, timeout: float
    ) -> None:
        """``context`` gives the current certificates; ``timeout`` limits the handshake."""
        self._runtime = runtime
        self._context = context
        self._path = path
        self._timeout = timeout
        self._opening: set[asyncio.Task[None]] = set()

    def __call__(self) -> asyncio.Protocol:
        """The protocol of a new connection."""
        context = self._context()
        if context is None or len(self._opening) >= MAX_HANDSHAKES:
            return _Refused()
        client, finished = _End(), asyncio.Event()

        def failed(error: Exception | None) -> None:
            log.debug("grpc tls handshake failed", error=str(error))
            finished.set()

        stream = SecureStream(context, client, server_side=True, failed=failed, ready=finished.set)
        task = asyncio.get_running_loop().create_task(self._open(stream, client, finished))
        self._opening.add(task)
        task.add_done_callback(self._opening.discard)
        return stream

    async def _open(self, stream: SecureStream, client: _End, finished: asyncio.Event) -> None:
        clock, loop = self._runtime.clock, asyncio.get_running_loop()
        await clock.wait(finished, until=clock.now() + self._timeout)
        if client.transport is None:
            stream.abort()
            return
        try:
            _, server = await loop.create_unix_connection(lambda: _End(client), self._path)
        except OSError as error:
            log.warning("grpc tls connection dropped", error=str(error))
            stream.abort()
        else:
            client.attach(server)


class _Refused(asyncio.Protocol):
    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()
