"""The pipeline of every request: response cache, route, token, handler, then its outcome.

Errors are checked in Consul's order, which clients can observe: bad escape, unprintable path, path
cleaning, unknown path, blocked path, malformed query string, method, then the handler's own.

A request skips each stage that has nothing to do for it. That is decided once: for the
configuration (``RouteResolver``), for a route (``Route``) and for a block of headers (``Head``).
No permission is among these decisions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import lru_cache, partial
from inspect import isawaitable
from typing import Any, Final, TypeVar

from lictor.raft.errors import NotLeader
from lictor.registry.compat.url import Query, parse_query
from lictor.registry.errors import RegistryError
from lictor.registry.filter import compile_units
from lictor.registry.http.routing import datacenter, options, pagination, past
from lictor.registry.http.routing.acl_precedence import call_with_acls
from lictor.registry.http.routing.large_reply import LargeReply
from lictor.registry.http.routing.outcomes import Ask, Outcome, Propose, Render, Reply, Stream
from lictor.registry.http.routing.request import Request, ServerContext
from lictor.registry.http.routing.response import Wire
from lictor.registry.http.routing.routes import Handler, Match, Route, Router
from lictor.registry.limits.gate import Job, Slot
from lictor.registry.limits.rate_limits import RateLimiter
from lictor.registry.limits.workers import CHEAP_UNITS
from lictor.registry.model.commands.base import Command
from lictor.registry.model.questions.base import Question
from lictor.runtime.backoff import backoff_delay
from lictor.runtime.tasks import shield

from . import large_bodies, last_known, stale_reads
from .admission import operation_of
from .body import BodyReader
from .encode import Streamed
from .exchange import Exchange, Pending, Work, finished
from .headers import BadRequest
from .metrics import HTTPMetrics
from .parser import Message
from .reads import ReadRunner
from .resolve import RouteResolver, unsupported_method
from .responder import LARGE_RESPONSE, Responder
from .response_cache import MAX_KEY, ResponseCache

T = TypeVar("T")

MAX_CONTEXTS: Final = 1024
"""Tokens whose scoped backend is kept. It holds no permissions."""

MAX_FORWARDS: Final = 10
"""Times that a request is dispatched again, while its server has not applied a migration's end."""

_NO_QUERY: Final = parse_query("")


class Dispatcher:
    """Dispatches the requests of one HTTP server."""

    def __init__(
        self,
        router: Router,
        context: ServerContext,
        cache: ResponseCache,
        metrics: HTTPMetrics,
        limiter: RateLimiter | None = None,
    ) -> None:
        config, clock = context.config, context.runtime.clock
        self._context = context
        self._cache = cache
        self._acls = context.acl_cache
        self._workers = context.workers
        self._enter = context.workers.callers.enter
        self._resolver = RouteResolver(router, config)
        self._bodies = BodyReader(config, clock)
        self._responder = Responder(context, metrics, self._forward)
        self._encoder = self._responder.encoder
        unlimited = RateLimiter(clock)
        self._limiter = (limiter if config.server else None) or unlimited
        """A server charges each request as it arrives; a client agent, what reaches its backend."""
        self.reads = ReadRunner(
            context, self._responder, cache, (None if config.server else limiter) or unlimited
        )
        self._writes: set[asyncio.Task[Any]] = set()
        self._scoped = partial(_with_token, context)
        self._usual_context = lru_cache(maxsize=MAX_CONTEXTS)(self._scoped)
        self._call = _call_handler if context.tokens is None else call_with_acls
        self.refusal: Reply | None = None
        """If set, the reply to every request."""

    def use_router(self, router: Router) -> None:
        """Route later requests with ``router``, and drop the responses of the former routes."""
        self._resolver = RouteResolver(router, self._context.config)
        self._cache.trim(0)

    def begin(self, sent: Message) -> Work:
        """Respond to ``sent`` synchronously if possible; otherwise start the work.

        Raises:
            BadRequest: the target is malformed.
        """
        if self.refusal is not None:
            return self._encoder.wire(sent, self.refusal)
        if sent.method == "GET" and (found := self._cache.find(sent)) is not None:
            if not isinstance(found, Wire):
                return Pending(found, partial(self._retry, sent))
            return found if len(found.body) < LARGE_RESPONSE else self._route(sent, found)
        return self._route(sent)

    def _retry(self, sent: Message, confirmation: asyncio.Future[bool]) -> Work:
        found = self._cache.find_confirmed(sent) if confirmation.result() else None
        return found if found and len(found.body) < LARGE_RESPONSE else self._route(sent, found)

    def _route(self, sent: Message, cached: Wire | None = None) -> Work:
        """A large ``cached`` response is routed too, to find out whose turn it must wait for."""
        method, head, resolver = sent.method, sent.head, self._resolver
        if head.length and method == "HEAD":  # as in Go's server
            raise BadRequest
        path, _, raw_query = sent.target.partition("?")
        match = resolver.find_canonical(path)
        if match is None:
            found = resolver.find(sent)
            if isinstance(found, Reply):
                return self._encoder.wire(sent, found, routed=False)
            match, path = found
        if resolver.has_restrictions or head.from_browser:
            refusal = resolver.refusal(method, path, sent.remote, head.headers)
            if refusal is not None:
                return self._refuse(sent, match, refusal)
        if not raw_query:
            return self._routed(sent, match, path, _NO_QUERY, cached)
        parsed = resolver.with_query(sent, match, raw_query)
        if isinstance(parsed, Reply):
            return self._refuse(sent, match, parsed)
        match, query = parsed
        return self._routed(sent, match, path, query, cached)

    def _refuse(self, sent: Message, match: Match, reply: Reply, *, pretty: bool = False) -> Wire:
        """The response to a request that reaches no route of its endpoint."""
        self._responder.failed_writes.note(sent, match.endpoint.path, reply, sent.head.token)
        return self._encoder.wire(sent, reply, pretty=pretty)

    def _routed(
        self, sent: Message, match: Match, path: str, query: Query, cached: Wire | None
    ) -> Work:
        """Continue with the endpoint that ``path`` matched."""
        method, head, context = sent.method, sent.head, self._context
        token, pretty = head.token, context.config.pretty
        if query.raw:
            token, pretty = query.get("token") or token, pretty or "pretty" in query.names
        route = match.endpoint.methods.get(method)
        if route is None:
            return self._refuse(sent, match, unsupported_method(method, match), pretty=pretty)
        if route.endless:
            sent.endless = True
        secret = ""
        if context.tokens is not None:
            secret = token or context.tokens.current_default()
            context = (self._usual_context if len(secret) <= MAX_KEY else self._scoped)(secret)
        self._enter(secret, sent.remote, route.method, route.path)
        request = Request(method, path, match.rest, query, head.headers, sent.remote, context)
        exchange = Exchange(sent, route, query, request, token, pretty)
        if cached is not None:
            return self._responder.send(exchange, cached)
        try:
            if (acls := self._acls) and secret in acls.ended and route.needs_token:
                acls.refuse_ended(secret)
            if sent.body is not None and (work := self._take_body(exchange)) is not None:
                return work
            if query.raw or head.has_options or route.needs_admission or self._limiter.enabled:
                return self._admit(exchange)
            return self._execute(exchange, self._call(route, request))
        except Exception as error:  # noqa: BLE001 - becomes a response; logged if unexpected
            return self._responder.failed(exchange, error)

    def _take_body(self, exchange: Exchange) -> Work | None:
        """Give the request its body. One that is large or incomplete goes on from here."""
        body = self._bodies.whole(exchange.sent, exchange.route)
        if not isinstance(body, bytes):
            return self._responder.later(exchange, body, partial(self._received, exchange))
        exchange.request.body = body
        return self._admit(exchange) if len(body) > large_bodies.SMALL_BODY else None

    def _received(self, exchange: Exchange, body: bytes) -> Work:
        request, tokens = exchange.request, self._context.tokens
        request.body = body
        if tokens is not None and not exchange.token:  # it may have been replaced meanwhile
            request.context = self._scoped(tokens.default)
        return self._admit(exchange)

    def _admit(self, exchange: Exchange) -> Work:
        """Charge the rate limit, choose the datacenter, and resolve a token that is needed here."""
        request, route, context = exchange.request, exchange.route, self._context
        if self._limiter.enabled:
            self._limiter.admit(operation_of(route, request.body))
        if route.streams_body:
            request.chunks = self._bodies.chunks(exchange.sent)
        secret = None if context.tokens is None else exchange.token or context.tokens.default
        if exchange.query.any("dc", "datacenter"):
            there = datacenter.context_for(context, route, exchange.query)
            if there is not context:
                request.context = there if secret is None else _with_token(there, secret)
        handle: Callable[[Exchange], Work] = self._handle
        if last_known.PARAMETER in exchange.query.names:
            handle = partial(last_known.handled, handle=handle)
        elif route.path in stale_reads.READ_BY_HANDLER:
            handle = partial(stale_reads.handled, handle=handle)
        elif route.reads.last_known:
            handle = partial(last_known.handled_by_default, handle=handle)
        if secret is None or (context.config.server and not route.local_acl):
            return handle(exchange)  # a server's state ends the waits of a token
        return self._for_token(secret, handle, exchange)

    def _for_token(
        self, secret: str, handle: Callable[[Exchange], Work], exchange: Exchange
    ) -> Work:
        """``handle`` a request with ACLs. If it waits in the agent, it ends with its token."""
        assert self._acls is not None
        route = exchange.route
        if route.local_acl:
            handle = partial(self._resolved, secret, handle)
        elif "stale" in exchange.query.names and not self._context.server.known_leader:
            self._acls.follow(secret)  # without a leader, 0.4.0 servers expire no token
        if route.method == "GET" and route.needs_token and exchange.query.any("index", "hash"):
            waiting = self._acls.while_valid(secret, lambda: finished(handle(exchange)))
            return self._responder.later(exchange, waiting, lambda response: response)
        return handle(exchange)

    def _resolved(
        self, secret: str, handle: Callable[[Exchange], Work], exchange: Exchange
    ) -> Work:
        return self._responder.later(exchange, _resolve_token(exchange, secret), handle)

    def _handle(self, exchange: Exchange) -> Work:
        """Check the options, call the handler and start to execute its outcome."""
        request, route = exchange.request, exchange.route
        if route.gate is not None:
            route.gate(request)
        if exchange.query.raw or exchange.sent.head.has_options:
            if route.namespaced:
                options.refuse_namespace(exchange.query, request.headers)
            options.refuse_unsupported(exchange.query, request.headers, route.query)
            if route.reads.blocking or route.reads.validates_options:
                request.read_options  # noqa: B018 - its errors come before the handler's
        if "at" in exchange.query.names:
            past.check(request, route)
        decide = partial(self._call, route)
        if len(request.body) > large_bodies.SMALL_BODY:
            return self._queue(exchange, decide)
        if exchange.query.raw and _has_costly_filter(exchange):
            return self._take_turn(exchange, decide, None)
        return self._execute(exchange, decide(request))

    def _queue(self, exchange: Exchange, decide: Handler) -> Work:
        """Handle a sizable body: wait for room among the large writes, then for the loop."""
        route, body = exchange.route, exchange.request.body
        if large_bodies.is_large(route, body):
            decide = partial(large_bodies.handled, route, decide)
        if not (weight := large_bodies.weight_of(route, body)):
            return self._take_turn(exchange, decide, None)
        slot = self._workers.writes.request(weight, size_bytes=len(body))
        if isinstance(slot, Job):
            return self._responder.after(exchange, slot, self._granted, decide)
        return self._take_turn(exchange, decide, slot)

    def _granted(self, exchange: Exchange, decide: Handler, job: Job) -> Work:
        return self._take_turn(exchange, decide, job.result())

    def _take_turn(self, exchange: Exchange, decide: Handler, slot: Slot | None) -> Work:
        route, body = exchange.route, exchange.request.body
        start = partial(self._start, exchange, decide, slot)
        turn = self._workers.timed(start, later_units=large_bodies.later_units(route, body))
        if not isinstance(turn, Job):
            return turn
        if slot is not None:
            turn.add_done_callback(partial(_release_if_dropped, slot))
        return self._responder.after(exchange, turn, lambda _, done: done.result())

    def _start(self, exchange: Exchange, decide: Handler, slot: Slot | None) -> Pending:
        """Execute the request; a write goes on if the client leaves. Then release ``slot``."""
        try:
            work = self._execute(exchange, decide(exchange.request))
        except Exception as error:  # noqa: BLE001 - becomes a response; logged if unexpected
            work = self._responder.failed(exchange, error)
        if isinstance(work, Pending):
            end = work.future
        else:
            end = asyncio.ensure_future(finished(work))
            is_read = exchange.route.method == "GET"
            work = Pending(end if is_read else self._shielded(end), asyncio.Future.result)
        if slot is not None:
            slot.usage.body_bytes += len(exchange.request.body)
            end.add_done_callback(slot.release)
        return work

    def _execute(self, exchange: Exchange, outcome: Outcome | Awaitable[Outcome]) -> Work:
        """Start to execute the handler's outcome."""
        if isinstance(outcome, Ask):
            if exchange.query.raw and (listing := _reshaped(exchange)) is not None:
                outcome = self.reads.paginated(exchange, outcome, listing)
            return self.reads.begin(exchange, outcome)
        if isinstance(outcome, Command):
            return self._propose(exchange, Propose(outcome))
        if isinstance(outcome, Question):
            return self._execute(exchange, Ask(outcome))
        if isinstance(outcome, Propose):
            return self._propose(exchange, outcome)
        if isawaitable(outcome):
            work = outcome if exchange.route.method == "GET" else self._shielded(outcome)
            return self._responder.later(exchange, work, partial(self._execute, exchange))
        if isinstance(outcome, Stream):
            self._responder.count(exchange, 200)
            return self._encoder.stream(outcome)
        if isinstance(outcome, Reply) and outcome.status >= 400:
            self._responder.log_failure(exchange, outcome)
        build = partial(self._encode, exchange, outcome, _reshaped(exchange))
        return self._responder.render(exchange, build)

    def _encode(
        self, exchange: Exchange, outcome: Reply | Render, listing: pagination.Listing | None
    ) -> Wire | Streamed:
        """The handler's reply, or the requested page of it; also from a worker thread."""
        reply, query = outcome.reply() if isinstance(outcome, Render) else outcome, exchange.query
        if listing is not None:
            reply = pagination.SplitList(reply, listing, query).part(pagination.parse_part(query))
        if type(reply) is LargeReply:
            return self._responder.large.encode(exchange, reply)
        return self._responder.encode(exchange, reply)

    async def _forward(self, exchange: Exchange, refusal: RegistryError) -> Wire | Streamed:
        """Have Consul respond. If it is no longer the owner, call the handler again."""
        from .consul_forwarding import forward

        request, route, responder = exchange.request, exchange.route, self._responder
        if exchange.forwards >= MAX_FORWARDS:
            return responder.error(exchange, refusal)
        try:
            sending = forward(request, route, refusal)
            outcome = await (sending if route.method == "GET" else self._shielded(sending))
        except Exception as error:  # noqa: BLE001 - becomes a response; logged if unexpected
            return responder.error(exchange, error)
        if outcome is None and exchange.forwards:
            await self._context.runtime.clock.sleep(backoff_delay(exchange.forwards, 0.01, 2.0))
        exchange.forwards += 1
        try:
            work = self._execute(exchange, outcome or self._call(route, request))
        except Exception as error:  # noqa: BLE001 - as above
            work = responder.failed(exchange, error)
        return await finished(work)

    # -- writes -----------------------------------------------------------------------------------

    def _propose(self, exchange: Exchange, propose: Propose) -> Work:
        """Propose without a task if possible. The write completes even if the client leaves."""
        request = exchange.request
        request.command = propose.command
        future = request.context.server.propose(propose.command, request.origin)
        if future is None:
            return self._write(exchange, propose)
        return Pending(future, partial(self._proposed, exchange, propose))

    def _proposed(self, exchange: Exchange, propose: Propose, done: asyncio.Future[object]) -> Work:
        try:
            return self._written(exchange, propose, exchange.request.context.server.outcome(done))
        except NotLeader:  # certainly not applied
            return self._write(exchange, propose)
        except Exception as error:  # noqa: BLE001 - becomes a response; logged if unexpected
            return self._responder.failed(exchange, error)

    def _write(self, exchange: Exchange, propose: Propose) -> Work:
        request = exchange.request
        change = self._shielded(request.server.write(propose.command, request.origin))
        return self._responder.later(exchange, change, partial(self._written, exchange, propose))

    def _written(self, exchange: Exchange, propose: Propose, result: object) -> Wire:
        if propose.present is None:
            return self._responder.result(exchange, result)
        return self._responder.reply(exchange, propose.present(result))

    def _shielded(self, change: Awaitable[T]) -> asyncio.Future[T]:
        """Run ``change`` to completion even if the client disconnects."""
        task = asyncio.ensure_future(change)
        self._writes.add(task)
        task.add_done_callback(self._write_done)
        return shield(task)

    def _write_done(self, task: asyncio.Task[Any]) -> None:
        self._writes.discard(task)
        if not task.cancelled():
            task.exception()  # mark it retrieved: the client may be gone


def _call_handler(route: Route, request: Request) -> Outcome | Awaitable[Outcome]:
    return route.handler(request)


def _has_costly_filter(exchange: Exchange) -> bool:
    """Whether a read has a filter that is slow to compile, which its handler may do."""
    query = exchange.query
    return "filter" in query.names and compile_units(query.get("filter")) > CHEAP_UNITS


def _release_if_dropped(slot: Slot, turn: asyncio.Future[Work]) -> None:
    if turn.cancelled() or turn.exception() is not None:
        slot.release()


def _with_token(context: ServerContext, secret: str) -> ServerContext:
    return replace(context, server=context.server.with_token(secret))


async def _resolve_token(exchange: Exchange, secret: str) -> Exchange:
    """Resolve the token of a request that the agent authorizes itself."""
    await exchange.request.resolve_token(secret)
    return exchange


def _reshaped(exchange: Exchange) -> pagination.Listing | None:
    """The route's listing, if the request filters or paginates it; validates the parameters."""
    listing = exchange.route.listing
    if listing is None or not pagination.is_reshaped(listing, exchange.query):
        return None
    pagination.check(listing, exchange.query)
    return listing
