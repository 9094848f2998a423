"""The xDS server: the aggregated discovery service (ADS) and the access log service, on gRPC."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from math import inf
from typing import Any, Final
from weakref import ref

import grpc
import structlog
from envoy.service.discovery.v3 import discovery_pb2
from msgspec import structs
from prometheus_client import CollectorRegistry

from lictor.connect.traffic.telemetry import StreamStatus
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.errors import Unavailable
from lictor.registry.rpc.timeouts import within
from lictor.runtime.lru import LRUMap
from lictor.runtime.tasks import TaskSet, cancel_and_wait, shield

from . import lease, protos
from .client import TOKEN_HEADER, Client
from .feed import Feed, StreamError, authorize, authorize_proxy, take
from .local_agent import LocalAgent
from .metrics import XDSMetrics
from .node import checked_token, client_of, version_of
from .rejection import DEREGISTERED_CODE, LEASE_NONCE, TOKEN_CODES, RejectedStream, relevant
from .resource import LISTENER, SERVICES
from .session import Session, response_message
from .shares import Budget
from .status import DEREGISTERED, TESTED_ENVOY_VERSIONS
from .traffic import load_reports
from .traffic.access_log_service import AccessLogService, identify
from .traffic.denied_callers import ANY_SERVICE
from .traffic.reports import report_proxy

log = structlog.get_logger("xds")

MAX_STREAMS: Final = 4096
MAX_PROXYLESS_STREAMS: Final = 2048
"""They need no registration, so the other streams are reserved for proxies."""
MAX_SILENT_STREAMS: Final = 4096
"""Streams without a first message, and so without a token. The oldest makes room."""
MAX_REJECTED_STREAMS: Final = 1024
"""Streams of rejected Envoys, each for about a second. Further ones just end, and come again."""
MAX_STREAMS_PER_CLIENT: Final = 16
"""For one node ID and token. A hot restart needs two, and a dead stream may linger."""
MAX_REQUEST_BYTES: Final = 4 << 20
FIRST_REQUEST_TIMEOUT: Final = 10.0
RECONNECT_TIMEOUT: Final = 10.0
"""Seconds for which an Envoy's counts and taps wait for its next stream, as with a new token."""
LISTING_TIMEOUT: Final = 0.2
"""Seconds between the requests with which an Envoy lists its resources, all at once."""
REFUSAL_INTERVAL: Final = 0.5
"""Seconds between the refused connections that feeds learn of. Envoy retries every second."""
MAX_CLOSED: Final = 64
"""Streams that the agent closed, kept for the status until their proxy connects again."""
CLOSED_RETENTION: Final = 120.0
"""Seconds after which they are forgotten: a proxy that still runs retries much sooner."""


def grpc_server(
    *, keepalive_interval: float, keepalive_timeout: float, handshake_timeout: float
) -> Any:
    """A gRPC server without ports and handlers."""
    return grpc.aio.server(
        options=[
            ("grpc.server_handshake_timeout_ms", int(handshake_timeout * 1000)),
            ("grpc.max_receive_message_length", MAX_REQUEST_BYTES),
            ("grpc.keepalive_time_ms", int(keepalive_interval * 1000)),
            ("grpc.keepalive_timeout_ms", int(keepalive_timeout * 1000)),
            # without this one, gRPC waits a minute for the answer to any ping
            ("grpc.http2.ping_timeout_ms", int(keepalive_timeout * 1000)),
            ("grpc.http2.min_ping_interval_without_data_ms", 5000),
            ("grpc.http2.max_pings_without_data", 0),
            ("grpc.max_connection_idle_ms", 60_000),
        ],
        maximum_concurrent_rpcs=4 * MAX_STREAMS,  # with the access log streams
    )


class XDSServer:
    """Serves the streams of one agent."""

    envoy_versions = TESTED_ENVOY_VERSIONS

    def __init__(
        self,
        agent: LocalAgent,
        registry: CollectorRegistry,
        *,
        on_worker_connection: Callable[[str], None],
    ) -> None:
        """``on_worker_connection`` gets the peer of each access log stream of an authorized proxy.

        Each worker thread of an Envoy has a connection of its own for those.
        """
        self._agent = agent
        self._on_worker_connection = on_worker_connection
        self._silent: dict[asyncio.Event, None] = {}
        self._clock = agent.runtime.clock
        self._metrics = XDSMetrics(registry)
        self._access_logs = AccessLogService(agent, self._metrics)
        self._feeds: dict[object, Feed] = {}
        self._sessions: dict[Feed, list[Session]] = {}
        self._serving: dict[str, Feed] = {}
        """By node ID, the feed of a proxy that was last updated. It stays briefly after its end."""
        self._envoys: Counter[str] = Counter()
        """The number of authorized streams of Envoys, by node ID."""
        self._open = 0
        self._rejecting = 0
        self._next_refusal_at = 0.0
        self._proxyless = 0
        self._metrics.streams.set_function(lambda: self._open)
        self._metrics.rejecting.set_function(
            lambda: sum(
                one.is_rejecting for each in list(self._sessions.values()) for one in list(each)
            )
        )
        self._closed: LRUMap[str, tuple[float, StreamStatus]] = LRUMap(MAX_CLOSED)
        self._preloading: asyncio.Future[None] | None = None
        self._tasks = TaskSet()

    def handlers(self) -> list[Any]:
        """The gRPC services."""

        def ads(request: Any, response: Any, *, delta: bool) -> Any:
            return grpc.stream_stream_rpc_method_handler(
                partial(self._serve, partial(self._discover, delta=delta)),
                request_deserializer=request.FromString,
                response_serializer=response.SerializeToString,
            )

        discovery = {
            "StreamAggregatedResources": ads(
                discovery_pb2.DiscoveryRequest, discovery_pb2.DiscoveryResponse, delta=False
            ),
            "DeltaAggregatedResources": ads(
                discovery_pb2.DeltaDiscoveryRequest,
                discovery_pb2.DeltaDiscoveryResponse,
                delta=True,
            ),
        }
        logs = grpc.stream_unary_rpc_method_handler(partial(self._serve, self._receive_logs))
        return [
            grpc.method_handlers_generic_handler(
                "envoy.service.discovery.v3.AggregatedDiscoveryService", discovery
            ),
            grpc.method_handlers_generic_handler(
                "envoy.service.accesslog.v3.AccessLogService", {"StreamAccessLogs": logs}
            ),
            load_reports.handler(partial(self._serve, self._receive_load_reports)),
        ]

    def streams(self) -> list[StreamStatus]:
        """The open streams, and those that the agent closed last."""
        found = [each.status() for sessions in self._sessions.values() for each in sessions]
        found += (
            each for at, each in self._closed.values() if self._clock.now() < at + CLOSED_RETENTION
        )
        listed = {each.proxy_id for each in found}
        found += (it for it in self._agent.lost_streams.statuses() if it.proxy_id not in listed)
        return sorted(found, key=lambda each: each.proxy_id)

    def announce_removal(self, reason: str) -> None:
        """Reject all streams. Each Envoy reconnects, and then loses its listeners at once."""
        self._agent.removal = reason

    def note_refused_connection(self) -> None:
        """Note that a gRPC port was full. The connection may have had any proxy's access log."""
        if (now := self._clock.now()) >= self._next_refusal_at:
            self._next_refusal_at = now + REFUSAL_INTERVAL
            for feed in self._feeds.values():
                feed.callers.note_loss(ANY_SERVICE, "a gRPC port has refused a connection")

    async def close(self) -> None:
        """End the streams and their watches. Stop the gRPC server first."""
        await cancel_and_wait(*self._tasks)
        await cancel_and_wait(*self._tasks)  # the timers that the ended feeds have started

    async def _serve(self, handler: Any, _: object, context: Any) -> bytes | None:
        """Run ``handler`` with the stream's first message and its token."""
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        try:
            first = await self._read(context, FIRST_REQUEST_TIMEOUT)
            if first is not grpc.aio.EOF:
                token = dict(context.invocation_metadata()).get(TOKEN_HEADER, "")
                result: bytes | None = await handler(first, token, context)
                return result
        except StreamError as error:
            self._metrics.closed.labels(error.code).inc()
            await context.abort(grpc.StatusCode[error.code], str(error))
        return None

    async def _read(self, context: Any, timeout: float) -> Any:
        """The next message of a client that is not authorized. Raises StreamError."""
        reading, done = asyncio.ensure_future(context.read()), asyncio.Event()
        reading.add_done_callback(lambda _: done.set())
        if len(self._silent) >= MAX_SILENT_STREAMS:
            oldest = next(iter(self._silent))
            del self._silent[oldest]
            oldest.set()
        self._silent[done] = None
        try:
            await self._clock.wait(done, until=self._clock.now() + timeout)
            if reading.done():
                return reading.result()
        finally:
            self._silent.pop(done, None)
            reading.cancel()
        if done.is_set():
            raise StreamError("RESOURCE_EXHAUSTED", "too many streams have sent no request")
        raise StreamError("DEADLINE_EXCEEDED", f"no request within {timeout:g} s")

    async def _receive_logs(self, first: bytes, token: str, context: Any) -> bytes:
        node, traffic = identify(first)

        def feed_of(authorizer: Authorizer) -> Feed | None:
            # around a rotation, this stream and the proxy's ADS stream have different tokens
            feed = self._feeds.get(client_of(node, token))
            if feed is None or feed.resources is None:
                feed = self._serving.get(node.id)
            if feed is None or feed.resources is None:
                return None
            if feed.service and not authorizer.allows("service", feed.service, "write"):
                return None
            self._on_worker_connection(context.peer())
            return feed

        ending = "an access log stream has ended"
        try:
            with self._counted(checked_token(token), "access log streams"):
                await self._access_logs.receive(first, traffic, token, context, feed_of)
        except StreamError as error:
            ending = f"an access log stream was refused: {error}"
            raise
        finally:
            if traffic.direction == "inbound" and (feed := self._serving.get(node.id)):
                feed.callers.note_loss(traffic.table, ending)
        return b""

    async def _receive_load_reports(self, first: Any, token: str, context: Any) -> None:
        with self._counted(checked_token(token), "access log streams"):
            await authorize_proxy(self._agent, client_of(first.node, token))
            await load_reports.subscribe(context)
            while (report := await context.read()) is not grpc.aio.EOF:
                if load_reports.has_failures(report) and (feed := self._serving.get(first.node.id)):
                    await authorize(self._agent, token, feed.service)
                    feed.callers.note_failed_request(now=self._clock.now())

    @contextmanager
    def _counted(self, token: str, budget: Budget) -> Iterator[None]:
        share = self._agent.share(token)
        take(share, budget)
        try:
            yield
        finally:
            share.take(budget, -1)

    async def _discover(self, first: Any, token: str, context: Any, *, delta: bool) -> None:
        client = client_of(first.node, token)
        session = Session(client, version_of(first.node), self._clock, self._metrics, delta=delta)
        if self._preloading is None:
            self._preloading = asyncio.ensure_future(
                self._agent.runtime.offload(lambda _: protos.preload())
            )
        await shield(self._preloading)
        former, identity = None, ("", "")
        is_envoy = delta and first.node.user_agent_name == "envoy" and not client.proxyless
        if is_envoy:
            identity = await self._admit_envoy(session, first, context)
            if first.initial_resource_versions:  # a new process has none
                former = self._former_feed(client, identity)
        try:
            with self._counted(client.token, "streams"), self._attached(session, former) as feed:
                del former  # or each feed would keep the last one alive
                with self._followed(session, identity[0]) if is_envoy else nullcontext():
                    await session.run(feed, first, context)
        except StreamError as error:
            self._note_closed(session, error, was_configured=session.is_configured)
            raise

    @contextmanager
    def _followed(self, session: Session, kind: str) -> Iterator[None]:
        """Tell the agent when a proxy has a stream, and when its last one has ended."""
        proxy_id, streams = session.client.node_id, self._agent.lost_streams
        self._envoys[proxy_id] += 1
        seconds = session.client.fail_closed_after if kind in lease.ENFORCING_KINDS else 0
        streams.connected(proxy_id, lease=seconds or inf)
        try:
            yield
        finally:
            self._envoys[proxy_id] -= 1
            if not self._envoys[proxy_id]:
                del self._envoys[proxy_id]
                status = session.status("the stream has ended, and Envoy has not connected again")
                streams.lost(status, expires=session.lease_ends)

    def _former_feed(self, client: Client, identity: tuple[str, str]) -> Feed | None:
        """The feed that ``client`` had as the same kind and service, with whichever token."""
        feed = self._serving.get(client.node_id)
        if feed is None or (feed.kind, feed.service) != identity:
            return None
        return feed if replace(feed.client, token=client.token) == client else None

    async def _admit_envoy(self, session: Session, first: Any, context: Any) -> tuple[str, str]:
        """An Envoy's kind and service. Raises StreamError after making it fail closed in time."""
        client = session.client
        try:
            return await authorize_proxy(self._agent, client)
        except StreamError as error:
            self._note_closed(session, error, was_configured=bool(first.initial_resource_versions))
            if self._rejecting < MAX_REJECTED_STREAMS:
                self._rejecting += 1
                try:
                    await self._reject(client, error, first, context)
                finally:
                    self._rejecting -= 1
            raise

    async def _reject(self, client: Client, error: StreamError, message: Any, context: Any) -> None:
        held: dict[str, dict[str, str]] = {}
        with suppress(StreamError):  # it has listed all that it has
            while message is not grpc.aio.EOF and message.type_url in SERVICES.keys() - held.keys():
                held[message.type_url] = relevant(
                    message.type_url, message.initial_resource_versions
                )
                message = await self._read(context, LISTING_TIMEOUT)
        del message  # it can be large
        if self._agent.removal:
            client = replace(client, credential_grace=0.0)
            error = StreamError("PERMISSION_DENIED", self._agent.removal)
        stream = RejectedStream(client, error.code, str(error), held)
        await self._clock.sleep(stream.delay(self._clock.wall()))

        async def respond() -> None:
            for response in stream.responses(self._clock.wall()):
                await context.write(response_message(response, client, delta=True))
                if response.nonce == LEASE_NONCE:
                    self._agent.lost_streams.renewed(client.node_id, client.fail_closed_after)
                if response.type_url == LISTENER and self._agent.service(client.node_id):
                    log.error("proxy failed closed", proxy=client.node_id, reason=str(error))

        with suppress(grpc.aio.BaseError, Unavailable):  # it has gone, or does not read
            await within(self._clock, FIRST_REQUEST_TIMEOUT, respond(), peer="Envoy")

    @contextmanager
    def _attached(self, session: Session, former: Feed | None) -> Iterator[Feed]:
        """Count ``session`` as open and give it a feed. Raises StreamError above the limits."""
        client = session.client
        if self._open >= MAX_STREAMS:
            raise StreamError("RESOURCE_EXHAUSTED", f"this agent has {MAX_STREAMS} streams")
        if client.proxyless and self._proxyless >= MAX_PROXYLESS_STREAMS:
            message = f"this agent has {MAX_PROXYLESS_STREAMS} proxyless streams"
            raise StreamError("RESOURCE_EXHAUSTED", message)
        key = session if client.proxyless else client  # those choose their resources
        feed = self._feeds.get(key)
        if feed is None or feed.error is not None:
            feed = self._feeds[key] = Feed(self._agent, client, former)
            self._tasks.add(feed.task)
            reporting = report_proxy(self._agent, feed, partial(self._newest_status, feed))
            self._tasks.start(reporting)
        del former
        if len(feed.listeners) >= MAX_STREAMS_PER_CLIENT:
            message = f"this proxy has {MAX_STREAMS_PER_CLIENT} streams"
            raise StreamError("RESOURCE_EXHAUSTED", message)

        def changed() -> None:
            if feed.error is None:
                self._closed.pop(client.node_id, None)
                if not client.proxyless:
                    self._serving[client.node_id] = feed
            session.wake()

        feed.listeners.add(changed)
        self._sessions.setdefault(feed, []).append(session)
        self._open += 1
        self._proxyless += client.proxyless
        try:
            yield feed
        finally:
            self._open -= 1
            self._proxyless -= client.proxyless
            self._sessions[feed].remove(session)
            feed.listeners.discard(changed)
            if not feed.listeners:
                self._forget(key, feed)

    def _forget(self, key: object, feed: Feed) -> None:
        feed.close()
        del self._sessions[feed]
        if self._feeds.get(key) is feed:
            del self._feeds[key]
        if self._serving.get(feed.client.node_id) is feed:
            self._tasks.start(self._expire(feed.client.node_id, ref(feed)))

    async def _expire(self, node_id: str, ended: ref[Feed]) -> None:
        await self._clock.sleep(RECONNECT_TIMEOUT)
        if (feed := self._serving.get(node_id)) is not None and feed is ended():
            del self._serving[node_id]

    def _newest_status(self, feed: Feed) -> StreamStatus | None:
        newest = next(reversed(self._sessions.get(feed, ())), None)
        return newest.status() if newest is not None else None

    def _note_closed(self, session: Session, error: StreamError, *, was_configured: bool) -> None:
        closed = session.status(f"{error.code}: {error}")
        if error.code in TOKEN_CODES:
            self._agent.refusals.refused(closed.proxy_id, str(error))
        before = self._closed.get(closed.proxy_id)
        if error.code == DEREGISTERED_CODE and was_configured:
            closed = structs.replace(closed, state=DEREGISTERED, errors=[])
            if before is None or before[1].state != DEREGISTERED:
                log.info("proxy deregistered", proxy=closed.proxy_id)
        elif before is None or before[1].errors != closed.errors:  # its client retries
            log.warning("stream closed", proxy=closed.proxy_id, reason=closed.errors[0])
        self._closed.put(closed.proxy_id, (self._clock.now(), closed))
