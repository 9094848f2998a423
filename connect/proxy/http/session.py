"""One downstream HTTP connection: parses its requests and responds in order.

Invariants
    S1  One request is in flight at a time, and none starts before the previous response is
        flushed; pipelined requests wait in a bounded buffer.
    S2  Each request is decided by the configuration at the time its headers are complete.
    S3  Nothing is read after a malformed request or an unread body: the next boundary is unknown.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from typing import Final

from msgspec.structs import replace

from lictor.connect.intentions.paths import BadTarget, Target, read
from lictor.connect.proxy.io.interfaces import Timer, WorkerIO
from lictor.connect.proxy.policy.retries import UNREACHED
from lictor.connect.proxy.tcp.streams import TRUNCATED, Stream
from lictor.connect.proxy.tracing import SAMPLED, Tracer
from lictor.connect.traffic.first_bytes import MAX_FIRST_BYTES

from . import irregular
from .bodies import Body, Counted, reader
from .channel import Channel
from .exchange import Exchange
from .interfaces import Refused, Route, Served, Side
from .local_exchange import LocalExchange
from .parser import (
    END_OF_HEAD,
    MAX_HEAD,
    MAX_HEADERS,
    Malformed,
    RequestHead,
    ResponseHead,
    parse_request,
    response_bytes,
)

HEAD_TIMEOUT: Final = 10.0
"""Seconds from the first to the last byte of the request headers; stops slowloris attacks."""

IDLE: Final = "idle"
IDLE_TIMEOUT: Final = 300.0
"""Seconds without a request. Source: Envoy's stream idle timeout."""

REVOKE_GRACE: Final = 1.0
"""Seconds for a request in flight to finish after a policy change."""

PROBE: Final = b"HTTP/1."
"""How every response begins, so these bytes can be sent before it is known."""
PROBE_INTERVAL: Final = 1.0
PROMPT_EOF: Final = 0.02
"""Seconds into a request within which an EOF is probably a half-close, and the probe can wait."""
QUIET_AFTER_EOF: Final = 5.0
"""Seconds for which a response that has begun may pause, once its caller has sent EOF."""

PHRASES: Final = {status.value: status.phrase for status in HTTPStatus}

CLOSING: Final = ResponseHead(
    408, PHRASES[408], (("Content-Length", "0"), ("Connection", "close"), UNREACHED)
)
"""Ends an idle connection. A proxy whose request crosses it sends that again."""


def traced(
    tracer: Tracer, head: RequestHead, decided: Route | Refused, served: Served
) -> Route | Refused:
    """Begin the request's span, and make it the parent of the request that is forwarded."""
    span = tracer.begin(head.headers)
    served.span = span if span.flags & SAMPLED else None
    if isinstance(decided, Refused):
        return decided
    headers = span.injected(decided.head.headers)
    if len(headers) > MAX_HEADERS:  # the next proxy would refuse the request
        return decided
    return replace(decided, head=replace(decided.head, headers=headers))


class Session:
    """One connection. Owns its stream; ``over`` is called once when it closes."""

    def __init__(
        self, io: WorkerIO, stream: Stream, side: Side, over: Callable[[str], None]
    ) -> None:
        self._io = io
        self._side = side
        self._client = str(io.peer(stream.socket))
        self._over = over
        self._channel = Channel(io, stream, self)
        self._buffer = bytearray()
        self.first_bytes: bytes | None = b""
        """What the downstream sent first; ``None`` once it has sent a valid request."""
        self._head: RequestHead | None = None
        self._target: Target | None = None
        self._body: Body | None = None
        """The unread body of the request in flight."""
        self._exchange: Exchange | None = None
        self._served: Served | None = None
        self._ending = False
        self._drain_grace: float | None = None
        """Set once the next request is to be the last one."""
        self._is_from_proxy = False
        self._closed = False
        self._going_on = False
        self._timer: Timer | None = None
        self._stuck: Timer | None = None
        self._probe: Timer | None = None
        self._sent_ahead = 0
        """Bytes of ``PROBE`` that the next response must leave out."""
        self._head_begun = False
        self._held_until: float | None = None
        """Set while a request waits for a new policy; see ``Refused.hold_until``."""

    @property
    def owner(self) -> object:
        """The connection that owns this session."""
        return self._over

    @property
    def in_flight(self) -> Served | None:
        """The request that has begun and not ended, if any."""
        return self._served

    @property
    def congested(self) -> bool:
        """Whether writes to the downstream are still buffered."""
        return self._channel.congested

    @property
    def ending(self) -> bool:
        """Whether no further request is accepted."""
        return self._ending

    @property
    def received_bytes(self) -> int:
        """From the downstream, including headers."""
        return self._channel.received_bytes

    @property
    def sent_bytes(self) -> int:
        """To the downstream, including headers."""
        return self._channel.sent_bytes

    @property
    def _max_head(self) -> int:
        """Also the buffered bytes at which reading pauses; one read may exceed it."""
        return self._side.max_request_headers_kb * 1024 or MAX_HEAD

    def start(self) -> None:
        """Start reading. The stream must not be watched elsewhere."""
        self._schedule_stall_check()
        self._wait_for_head()
        self._channel.start()

    def drain(self) -> None:
        """Close after the request in flight."""
        self._ending = True
        if self._exchange is None and self._held_until is None:
            self._end("")

    def drain_with_notice(self, grace: float, *, is_from_proxy: bool = False) -> None:
        """Close after a response with ``Connection: close``, or after ``grace`` idle seconds.

        Closing without notice would fail a request that is already on its way.
        """
        self._drain_grace, self._is_from_proxy = grace, is_from_proxy
        if self._exchange is not None:
            self._ending |= not self._exchange.begun
        elif self._held_until is None and not self._head_begun and not self._closed:
            self._wait_for_head()

    def reauthorize(self) -> None:
        """Re-authorize after a policy change: reset a denied tunnel or long-running request."""
        exchange = self._exchange
        if exchange is None:
            if self._held_until is not None:
                self._hold(self._io.now)
            return
        if exchange.tunnelling:
            self._reauthorize(exchange)
        else:
            self._io.at(self._io.now + REVOKE_GRACE, partial(self._reauthorize, exchange))

    def _reauthorize(self, exchange: Exchange) -> None:
        if self._exchange is not exchange:
            return
        assert self._head is not None
        assert self._target is not None
        decided = self._side.decide(self._head, self._target)
        if isinstance(decided, Refused):
            self.abort(decided.reason, decided.outcome)

    def abort(self, why: str, outcome: str = "reset") -> None:
        """Reset the connection."""
        if self._closed:
            self._channel.reset()  # it may hold final writes that are never read
            return
        if self._exchange is not None:
            self._exchange.abandon()
            self._settle(outcome, why)
        self._end(why, cut_off=True)

    # -- channel callbacks -------------------------------------------------------------------------

    def received(self, content: bytes) -> None:
        """Request bytes arrived."""
        if self.first_bytes == b"":
            self.first_bytes = content[:MAX_FIRST_BYTES]
        self._buffer += content
        self._process_input()

    def ended(self) -> None:
        """The downstream closed its sending side."""
        self._ending = True
        self._note_departure()
        if self._served is not None:
            now = self._io.now
            delay = PROBE_INTERVAL if now < self._served.began + PROMPT_EOF else 0
            self._probe = self._io.at(now + delay, partial(self._check_left, self.sent_bytes, now))
        if self._held_until is not None and self._body is None:
            return
        if self._exchange is None:
            self._end("")
        elif self._exchange.tunnelling:
            self._exchange.hang_up()
            self._settle("ok", self._exchange.route.reason)
            self._end("")
        elif self._body is not None:
            self.abort("the downstream closed mid-request")

    def drained(self) -> None:
        """The write buffer is empty."""
        if self._exchange is not None:
            self._exchange.caller_drained()
        else:
            self._process_input()

    def broken(self, why: str) -> None:
        """The downstream connection failed. An idle one may end without close_notify."""
        self._note_departure()
        is_idle = self._exchange is None and self._held_until is None and not self._buffer
        self.abort("" if is_idle and why == TRUNCATED and not self.congested else why)

    def _note_departure(self) -> None:
        """The downstream has failed or sent EOF; after EOF it may await its response."""
        is_tunnel = self._exchange is not None and self._exchange.tunnelling
        if self._served is not None and self._served.left_at is None and not is_tunnel:
            self._served.left_at = self._io.now

    def _check_left(self, sent: int, since: float) -> None:
        """Cancel the request if its caller's EOF was a close, and not a half-close.

        Only a write tells them apart: a closed socket answers with a reset. A response that has
        begun has no byte to spare, so it ends if ``sent`` has been its size ``since`` too long.
        """
        now = self._io.now
        if self._exchange is None or not self._exchange.begun:
            if byte := PROBE[self._sent_ahead : self._sent_ahead + 1]:
                self._sent_ahead += 1
                self._channel.write(byte)
        elif sent != self.sent_bytes or self.congested:
            since = now
        elif now >= since + QUIET_AFTER_EOF:
            self.abort("the downstream closed during the response")
            return
        check = partial(self._check_left, self.sent_bytes, since)
        self._probe = self._io.at(now + PROBE_INTERVAL, check)

    # -- exchange callbacks ------------------------------------------------------------------------

    def write(self, content: bytes) -> None:
        """Send a part of the response."""
        if self._sent_ahead:
            content, self._sent_ahead = content[self._sent_ahead :], 0
        self._channel.write(content)

    def resume_body(self) -> None:
        """More of the request body can be forwarded."""
        self._process_input()

    def skip_body(self) -> None:
        """Discard an unread body of known length, if all of it has arrived."""
        assert self._head is not None
        assert self._served is not None
        length = self._head.framing.length
        if length and length <= len(self._buffer) and not self._served.received_bytes:
            del self._buffer[:length]
            self._body, self._served.received_bytes = None, length

    def tunnel(self) -> None:
        """Treat all further bytes as the upgraded protocol."""
        self._ending = True
        self._body = Counted(None)
        self._process_input()

    def refuse(self, refused: Refused) -> None:
        """Send a local reply."""
        assert self._served is not None
        self._served.status = refused.status
        self._settle(refused.outcome, refused.reason)
        self._reply(refused)

    def over(self, *, whole: bool) -> None:
        """The response is complete or aborted."""
        assert self._served is not None
        self._settle(self._served.outcome, self._served.reason)
        if not whole:
            self._end("the response was aborted", cut_off=True)
        else:
            self._after_answer()

    # -- requests ----------------------------------------------------------------------------------

    def _process_input(self) -> None:
        """Process the buffered input."""
        if self._going_on:
            return
        self._going_on = True
        try:
            while not self._closed and self._step():
                pass
        except Malformed as error:
            self._reject(error)
        self._going_on = False
        if not self._closed:
            self._pace()

    def _step(self) -> bool:
        """Read one header block or one part of a body; return whether to continue."""
        if self._held_until is not None:
            return False
        if self._exchange is None:
            return not self._ending and not self.congested and self._read_head()
        if self._body is None or not self._exchange.takes_body or not self._buffer:
            return False
        content = self._body.take(self._buffer)
        if content:
            self._exchange.send(content)
        if self._body.done:
            trailers, self._body = self._body.trailers, None
            self._exchange.end_request(trailers)
            return False
        return bool(content)

    def _read_head(self) -> bool:
        while self._buffer.startswith(b"\r\n"):  # RFC 9112, section 2.2
            del self._buffer[:2]
        if not self._buffer:
            return False
        limit = self._max_head
        end = self._buffer.find(END_OF_HEAD, 0, limit)
        if end < 0:
            if len(self._buffer) >= limit:
                raise Malformed(f"request headers exceed {limit} bytes", 431)
            self._expect_head_soon()
            return False
        raw = bytes(self._buffer[: end + len(END_OF_HEAD)])
        del self._buffer[: len(raw)]
        self._stop_timer()
        self._served = Served(self._io.now, client=self._client)
        try:
            head = parse_request(raw)
        except Malformed as error:
            if not self._side.is_lenient:
                raise
            head = irregular.request_in(raw, error)
        self.first_bytes = None
        self._served.method, self._served.request_headers = head.method, head.headers
        try:
            target = (
                None if head.irregularity else read(head.target, method=head.method, lenient=True)
            )
        except BadTarget as error:
            if not self._side.is_lenient:
                raise Malformed(str(error)) from error
            head, target = irregular.request_in(raw, Malformed(str(error))), None
        target = target or irregular.target_of(head)
        self._served.path = target.path
        self._begin(head, target)
        return True

    def _begin(self, head: RequestHead, target: Target) -> None:
        assert self._served is not None
        self._head, self._target = head, target
        self._body = None if head.framing.empty else reader(head.framing)
        if not head.persistent or self._drain_grace is not None:
            self._ending = True
        decided = self._side.decide(head, target)
        if isinstance(decided, Route):
            decided = self._side.admit() or decided
        if self._side.tracer.percent is not None:
            decided = traced(self._side.tracer, head, decided, self._served)
        deadline, self._held_until = self._held_until, None
        if isinstance(decided, Refused):
            until = decided.hold_until and (deadline or decided.hold_until)
            if until and self._io.now < until:
                self._held_until = until
                self._hold(until)
            else:
                self.refuse(decided)
            return
        self._served.reason = decided.reason
        kind = Exchange if decided.callee_of is None else LocalExchange
        self._exchange = kind(self._io, self, self._side, head, decided, self._served)
        self._exchange.start()

    def _hold(self, until: float) -> None:
        self._stop_timer()
        self._timer = self._io.at(until, self._decide_again)

    def _decide_again(self) -> None:
        if not self._closed and self._head is not None and self._target is not None:
            self._begin(self._head, self._target)
            self._process_input()

    def _reject(self, error: Malformed) -> None:
        """Reject a malformed request: S3."""
        self._ending = True
        exchange, self._exchange = self._exchange, None
        if exchange is not None:
            exchange.abandon()
        if self._served is None:
            self._served = Served(self._io.now, client=self._client)
        if exchange is not None and exchange.begun:
            self._settle("malformed", error.reason)
            self._end(error.reason, cut_off=True)
            return
        self.refuse(Refused(error.status, error.reason, "malformed", error.reason))

    # -- responses ---------------------------------------------------------------------------------

    def _reply(self, refused: Refused) -> None:
        """Write a local reply."""
        status, body = refused.status, refused.body
        if self._body is not None:
            self._ending = True  # S3
        content = b"" if self._head and self._head.method == "HEAD" else body.encode()
        headers = [("Content-Type", "text/plain"), ("Content-Length", str(len(body.encode())))]
        headers += refused.headers
        if self._ending:
            headers.append(("Connection", "close"))
        head = ResponseHead(status, PHRASES.get(status, "Unknown"), tuple(headers))
        self.write(response_bytes(head) + content)
        self._after_answer()

    def _after_answer(self) -> None:
        """After a response, read the next request or close."""
        if self._body is not None:
            self._ending = True  # S3
        self._head = self._target = self._body = None
        if self._ending:
            self._end("")
        else:
            self._wait_for_head()
            self._process_input()

    def _settle(self, outcome: str, reason: str) -> None:
        """Account for the finished request."""
        served, self._served = self._served, None
        self._exchange = None
        assert served is not None
        served.outcome, served.reason = outcome, reason
        self._side.served(served)

    # -- timeouts ----------------------------------------------------------------------------------

    def _pace(self) -> None:
        """Pause or resume reading by the buffer size: S1."""
        if not self._buffer or len(self._buffer) < self._max_head:
            self._channel.resume()
        else:
            self._channel.pause()

    def _schedule_stall_check(self) -> None:
        moved = self.received_bytes + self.sent_bytes
        self._stuck = self._io.at(self._io.now + IDLE_TIMEOUT, partial(self._check_stalled, moved))

    def _check_stalled(self, before: int) -> None:
        """Close if the downstream stalled mid-request, is not reading, or has gone.

        Otherwise the application could wait for it indefinitely.
        """
        exchange = self._exchange
        has_left = self._served is not None and self._served.left_at is not None
        if (
            exchange is not None
            and not exchange.tunnelling
            and (has_left or exchange.route.timeouts.idle is None)
            and (has_left or self._body is not None or self.congested)
            and before == self.received_bytes + self.sent_bytes
        ):
            self.abort("stream idle timeout", "timeout")
        else:
            self._schedule_stall_check()

    def _wait_for_head(self) -> None:
        self._stop_timer()
        self._head_begun = False
        timeout = IDLE_TIMEOUT if self._drain_grace is None else self._drain_grace
        self._timer = self._io.at(self._io.now + timeout, self._on_idle)

    def _on_idle(self) -> None:
        if self._is_from_proxy:
            self._channel.write(response_bytes(CLOSING))
        self._end(IDLE)

    def _expect_head_soon(self) -> None:
        if not self._head_begun:
            self._stop_timer()
            self._head_begun = True
            self._timer = self._io.at(self._io.now + HEAD_TIMEOUT, self._on_head_timeout)

    def _on_head_timeout(self) -> None:
        self._reject(Malformed(f"request headers took over {HEAD_TIMEOUT:g} seconds", 408))

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # -- closing -----------------------------------------------------------------------------------

    def _end(self, why: str, *, cut_off: bool = False) -> None:
        if self._closed:
            return
        self._closed = True
        if self.first_bytes and self._buffer and not self.sent_bytes:
            self._served = Served(self._io.now, client=self._client)
            self._settle("malformed", "the connection closed without a valid request")
        self._stop_timer()
        if self._stuck is not None:
            self._stuck.cancel()
        if self._probe is not None:
            self._probe.cancel()
        if cut_off:
            self._channel.reset()
            self._over(why)
        else:
            self._channel.finish(partial(self._over, why))
