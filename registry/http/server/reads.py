"""Runs the question of a read: consistency mode, blocking, ``?cached`` and response headers."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from msgspec import structs

from lictor import phrases
from lictor.registry.agent.cache import MAX_LAG, Cached
from lictor.registry.backend.interface import LocalReader
from lictor.registry.backend.token_scoped import TokenScopedBackend
from lictor.registry.errors import MustWait, NoLeader
from lictor.registry.http.routing import options, pagination, past
from lictor.registry.http.routing.errors import StatusError
from lictor.registry.http.routing.large_reply import LargeReply
from lictor.registry.http.routing.options import ReadOptions
from lictor.registry.http.routing.outcomes import JSON, Ask, Reply
from lictor.registry.http.routing.request import Request, ServerContext
from lictor.registry.http.routing.response import Wire, cache_headers
from lictor.registry.limits.budget import LOOP_BUDGET, spend
from lictor.registry.limits.rate_limits import RateLimiter
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.wrappers import Filtered, Near
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.blocking import BlockingQueries, BlockingQuery
from lictor.registry.queries.evaluate import FILTERS, LOOKUPS, NEAR
from lictor.registry.queries.large import large_value
from lictor.registry.queries.lost_permissions import looks_like_loss

from .encode import ReadStatus, Streamed
from .last_known import with_age
from .responder import LARGE_RESPONSE, Responder
from .response_cache import Freshness, ResponseCache
from .stale_reads import MIN_WAIT, StaleBackend
from .work import Pending, Work

SMALL_RECORD: Final = 8 * 1024
"""Bytes that can be indented and compressed within ``workers.CHEAP_UNITS``."""


class ReadRunner:
    """The reads of one HTTP server. ``limiter`` is charged for hits of the agent's cache."""

    def __init__(
        self,
        context: ServerContext,
        responder: Responder,
        cache: ResponseCache,
        limiter: RateLimiter,
    ) -> None:
        self._context = context
        self._responder = responder
        self._encoder = responder.encoder
        self._cache = cache
        self._limiter = limiter
        self._relaxes_discovery = bool(context.config.discovery_max_stale)
        self._is_client = not context.config.server
        self._pages = pagination.PageCache(context.runtime.caches)
        self.blocking = BlockingQueries(context.runtime, staggered=True)
        """The blocking queries on the local state. The HTTP server closes them."""

    def _paginated(self, request: Request, ask: Ask, listing: pagination.Listing) -> Ask:
        """``ask``, presenting only the requested page of its list."""
        query = request.query

        def page(answer: Answer) -> Reply:
            def whole() -> pagination.SplitList:
                reply = ask.present(answer) if ask.present else Reply(200, answer.body, JSON)
                return pagination.SplitList(reply, listing, query)

            if not (ask.cacheable and not ask.once and pagination.is_requested(query)):
                return whole().part(pagination.parse_part(query))
            form = (request.path, query.get("filter"), query.get("near"))
            return self._pages.whole(answer, form, whole).part(pagination.parse_part(query))

        return structs.replace(ask, present=page)

    def begin(self, request: Request, ask: Ask) -> Work:
        """Respond to ``ask``, or start to."""
        if request.has_options or self._relaxes_discovery:
            return self._with_options(request, ask)
        return partial(self._once, request, ask, options.DEFAULT, ask.question)

    def _with_options(self, request: Request, ask: Ask) -> Work:
        if listing := pagination.requested_listing(request.route.listing, request.query):
            ask = self._paginated(request, ask, listing)
        question = ask.question
        context, read = request.context, request.read_options
        server, config = context.server, context.config
        if config.discovery_max_stale and request.route.reads.discovery:
            read = options.discovery(read, request.query, config.discovery_max_stale)
        if request.has_options:
            read = structs.replace(read, index=0) if ask.once else read
            question = _refined(request, question)
            cacheable = request.route.reads.cacheable and config.use_cache and not context.is_remote
            if read.cached and cacheable and not ask.once:
                found = self._from_cache(request, question, read)
                return self._responder.later(request, found, partial(self._cached, request, ask))
        if read.max_stale:
            read = options.fresh_enough(read, server.last_contact)
        if read.index or pagination.is_requested(request.query):
            return self._watch(request, ask, read, question)
        return partial(self._once, request, ask, read, question)

    def _once(self, request: Request, ask: Ask, read: ReadOptions, question: Question) -> Work:
        """Read without blocking, and without a task if possible."""
        try:
            started = request.context.server.try_read(question, read.mode)
            if started is None:
                return self._read(request, ask, read, question)
        except Exception as error:  # noqa: BLE001 - becomes a response; logged if unexpected
            return self._responder.failed(request, error)
        if isinstance(started, Answer):
            return partial(self._responder.continued, self._present, request, ask, read, started)
        return Pending(started, partial(self._arrived, request, ask, read, question))

    def _watch(self, request: Request, ask: Ask, read: ReadOptions, question: Question) -> Work:
        """Read an answer that is needed again: by a blocking query, or for the next page."""
        server = request.context.server
        answer = _at_once(server, question) if read.mode == "default" else None
        if answer is None:
            return self._read(request, ask, read, question)
        query = self.blocking.begin(answer, read.index, read.wait)
        if query is None:
            return self._present(request, ask, read, answer)
        return self._responder.after(request, query.wait(), self._woken, ask, read, query)

    def _read(self, request: Request, ask: Ask, read: ReadOptions, question: Question) -> Work:
        """Read in a task, which can wait for a leader, a worker thread or a change."""
        present = partial(self._present, request, ask, read)
        keeps = read.mode == "stale" and self._is_client and request.used_copy is None
        stale = StaleBackend(request, read.max_stale) if keeps else None
        server = stale or request.context.server
        reading = server.read(question, mode=read.mode, index=read.index, wait=read.wait)
        work = self._responder.later(request, reading, present)
        return work if stale is None else with_age(work, stale)

    def _arrived(
        self,
        request: Request,
        ask: Ask,
        read: ReadOptions,
        question: Question,
        started: asyncio.Future[Answer | None],
    ) -> Work:
        try:
            answer = started.result()
            if answer is None:
                return self._read(request, ask, read, question)
            return self._present(request, ask, read, answer)
        except Exception as error:  # noqa: BLE001 - becomes a response; logged if unexpected
            if read.mode == "stale" and isinstance(error, NoLeader):  # there may be a copy
                return self._read(request, ask, read, question)
            return self._responder.failed(request, error)

    def _woken(
        self,
        request: Request,
        ask: Ask,
        read: ReadOptions,
        query: BlockingQuery,
        wait: asyncio.Future[bool],
    ) -> Work:
        """Resume a blocking query whose answer was invalidated or whose deadline has passed."""
        if query.timed_out(wait):
            return self._present(request, ask, read, query.answer)
        question, is_rewound = query.answer.question, query.answer.is_rewound
        current = _at_once(request.context.server, question)
        if current is None:
            left = max(query.until - self._context.runtime.clock.now(), MIN_WAIT)
            again = structs.replace(read, wait=left, index=0 if is_rewound else read.index)
            return self._read(request, ask, again, question)
        if query.update(current, is_loss=looks_like_loss(query.answer, current)):
            return self._present(request, ask, read, current)
        return self._responder.after(request, query.wait(), self._woken, ask, read, query)

    def _present(self, request: Request, ask: Ask, read: ReadOptions, answer: Answer) -> Work:
        context = request.context
        effective = read.effective if request.route.quirks.shows_consistency else ""
        status = (True, 0.0, answer.filtered, effective)  # as the leader would answer
        if read.mode == "stale":
            server = context.server
            if options.fresh_enough(read, server.last_contact).mode != "stale":
                # another server answered, or this one fell behind while the query blocked
                again = structs.replace(read, mode="default", index=0)
                return self._read(request, ask, again, _refined(request, ask.question))
            status = (server.known_leader, server.last_contact, answer.filtered, effective)
        # local only: our servers do not see changes in other datacenters
        keeps = answer.live and read.plain and ask.cacheable and not (ask.once or context.is_remote)
        # an equal request of the same batch may have filled the cache by now
        if keeps and not request.uses_token and (found := self._cache.find_confirmed(request.sent)):
            is_large = len(found.body) >= LARGE_RESPONSE
            return self._responder.send(request, found) if is_large else found
        is_lookup = type(ask.question) in LOOKUPS and "filter" not in request.query.names
        work: Work
        if is_lookup and len((reply := _reply(request, ask, answer)).body) <= SMALL_RECORD:
            # it needs no budget
            work = self._encoder.wire(
                request.sent, reply, status, answer.index, pretty=request.pretty
            )
            self._responder.count(request, work.status, work.body, work.code)
        else:
            build = partial(self._encode, request, ask, answer, status, None)
            work = self._responder.render(request, build, answer)
        if keeps:
            freshness: Freshness = "stale" if read.mode == "stale" else "default"
            return self._keep(request, answer, freshness, work)
        return work

    def _cached(self, request: Request, ask: Ask, cached: Cached) -> Work:
        """Respond with a result from the agent's cache, adding the cache headers."""
        if cached.hit and self._limiter.enabled:
            self._limiter.admit("read")
        read, answer = request.read_options, cached.answer
        status = (cached.known_leader, cached.last_contact, answer.filtered, read.effective)
        headers = cache_headers(hit=cached.hit, age=cached.age)
        build = partial(self._encode, request, ask, answer, status, headers)
        work = self._responder.render(request, build, cached.rests_on)
        if cached.repeats and not read.index:
            return self._keep(request, cached.rests_on, "cached", work)
        return work

    async def _from_cache(self, request: Request, question: Question, read: ReadOptions) -> Cached:
        """The result from the agent's cache, if the token may have it without a server."""
        server, cache = request.server, self._context.cache
        acls = self._context.acl_cache if self._is_client else None
        if isinstance(server, TokenScopedBackend):
            question = server.attach_token(question)
            if acls is not None:
                await acls.require_valid(server.secret)
        found = await cache.get(
            question, token=request.sent_token, index=read.index, wait=read.wait
        )
        if acls and acls.denies_in_outage and read.index and server.disconnected_for > MAX_LAG:
            raise NoLeader(phrases.NO_LEADER)
        return found

    def _keep(self, request: Request, answer: Answer, freshness: Freshness, work: Work) -> Work:
        """Put the response of ``work`` in the response cache."""
        if isinstance(work, Wire):
            self._cache.record(request, answer, work, freshness)
        elif asyncio.iscoroutine(work):
            keep = partial(self._keep, request, answer, freshness)
            return self._responder.later(request, work, keep)
        return work

    def _encode(
        self,
        request: Request,
        ask: Ask,
        answer: Answer,
        status: ReadStatus,
        headers: dict[str, str] | None,
    ) -> Wire | Streamed:
        """The response that ``ask`` builds from ``answer``; also from a worker thread."""
        if ask.present is not None and answer.is_large:
            spend(answer.weight)  # ``present`` may traverse the whole value
        reply = _reply(request, ask, answer)
        if type(reply) is LargeReply:
            reply = LargeReply.around(reply.large, {**(headers or {}), **reply.headers})
            return self._responder.large.encode(request, reply, status, answer.index)
        if headers:
            reply = structs.replace(reply, headers={**headers, **reply.headers})
        sent, pretty = request.sent, request.pretty
        return self._encoder.wire(sent, reply, status, answer.index, pretty=pretty)


def _reply(request: Request, ask: Ask, answer: Answer) -> Reply:
    """What ``ask`` makes of ``answer``.

    For an empty error body, Consul sets the index headers too late to send them, unless its gzip
    handler delays the response.
    """
    if ask.present is None:
        large = large_value(answer) if answer.weight > LOOP_BUDGET else None
        return Reply(200, answer.body, JSON) if large is None else LargeReply.around(large)
    try:
        return ask.present(answer)
    except StatusError as error:
        if str(error) or not request.sent.head.accepts_gzip:
            raise
        return Reply(error.status)


def _refined(request: Request, plain: Question) -> Question:
    """``plain`` with the request's ``?filter`` and ``?near``; an unknown ``?dc`` is refused."""
    query, context, question = request.query, request.context, plain
    options.check_datacenter(query, context.config.datacenter)
    expression = query.get("filter")
    if expression and type(plain) in FILTERS:
        question = Filtered(question, expression)
    near = query.get("near")
    if near and type(plain) in NEAR and not context.is_remote:
        question = Near(question, context.config.node_name if near == "_agent" else near)
    return past.at(request, question)


def _at_once(server: LocalReader, question: Question) -> Answer | None:
    """The live result of a default read, if it is available without waiting."""
    try:
        return server.ask(question) if server.may_answer() else None
    except MustWait:
        return None
