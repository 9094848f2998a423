"""Turns replies and errors into responses, and counts them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from http import HTTPStatus
from typing import Any, Final, TypeAlias

import structlog

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Gone, Refused, RegistryError, Unavailable
from lictor.registry.http.routing import audited, datacenter
from lictor.registry.http.routing.errors import StatusError, status_of, with_acl_hint
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request, ServerContext
from lictor.registry.http.routing.response import Wire, index_headers
from lictor.registry.http.routing.routes import Route
from lictor.registry.limits.budget import OverBudget
from lictor.registry.limits.rate_limits import retry_after
from lictor.registry.queries.answer import Answer
from lictor.runtime.escaping import escape_error

from .encode import ResponseEncoder, Streamed
from .failed_writes import FailedWrites
from .large_responses import LargeResponses
from .metrics import HTTPMetrics
from .request_log import redacted
from .work import Pending, Work, finished

Present: TypeAlias = Callable[[object], Reply]
"""Makes the reply from the result of a write."""

log = structlog.get_logger("http")

MAX_ERROR: Final = 16 * 1024
"""The longest error message sent, in characters; it may quote part of the request."""

LARGE_RESPONSE: Final = 128 * 1024
"""Bytes from which sending a response is expensive work."""

SENT_BYTES_PER_UNIT: Final = 4096


class Responder:
    """The last stage of every routed request. Whatever a continuation raises becomes a response."""

    def __init__(
        self,
        context: ServerContext,
        metrics: HTTPMetrics,
        forward: Callable[[Request, RegistryError], Work],
    ) -> None:
        """``forward`` continues a request whose records Consul owns."""
        self._forward = forward
        self.encoder = ResponseEncoder(context.config, context.runtime.caches)
        self.large = LargeResponses(self.encoder, context.workers)
        self.failed_writes = FailedWrites(context.runtime.clock)
        self._config = context.config
        self._counts = metrics.answers
        self._workers = context.workers

    def encode(self, request: Request, reply: Reply) -> Wire:
        """``reply`` as bytes; also from a worker thread."""
        return self.encoder.wire(request.sent, reply, pretty=request.pretty)

    def count(
        self, request: Request, status: int, body: bytes = b"", code: ErrorCode | None = None
    ) -> None:
        """Count a response in the metrics, and report it for the audit log if that needs it."""
        route = request.route
        if route.method != "GET":
            audited.report(request, status, body, code)
        self._counts[route.group.name, status // 100] += 1

    def reply(self, request: Request, reply: Reply) -> Wire:
        """The response for a short ``reply``."""
        self.count(request, reply.status, reply.body, reply.code)
        if reply.status >= 400:
            self.log_failure(request, reply)
        return self.encode(request, reply)

    def log_failure(self, request: Request, reply: Reply) -> None:
        """Log the error ``reply``, if the request is a write."""
        route = request.route
        if route.method != "GET" and not route.read_only:
            self.failed_writes.note(request.sent, route.path, reply, request.secret)

    def result(self, request: Request, present: Present | None, value: object) -> Wire:
        """The response with a write's result."""
        return self.reply(request, (present or Reply.of)(value))

    def render(
        self, request: Request, build: Callable[[], Wire | Streamed], shared: Answer | None = None
    ) -> Work:
        """``build()``, later if it is expensive. ``shared`` is its only input, if any."""
        try:
            wire = self._workers.attempt(build)
        except OverBudget:
            if request.route.method == "GET":
                building = self._workers.run(build, shared=shared and shared.encodings)
            else:
                building = self._workers.run_after_write(build)
            return self.later(request, building, partial(self._rendered, request))
        return self._rendered(request, wire)

    def _rendered(self, request: Request, wire: Wire | Streamed) -> Work:
        if not isinstance(wire, Wire):
            self.count(request, 200)
            return wire
        self.count(request, wire.status, wire.body, wire.code)
        if len(wire.body) < LARGE_RESPONSE or request.route.method != "GET":
            return wire
        return self.send(request, wire)

    def send(self, request: Request, wire: Wire) -> Work:
        """The large response ``wire``, in its caller's turn."""
        turn = self._workers.admit(len(wire.body) // SENT_BYTES_PER_UNIT)
        return wire if turn is None else self.later(request, turn, lambda _: wire)

    async def later[T](
        self, request: Request, awaitable: Awaitable[T], then: Callable[[T], Work]
    ) -> Wire | Streamed:
        """Await ``awaitable`` and continue with ``then``."""
        try:
            work = then(await awaitable)
        except Exception as error:  # noqa: BLE001 - becomes a response; logged if unexpected
            work = self.failed(request, error)
        return await finished(work)

    def after(
        self, request: Request, future: asyncio.Future[Any], then: Callable[..., Work], *args: Any
    ) -> Pending:
        """Continue with ``then(request, *args, future)`` when it is done, without a task."""
        return Pending(future, partial(self.continued, then, request, *args))

    def continued(self, then: Callable[..., Work], request: Request, *args: Any) -> Work:
        """``then(request, *args)``, or the response to what it raises."""
        try:
            return then(request, *args)
        except Exception as error:  # noqa: BLE001 - as in later()
            return self.failed(request, error)

    def failed(self, request: Request, error: Exception) -> Work:
        """Respond with ``error``, unless it says that the request belongs to Consul."""
        if isinstance(error, RegistryError) and error.code is ErrorCode.OWNED_BY_CONSUL:
            _drop_frames(error)
            return self._forward(request, error)
        return self.error(request, error)

    def error(self, request: Request, error: Exception) -> Wire:
        """The error response. An unexpected error is logged, and is a 500 without details."""
        if isinstance(error, RegistryError):
            _drop_frames(error)
            error = with_acl_hint(error)
            if request.route.reword is not None:
                error = request.route.reword(error)
            if not self._config.server:
                error = datacenter.refusal(error, request.route)
            return self.reply(request, _failure(request.route, error))
        if isinstance(error, UnicodeEncodeError):  # names in the Raft log must be text
            return self.reply(request, Reply(400, b"names must be valid UTF-8"))
        path = redacted(request.sent.target).partition("?")[0]
        log.error("request failed", method=request.sent.method, path=path, exc_info=error)
        return self.reply(request, Reply(500, b"internal error", code=ErrorCode.INTERNAL))


def _drop_frames(error: BaseException | None) -> None:
    """Free the request now: an error from a future is in a cycle with the frames that hold it."""
    while error is not None and error.__traceback__ is not None:
        error.__traceback__ = None
        error = error.__cause__ or error.__context__


def _failure(route: Route, error: RegistryError) -> Reply:
    """The reply for an error whose message the client may see."""
    headers: dict[str, str] = {}
    reads, quirks = route.reads, route.quirks
    is_read = reads.blocking or (reads.validates_options and quirks.shows_consistency)
    if is_read and quirks.index_on_failure and not isinstance(error, StatusError):
        headers = index_headers(0, known_leader=False, last_contact=0.0)
    if isinstance(error, Gone):
        headers["X-Lictor-Oldest-Index"] = str(error.oldest)
    is_500 = status_of(error) == HTTPStatus.INTERNAL_SERVER_ERROR  # it does not tell these apart
    if is_500 and route.method != "GET" and isinstance(error, Refused | Unavailable):
        headers["X-Lictor-Outcome"] = "refused" if isinstance(error, Refused) else "unknown"
    if status_of(error) == HTTPStatus.TOO_MANY_REQUESTS:
        headers["Retry-After"] = str(retry_after(error))
    text = escape_error(str(error)[:MAX_ERROR])[:MAX_ERROR].encode()  # escapes lengthen it
    return Reply(status_of(error), text, headers=headers, code=error.code)
