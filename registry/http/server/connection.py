"""A client connection: parses requests, has them handled one at a time, and sends the responses.

Invariants
    I1  A request is parsed only after the response to the one before it is sent, and while the
        client is reading. Until then its bytes are buffered, up to ``MAX_BUFFERED``.
    I2  A connection keeps the event loop for ``SLICE`` seconds at most, besides one request.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any, Final, cast, override

import structlog

from lictor.registry.errors import RegistryError
from lictor.registry.http.routing.interfaces import HTTPConfig
from lictor.registry.http.routing.message import Message
from lictor.registry.http.routing.response import LARGE, Dates, Wire
from lictor.runtime.logs.debug_log import DEBUG_LOG
from lictor.runtime.work_queue import Steps

from .batch import Batch
from .encode import Streamed, rejection
from .headers import BadRequest
from .limits import ConnectionLimiter
from .over_limit import is_essential
from .parser import RequestParser
from .request_log import log_request
from .work import Pending, Work, abandon, finished, through_stages

log = structlog.get_logger("http")

MAX_BUFFERED: Final = 64 * 1024
"""Bytes of unparsed input, or of an unread body, above which the socket is not read."""

SLICE: Final = 0.005
"""Seconds after which a connection with more input lets the others run."""

LINGER_TIMEOUT: Final = 0.5
"""Seconds for which a rejected client may keep sending before it is disconnected. Source: Go."""

BODY_LINGER_TIMEOUT: Final = 10.0
"""The same for the rest of a rejected body: many clients read only after they have sent it."""

PROBE: Final = b"HTTP/1.1 "
"""How every response begins. A client that has closed its connection looks like one that has only
half-closed it and still waits, until it is sent something: then it resets the connection. So while
a response is late, these bytes go ahead of it, one by one."""

PROBE_DELAY: Final = 0.02
"""Seconds before the first such byte; each further delay is twice as long."""

_BLOCKING: Final = re.compile(r"[?&](?:index|hash)=[^&]")
"""Matches the target of a blocking query."""

_dates: Final = Dates()


def _handle_if_essential(handle: Callable[[Message], Work], refusal: Wire, sent: Message) -> Work:
    return (
        handle(sent) if is_essential(sent.target) and not _BLOCKING.search(sent.target) else refusal
    )


class Connection(asyncio.Protocol):
    """One client connection. ``handle`` responds to a request, or starts to."""

    __slots__ = (
        "_address", "_batch", "_began", "_clock", "_drained", "_eof", "_full_since", "_handle",
        "_limiter", "_linger", "_parser", "_peer", "_plain_address", "_probed", "_probing",
        "_reading", "_request", "_reusable", "_streaming", "_then", "_transport", "_used_at",
        "_waiting", "head_since",
    )  # fmt: skip

    def __init__(
        self,
        handle: Callable[[Message], Work],
        limiter: ConnectionLimiter,
        batch: Batch,
        *,
        max_head: int,
        address: str = "",
    ) -> None:
        """``address`` stands for a peer that has none, as on a Unix socket."""
        self._batch = batch
        self._handle = handle
        self._limiter = limiter
        self._clock = limiter.clock
        self._parser = RequestParser(max_head)
        self._address = address
        self._peer: object = None
        self._plain_address = ""
        self._began = 0.0
        """When the head of the current request was parsed."""
        self._transport: asyncio.Transport | None = None
        """``None`` before the connection is made, and after it is lost."""
        self._request: Message | None = None
        """The current request, until it is answered and its body has arrived."""
        self._waiting: asyncio.Future[Any] | None = None
        """The future on which its response waits."""
        self._then: Callable[[Any], Work | None] | None = None
        """The continuation of that future."""
        self._drained: asyncio.Event | None = None
        """``None`` unless the write buffer is full."""
        self._full_since = 0.0
        self._linger: asyncio.TimerHandle | None = None
        """Set after the last response, while input is discarded."""
        self._reading = True
        self._reusable = True
        self._eof = False
        """Whether the client has half-closed the connection."""
        self._probing: Message | None = None
        """The last request for which the client was probed."""
        self._streaming = False
        """Whether the head of a streamed response has been sent, and not yet its end."""
        self._probed = 0
        """Bytes of the next response that have been sent as probes."""
        self._used_at = 0.0
        self.head_since: float | None = None
        """When the wait for the rest of a head began."""

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # a cast, since uvloop's transports are not instances of asyncio.Transport
        made = cast(asyncio.Transport, transport)
        self._peer = peer = transport.get_extra_info("peername")
        self._address = str(peer[0]) if isinstance(peer, tuple) else self._address
        self._transport = made
        self._used_at = self._clock.now()
        own = transport.get_extra_info("sockname")
        if isinstance(own, tuple) and transport.get_extra_info("ssl_object") is None:
            self._plain_address = str(own[0])
        if refusal := self._limiter.admit(self, self._address, str(own[0]) if own else ""):
            self._handle = partial(_handle_if_essential, self._handle, refusal)
            self._reusable, self.head_since = False, self._used_at
            if not self._limiter.admit_to_reserve(self, self._address, refusal):
                self.turn_away(refusal)

    @override
    def connection_lost(self, exc: BaseException | None) -> None:
        if self._transport is None:
            return
        self._transport = None
        self._limiter.unregister(self, self._address)
        if self._waiting is not None:
            self._log(self._request, 200 if self._streaming else 0)
        self._abandon_request()
        if self._linger is not None:
            self._linger.cancel()

    @override
    def data_received(self, data: bytes) -> None:
        if self._linger is None:
            buffer = self._parser.buffer
            buffer += data
            if len(buffer) > MAX_BUFFERED:
                self._set_reading(reading=False)
            self._batch.serve(self._serve)

    @override
    def eof_received(self) -> bool:
        """Stay open until the complete requests are answered: ``nc`` and others half-close."""
        self._eof = True
        if self._linger is not None:
            return False
        self._schedule()
        return True

    @override
    def pause_writing(self) -> None:
        self._drained, self._full_since = asyncio.Event(), self._clock.now()

    @override
    def resume_writing(self) -> None:
        drained, self._drained = self._drained, None
        if drained is not None:
            drained.set()
            self._schedule()

    # -- requests ---------------------------------------------------------------------------------

    def _serve(self) -> Steps[None]:
        """Parse and handle the buffered input, as far as I1 and I2 allow, a stage at a time."""
        transport, parser = self._transport, self._parser
        if transport is None or self._linger is not None:
            return
        buffer, now = parser.buffer, self._clock.now()
        try:
            while buffer:
                if self._request is None and (request := self._read_head(transport, now)):
                    yield
                    work = self._handle(request)
                    yield
                    while type(work) is partial:
                        work = work()
                        yield
                    self._proceed(work)
                elif not self._read_body():
                    break
                if buffer and self._clock.now() - now > SLICE:
                    self._schedule()
                    return
        except BadRequest as error:
            self._reject(transport, error.status)
        except Exception:
            log.exception("request failed")
            self.abort()
        if buffer or self._eof or not self._reading:
            self._suspend(transport)

    def _read_head(self, transport: asyncio.Transport, now: float) -> Message | None:
        """Make the next request the current one, if its head has arrived and I1 allows it."""
        parser = self._parser
        if self._drained is not None or transport.is_closing():
            return None
        request = parser.read_head(self._address)
        if request is None:
            if self.head_since is None and parser.buffer:
                self.head_since = now
            return None
        self._request, self._used_at, self.head_since = request, now, None
        self._began, request.plain_address = now, self._plain_address
        if (body := request.body) is not None:
            if parser.buffer:
                parser.read_body(body)
            if not body.complete:
                body.send, body.resume = transport.write, self._schedule
        return request

    def _read_body(self) -> bool:
        """Parse a part of the current request's body; return whether that was possible."""
        body = None if self._request is None else self._request.body
        if body is None or body.complete or body.unread_bytes > MAX_BUFFERED:
            return False
        is_complete = self._parser.read_body(body)
        if self._waiting is None:  # the request is answered already
            body.take()
            self._request = None if is_complete else self._request
        elif body.on_data is not None:
            body.on_data()
        return True

    def _suspend(self, transport: asyncio.Transport) -> None:
        """Nothing more can be parsed now: apply backpressure, or act on a half-close."""
        request, buffered = self._request, len(self._parser.buffer)
        is_busy = request is not None or self._drained is not None
        if not self._eof:
            self._set_reading(reading=not (is_busy and buffered > MAX_BUFFERED))
        elif request is None or self._waiting is None:
            if not (is_busy and buffered):
                self.close()
        elif (
            request.endless
            or _BLOCKING.search(request.target)
            or not (request.body is None or request.body.complete or buffered)
        ):
            transport.close()  # the client has gone, or the body will never end
        elif self._probing is not request and (request.body is None or request.body.complete):
            self._probing = request
            asyncio.get_running_loop().call_later(PROBE_DELAY, self._probe, request)

    def _probe(self, request: Message) -> None:
        """Find out whether the client still waits for ``request``; see :data:`PROBE`."""
        transport, sent = self._transport, self._probed
        if transport is None or transport.is_closing() or self._request is not request:
            return
        if self._waiting is not None and not self._streaming and sent < len(PROBE):
            self._probed += 1
            transport.write(PROBE[sent : sent + 1])
            asyncio.get_running_loop().call_later(PROBE_DELAY * 2**sent, self._probe, request)

    def _unsent(self, head: bytes) -> bytes:
        """The ``head`` of a response, without what was sent as probes."""
        sent, self._probed = self._probed, 0
        return head[sent:]

    def _schedule(self) -> None:
        """Continue to parse soon."""
        self._batch.serve(self._serve)

    def _set_reading(self, *, reading: bool) -> None:
        transport = self._transport
        if reading != self._reading and transport and not (self._eof or transport.is_closing()):
            self._reading = reading
            if reading:
                transport.resume_reading()
            else:
                transport.pause_reading()

    def _abandon_request(self) -> None:
        waiting, self._waiting, self._then, self._request = self._waiting, None, None, None
        if waiting is not None:
            abandon(waiting)

    # -- responses --------------------------------------------------------------------------------

    def _proceed(self, work: Work) -> None:
        """Send the response now, or when it is ready."""
        if type(work) is Wire:
            transport, request = self._transport, self._request
            if transport is not None and request is not None and not transport.is_closing():
                self._respond(transport, request, work)
            else:
                self._log(request, 0)
            return
        if not isinstance(work, Pending):
            work = self._as_task(work)
        self._waiting, self._then = work.future, work.finish
        work.future.add_done_callback(self._resume)

    def _as_task(self, work: Work) -> Pending:
        if isinstance(work, Streamed):
            return Pending(asyncio.ensure_future(self._stream(work)), self._streamed)
        return Pending(asyncio.ensure_future(finished(work)), asyncio.Future.result)

    def _resume(self, future: asyncio.Future[Any]) -> None:
        then = self._then
        if future is not self._waiting or then is None:
            return
        self._waiting = self._then = None
        self._used_at = self._clock.now()
        try:
            if future.cancelled():
                self._log(self._request, 0)
                self.abort()
            elif (work := then(future)) is not None:  # a stream has sent itself
                self._proceed(through_stages(work))
        except Exception:
            log.exception("request failed")
            self.abort()
        if self._parser.buffer or self._eof or not self._reading:
            self._schedule()

    def _respond(self, transport: asyncio.Transport, request: Message, wire: Wire) -> None:
        head, body = request.head, request.body
        stays, is_read = head.keep_alive and self._reusable, body is None or body.complete
        if not is_read and (wire.status == 413 or "Expect" in head.headers):
            stays = False  # the rest may never come, and the next request would be taken for it
        end = b"Connection: close\r\n\r\n"
        if stays:
            end = b"Connection: keep-alive\r\n\r\n" if head.is_http_1_0 else b"\r\n"
        date = _dates.line(self._clock.wall())
        content = b"" if request.method == "HEAD" else wire.body
        start = self._unsent(wire.head) if self._probed else wire.head
        if len(content) >= LARGE:
            transport.writelines((b"".join((start, date, wire.tail, end)), content))
        elif stays and is_read and not self._parser.buffer:
            self._batch.write(transport, b"".join((start, date, wire.tail, end, content)))
        else:
            transport.write(b"".join((start, date, wire.tail, end, content)))
        if DEBUG_LOG.is_read:
            self._log(request, wire.status)
        self._request = None
        if not (stays and is_read):
            self._answered(transport, request, stays=stays)

    async def _stream(self, streamed: Streamed) -> bool:
        """Send a response as fast as the client reads it; return whether the connection stays."""
        transport, request = self._transport, self._request
        try:
            if transport is None or request is None:
                return False
            chunked = not request.head.is_http_1_0
            stays = chunked and request.head.keep_alive and self._reusable
            end = b"Transfer-Encoding: chunked\r\n" if chunked else b""
            end += b"\r\n" if stays else b"Connection: close\r\n\r\n"
            self._streaming = True
            transport.write(self._unsent(streamed.head) + _dates.line(self._clock.wall()) + end)
            while (chunk := await streamed.chunks.next()) and not transport.is_closing():
                transport.write(b"%x\r\n%b\r\n" % (len(chunk), chunk) if chunked else chunk)
                if self._drained is not None:
                    await self._await_reader(self._drained, streamed.write_timeout)
            if chunked and not transport.is_closing():
                transport.write(b"0\r\n\r\n")
        except RegistryError, OSError:
            self.abort()  # so that the client cannot mistake a truncated body for a whole one
            return False
        finally:
            await streamed.chunks.close()
        return stays

    async def _await_reader(self, drained: asyncio.Event, timeout: float) -> None:
        """Wait until the buffer has drained; disconnect a client that reads none of it in time."""
        while (transport := self._transport) is not None and timeout < inf:
            waiting = transport.get_write_buffer_size()
            if await self._clock.wait(drained, until=self._clock.now() + timeout):
                return
            if transport.get_write_buffer_size() >= waiting:
                raise TimeoutError
        await drained.wait()

    def _streamed(self, done: asyncio.Future[bool]) -> None:
        stays, transport, request = done.result(), self._transport, self._request
        self._streaming = False
        self._log(request, 200)
        if transport is not None and request is not None and not transport.is_closing():
            self._answered(transport, request, stays=stays)

    def _answered(self, transport: asyncio.Transport, request: Message, *, stays: bool) -> None:
        """Close the connection, or skip the rest of the body, if that is needed."""
        self._request, body = None, request.body
        if body is None or body.complete:
            if not stays:
                self._end(transport, LINGER_TIMEOUT if self._parser.buffer else 0.0)
        elif stays:
            self._request, body.since = request, self._clock.now()
            body.take()
        else:
            self._end(transport, BODY_LINGER_TIMEOUT)

    def _reject(self, transport: asyncio.Transport, status: int) -> None:
        """Refuse malformed input. A request that is answered already gets no second response."""
        if self._waiting is not None or self.body_since is None:
            transport.write(self._unsent(rejection(status, _dates.line(self._clock.wall()))))
            self._log(self._request, status)
        self._abandon_request()
        self._end(transport, LINGER_TIMEOUT)

    def _log(self, request: Message | None, status: int) -> None:
        """Log the end of ``request`` or, without one, of a head that could not be parsed."""
        if not DEBUG_LOG.is_read:
            return
        now = self._clock.now()
        if request is None:
            (method, target), began = self._parser.refused_line(), self.head_since or now
        else:
            method, target, began = request.method, request.target, self._began
        log_request(method, target, status=status, peer=self._peer, seconds=now - began)

    def _end(self, transport: asyncio.Transport, linger: float) -> None:
        """Close. With unread input that would reset the connection, so discard it for a while."""
        self._parser.buffer.clear()
        if not linger or self._eof:
            transport.close()
            return
        self._linger = asyncio.get_running_loop().call_later(linger, self.close)
        self._set_reading(reading=True)
        if transport.can_write_eof():
            transport.write_eof()

    # -- for the limiter --------------------------------------------------------------------------

    @property
    def waiting(self) -> asyncio.Future[Any] | None:
        """The future on which an outstanding response waits."""
        return self._waiting

    @property
    def body_since(self) -> float | None:
        """When the wait for a body began."""
        request = self._request
        return None if request is None or request.body is None else request.body.since

    def stalled(self, now: float, config: HTTPConfig) -> bool:
        """Whether the write, header, body or idle timeout has expired."""
        if self._drained is not None and now - self._full_since > config.write_timeout:
            return True
        if self.head_since is not None:
            return now - self.head_since > config.head_timeout
        if self.body_since is not None:
            return now - self.body_since > config.body_timeout
        return self._waiting is None and now - self._used_at > config.idle_timeout

    def turn_away(self, refusal: Wire) -> bool:
        """Close with ``refusal`` unless a request is being served; return whether it closed."""
        if (transport := self._transport) is None:
            return True
        is_busy = self._waiting is not None or self._serve in self._batch
        if is_busy or transport.get_write_buffer_size():
            return False
        if self._linger is None and not transport.is_closing():  # it has had no response
            date, end = _dates.line(self._clock.wall()), b"Connection: close\r\n\r\n"
            transport.write(b"".join((refusal.head, date, refusal.tail, end, refusal.body)))
        transport.close()
        return True

    def retire(self) -> None:
        """Make the next response the last, and tell the client so."""
        self._reusable = False

    def abort(self) -> None:
        """Close the connection at once, discarding buffered output."""
        if self._transport is not None:
            self._transport.abort()

    def close(self) -> None:
        """Close the connection after flushing buffered output."""
        if self._transport is not None:
            self._batch.flush()
            self._transport.close()
