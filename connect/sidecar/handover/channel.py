"""A connection that carries handover messages, on the parent's event loop."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, TypeAlias

from lictor.connect.proxy.handover import Borrow, Hello, Message, TakeOver
from lictor.connect.proxy.io import packets
from lictor.runtime.tasks import TaskSet

from .rendezvous import trusted_pid

REPLY_TIMEOUT: Final = 20.0
"""Seconds that a predecessor has for a reply."""

Request: TypeAlias = Hello | Borrow | TakeOver
Reply: TypeAlias = tuple[Message, list[socket.socket]]
"""Whoever gets one closes its sockets."""


class Channel:
    """Owns ``connected``. Each side has at most one request outstanding."""

    def __init__(
        self, connected: socket.socket, answer: Callable[[Request], Awaitable[Reply]] | None = None
    ) -> None:
        self._socket = connected
        self._answer = answer
        self._loop = asyncio.get_running_loop()
        self._turn = asyncio.Lock()
        """Held from a request until its reply, even if nobody waits for that any more."""
        self._reply: asyncio.Future[Reply] | None = None
        self._answering = TaskSet()
        self.closed = asyncio.Event()
        connected.settimeout(0.0)
        self._loop.add_reader(connected, self._receive)

    @property
    def peer(self) -> int | None:
        """The process ID at the other end."""
        return None if self.closed.is_set() else trusted_pid(self._socket)

    async def ask(self, request: Request, seconds: float = REPLY_TIMEOUT) -> Reply:
        """The reply to ``request``. Raises OSError, also after ``seconds``."""
        async with asyncio.timeout(seconds):
            await self._turn.acquire()
            reply: asyncio.Future[Reply] = self._loop.create_future()
            self._reply = reply
            self._send(request)
            return await reply

    def close(self) -> None:
        """Close the connection, and fail the outstanding request."""
        if not self.closed.is_set():
            self.closed.set()
            self._loop.remove_reader(self._socket)
            self._socket.close()
        if reply := self._awaited_reply():
            reply.set_exception(ConnectionResetError("the connection was closed"))

    def _awaited_reply(self) -> asyncio.Future[Reply] | None:
        """End the outstanding request; return its future unless that was cancelled."""
        reply, self._reply = self._reply, None
        if reply is None:
            return None
        self._turn.release()
        return None if reply.done() else reply

    def _send(self, message: Message, sockets: Iterable[socket.socket] = ()) -> None:
        try:
            packets.send(self._socket, message, sockets)
        except OSError:
            self.close()

    def _receive(self) -> None:
        try:
            message, sockets = packets.receive(self._socket)
        except BlockingIOError:
            return
        except OSError:
            self.close()
            return
        if isinstance(message, Request):
            self._answering.start(self._respond(message))
        elif reply := self._awaited_reply():
            reply.set_result((message, sockets))
            return
        packets.close_all(sockets)

    async def _respond(self, request: Request) -> None:
        if self._answer is None:
            self.close()
            return
        message, sockets = await self._answer(request)
        self._send(message, sockets)
        packets.close_all(sockets)
