"""Inbound and outbound mutual TLS streams."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import cast, override

from lictor.connect import keepalive
from lictor.runtime.admission import AdmissionControl, AdmittedConnection
from lictor.runtime.rejections import Reason
from lictor.runtime.tls import Failed, SecureStream, describe_tls_error

from .tls import Unwelcome, Verify, authorized


class _RevocableStream(SecureStream):
    _check_timer: asyncio.TimerHandle | None = None

    def watch_peer(self) -> None:
        """Replace the runtime's TCP timeouts, which are an agent's, with those of the mesh."""
        if not self.is_closing() and (one := self.get_extra_info("socket")) is not None:
            with suppress(OSError):  # a Unix socket, or closed
                keepalive.enable(one)
                self._check_peer(one)

    def _check_peer(self, one: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        self._check_timer = loop.call_later(keepalive.INTERVAL, self._check_peer, one)
        with suppress(OSError):  # closed in this loop iteration
            keepalive.check(one)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self._check_timer is not None:
            self._check_timer.cancel()
        super().connection_lost(exc)

    def _cut(self) -> None:
        stream = authorized(self.get_extra_info("ssl_object"))
        self._error = Unwelcome(stream.revoked)
        self.abort()


class Incoming(_RevocableStream):
    """An inbound stream; ``inner`` is connected once the peer is authorized."""

    def __init__(
        self,
        context: ssl.SSLContext,
        inner: asyncio.BaseProtocol,
        arrivals: AdmissionControl,
        *,
        limit: int,
    ) -> None:
        """``arrivals`` holds all inbound streams, at most ``limit``."""
        super().__init__(
            context, inner, server_side=True, failed=self._refused, ready=self._authorized
        )
        self._arrivals = arrivals
        self._limit = limit
        self._arrival: AdmittedConnection | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        accepted = cast("asyncio.Transport", transport)  # as in src/lictor/runtime/tls.py
        if len(self._arrivals) >= self._limit:
            accepted.abort()
            return
        self._arrival = self._arrivals.admit(accepted)
        if self._arrival is not None:
            super().connection_made(transport)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self._arrival is not None:
            super().connection_lost(exc)
            self._arrival.leave()

    def _authorized(self) -> None:
        assert self._arrival is not None
        self._arrival.settle()
        self.watch_peer()
        authorized(self.get_extra_info("ssl_object")).cut = self._cut

    def _refused(self, error: Exception | None) -> None:
        denied = isinstance(error, Unwelcome)  # already logged by the check
        if error is not None and not denied and self._arrival is not None:
            self._arrival.refuse(Reason.TLS, describe_tls_error(error))


class Outgoing(_RevocableStream):
    """An outbound stream; ``verify`` checks the peer's identity."""

    def __init__(
        self,
        context: ssl.SSLContext,
        inner: asyncio.BaseProtocol,
        verify: Verify,
        *,
        failed: Failed,
        ready: Callable[[], None],
        sni: str = "",
    ) -> None:
        super().__init__(
            context, inner, server_side=False, server_name=sni or None, failed=failed, ready=ready
        )
        stream = authorized(self.get_extra_info("ssl_object"))
        stream.verify, stream.cut = verify, self._cut
        self._over = False
        self._ended: Callable[[], None] = lambda: None

    def on_end(self, ended: Callable[[], None]) -> None:
        """Call ``ended`` when the stream closes, or now if it already has."""
        if self._over:
            ended()
        self._ended = ended

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        authorized(self.get_extra_info("ssl_object")).cut = lambda: None  # ends a reference cycle
        self._over = True
        self._ended()
