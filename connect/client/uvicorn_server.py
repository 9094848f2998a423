"""uvicorn as a part of a program: it has no socket, no signal handlers and no logging set-up."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Generator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final, cast, override

import uvicorn

from lictor.runtime.tasks import cancel_and_wait

IDLE_TIMEOUT: Final = 3630
"""Longer than callers keep a connection, so that none sends on one that is closing. As aiohttp."""


class EmbeddedServer(uvicorn.Server):
    """Runs ``app`` and its lifespan, for connections that someone else accepts.

    The ``state`` of each scope has the connection's ``ssl_object`` under ``stream_key``.
    """

    def __init__(
        self,
        app: Callable[..., Awaitable[None]],
        stream_key: str,
        *,
        drain_timeout: float,
        options: Mapping[str, Any],
    ) -> None:
        defaults = {"log_config": None, "server_header": False, "timeout_keep_alive": IDLE_TIMEOUT}
        chosen: dict[str, Any] = {**defaults, **options, "timeout_graceful_shutdown": drain_timeout}
        config = uvicorn.Config(
            app,
            interface="asgi3",
            http="h11",  # with httptools, trailers become headers and the target is not as sent
            proxy_headers=False,  # the peer is the caller, which must not choose its address
            **chosen,
        )
        super().__init__(config)
        self._stream_key = stream_key
        self._startup_ended = asyncio.Event()
        self._serving: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start the application.

        Raises:
            RuntimeError: its startup failed.
        """
        self._serving = asyncio.get_running_loop().create_task(self._run())
        try:
            await self._startup_ended.wait()
        except asyncio.CancelledError:
            await cancel_and_wait(self._serving)
            raise
        if not self.started:
            await self._serving
            raise RuntimeError("the application's startup failed; uvicorn has logged why")

    async def stop(self) -> None:
        """Let open requests finish, and end the application's lifespan."""
        assert self._serving is not None
        self.should_exit = True
        await self._serving

    def protocol(self) -> asyncio.Protocol:
        """The protocol for one connection."""
        return _Handover(self._http_protocol)

    @override
    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        await super().startup(sockets)
        self._startup_ended.set()

    @override
    @contextmanager
    def capture_signals(self) -> Generator[None]:
        yield

    async def _run(self) -> None:
        try:
            with suppress(SystemExit):  # how some versions report a failed startup
                await self.serve(sockets=[])
        finally:
            self._startup_ended.set()

    def _http_protocol(self, stream: object) -> asyncio.Protocol:
        make = cast("Callable[..., asyncio.Protocol]", self.config.http_protocol_class)
        state: dict[str, Any] = {**self.lifespan.state, self._stream_key: stream}
        return make(config=self.config, server_state=self.server_state, app_state=state)


class _Handover(asyncio.Protocol):
    """Replaces itself with the protocol that ``make`` returns for the connection's TLS stream."""

    def __init__(self, make: Callable[[object], asyncio.Protocol]) -> None:
        self._make = make

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        protocol = self._make(transport.get_extra_info("ssl_object"))
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
