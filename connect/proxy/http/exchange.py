"""Proxies one request: gets an upstream connection, streams both bodies, and retries.

Invariants
    X1  The response starts at most once; then it completes or the downstream is reset.
    X2  A connection returns to its pool once, and is reused only if both messages were complete
        and it sent nothing more.
    X3  Neither body is read while its earlier bytes are still buffered.
    X4  A retry sends every byte of the body that an earlier attempt sent.
    X5  A reply is marked as ``UNREACHED`` only if no attempt had a connection.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final, Protocol

from msgspec.structs import replace

from lictor.connect.proxy.io.interfaces import Timer, WorkerIO
from lictor.connect.proxy.policy.load_balancer import Choice
from lictor.connect.proxy.policy.retries import UNREACHED, Failure, decide_retry
from lictor.connect.proxycfg.snapshot import Address

from . import irregular
from .bodies import LAST_CHUNK, Body, chunk, last_chunk, reader
from .headers import HeaderEdits, returned, safe_trailers
from .interfaces import Counters, Refused, Route, Served
from .parser import (
    CONNECT,
    END_OF_HEAD,
    MAX_HEAD,
    UNTIL_CLOSE,
    Headers,
    Malformed,
    RequestHead,
    ResponseHead,
    grpc_status,
    parse_response,
    request_bytes,
    response_bytes,
)
from .pool import Checkout, Key, PooledConnection, Unavailable

SMALL_WRITE: Final = 16 * 1024
"""Bytes. The kernel soon acknowledges a larger part of a response by itself."""
MAX_INTERIM: Final = 8
"""Maximum 1xx responses before the final one."""

NO_UPSTREAM: Final = "no healthy upstream"
OVERFLOW: Final = "upstream connect error or disconnect/reset before headers: overflow"
UNREACHABLE: Final = "upstream connect error or disconnect/reset before headers"
TIMED_OUT: Final = "upstream request timeout"
IDLE: Final = "stream timeout"
"""Bodies of local replies. Source: Envoy's messages, which operators search for."""


class Downstream(Protocol):
    """The downstream connection of a request."""

    @property
    def congested(self) -> bool:
        """Whether writes are still buffered."""

    @property
    def ending(self) -> bool:
        """Whether this is its last request."""

    def write(self, content: bytes) -> None:
        """Send a part of the response."""

    def resume_body(self) -> None:
        """More of the request body can be forwarded."""

    def skip_body(self) -> None:
        """Discard an unread request body that has arrived whole, to keep the connection."""

    def refuse(self, refused: Refused) -> None:
        """Send a local reply; no response was started."""

    def over(self, *, whole: bool) -> None:
        """The response is complete or, if not ``whole``, aborted."""

    def tunnel(self) -> None:
        """The connection was upgraded and is now a tunnel."""


class Exchange:
    """One request and its response; the handler of the upstream connection that it borrows."""

    def __init__(
        self,
        io: WorkerIO,
        caller: Downstream,
        side: Counters,
        head: RequestHead,
        route: Route,
        served: Served,
    ) -> None:
        self._io = io
        self._caller = caller
        self._side = side
        self._head = head
        self._route = route
        self._served = served
        self._checkout: Checkout | None = None
        self._link: PooledConnection | None = None
        self._timer: Timer | None = None
        """The response timeout."""
        self._waiting: Timer | None = None
        """An injected delay, or the backoff before a retry."""
        self._idle: Timer | None = None
        self._active_at = 0.0
        self._trailers: Headers = ()
        self._tried: frozenset[Key] = frozenset()
        self._refundable: tuple[float, ...] = ()
        """When it took retries from the budget for failed connection attempts."""
        self._buffer = bytearray()
        self._answer: ResponseHead | None = None
        self._body: Body | None = None
        self._interim = 0
        self._failure: Failure | None = None
        """Of the previous attempt."""
        self._sent_at = 0.0
        """When the request was written."""
        self._latency: float | None = None
        self._sent_all = head.framing.empty
        self.tunnelling = False
        self._onward = route
        """The route that the attempt's connection is for: a local callee's, or else ``route``."""

    @property
    def owner(self) -> object:
        """The downstream that owns the request."""
        return self._caller

    @property
    def route(self) -> Route:
        """The request's route."""
        return self._route

    @property
    def begun(self) -> bool:
        """Whether the response has started."""
        return self._answer is not None

    @property
    def takes_body(self) -> bool:
        """Whether more of the request body can be forwarded now: X3."""
        return self._link is not None and not self._sent_all and not self._link.channel.congested

    def start(self) -> None:
        """Start the first attempt, after any injected delay."""
        if self._route.timeouts.idle is not None:
            self._active_at = self._io.now
            self._check_idle()
        if self._route.delay:
            self._waiting = self._io.at(self._io.now + self._route.delay, self._begin)
        else:
            self._begin()

    def _begin(self) -> None:
        route = self._route
        if route.abort is not None:
            self._refuse(route.abort)
            return
        route.budget.ask(now=self._io.now)
        if route.retry is not None and route.retry.budget is not None:
            route.retry.budget.earn(now=self._io.now)
        if self._sent_all and route.timeouts.spans_retries:
            self._await_answer()
        if self._sent_all and route.body is not None:
            route.body.end(())
        self._try()

    def send(self, content: bytes) -> None:
        """Forward a part of the request body."""
        assert self._link is not None, "a body is only read once connected"
        self._served.received_bytes += len(content)
        self._active_at = self._io.now
        if self._route.body is not None and not self.tunnelling:
            self._route.body.add(content)
        self._link.channel.write(chunk(content) if self._head.framing.chunked else content)

    def end_request(self, trailers: Headers = ()) -> None:
        """The request body is complete."""
        self._sent_all = True
        self._trailers = safe_trailers(trailers, self._route.guarded)
        self._send_end()
        if self._route.body is not None:
            self._route.body.end(self._trailers)

    def _send_end(self) -> None:
        if self._head.framing.chunked and self._link is not None:
            self._link.channel.write(
                last_chunk(safe_trailers(self._trailers, self._onward.guarded))
            )
        self._await_answer()

    def caller_drained(self) -> None:
        """The downstream's write buffer is empty."""
        if self._link is not None and not self._link.channel.closed:
            self._link.channel.resume()

    def abandon(self, status: int = 0, outcome: str = "reset", reason: str = "") -> None:
        """Cancel: the downstream disconnected or sent invalid data. A local callee counts that."""
        self._stop_timers()
        if self._checkout is not None:
            self._route.pool.cancel(self._checkout)
            self._checkout = None
        self._release_connection()
        self._end_attempt(self._served.status or status, outcome, reason)

    def hang_up(self) -> None:
        """The downstream closed a tunnel cleanly."""
        self._stop_timers()
        self._release_connection(cut_off=False)
        self._end_attempt(self._served.status)

    # -- a connection ------------------------------------------------------------------------------

    def _try(self) -> None:
        self._served.attempts += 1
        self._checkout = Checkout(
            self._on_acquired,
            self._on_unavailable,
            self._tried,
            self._route.hashed,
            allows_ejected=self._failure is Failure.NOT_CONNECTED,
        )
        self._route.pool.acquire(self._checkout)

    def _on_acquired(self, link: PooledConnection, choice: Choice[Key]) -> None:
        self._checkout = None
        self._link = link
        self._served.is_sent = True
        self._note_endpoint(link.key)
        self._tried |= {choice.key}
        for spent_at in self._refundable:
            self._route.budget.refund(spent_at, now=self._io.now)
        self._refundable = ()
        link.channel.handler = self
        if link.fresh:
            link.channel.start()
        if self._link is not link:
            return  # it has just failed, and broken() was called
        self._sent_at = self._io.now
        self._served.connect_seconds = self._io.now - self._served.began
        link.channel.write(request_bytes(self._onward.head))
        if self._served.received_bytes:  # X4
            assert self._route.body is not None
            sent = bytes(self._route.body.content)
            link.channel.write(chunk(sent) if self._head.framing.chunked else sent)
        if self._sent_all:
            self._send_end()  # a retried empty chunked body needs its last chunk too
        else:
            self._caller.resume_body()

    def _on_unavailable(self, unavailable: Unavailable) -> None:
        self._checkout = None
        if unavailable.key is not None:
            self._note_endpoint(unavailable.key)
            self._tried |= {unavailable.key}
        # a connect timeout was slow: retry only if there is another endpoint
        policy = self._route.retry
        elsewhere = unavailable.outcome == "timeout" and (
            self._route.pool.balancer.loads.keys() - self._tried
            or (policy is not None and Failure.NOT_CONNECTED in policy.failures)
        )
        if (elsewhere or unavailable.outcome == "unreachable") and self._retry(
            Failure.NOT_CONNECTED
        ):
            return
        self._give_up(unavailable)

    def _note_endpoint(self, key: Key) -> None:
        self._served.endpoint = _shown(key)
        if (backend_of := self._route.backend_of) is not None:
            self._served.backend = backend_of(key)

    def _give_up(self, unavailable: Unavailable) -> None:
        status, body = {
            "no_endpoint": (503, NO_UPSTREAM),
            "overflow": (503, OVERFLOW),
            "timeout": (504, TIMED_OUT),
        }.get(unavailable.outcome, (503, UNREACHABLE))
        if unavailable.limit:
            self._side.overflowed(unavailable.limit)
        mark = (UNREACHED,) if self._route.is_from_proxy and not self._served.is_sent else ()  # X5
        self._refuse(Refused(status, body, unavailable.outcome, unavailable.reason, mark))

    def _retry(self, failure: Failure) -> bool:
        """Retry, if the policy allows it."""
        buffered = self._route.body is not None and self._route.body.whole
        buffered &= failure is Failure.NOT_CONNECTED or self._route.retry is not None
        retry = decide_retry(
            failure,
            method=self._head.method,
            attempts=self._served.attempts,
            body_begun=self._served.received_bytes > 0 and not buffered,
            budget=self._route.budget,
            now=self._io.now,
            policy=self._route.retry,
        )
        self._side.retried("again" if retry.allowed else "given up")
        if retry.over_budget:
            self._side.overflowed("retry_budget")
        if not retry.allowed:
            return False
        if retry.refundable:
            self._refundable += (self._io.now,)
        self._failure = failure
        self._buffer.clear()
        if retry.backoff:
            wait = retry.backoff * self._io.rng.random()
            self._waiting = self._io.at(self._io.now + wait, self._try)
        else:
            self._try()
        return True

    def _end_attempt(self, status: int, outcome: str = "ok", reason: str = "") -> None:
        """Called when an attempt is over, after its connection was released."""

    # -- the response ------------------------------------------------------------------------------

    def received(self, content: bytes) -> None:
        """Response bytes arrived."""
        self._buffer += content
        self._active_at = self._io.now
        try:
            while self._answer is None:
                if not self._read_head():
                    break
            else:
                self._read_body()
        except Malformed as error:
            self._fail_upstream(502, "malformed", f"invalid response: {error.reason}")
        if self._link is not None and not self._onward.is_to_proxy and len(content) < SMALL_WRITE:
            # A server with Nagle's algorithm holds the rest back until this is acknowledged. Its
            # callers may never keep a connection, and then do not meet that delay without us.
            self._io.acknowledge(self._link.channel.stream.socket)

    def ended(self) -> None:
        """The upstream closed its sending side."""
        if self._answer is not None and (self.tunnelling or self._answer.framing.until_close):
            self._finish(reusable=False)
        else:
            self._lost("the upstream closed mid-response")

    def drained(self) -> None:
        """The upstream's write buffer is empty."""
        if not self._sent_all:
            self._caller.resume_body()

    def broken(self, why: str) -> None:
        """The upstream connection failed."""
        self._lost(why)

    def _read_head(self) -> bool:
        end = self._buffer.find(END_OF_HEAD, 0, MAX_HEAD)
        if end < 0:
            if len(self._buffer) >= MAX_HEAD:
                raise Malformed("the headers are too large")
            return False
        raw = bytes(self._buffer[: end + len(END_OF_HEAD)])
        try:
            head = parse_response(raw, method=self._head.method)
        except Malformed as error:
            head = self._read_irregular(raw, error)
        del self._buffer[: len(raw)]
        if head.status == 101 or self._head.method == CONNECT:
            head = irregular.checked_for_tunnel(head, self._head)
        if head.interim:
            self._pass_interim(head)
            return True
        assert self._link is not None
        if head.status >= 500:
            self._route.pool.fail(self._link.key, f"status {head.status}")
        else:
            self._route.pool.succeed(self._link.key)
        policy = self._route.retry
        is_marked = head.status >= 400 and self._onward.is_to_proxy and UNREACHED in head.headers
        if policy is not None and policy.covers(head.status, head.headers):
            whole = head.persistent and self._sent_all and head.framing.length == len(self._buffer)
            failure = Failure.UNREACHED_RESPONSE if is_marked else Failure.RESPONSE
            if self._retry(failure):  # it backs off, so the connection is still this one
                self._release_connection(reusable=whole, cut_off=not whole)
                self._end_attempt(head.status)
                return False
        if is_marked and self._on_unreached(self._link.key, head.status):
            return False
        self._begin_answer(head)
        return True

    def _read_irregular(self, raw: bytes, error: Malformed) -> ResponseHead:
        if not self._onward.is_lenient:
            raise Malformed(error.reason)
        return irregular.response_in(raw, method=self._head.method)

    def _on_unreached(self, key: Key, status: int) -> bool:
        """The endpoint did not forward the request. ``False`` leaves its reply to be passed on."""
        pool = self._route.pool
        if status == 408:  # it was closing an idle connection, and may be closing the others
            pool.drop_idle(key)
        elif not pool.balancer.loads.keys() - self._tried:
            return False
        if not self._route.timeouts.spans_retries:
            self._stop_timer()
        self._release_connection(cut_off=False)
        if not self._retry(Failure.NOT_CONNECTED):
            why = "the request did not reach the application"
            self._refuse(Refused(503, UNREACHABLE, "unreachable", why))
        return True

    def _pass_interim(self, head: ResponseHead) -> None:
        self._interim += 1
        if self._interim > MAX_INTERIM:
            raise Malformed("too many 1xx responses")
        if self._head.version == "1.1":
            self._caller.write(response_bytes(returned(head, to=self._head, last=False)))

    def _begin_answer(self, head: ResponseHead) -> None:
        self.tunnelling = head.status == 101 or (self._head.method == CONNECT and head.status < 300)
        if not self._route.timeouts.spans_body or self.tunnelling:
            self._stop_timer()
        self._answer = head
        self._latency = self._io.now - self._sent_at
        self._served.status, self._served.response_headers = head.status, head.headers
        self._served.grpc_status, self._served.responded_at = head.grpc_status, self._io.now
        last = self._caller.ending or not self._sent_all
        shown = returned(
            head,
            to=self._head,
            last=last,
            edits=self._edits(head),
            keeps_login=self._onward.is_lenient,
        )
        self._caller.write(response_bytes(shown))
        if self.tunnelling:
            self._body, self._sent_all = reader(UNTIL_CLOSE), False
            self._caller.tunnel()
        else:
            self._body = reader(head.framing)

    def _read_body(self) -> None:
        assert self._body is not None
        assert self._answer is not None
        content = self._body.take(self._buffer)
        chunked = self._answer.framing.length is None and self._head.version == "1.1"
        if content:
            self._served.sent_bytes += len(content)
            self._caller.write(chunk(content) if chunked else content)
        if self._body.done:
            if self._body.trailers and self._served.grpc_status is None:
                self._served.grpc_status = grpc_status(self._body.trailers)
            if chunked:
                self._caller.write(last_chunk(safe_trailers(self._body.trailers)))
            self._complete()
        elif self._caller.congested and self._link is not None:
            self._link.channel.pause()

    def _complete(self) -> None:
        assert self._answer is not None
        is_persistent = self._answer.persistent
        if not is_persistent and self._link is not None and self._is_draining(self._answer):
            self._route.pool.drop_idle(self._link.key)
        self._finish(reusable=is_persistent and self._sent_all and not self._buffer)

    def _is_draining(self, last: ResponseHead) -> bool:
        """Whether a proxy that ends a connection with ``last`` will end its idle ones too.

        Envoy gives those no notice, and cuts off a request that is on one when its drain ends.
        An error or an early response may end only its own connection.
        """
        return self._onward.is_to_proxy and self._sent_all and last.status < 400

    def _finish(self, *, reusable: bool) -> None:
        assert self._answer is not None
        if self._answer.framing.until_close and self._head.version == "1.1":
            self._caller.write(LAST_CHUNK)
        self._stop_timers()
        self._release_connection(reusable=reusable, cut_off=False)
        self._end_attempt(self._answer.status)
        self._caller.over(whole=True)

    # -- failures ----------------------------------------------------------------------------------

    def _await_answer(self) -> None:
        timeouts = self._route.timeouts
        if self._timer is None and (self._answer is None or timeouts.spans_body):
            self._timer = self._io.at(self._io.now + timeouts.response, self._on_timeout)

    def _check_idle(self) -> None:
        limit = self._route.timeouts.idle
        assert limit is not None
        if self._io.now < self._active_at + limit:
            self._idle = self._io.at(self._active_at + limit, self._check_idle)
        else:
            status = 504 if self._sent_all else 408
            self._fail(status, "timeout", f"idle for {limit:g} seconds", IDLE)

    def _on_timeout(self) -> None:
        link = self._link
        if link is not None:
            self._route.pool.fail(link.key, "response timeout")
        what = "no response" if self._answer is None else "no end of the response"
        why = f"{what} within {self._route.timeouts.response:g} seconds"
        self._fail(504, "timeout", why, TIMED_OUT)

    def _lost(self, why: str) -> None:
        """The upstream connection failed before the response was complete."""
        if not self._route.timeouts.spans_retries:
            self._stop_timer()
        link = self._link
        assert link is not None
        self._route.pool.fail(link.key, why)
        if self._answer is None:
            self._release_connection()
            self._end_attempt(503, "reset", why)
            if not self._retry(Failure.RESET):
                self._refuse(Refused(503, UNREACHABLE, "reset", why))
            return
        self._fail(502, "reset", why)

    def _fail_upstream(
        self, status: int, outcome: str, reason: str, body: str = UNREACHABLE
    ) -> None:
        """Fail for what the other end of the attempt's connection has done."""
        self._fail(status, outcome, reason, body)

    def _fail(self, status: int, outcome: str, reason: str, body: str = UNREACHABLE) -> None:
        """Fail the request: X1."""
        self._served.is_aborted = self._answer is not None
        self.abandon(status, outcome, reason)
        if self._answer is None:
            self._refuse(Refused(status, body, outcome, reason))
            return
        self._served.outcome, self._served.reason = outcome, reason
        self._caller.over(whole=False)

    def _refuse(self, refused: Refused) -> None:
        self._stop_timers()
        if (edits := self._edits(refused)) is not None:
            refused = replace(refused, headers=tuple(edits.apply(refused.headers)))
        self._caller.refuse(refused)

    def _edits(self, response: ResponseHead | Refused) -> HeaderEdits | None:
        """The route's changes to the headers of ``response``."""
        edits, facts = self._route.response_headers, self._route.facts
        if edits is None or facts is None:
            return edits
        return edits.expanded(
            facts.answered(response.status, response.headers, self._served.endpoint)
        )

    def _release_connection(self, *, reusable: bool = False, cut_off: bool = True) -> None:
        link, self._link = self._link, None
        if link is None:
            return
        if cut_off:
            link.channel.reset()
        elif not reusable:
            link.channel.finish()
        self._route.pool.release(link, reusable=reusable, latency=self._latency)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _stop_timers(self) -> None:
        self._stop_timer()
        if self._waiting is not None:
            self._waiting.cancel()
        if self._idle is not None:
            self._idle.cancel()


@lru_cache(maxsize=1024)
def _shown(key: Key) -> str:
    host, port, path = key  # only the application's key can lack a port
    return str(Address(host=host, port=port, path="" if port else path))
