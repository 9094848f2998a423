"""The dispatcher: routes a request, runs its handler and turns the outcome into a response.

Errors are checked in Consul's order, which clients can observe: bad escape, unprintable path, path
cleaning, unknown path, blocked path, malformed query string, method, then the handler's own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit

import structlog
from aiohttp import HttpVersion10, web
from msgspec import structs

from lictor.raft.errors import NotLeader
from lictor.registry.agent.acl_cache import ACLCache
from lictor.registry.agent.cache import Cached
from lictor.registry.backend.interface import Backend
from lictor.registry.backend.token_scoped import TokenScopedBackend
from lictor.registry.compat.url import BadEscape, decode_path, parse_query
from lictor.registry.errors import MustWait, Overloaded, RegistryError, TooLarge
from lictor.registry.http.api.lists import listing_of
from lictor.registry.http.routing import datacenter, options, pagination
from lictor.registry.http.routing.acl_precedence import call_with_acls
from lictor.registry.http.routing.errors import StatusError, status_of
from lictor.registry.http.routing.options import ReadOptions
from lictor.registry.http.routing.outcomes import JSON, Ask, Outcome, Propose, Render, Reply, Stream
from lictor.registry.http.routing.request import Request, ServerContext
from lictor.registry.http.routing.response import (
    Response,
    Wire,
    WireResponse,
    accepts_gzip,
    cache_headers,
    index_headers,
    malformed,
)
from lictor.registry.http.routing.routes import Match, Route, Router
from lictor.registry.limits import input_limits
from lictor.registry.limits.budget import LOOP_BUDGET, Budget, OverBudget, spend
from lictor.registry.limits.rate_limits import RateLimiter, retry_after
from lictor.registry.limits.workers import Workers
from lictor.registry.model.commands import Command, SetKey
from lictor.registry.model.questions import Filtered, Near, Question, WithToken
from lictor.registry.queries.answer_cache import Answer
from lictor.registry.queries.blocking import BlockingQueries, BlockingQuery
from lictor.registry.queries.evaluate import FILTERS, NEAR

from . import large_bodies
from .admission import operation_of
from .body import BodyReader
from .chunked import Streamed, StreamResponse
from .encode import ResponseEncoder
from .exchange import Exchange, Pending, Work, finished
from .kv_put_fast_path import KVPutFastPath
from .metrics import HTTPMetrics
from .resolve import RouteResolver, unsupported_method
from .response_cache import Freshness, ResponseCache

T = TypeVar("T")

log = structlog.get_logger("http")

MIN_WAIT: Final = 0.001
"""The wait in seconds of a blocking query at its deadline, since 0 would mean the default."""

MAX_ERROR: Final = 16 * 1024
"""The longest error message sent, in characters; it may quote part of the request."""

DISCOVERY: Final = ("/v1/catalog", "/v1/health")
"""The routes to which ``discovery_max_stale`` applies."""


class Dispatcher:
    """Dispatches the requests of one HTTP server."""

    def __init__(
        self,
        router: Router,
        context: ServerContext,
        response_cache: ResponseCache | None,
        metrics: HTTPMetrics,
        acl_cache: ACLCache | None = None,
        limiter: RateLimiter | None = None,
    ) -> None:
        """``acl_cache`` resolves tokens; ``None`` if ACLs are disabled."""
        config, clock = context.config, context.runtime.clock
        self._context = context
        self._metrics = metrics
        self._resolver = RouteResolver(router, config)
        self._bodies = BodyReader(config, clock)
        self._encoder = ResponseEncoder(config, clock, response_cache)
        self._acl_cache = acl_cache
        unlimited = RateLimiter(clock)
        self._request_limiter = (limiter if config.server else None) or unlimited
        """A server charges each request as it arrives."""
        self._cache_limiter = (None if config.server else limiter) or unlimited
        """A client agent's ``RemoteServers`` charges what reaches it, unlike a cache hit."""
        self._page_cache = pagination.PageCache()
        self._workers = Workers(context.runtime.offload)
        self._writes: set[asyncio.Task[Any]] = set()
        self.blocking = BlockingQueries(context.runtime, staggered=True)
        """The blocking queries on the local state. The HTTP server closes them."""
        self.writes: KVPutFastPath | None = None
        """The KV PUT fast path, if the configuration allows it."""
        if KVPutFastPath.is_allowed(config):
            self.writes = KVPutFastPath(
                context.server,
                context.runtime,
                metrics,
                limit=config.kv_max_value_size,
                wire=partial(self._encoder.wire, pretty=config.pretty),
                conclude=self._conclude,
                limiter=self._request_limiter,
            )

    async def __call__(self, request: web.BaseRequest) -> web.StreamResponse:
        """The response to ``request``, for aiohttp."""
        response = await finished(self.begin(request))
        if isinstance(response, Streamed):
            return StreamResponse(response)
        return WireResponse(response)

    def begin(self, request: web.BaseRequest) -> Work:
        """Respond to ``request`` synchronously if possible; otherwise start the work."""
        if request.version < HttpVersion10:  # aiohttp accepts a request line without a version
            return malformed(400)
        if request.method == "HEAD" and request.content_length:  # as in Go's server
            return malformed(400)
        target = request.raw_path
        if target[:1] != "/" and "://" in target.partition("?")[0]:  # absolute form, as to a proxy
            parts = urlsplit(target)
            target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        raw_path, _, raw_query = target.partition("?")
        if len(raw_path) > input_limits.PATH.most:
            too_long = Reply(414, input_limits.PATH.exceeded().encode())
            return self._encoder.reply(request, too_long, routed=False)
        try:
            path = decode_path(raw_path)
        except BadEscape:
            return malformed(400)
        reply, match = self._resolver.find(request.method, path, raw_query)
        if match is None:
            assert reply is not None
            return self._encoder.reply(request, reply, routed=False)
        return self._routed(request, match, path, raw_query)

    def _routed(self, request: web.BaseRequest, match: Match, path: str, raw_query: str) -> Work:
        """Continue with the endpoint that ``path`` matched."""
        refusal = self._resolver.refusal(request.method, path, request.remote or "")
        if refusal is not None:
            return self._encoder.reply(request, refusal)
        try:
            query = parse_query(raw_query)
        except BadEscape:
            return self._encoder.reply(request, Reply(500))
        except TooLarge as error:
            return self._encoder.reply(request, Reply(400, str(error).encode()))
        route = match.endpoint.methods.get(request.method)
        if route is None:
            pretty = self._context.config.pretty or "pretty" in query
            refusal = unsupported_method(request.method, match)
            return self._encoder.reply(request, refusal, pretty=pretty)
        exchange = Exchange(request, route, path, match.rest, query)
        try:
            body = self._bodies.whole(request, route)
            if isinstance(body, bytes):
                return self._handle(exchange, body)
        except Exception as error:  # noqa: BLE001 - becomes a response; logged if unexpected
            return self._failed(exchange, error)
        return self._later(exchange, body, partial(self._handle, exchange))

    # -- outcomes ---------------------------------------------------------------------------------

    def _handle(self, exchange: Exchange, body: bytes, request: Request | None = None) -> Work:
        """Call the handler and start to execute its outcome.

        With ACLs enabled, this is called again with the token-scoped ``request``.
        """
        sent, route = exchange.sent, exchange.route
        if request is None:
            if self._request_limiter.enabled:
                self._request_limiter.admit(operation_of(route, body))
            request = self._request(exchange, body)
            if self._acl_cache is not None:
                return self._with_token(exchange, body, request, self._acl_cache)
        if route.group.gate is not None:
            route.group.gate(request)
        if route.namespaced:
            options.refuse_namespace(exchange.query, sent.headers)
        if route.blocking or route.reads_options:
            request.read_options  # noqa: B018 - its errors come before the handler's
        decide = route.handler if self._acl_cache is None else partial(call_with_acls, route)
        if large_bodies.is_large(route, body):
            decide = partial(large_bodies.handled, route, decide)
        outcome = decide(request)
        if isinstance(outcome, Awaitable):
            work = outcome if route.method == "GET" else self._shielded(outcome)
            return self._later(exchange, work, partial(self._execute, exchange))
        return self._execute(exchange, outcome)

    def _with_token(
        self, exchange: Exchange, body: bytes, request: Request, acl_cache: ACLCache
    ) -> Work:
        """Scope the backend to the caller's token, and resolve it if the route needs that."""
        context = request.context
        server = context.server.with_token(request.secret)
        request.context = replace(context, server=server)
        if not exchange.route.local_acl:
            return self._handle(exchange, body, request)

        async def resolved() -> Request:
            try:
                datacenter = request.config.datacenter
                request.resolved = await acl_cache.authorizer(server, request.secret, datacenter)
            except RegistryError as error:  # raised on first use, so that a 400 comes first
                request.resolved = error
            return request

        return self._later(exchange, resolved(), partial(self._handle, exchange, body))

    def _request(self, exchange: Exchange, body: bytes) -> Request:
        """Build the handler's :class:`Request`."""
        sent, route = exchange.sent, exchange.route
        exchange.request = Request(
            method=sent.method,
            path=exchange.path,
            rest=exchange.rest,
            query=exchange.query,
            headers=sent.headers,
            body=body,
            remote=sent.remote or "",
            context=datacenter.context_for(self._context, route, exchange.query),
            pieces=self._bodies.pieces(sent) if route.streams_body else None,
        )
        return exchange.request

    def _execute(self, exchange: Exchange, outcome: Outcome) -> Work:
        """Start to execute the handler's outcome."""
        listing = _reshaped(exchange) if exchange.query.raw else None
        if listing is not None:
            pagination.check(listing, exchange.query)
        if isinstance(outcome, Reply | Render):
            return self._render(exchange, partial(_listed, exchange, outcome, listing))
        if isinstance(outcome, Stream):
            self._metrics.answers[exchange.route.group.name, "2xx"] += 1
            return self._encoder.stream(exchange.sent, outcome)
        if isinstance(outcome, Question):
            outcome = Ask(outcome)
        elif isinstance(outcome, Command):
            outcome = Propose(outcome)  # type: ignore[arg-type]  # every Command is one of the union
        if isinstance(outcome, Ask):
            if listing is not None:
                outcome = replace(outcome, present=partial(self._part, exchange, outcome, listing))
            return self._ask(exchange, outcome)
        return self._propose(exchange, outcome)

    def _part(
        self, exchange: Exchange, ask: Ask, listing: pagination.Listing, answer: Answer
    ) -> Reply:
        """The requested page of the list that ``ask`` builds from ``answer``."""
        query = exchange.query

        def whole() -> pagination.SplitList:
            reply = ask.present(answer) if ask.present else Reply(200, answer.body, JSON)
            return pagination.SplitList(reply, listing, query)

        if not (ask.kept and not ask.once and pagination.wanted(query)):
            return whole().part(pagination.asked(query))
        form = (exchange.path, query.get("filter"), query.get("near"))
        return self._page_cache.whole(answer, form, whole).part(pagination.asked(query))

    def _ask(self, exchange: Exchange, ask: Ask) -> Work:
        context = exchange.request.context
        server, config = context.server, context.config
        read, query = exchange.read_options, exchange.query
        if ask.once:
            read = structs.replace(read, index=0)
        if config.discovery_max_stale and exchange.route.path.startswith(DISCOVERY):
            read = options.discovery(read, query, config.discovery_max_stale)
        options.check_datacenter(query, config.datacenter)
        question = ask.question
        expression = query.get("filter")
        if expression and type(question) in FILTERS:
            question = Filtered(question, expression)
        near = query.get("near")
        if near and type(ask.question) in NEAR and not context.is_remote:
            question = Near(question, config.node_name if near == "_agent" else near)
        cacheable = exchange.route.cacheable and config.use_cache and not context.is_remote
        if read.cached and cacheable and not ask.once:
            if isinstance(server, TokenScopedBackend):
                question = server.attach_token(question)
            found = self._context.cache.get(
                question, token=exchange.request.token, index=read.index, wait=read.wait
            )
            return self._later(exchange, found, partial(self._present_cached, exchange, ask))
        read = options.fresh_enough(read, server.last_contact)
        answer = _at_once(server, question) if read.mode == "default" else None
        if answer is not None:
            blocked = self.blocking.begin(answer, read.index, read.wait)
            if blocked is None:
                return self._present(exchange, ask, read, answer)
            return self._wait(exchange, ask, read, blocked)
        reading = server.read(question, mode=read.mode, index=read.index, wait=read.wait)
        return self._later(exchange, reading, partial(self._present, exchange, ask, read))

    def _wait(
        self, exchange: Exchange, ask: Ask, read: ReadOptions, query: BlockingQuery
    ) -> Pending:
        """Park a blocking query, without a task."""
        return Pending(query.wait(), partial(self._woken, exchange, ask, read, query))

    def _woken(
        self,
        exchange: Exchange,
        ask: Ask,
        read: ReadOptions,
        query: BlockingQuery,
        wait: asyncio.Future[bool],
    ) -> Work:
        """Resume a blocking query whose answer was invalidated or whose deadline has passed."""
        try:
            if query.timed_out(wait):
                return self._present(exchange, ask, read, query.answer)
            server, question = exchange.request.context.server, query.answer.question
            current = _at_once(server, question)
            if current is None:
                left = max(query.until - self._context.runtime.clock.now(), MIN_WAIT)
                reading = server.read(question, mode=read.mode, index=read.index, wait=left)
                return self._later(exchange, reading, partial(self._present, exchange, ask, read))
            if query.update(current):
                return self._present(exchange, ask, read, current)
            return self._wait(exchange, ask, read, query)
        except Exception as error:  # noqa: BLE001 - as in _routed
            return self._failed(exchange, error)

    def _present(self, exchange: Exchange, ask: Ask, read: ReadOptions, answer: Answer) -> Work:
        server = exchange.request.context.server
        headers = index_headers(
            answer.index,
            # any read but a stale one is answered as the leader would answer it
            known_leader=server.known_leader or read.mode != "stale",
            last_contact=server.last_contact if read.mode == "stale" else 0.0,
        )
        if exchange.route.group.shows_consistency:
            headers["X-Consul-Effective-Consistency"] = read.effective
        kept: Freshness | None = None
        repeats = ask.kept and not ask.once and not exchange.request.context.is_remote
        if read.plain and read.mode != "consistent" and repeats:
            kept = read.mode  # local only: our servers do not see changes in other datacenters
        return self._render(
            exchange, partial(_presented, exchange, ask, answer, headers), answer, kept
        )

    def _present_cached(self, exchange: Exchange, ask: Ask, cached: Cached) -> Work:
        """Respond with a result from the agent's cache, adding the cache headers."""
        if cached.hit and self._cache_limiter.enabled:
            self._cache_limiter.admit("read")
        read, answer = exchange.read_options, cached.answer
        headers = index_headers(
            answer.index, known_leader=cached.known_leader, last_contact=cached.last_contact
        )
        headers["X-Consul-Effective-Consistency"] = read.effective
        headers |= cache_headers(hit=cached.hit, age=cached.age)
        kept: Freshness | None = "cached" if cached.repeats and not read.index else None
        reply = partial(_presented, exchange, ask, answer, headers)
        return self._render(exchange, reply, cached.rests_on, kept)

    def _propose(self, exchange: Exchange, propose: Propose) -> Work:
        """Propose on a leader, or else forward. The write completes even if the client leaves."""
        server, origin = exchange.request.context.server, exchange.origin
        future = server.propose(propose.command, origin)
        if future is not None:
            return Pending(future, partial(self._proposed, exchange, propose))
        change = self._shielded(server.write(propose.command, origin))
        return self._later(exchange, change, partial(self._changed, exchange, propose))

    def _proposed(
        self, exchange: Exchange, propose: Propose, future: asyncio.Future[object]
    ) -> Work:
        """Continue when the proposal's ``future`` is done."""
        server = exchange.request.context.server
        try:
            return self._changed(exchange, propose, server.outcome(future))
        except NotLeader:  # certainly not applied
            change = self._shielded(server.write(propose.command, exchange.origin))
            return self._later(exchange, change, partial(self._changed, exchange, propose))
        except Exception as error:  # noqa: BLE001 - as in _routed
            return self._failed(exchange, error)

    def _conclude(
        self, sent: web.BaseRequest, command: SetKey, future: asyncio.Future[object]
    ) -> Work:
        """Respond to a plain write that :attr:`writes` proposed."""
        path = sent.raw_path
        match = self._resolver.find(sent.method, path, "")[1]
        assert match is not None
        exchange = Exchange(
            sent, match.endpoint.methods[sent.method], path, match.rest, parse_query("")
        )
        self._request(exchange, command.value)
        return self._proposed(exchange, Propose(command), future)

    def _changed(self, exchange: Exchange, propose: Propose, result: object) -> Response:
        return self._answer(
            exchange, propose.present(result) if propose.present else Reply.of(result)
        )

    async def _shielded(self, change: Awaitable[T]) -> T:
        """Run ``change`` to completion even if the client disconnects."""
        task = asyncio.ensure_future(_coroutine(change))
        self._writes.add(task)
        task.add_done_callback(self._write_done)
        return await asyncio.shield(task)

    def _write_done(self, task: asyncio.Task[Any]) -> None:
        self._writes.discard(task)
        if not task.cancelled():
            task.exception()  # mark it retrieved: the client may be gone

    async def _later(
        self, exchange: Exchange, awaitable: Awaitable[T], then: Callable[[T], Work]
    ) -> Response:
        """Await ``awaitable`` and continue with ``then``."""
        try:
            work = then(await awaitable)
        except Exception as error:  # noqa: BLE001 - as in _routed
            return self._failed(exchange, error)
        return await finished(work)

    def _render(
        self,
        exchange: Exchange,
        reply: Callable[[], Reply],
        answer: Answer | None = None,
        kept: Freshness | None = None,
    ) -> Work:
        """The response for ``reply()``, built in a worker thread if that is slow.

        ``answer`` is the only input of the reply, if it has one. ``kept`` is the consistency mode
        under which the response may be cached, if it may be.
        """
        try:
            with Budget(LOOP_BUDGET):
                encoded = self._encoded(exchange, reply())
        except OverBudget:
            return self._render_later(exchange, reply, answer, kept)
        return self._send(exchange, *encoded, answer, kept)

    async def _render_later(
        self,
        exchange: Exchange,
        reply: Callable[[], Reply],
        answer: Answer | None,
        kept: Freshness | None,
    ) -> Response:
        try:
            encoded = await self._workers.run(
                lambda: self._encoded(exchange, reply()), shared=answer
            )
            return self._send(exchange, *encoded, answer, kept)
        except Exception as error:  # noqa: BLE001 - as in _routed
            return self._failed(exchange, error)

    def _encoded(self, exchange: Exchange, reply: Reply) -> tuple[Reply, Wire]:
        pretty = self._context.config.pretty or "pretty" in exchange.query
        return reply, self._encoder.wire(exchange.sent, reply, pretty=pretty)

    def _answer(self, exchange: Exchange, reply: Reply) -> Response:
        """The response for a short ``reply``."""
        return self._send(exchange, *self._encoded(exchange, reply), None, None)

    def _send(
        self,
        exchange: Exchange,
        reply: Reply,
        wire: Wire,
        answer: Answer | None,
        kept: Freshness | None,
    ) -> Response:
        self._metrics.answers[exchange.route.group.name, f"{reply.status // 100}xx"] += 1
        sent = exchange.sent
        if answer is not None and kept is not None and _is_for(answer, exchange.request):
            self._encoder.keep(sent, answer, wire, kept)
        return self._encoder.finish(sent, reply, wire)

    def _failed(self, exchange: Exchange, error: Exception) -> Response:
        """The error response. An unexpected error is logged, and is a 500 without details."""
        if isinstance(error, RegistryError):
            if not self._context.config.server:
                error = datacenter.refusal(error, exchange.route)
            return self._answer(exchange, _failure(exchange.route, error))
        if isinstance(error, UnicodeEncodeError):  # names in the Raft log must be text
            return self._answer(exchange, Reply(400, b"names must be valid UTF-8"))
        log.error("request failed", method=exchange.sent.method, path=exchange.path, exc_info=error)
        return self._answer(exchange, Reply(500, b"internal error"))


def _is_for(answer: Answer, request: Request) -> bool:
    """Whether a repeat of ``request`` would use the token for which ``answer`` was computed.

    If the request has no token, the agent's default token may have changed meanwhile.
    """
    question = answer.question
    return not isinstance(question, WithToken) or question.secret == request.secret


def _at_once(server: Backend, question: Question) -> Answer | None:
    """The result of a default read, if it is available without waiting."""
    try:
        return server.ask(question) if server.may_answer() else None
    except MustWait:
        return None


def _listed(
    exchange: Exchange, outcome: Reply | Render, listing: pagination.Listing | None
) -> Reply:
    """The handler's reply, or the requested page of it."""
    reply = outcome.reply() if isinstance(outcome, Render) else outcome
    if listing is None:
        return reply
    return pagination.SplitList(reply, listing, exchange.query).part(
        pagination.asked(exchange.query)
    )


def _presented(exchange: Exchange, ask: Ask, answer: Answer, headers: dict[str, str]) -> Reply:
    """The reply that ``ask`` builds from ``answer``, with ``headers`` added.

    For an empty error body, Consul sets the index headers too late to send them, unless its gzip
    handler delays the response.
    """
    if ask.present is None:
        return Reply(200, answer.body, JSON, headers)
    if answer.is_large:
        spend(answer.weight)  # ``present`` may traverse the whole value
    try:
        reply = ask.present(answer)
    except StatusError as error:
        accepted = exchange.sent.headers.get("Accept-Encoding", "")
        if str(error) or not accepts_gzip(accepted):
            raise
        reply = Reply(error.status)
    return Reply(reply.status, reply.body, reply.content_type, {**headers, **reply.headers})


async def _coroutine(change: Awaitable[T]) -> T:
    return await change


def _reshaped(exchange: Exchange) -> pagination.Listing | None:
    """The route's listing, if the request filters or paginates it."""
    listing = listing_of(exchange.route)
    return (
        listing if listing is not None and pagination.is_reshaped(listing, exchange.query) else None
    )


def _failure(route: Route, error: RegistryError) -> Reply:
    """The reply for an error whose message the client may see."""
    headers: dict[str, str] = {}
    reads = route.blocking or (route.reads_options and route.group.shows_consistency)
    if reads and route.group.index_on_failure and not isinstance(error, StatusError):
        headers = index_headers(0, known_leader=False, last_contact=0.0)
    if isinstance(error, Overloaded):
        headers["Retry-After"] = str(retry_after(error))
    text = str(error)[:MAX_ERROR].encode("utf-8", "surrogateescape")
    return Reply(status_of(error), text, headers=headers)
