"""Turns a query packet into a reply packet: parse, resolve, truncate, encode and cache.

A reply that has to wait, such as for a recursor, is returned as a coroutine.
"""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, TypeAlias

import structlog

from lictor.registry.acl.dns_access import DNSAccess
from lictor.registry.errors import RegistryError
from lictor.registry.model.dns_explanation import DNSExplanation
from lictor.registry.model.questions.base import Question
from lictor.runtime.interfaces import Runtime

from .async_query import AsyncQuery
from .backend import Cached, DNSBackend, Registry
from .cache.negative import Listing
from .cache.responses import ResponseCache
from .cache.shuffle import MAX_PERMUTED, Ring, Shuffler, ring_of, shuffled
from .codec import wire
from .codec.records import AAAA, CNAME, PTR, A, Record
from .context import Context
from .errors import NeedsFetch
from .explain.explainer import Explainer
from .explain.report import Evidence, explain
from .metrics import DNSMetrics
from .options import DNSOptions
from .recursors import Recursors
from .reply import Reply
from .resolver import Resolver
from .trace import RecordingTrace
from .truncation import fit, overflow_count, shorten, udp_size
from .zone import Zone

log = structlog.get_logger("dns")

Deferred: TypeAlias = Coroutine[None, None, bytes | None]
"""A deferred reply."""

NO_LIMIT: Final = 1 << 20
"""An answer limit that is never reached."""

_RING_TYPES: Final = frozenset({A, AAAA})


class Responder:
    """Answers packets for one zone."""

    def __init__(
        self,
        zone: Zone,
        options: DNSOptions,
        recursors: Recursors,
        *,
        runtime: Runtime,
        registry: Registry,
        metrics: DNSMetrics,
        cached: Cached | None = None,
    ) -> None:
        self._zone = zone
        self._options = options
        self._recursors = recursors
        self._runtime = runtime
        self._source = DNSBackend(registry, runtime, options, cached)
        self._explainer = partial(
            Explainer, zone=zone, runtime=runtime, registry=registry, cached=cached
        )
        self._metrics = metrics
        self._resolver = Resolver(
            zone, options, recurses=bool(recursors), budget=self._runtime.caches
        )
        wall, may_repeat = runtime.clock.wall, self._source.may_repeat
        self.udp = ResponseCache(
            runtime.rng, wall, may_repeat, budget=runtime.caches, seconds=metrics.seconds
        )
        self.tcp = ResponseCache(
            runtime.rng, wall, may_repeat, budget=runtime.caches, seconds=metrics.seconds
        )
        self._listings: dict[Question, Listing] = {}
        metrics.caches = (self.udp, self.tcp)
        metrics.source = self._source

    def configure(self, options: DNSOptions, recursors: Recursors) -> None:
        """Apply new settings."""
        self._options = self._source.options = options
        self._recursors = recursors
        self._resolver = Resolver(
            self._zone, options, recurses=bool(recursors), budget=self._runtime.caches
        )
        self.forget()

    def forget(self) -> None:
        """Clear the response caches."""
        self.udp.clear()
        self.tcp.clear()
        self._listings.clear()

    def respond(self, packet: bytes, *, tcp: bool, client: str = "") -> bytes | Deferred | None:
        """The reply to ``packet`` from address ``client``, possibly deferred; ``None`` to drop it.

        Called after a response cache miss.
        """
        began = self._runtime.clock.now()
        query = wire.parse_query(packet)
        if isinstance(query, wire.Rejected):
            return self._reject(query)
        shuffler = self._cache(tcp=tcp).shuffler(packet[2:])
        wall = self._runtime.clock.wall()
        needed = overflow_count(query, self._options, tcp=tcp)
        source = self._source
        context = Context(
            source.ask,
            source.ask_remote,
            source.datacenters,
            shuffler.order,
            wall,
            needed,
            {},
            client,
        )
        try:
            reply = self._resolver.resolve(query, context)
        except NeedsFetch as needs:
            needs.__traceback__ = None  # or its frames would live until a garbage collection
            return self._respond_later(
                packet, query, shuffler, needs, began=began, tcp=tcp, client=client
            )
        except Exception as error:  # noqa: BLE001 - logged, and answered with wire.SERVFAIL
            reply = _failed(error)
        if self._recursors and (reply.outside or reply.missing):
            return self._respond_later(
                packet, query, shuffler, None, began=began, tcp=tcp, client=client
            )
        encoded = self._finish(packet, query, reply, shuffler, tcp=tcp)
        self._metrics.seconds[query.qtype == PTR].observe(self._runtime.clock.now() - began)
        if (listing := self._due_listing(packet, encoded, reply, tcp=tcp)) is None:
            return encoded
        with suppress(NeedsFetch, RegistryError):  # the read below tries again
            listing.load(self._source.ask(listing.question))
            return encoded
        return self._load(listing, encoded)

    def refuse(self, packet: bytes) -> bytes | None:
        """The reply to a query that is shed because too many are pending."""
        self._metrics.unresolved += 1
        query = wire.parse_query(packet)
        if isinstance(query, wire.Rejected):
            return self._reject(query)
        self._metrics.resolved[wire.SERVFAIL] += 1
        return self._encode(query, Reply(rcode=wire.SERVFAIL, authoritative=False), tcp=False)[0]

    async def explain(
        self, packet: bytes, *, tcp: bool, access: DNSAccess | None = None, diagnose: bool = True
    ) -> DNSExplanation:
        """Explain how the query ``packet`` would be answered now. Recursors are not contacted.

        Raises:
            PermissionDenied: the caller in ``access`` may not read what the name is about.
        """
        query = wire.parse_query(packet)
        assert isinstance(query, wire.Query), "the caller builds a valid query"
        explainer = self._explainer(query, access, options=self._options)
        await explainer.visibility.require_subject()
        trace = RecordingTrace()
        order = Shuffler(self._runtime.rng).order
        async_query = AsyncQuery(
            self._resolver, explainer.source, self._recursors, self._runtime.clock, chases=False
        )
        try:
            reply = await async_query.reply(query, order=order, enough=NO_LIMIT, trace=trace)
        except RegistryError as error:
            reply = _failed(error)
        answers, unseen = tuple(reply.answers), explainer.visibility.remark()
        cause = await explainer.cause(reply, trace) if diagnose else None
        if self._recursors and (reply.outside or reply.missing):
            trace.note("out-of-zone names are forwarded to the recursors")
            unseen = unseen or "the recursors were not asked"
        encoded, _ = self._encode(query, reply, tcp=tcp)
        return explain(
            Evidence(
                query,
                trace,
                reply,
                answers,
                tcp,
                truncated=bool(int.from_bytes(encoded[2:4]) & wire.TC),
                size=len(encoded),
                max_size=wire.MAX_MESSAGE if tcp else udp_size(query),
                cause=cause,
                unseen=unseen,
            )
        )

    def _reject(self, rejected: wire.Rejected) -> bytes | None:
        if rejected.reply is None:
            self._metrics.dropped += 1
        else:
            self._metrics.resolved[rejected.rcode] += 1
        return rejected.reply

    async def _respond_later(
        self,
        packet: bytes,
        query: wire.Query,
        shuffler: Shuffler,
        needs: NeedsFetch | None,
        *,
        began: float,
        tcp: bool,
        client: str,
    ) -> bytes:
        needed = overflow_count(query, self._options, tcp=tcp)
        async_query = self._async_query()
        try:
            reply = await async_query.reply(
                query, order=shuffler.order, enough=needed, client=client, needs=needs
            )
        except Exception as error:  # noqa: BLE001 - logged, and answered with wire.SERVFAIL
            reply = _failed(error)
        if self._recursors and reply.outside:
            upstream = await self._recursors.relay(packet, tcp=tcp)
            if upstream is None:
                self._metrics.unresolved += 1
                reply = Reply(rcode=wire.SERVFAIL, authoritative=False)
            elif reply.exists and upstream[3] & 0xF == wire.NXDOMAIN:
                reply.uncacheable = True
            else:
                self._metrics.relayed += 1
                too_long = not tcp and len(upstream) > udp_size(query)
                return wire.truncated_reply(upstream, query) if too_long else upstream
        encoded = self._finish(packet, query, reply, shuffler, tcp=tcp)
        if query.qtype == PTR or not reply.outside:  # else it waited for a recursor
            self._metrics.seconds[query.qtype == PTR].observe(self._runtime.clock.now() - began)
        listing = self._due_listing(packet, encoded, reply, tcp=tcp)
        return encoded if listing is None else await self._load(listing, encoded)

    def _due_listing(
        self, packet: bytes, encoded: bytes, reply: Reply, *, tcp: bool
    ) -> Listing | None:
        """Give a denial to the negative cache; return its listing if that should be read now."""
        question = reply.absent_from
        if question is None:
            return None
        listing = self._listings.get(question)
        if listing is None:
            listing = self._listings[question] = Listing(question)
        if listing.answer is not None:
            self._cache(tcp=tcp).negative.store(packet[2:], encoded[2:], listing, reply.second)
        return listing if listing.is_due(reply.second) else None

    async def _load(self, listing: Listing, encoded: bytes) -> bytes:
        """Read ``listing``, and then return ``encoded``, the reply that waits for that."""
        try:
            answer = await self._source.read(listing.question, until=self._runtime.clock.now())
        except RegistryError as error:
            log.debug("dns listing not read", error=str(error))
        else:
            if answer is not None:
                listing.load(answer)
        return encoded

    def _finish(
        self, packet: bytes, query: wire.Query, reply: Reply, shuffler: Shuffler, *, tcp: bool
    ) -> bytes:
        """Encode ``reply`` and cache it, unless it could change unnoticed."""
        listed = tuple(reply.answers)
        encoded, folds = self._encode(query, reply, tcp=tcp)
        self._metrics.resolved[reply.rcode] += 1
        if reply.uncacheable or reply.rcode == wire.SERVFAIL:
            return encoded
        if not all(answer.live for answer in reply.depends_on):  # asked for the first time
            return encoded
        self._cache(tcp=tcp).store(
            packet[2:],
            encoded[2:],
            reply.depends_on,
            second=reply.second,
            instances=reply.orders if reply.answers else 1,
            shuffler=shuffler,
            ring=self._ring(query, reply, listed, encoded[2:], shuffler),
            folds=folds,
            is_ptr=query.qtype == PTR,
        )
        return encoded

    def _ring(
        self,
        query: wire.Query,
        reply: Reply,
        listed: Sequence[Record],
        encoded: bytes,
        shuffler: Shuffler,
    ) -> Ring | None:
        """The ring of all orders of ``reply``, if every instance has a record of its own.

        ``listed`` are its answers before truncation. If they are not those of all instances, the
        ring is built only when the query is repeated.
        """
        if reply.orders <= MAX_PERMUTED or any(record.names for record in listed):
            return None
        if len(listed) == reply.orders:
            records = [wire.answer_wire(record) for record in listed]
        elif shuffler.turn == 2 and query.qtype in _RING_TYPES and reply.address_records:
            own = reply.address_records()
            if not all(own) or len(set(own)) != reply.orders:
                return None
            records = shuffled(own, self._runtime.rng)
        else:
            return None
        return ring_of(records, reply.answers, encoded, at=wire.NAME_OFFSET + len(query.question))

    def _async_query(self) -> AsyncQuery:
        return AsyncQuery(self._resolver, self._source, self._recursors, self._runtime.clock)

    def _cache(self, *, tcp: bool) -> ResponseCache:
        return self.tcp if tcp else self.udp

    def _encode(self, query: wire.Query, reply: Reply, *, tcp: bool) -> tuple[bytes, bool]:
        """See :func:`~.wire.encode_reply`."""
        opt = b""
        if query.edns is not None:
            scope = reply.scope if reply.rcode == wire.NOERROR else 0
            opt = wire.opt_record(query.edns, scope=scope)
        # a CNAME and what follows it are one instance, so only the size limit applies
        if reply.trimmed and reply.answers and reply.answers[0].type != CNAME:
            shorten(reply, query, self._options, opt=opt, tcp=tcp)
        compress = not self._options.disable_compression
        encoded, folds = self._build(query, reply, opt, compress=compress)
        size = wire.MAX_MESSAGE if tcp else udp_size(query)
        if len(encoded) > size:
            fit(reply, query, opt=opt, size=size, compress=compress)
            encoded, folds = self._build(query, reply, opt, compress=compress)
        return encoded, folds

    def _build(
        self, query: wire.Query, reply: Reply, opt: bytes, *, compress: bool
    ) -> tuple[bytes, bool]:
        sections = (reply.answers, reply.authority, reply.additional)
        flags = self._flags(query, reply)
        return wire.encode_reply(query, flags, sections, opt=opt, compress=compress)

    def _flags(self, query: wire.Query, reply: Reply) -> int:
        opcode = query.flags & wire.OPCODE
        flags = wire.QR | opcode | reply.rcode
        if opcode != wire.NOTIFY << 11:
            flags |= query.flags & (wire.RD | wire.CD)
        if reply.authoritative:
            flags |= wire.AA
        if reply.incomplete or (reply.truncated and self._options.enable_truncate):
            flags |= wire.TC
        if self._recursors:
            flags |= wire.RA
        return flags


def _failed(error: Exception) -> Reply:
    """The reply to a query that failed with ``error``."""
    if isinstance(error, RegistryError):
        log.debug("dns query not answered", error=str(error))
    else:
        log.error("dns query failed", exc_info=error)
    return Reply(rcode=wire.SERVFAIL, reason=str(error))
