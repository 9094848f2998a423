"""The pipeline of every request: response cache, route, token, handler, then its outcome.

Errors are checked in Consul's order, which clients can observe: bad escape, unprintable path, path
cleaning, unknown path, blocked path, malformed query string, method, then the handler's own.

A request skips each stage that has nothing to do for it. That is decided once: for the
configuration (``RouteResolver``), for a route (``Route``), for a block of headers (``Head``) and
for a request (``has_options``). No permission is among these decisions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import lru_cache, partial
from inspect import isawaitable
from typing import Any, Final

from lictor.raft.errors import NotLeader
from lictor.registry.compat.url import parse_query
from lictor.registry.errors import RegistryError
from lictor.registry.filter import compile_units
from lictor.registry.http.routing import datacenter, options, pagination, past
from lictor.registry.http.routing.acl_precedence import call_with_acls
from lictor.registry.http.routing.large_reply import LargeReply
from lictor.registry.http.routing.message import Message
from lictor.registry.http.routing.outcomes import Ask, Outcome, Propose, Render, Reply, Stream
from lictor.registry.http.routing.request import Request, ServerContext
from lictor.registry.http.routing.response import Wire
from lictor.registry.http.routing.routes import Handler, Match, Router
from lictor.registry.limits.gate import Job, Slot
from lictor.registry.limits.rate_limits import RateLimiter
from lictor.registry.limits.workers import CHEAP_UNITS
from lictor.registry.model.commands.base import Command
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.questions.base import Question
from lictor.runtime.backoff import backoff_delay
from lictor.runtime.tasks import shield

from . import large_bodies, last_known, stale_reads
from .admission import operation_of
from .body import BodyReader
from .encode import Streamed
from .headers import BadRequest
from .metrics import HTTPMetrics
from .reads import ReadRunner
from .resolve import READY, RouteResolver, probe_route, unsupported_method
from .responder import LARGE_RESPONSE, Present, Responder
from .response_cache import MAX_KEY, ResponseCache
from .work import Pending, Work, finished, through_stages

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
        self._callers = context.workers.callers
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

    def begin(self, sent: Message) -> Work:
        """The cached response to ``sent``, or its refusal, or the work that leads to a response.

        Raises:
            BadRequest: the target is malformed.
        """
        if self.refusal is not None:
            is_probe = sent.target.partition("?")[0] == READY
            reply = Reply(503, self.refusal.body) if is_probe else self.refusal
            return self._encoder.wire(sent, reply)
        if sent.head.public_host and (refusal := self._resolver.rebinding_refusal(sent)):
            return self._encoder.wire(sent, refusal)  # before the cache, whose key has no Host
        cache = self._cache
        if sent.target in cache.targets and (found := cache.find(sent)) is not None:
            if not isinstance(found, Wire):
                return Pending(found, partial(self._retry, sent))
            return found if len(found.body) < LARGE_RESPONSE else self._route(sent, found)
        return self._route(sent, None)

    def _retry(self, sent: Message, confirmation: asyncio.Future[bool]) -> Work:
        found = self._cache.find_confirmed(sent) if confirmation.result() else None
        return found if found and len(found.body) < LARGE_RESPONSE else self._route(sent, found)

    def _route(self, sent: Message, cached: Wire | None) -> Work:
        """A large ``cached`` response is routed too, to find out whose turn it must wait for."""
        method, head, resolver, context = sent.method, sent.head, self._resolver, self._context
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
            refusal = resolver.refusal(sent, path)
            if refusal is not None:
                return self._refuse(sent, match, refusal)
        query, token, pretty = _NO_QUERY, head.token, context.config.pretty
        if raw_query:
            parsed = resolver.with_query(sent, match, raw_query)
            if isinstance(parsed, Reply):
                return self._refuse(sent, match, parsed)
            match, query = parsed
            token, pretty = query.get("token") or token, pretty or "pretty" in query.names
        route = match.endpoint.methods.get(method) or probe_route(method, path, match)
        if route is None:
            return self._refuse(sent, match, unsupported_method(method, match), pretty=pretty)
        secret = ""
        if context.tokens is not None:
            secret = token or context.tokens.current_default()
            context = (self._usual_context if len(secret) <= MAX_KEY else self._scoped)(secret)
        has_options = head.has_options or (raw_query != "" and not query.names <= route.arguments)
        request = Request(sent, route, path, match.rest, query, context, has_options, pretty)
        return self._run(request, secret, cached)

    def _refuse(self, sent: Message, match: Match, reply: Reply, *, pretty: bool = False) -> Wire:
        """The response to a request that reaches no route of its endpoint."""
        self._responder.failed_writes.note(sent, match.endpoint.path, reply, sent.head.token)
        return self._encoder.wire(sent, reply, pretty=pretty)

    def _run(self, request: Request, secret: str, cached: Wire | None) -> Work:
        """Take ``request`` through the stages that it needs. ``secret`` is its effective token."""
        sent, route = request.sent, request.route
        if route.endless:
            sent.endless = True
        self._callers.enter(secret, sent.remote, route.method, route.path)
        if cached is not None:
            return self._responder.send(request, cached)
        try:
            if (acls := self._acls) and secret in acls.ended and route.needs_token:
                acls.refuse_ended(secret)
            if sent.body is not None:
                body = self._bodies.whole(sent, route)
                if not isinstance(body, bytes):
                    return self._responder.later(request, body, partial(self._received, request))
                request.body = body
                if len(body) > large_bodies.SMALL_BODY:
                    return self._admit(request)
            if request.has_options or route.needs_admission or self._limiter.enabled:
                return self._admit(request)
            return self._execute(request, self._call(request))
        except Exception as error:  # noqa: BLE001 - becomes a response; logged if unexpected
            return self._responder.failed(request, error)

    def _received(self, request: Request, body: bytes) -> Work:
        tokens = self._context.tokens
        request.body = body
        if tokens is not None and not request.sent_token:  # it may have been replaced meanwhile
            request.context = self._scoped(tokens.default)
        return self._admit(request)

    def _admit(self, request: Request) -> Work:
        """Charge the rate limit, choose the datacenter, and resolve a token that is needed here."""
        route, context = request.route, self._context
        if self._limiter.enabled:
            self._limiter.admit(operation_of(route, request.body))
        if route.streams_body:
            request.chunks = self._bodies.chunks(request.sent)
        secret = None if context.tokens is None else request.sent_token or context.tokens.default
        if request.query.any("dc", "datacenter"):
            there = datacenter.context_for(context, route, request.query)
            if there is not context:
                request.context = there if secret is None else _with_token(there, secret)
        handle: Callable[[Request], Work] = self._handle
        if last_known.PARAMETER in request.query.names:
            handle = partial(last_known.handled, handle=handle)
        elif route.path in stale_reads.READ_BY_HANDLER:
            handle = partial(stale_reads.handled, handle=handle)
        elif route.reads.last_known:
            handle = partial(last_known.handled_by_default, handle=handle)
        if secret is None or (context.config.server and not route.local_acl):
            return handle(request)  # a server's state ends the waits of a token
        return self._for_token(secret, handle, request)

    def _for_token(self, secret: str, handle: Callable[[Request], Work], request: Request) -> Work:
        """``handle`` a request with ACLs. If it waits in the agent, it ends with its token."""
        assert self._acls is not None
        route = request.route
        if route.local_acl:
            handle = partial(self._resolved, secret, handle)
        if route.method == "GET" and route.needs_token and request.query.any("index", "hash"):
            waiting = self._acls.while_valid(secret, lambda: finished(handle(request)))
            return self._responder.later(request, waiting, lambda response: response)
        return handle(request)

    def _resolved(self, secret: str, handle: Callable[[Request], Work], request: Request) -> Work:
        return self._responder.later(request, _resolve_token(request, secret), handle)

    def _handle(self, request: Request) -> Work:
        """Check the options, call the handler and start to execute its outcome."""
        route = request.route
        if route.gate is not None:
            route.gate(request)
        if request.has_options:
            if route.namespaced:
                request.refuse_namespace()
            options.refuse_unsupported(request.query, request.headers, route.query)
            if route.reads.blocking or route.reads.validates_options:
                request.read_options  # noqa: B018 - its errors come before the handler's
        if "at" in request.query.names:
            past.check(request)
        if len(request.body) > large_bodies.SMALL_BODY:
            return self._queue(request)
        if request.has_options and _has_costly_filter(request):
            return self._take_turn(request, self._call, None)
        return self._execute(request, self._call(request))

    def _queue(self, request: Request) -> Work:
        """Handle a sizable body: wait for room among the large writes, then for the loop."""
        route, body = request.route, request.body
        decide: Handler = self._call
        if large_bodies.is_large(route, body):
            decide = partial(large_bodies.handled, decide)
        if not (weight := large_bodies.weight_of(route, body)):
            return self._take_turn(request, decide, None)
        slot = self._workers.writes.request(weight, size_bytes=len(body))
        if isinstance(slot, Job):
            return self._responder.after(request, slot, self._granted, decide)
        return self._take_turn(request, decide, slot)

    def _granted(self, request: Request, decide: Handler, job: Job) -> Work:
        return self._take_turn(request, decide, job.result())

    def _take_turn(self, request: Request, decide: Handler, slot: Slot | None) -> Work:
        route, body = request.route, request.body
        start = partial(self._start, request, decide, slot)
        turn = self._workers.timed(start, later_units=large_bodies.later_units(route, body))
        if not isinstance(turn, Job):
            return turn
        if slot is not None:
            turn.add_done_callback(partial(_release_if_dropped, slot))
        return self._responder.after(request, turn, lambda _, done: done.result())

    def _start(self, request: Request, decide: Handler, slot: Slot | None) -> Pending:
        """Execute the request; a write goes on if the client leaves. Then release ``slot``."""
        try:
            work: Work = through_stages(self._execute(request, decide(request)))
        except Exception as error:  # noqa: BLE001 - becomes a response; logged if unexpected
            work = self._responder.failed(request, error)
        if isinstance(work, Pending):
            end = work.future
        else:
            end = asyncio.ensure_future(finished(work))
            is_read = request.route.method == "GET"
            work = Pending(end if is_read else self._shielded(end), asyncio.Future.result)
        if slot is not None:
            slot.usage.body_bytes += len(request.body)
            end.add_done_callback(slot.release)
        return work

    def _execute(self, request: Request, outcome: Outcome | Awaitable[Outcome]) -> Work:
        """Start to execute the handler's outcome."""
        if isinstance(outcome, Ask):
            return self.reads.begin(request, outcome)
        if isinstance(outcome, Command):
            return partial(self._propose, request, outcome, None)
        if isinstance(outcome, Question):
            return self.reads.begin(request, Ask(outcome))
        if isinstance(outcome, Propose):
            return partial(self._propose, request, outcome.command, outcome.present)
        if isawaitable(outcome):
            work = outcome if request.route.method == "GET" else self._shielded(outcome)
            return self._responder.later(request, work, partial(self._execute, request))
        if isinstance(outcome, Stream):
            self._responder.count(request, 200)
            return self._encoder.stream(outcome)
        if isinstance(outcome, Reply) and outcome.status >= 400:
            self._responder.log_failure(request, outcome)
        build = partial(
            self._encode,
            request,
            outcome,
            pagination.requested_listing(request.route.listing, request.query),
        )
        return self._responder.render(request, build)

    def _encode(
        self, request: Request, outcome: Reply | Render, listing: pagination.Listing | None
    ) -> Wire | Streamed:
        """The handler's reply, or the requested page of it; also from a worker thread."""
        reply, query = outcome.reply() if isinstance(outcome, Render) else outcome, request.query
        if listing is not None:
            reply = pagination.SplitList(reply, listing, query).part(pagination.parse_part(query))
        if type(reply) is LargeReply:
            return self._responder.large.encode(request, reply)
        return self._responder.encode(request, reply)

    async def _forward(self, request: Request, refusal: RegistryError) -> Wire | Streamed:
        """Have Consul respond. If it is no longer the owner, call the handler again."""
        from .consul_forwarding import forward

        route, responder = request.route, self._responder
        if request.forwards >= MAX_FORWARDS:
            return responder.error(request, refusal)
        try:
            sending = forward(request, refusal)
            outcome = await (sending if route.method == "GET" else self._shielded(sending))
        except Exception as error:  # noqa: BLE001 - becomes a response; logged if unexpected
            return responder.error(request, error)
        if outcome is None and request.forwards:
            await self._context.runtime.clock.sleep(backoff_delay(request.forwards, 0.01, 2.0))
        request.forwards += 1
        try:
            work = self._execute(request, outcome or self._call(request))
        except Exception as error:  # noqa: BLE001 - as above
            work = responder.failed(request, error)
        return await finished(work)

    # -- writes -----------------------------------------------------------------------------------

    def _propose(self, request: Request, command: AnyCommand, present: Present | None) -> Work:
        """Propose without a task if possible. The write completes even if the client leaves."""
        request.command = command
        try:
            future = request.context.server.propose(command, request.origin)
        except Exception as error:  # noqa: BLE001 - becomes a response; logged if unexpected
            return self._responder.failed(request, error)
        if future is None:
            return self._write(request, command, present)
        return Pending(future, partial(self._proposed, request, command, present))

    def _proposed(
        self,
        request: Request,
        command: AnyCommand,
        present: Present | None,
        done: asyncio.Future[object],
    ) -> Work:
        try:
            return self._responder.result(request, present, request.context.server.outcome(done))
        except NotLeader:  # certainly not applied
            return self._write(request, command, present)
        except Exception as error:  # noqa: BLE001 - as above
            return self._responder.failed(request, error)

    def _write(self, request: Request, command: AnyCommand, present: Present | None) -> Work:
        change = self._shielded(request.server.write(command, request.origin))
        written = partial(self._responder.result, request, present)
        return self._responder.later(request, change, written)

    def _shielded[T](self, change: Awaitable[T]) -> asyncio.Future[T]:
        """Run ``change`` to completion even if the client disconnects."""
        task = asyncio.ensure_future(change)
        self._writes.add(task)
        task.add_done_callback(self._write_done)
        return shield(task)

    def _write_done(self, task: asyncio.Task[Any]) -> None:
        self._writes.discard(task)
        if not task.cancelled():
            task.exception()  # mark it retrieved: the client may be gone


def _call_handler(request: Request) -> Outcome | Awaitable[Outcome]:
    return request.route.handler(request)


def _has_costly_filter(request: Request) -> bool:
    """Whether a read has a filter that is slow to compile, which its handler may do."""
    query = request.query
    return "filter" in query.names and compile_units(query.get("filter")) > CHEAP_UNITS


def _release_if_dropped(slot: Slot, turn: asyncio.Future[Work]) -> None:
    if turn.cancelled() or turn.exception() is not None:
        slot.release()


def _with_token(context: ServerContext, secret: str) -> ServerContext:
    return replace(context, server=context.server.with_token(secret))


async def _resolve_token(request: Request, secret: str) -> Request:
    """Resolve the token of a request that the agent authorizes itself."""
    await request.resolve_token(secret)
    return request
