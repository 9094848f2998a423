"""A gossip TCP connection, which reads one message in bounded steps."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import cast, override

from lictor.runtime.logs.path_failures import NoAnswer
from lictor.runtime.work_queue import Steps, WorkQueue

from .errors import MalformedMessage
from .streams import StreamMessage, StreamReader


class StreamConnection(asyncio.Protocol):
    """One end of a stream, waiting for the peer's single message."""

    def __init__(
        self, reader: StreamReader, work: WorkQueue, grew: Callable[[], None] = lambda: None
    ) -> None:
        """``grew`` is called when :attr:`size_bytes` has risen."""
        self.source = ""
        """The peer's IP address."""
        self.size_bytes = 0
        """Received and decompressed."""
        self._work = work
        self._grew = grew
        self._unread: deque[bytes] = deque()
        """The first is being read."""
        self._end: OSError | None = None
        """Why the stream ended after the unread data."""
        self.finished = asyncio.Event()
        self.lost = asyncio.Event()
        self.is_aborted = False
        self._is_paused = False
        self._reader = reader
        self._transport: asyncio.Transport | None = None
        self._message: StreamMessage | None = None
        self._error: Exception | None = None

    def result(self) -> StreamMessage:
        """The message; raises OSError on early EOF or timeout, MalformedMessage if invalid."""
        if self._error is not None and not isinstance(self._error, TimeoutError):
            raise self._error
        if self._message is None:  # by our deadline, or by the kernel's for unacknowledged data
            raise NoAnswer("timed out")
        return self._message

    def write(self, content: bytes) -> None:
        """Send ``content``, if still connected."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(content)

    def close(self) -> None:
        """Flush and close."""
        if self._transport is not None:
            self._transport.close()
        self._finish(ConnectionResetError("closed"))

    def abort(self) -> None:
        """Close at once, discarding unsent data."""
        self.is_aborted = True
        self._finish(ConnectionResetError("aborted"))
        if self._transport is not None:
            self._transport.abort()

    def _finish(self, error: Exception | None) -> None:
        if not self.finished.is_set():
            self._error = error
            self.finished.set()

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)  # uvloop's does not subclass it
        self._transport = transport
        self.source = (transport.get_extra_info("peername") or ("",))[0]
        if self.is_aborted:
            transport.abort()

    @override
    def data_received(self, data: bytes) -> None:
        if self.finished.is_set():
            return
        self._unread.append(data)
        is_idle = len(self._unread) == 1
        self._grow(len(data))
        if is_idle:
            self._work.submit(self.source, self._read())
        if self._unread and self._transport is not None and not self._transport.is_closing():
            self._is_paused = True
            self._transport.pause_reading()

    def _grow(self, size_bytes: int) -> None:
        if size_bytes:
            self.size_bytes += size_bytes
            self._grew()

    def _read(self) -> Steps[None]:
        try:
            while self._unread and not self.finished.is_set():
                yield from self._feed(self._unread[0])
                self._unread.popleft()
        except MalformedMessage as error:
            self._finish(error)
        self._unread.clear()
        if self._end is not None:
            self._finish(self._end)
        elif self._is_paused and self._transport is not None and not self._transport.is_closing():
            self._is_paused = False
            self._transport.resume_reading()

    def _feed(self, data: bytes) -> Steps[None]:
        steps = self._reader.feed_steps(data)
        while not self.finished.is_set():
            before = self._reader.expanded_bytes
            try:
                next(steps)
            except StopIteration as end:
                if end.value is not None:
                    self._message = end.value
                    self._finish(None)
                return
            self._grow(self._reader.expanded_bytes - before)
            yield

    def _ended(self, error: OSError) -> None:
        """Handle the end of input; the unread data may still hold a whole message."""
        self._end = self._end or error
        if not self._unread:
            self._finish(error)

    @override
    def eof_received(self) -> bool:
        self._ended(ConnectionResetError("the other member closed the connection"))
        return True  # we may still have to answer

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set()
        self._ended(
            exc
            if isinstance(exc, OSError)
            else ConnectionResetError("the other member closed the connection")
        )
