"""A stream with read callbacks, buffered non-blocking writes and flow control, for HTTP.

Invariants
    C1  The handler gets no callback while paused, nor after :meth:`close` or :meth:`reset`.
    C2  A write never calls back: its errors are reported from the event loop.
    C3  Small writes are corked until the end of the loop iteration, and leave before anything
        else: headers and body share a segment, and no peer is woken while requests are read.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from lictor.connect.proxy.io.interfaces import BROKEN, HUNG_UP, READ, WRITE, Timer, WorkerIO
from lictor.connect.proxy.tcp.streams import BUFFER_BYTES, RECORD_BYTES, Stream, make_buffer
from lictor.connect.proxy.tls.contexts import error_text

LINGER_TIMEOUT: Final = 2.0
"""Seconds for the peer to read the final bytes before the connection is closed."""

WRITE_TIMEOUT: Final = 300.0
"""Seconds for the peer to read bytes that were written earlier."""

_PLAIN: Final = make_buffer(BUFFER_BYTES)
"""The read buffer; shared, since its contents never outlive a call."""


class Handler(Protocol):
    """The callbacks of a channel."""

    def received(self, content: bytes) -> None:
        """Bytes arrived."""

    def ended(self) -> None:
        """The peer closed its sending side."""

    def drained(self) -> None:
        """The write buffer is empty."""

    def broken(self, why: str) -> None:
        """The connection failed."""


class Channel:
    """One connection. Owns its stream, and closes it."""

    def __init__(self, io: WorkerIO, stream: Stream, handler: Handler) -> None:
        self.handler = handler
        self.stream = stream
        self.closed = False
        self.received_bytes = 0
        self.sent_bytes = 0
        self._io = io
        self._queue: list[bytes] = []
        """Writes queued behind a pending one."""
        self._held = b""
        """Corked in this loop iteration: C3."""
        self._reading = True
        self._pulling = False
        self._end_reported = False
        self._failed = False
        self._ending = False
        self._sent_eof = False
        self._mask = -1
        self._left: Callable[[], None] = _nothing
        self._timer: Timer | None = None

    @property
    def owner(self) -> object:
        """The channel's handler, or the object that waits for it to close."""
        return self._left if self._ending else self.handler

    @property
    def congested(self) -> bool:
        """Whether writes are still buffered, so that the writer should pause."""
        return self.stream.pending or bool(self._queue)

    @property
    def ending(self) -> bool:
        """Whether it will close itself once its writes are flushed."""
        return self._ending

    def start(self) -> None:
        """Start reading. The stream must not be watched elsewhere."""
        self._pull()

    def write(self, content: bytes) -> None:
        """Send or buffer ``content``."""
        if self.closed or self._failed or self._ending:
            return
        self.sent_bytes += len(content)
        held = self._held
        self._held = held + content
        if len(self._held) >= RECORD_BYTES:
            self._release()
        elif not held:
            self._io.last(self._release)

    def pause(self) -> None:
        """Pause reading."""
        self._reading = False
        self._settle()

    def resume(self) -> None:
        """Resume reading."""
        if not self._reading:
            self._reading = True
            self._pull()

    def finish(self, left: Callable[[], None] | None = None) -> None:
        """Shut down after the buffered writes, linger, then close; call ``left`` on any close."""
        if left is not None:
            self._left = left
        if self.closed:
            self._left()
        if self.closed or self._ending:
            return
        self._release()
        self._ending = True
        self._reading = True
        self.handler = _DISCARD
        self._timer = self._io.at(self._io.now + WRITE_TIMEOUT, self.close)
        if self.stream.more:
            self._pull()
        self._send_eof()
        self._pull()

    def close(self) -> None:
        """Close now, with close_notify if nothing is outstanding, or the peer sees a fault."""
        self._release()
        if not (self.closed or self._ending or self.congested or self.stream.more):
            with suppress(OSError):  # the peer closed first
                self.stream.end()
        self._leave(cut_off=False)

    def reset(self) -> None:
        """Close with a reset, so that the peer sees the stream as incomplete."""
        self._leave(cut_off=True)

    def abort(self, why: str, _: str) -> None:
        """Reset the connection and notify the handler."""
        self._break(why)

    # -- events ------------------------------------------------------------------------------------

    def _ready(self, events: int) -> None:
        if events & BROKEN:
            error = self._io.failure(self.stream.socket)
            # EPIPE is a reset after EOF: what waits for a slow reader is complete
            if self._reading or not isinstance(error, BrokenPipeError):
                self._lost(f"the connection was reset: {error}")
                return
        if events & WRITE:
            self._push()
        if events & (READ | HUNG_UP) and not self.closed:
            if self._reading:
                self._pull()
            elif events & HUNG_UP:
                self._unwatch()  # epoll would keep reporting it
        self._settle()

    def _pull(self) -> None:
        """Deliver received bytes until there are no more or reading is paused."""
        if self._pulling:
            return
        self._pulling = True
        stream = self.stream
        try:
            while self._reading and not self.closed and not stream.ended:
                count = stream.read(_PLAIN)
                if count:
                    self.received_bytes += count
                    self.handler.received(bytes(_PLAIN[:count]))
                if not stream.more:
                    break
        except OSError as error:
            self._pulling = False
            self._break(error_text(error))
            return
        self._pulling = False
        if self._ending:
            self._send_eof()
        if stream.ended and self._reading and not self._end_reported and not self.closed:
            self._end_reported = True
            if self._ending:
                self._close_when_flushed()
            else:
                self.handler.ended()
        self._settle()

    def _release(self) -> None:
        """Send the corked bytes, or queue them behind a pending write."""
        content, self._held = self._held, b""
        if not content:
            return
        if self.congested:
            self._queue.append(content)
            return
        try:
            if not self.stream.write(memoryview(content)):
                self._settle()
        except OSError as error:
            self._fail(error)

    def _push(self) -> None:
        """Flush pending writes."""
        try:
            while self.stream.flush():
                if not self._queue:
                    break
                waiting, self._queue = b"".join(self._queue), []
                self.stream.write(memoryview(waiting))
        except OSError as error:
            self._lost(error_text(error))
            return
        if not self.congested:
            if self._ending:
                self._send_eof()
            else:
                self.handler.drained()

    def _send_eof(self) -> None:
        # received data must be read before TLS can send close_notify; a read may be under way
        if self.congested or self._sent_eof or self.closed or self.stream.more:
            return
        self._sent_eof = True
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._io.at(self._io.now + LINGER_TIMEOUT, self.close)
        try:
            self.stream.end()
        except OSError:
            self.close()  # the peer closed first
            return
        if self._end_reported:
            self._close_when_flushed()

    def _close_when_flushed(self) -> None:
        if self._sent_eof and not self.stream.pending:
            self.close()

    def _fail(self, error: OSError) -> None:
        self._failed = True
        why = error_text(error)
        self._io.at(self._io.now, partial(self._lost, why))  # C2

    def _lost(self, why: str) -> None:
        """Break, after delivering what came first: a server may refuse an upload and then reset."""
        self._failed = self._pulling = True
        while self._reading and not self.closed:
            try:
                count = self.stream.read(_PLAIN)
            except OSError:  # ``why`` has the first error
                break
            if not count:
                break
            self.received_bytes += count
            self.handler.received(bytes(_PLAIN[:count]))
        self._break(why)

    def _break(self, why: str) -> None:
        if self.closed:
            return
        self._leave(cut_off=True)
        self.handler.broken(why)

    # -- event masks -------------------------------------------------------------------------------

    def _settle(self) -> None:
        if self.closed:
            return
        mask = WRITE if self.stream.pending else 0
        if self._reading and not self.stream.ended:
            mask |= READ
        if mask == self._mask:
            return
        if self._mask < 0:
            if not mask:
                return  # epoll would keep reporting a hung-up socket
            self._io.watch(self.stream.socket, self._ready, mask)
        else:
            self._io.change(self.stream.socket, mask)
        self._mask = mask

    def _unwatch(self) -> None:
        if self._mask >= 0:
            self._io.forget(self.stream.socket)
            self._mask = -1

    def _leave(self, *, cut_off: bool) -> None:
        if self.closed:
            return
        self._release()
        self._unwatch()
        self.closed = True
        self._queue.clear()
        if self._timer is not None:
            self._timer.cancel()
        if cut_off:
            self._io.reset(self.stream.socket)
        else:
            self.stream.socket.close()
        self._io.last(self._disown)  # until then, a fault must still lead to the owner
        self._left()

    def _disown(self) -> None:
        """Break the reference cycles, which would hold OpenSSL's memory until a collection."""
        self.handler, self._left, self._timer = _DISCARD, _nothing, None


class _Discard:
    """Discards the events of a connection that is closing."""

    def received(self, content: bytes) -> None:
        """Discard the bytes."""

    def ended(self) -> None:
        """The channel closes itself."""

    def drained(self) -> None:
        """Nothing more is written."""

    def broken(self, why: str) -> None:
        """The connection was closing anyway."""


def _nothing() -> None:
    """The default close callback."""


_DISCARD: Final = _Discard()
