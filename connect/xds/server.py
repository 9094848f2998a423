"""The xDS server: the aggregated discovery service (ADS) and the access log service, on gRPC."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import grpc
import structlog
from envoy.service.discovery.v3 import discovery_pb2
from prometheus_client import CollectorRegistry

from lictor.connect.telemetry import StreamStatus
from lictor.registry.errors import PermissionDenied
from lictor.runtime.lru import LRUMap
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from . import protos
from .access_log_service import AccessLogService
from .client import (
    ACCESS_LOG_KEY,
    IDENTITY_KEY,
    IPV6_KEY,
    PROXYLESS_KEY,
    RUNTIME_KEY,
    TOKEN_HEADER,
    TOKEN_KEY,
    Client,
)
from .feed import Feed, StreamError, take
from .local_agent import LocalAgent
from .metrics import XDSMetrics
from .reports import report_proxy
from .session import Session
from .shares import Budget
from .status import TESTED_ENVOY_VERSIONS

log = structlog.get_logger("xds")

MAX_STREAMS: Final = 4096
MAX_PROXYLESS_STREAMS: Final = 2048
"""They need no registration, so the other streams are reserved for proxies."""
MAX_SILENT_STREAMS: Final = 4096
"""Streams without a first message, and so without a token. The oldest makes room."""
MAX_STREAMS_PER_CLIENT: Final = 16
"""For one node ID and token. A hot restart needs two, and a dead stream may linger."""
MAX_REQUEST_BYTES: Final = 4 << 20
MAX_TEXT: Final = 1024
"""Characters of a node ID or a token."""
FIRST_REQUEST_TIMEOUT: Final = 10.0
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
        self._open = 0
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
        ]

    def streams(self) -> list[StreamStatus]:
        """The open streams, and those that the agent closed last."""
        found = [each.status() for sessions in self._sessions.values() for each in sessions]
        found += (
            each for at, each in self._closed.values() if self._clock.now() < at + CLOSED_RETENTION
        )
        return sorted(found, key=lambda each: each.proxy_id)

    async def close(self) -> None:
        """End the streams and their watches. Stop the gRPC server first."""
        await cancel_and_wait(*self._tasks)

    async def _serve(self, handler: Any, _: object, context: Any) -> bytes | None:
        """Run ``handler`` with the stream's first message and its token."""
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        try:
            first = await self._first_message(context)
            if first is not grpc.aio.EOF:
                token = dict(context.invocation_metadata()).get(TOKEN_HEADER, "")
                result: bytes | None = await handler(first, token, context)
                return result
        except StreamError as error:
            self._metrics.closed.labels(error.code).inc()
            await context.abort(grpc.StatusCode[error.code], str(error))
        return None

    async def _first_message(self, context: Any) -> Any:
        reading, done = asyncio.ensure_future(context.read()), asyncio.Event()
        reading.add_done_callback(lambda _: done.set())
        if len(self._silent) >= MAX_SILENT_STREAMS:
            oldest = next(iter(self._silent))
            del self._silent[oldest]
            oldest.set()
        self._silent[done] = None
        try:
            await self._clock.wait(done, until=self._clock.now() + FIRST_REQUEST_TIMEOUT)
            if reading.done():
                return reading.result()
        finally:
            self._silent.pop(done, None)
            reading.cancel()
        if done.is_set():
            raise StreamError("RESOURCE_EXHAUSTED", "too many streams have sent no request")
        raise StreamError("DEADLINE_EXCEEDED", f"no request within {FIRST_REQUEST_TIMEOUT:g} s")

    async def _receive_logs(self, first: bytes, token: str, context: Any) -> bytes:
        def feed_of(node: Any) -> Feed | None:
            feed = self._feeds.get(_client(node, token))
            if feed is None or feed.resources is None:
                return None
            self._on_worker_connection(context.peer())
            return feed

        with self._counted(_checked_token(token), "access log streams"):
            await self._access_logs.receive(first, token, context, feed_of)
        return b""

    @contextmanager
    def _counted(self, token: str, budget: Budget) -> Iterator[None]:
        share = self._agent.share(token)
        take(share, budget)
        try:
            yield
        finally:
            share.take(budget, -1)

    async def _discover(self, first: Any, token: str, context: Any, *, delta: bool) -> None:
        client = _client(first.node, token)
        session = Session(client, _version(first.node), self._clock, self._metrics, delta=delta)
        if self._preloading is None:
            self._preloading = asyncio.ensure_future(
                self._agent.runtime.offload(lambda _: protos.preload())
            )
        await asyncio.shield(self._preloading)
        try:
            with self._counted(client.token, "streams"), self._attached(session) as feed:
                await session.run(feed, first, context)
        except StreamError as error:
            self._note_closed(session.status(f"{error.code}: {error}"))
            if error.code == "PERMISSION_DENIED" or isinstance(error.__cause__, PermissionDenied):
                self._agent.refusals.refused(client.node_id, str(error))
            raise

    @contextmanager
    def _attached(self, session: Session) -> Iterator[Feed]:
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
            feed = self._feeds[key] = Feed(self._agent, client)
            self._tasks.add(feed.task)
            reporting = report_proxy(self._agent, feed, partial(self._newest_status, feed))
            self._tasks.start(reporting)
        if len(feed.listeners) >= MAX_STREAMS_PER_CLIENT:
            message = f"this proxy has {MAX_STREAMS_PER_CLIENT} streams"
            raise StreamError("RESOURCE_EXHAUSTED", message)

        def changed() -> None:
            if feed.error is None:
                self._closed.pop(client.node_id, None)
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
                feed.close()
                del self._sessions[feed]
                if self._feeds.get(key) is feed:
                    del self._feeds[key]

    def _newest_status(self, feed: Feed) -> StreamStatus | None:
        newest = next(reversed(self._sessions.get(feed, ())), None)
        return newest.status() if newest is not None else None

    def _note_closed(self, closed: StreamStatus) -> None:
        before = self._closed.get(closed.proxy_id)
        if before is None or before[1].errors != closed.errors:  # its client retries
            log.warning("stream closed", proxy=closed.proxy_id, reason=closed.errors[0])
        self._closed.put(closed.proxy_id, (self._clock.now(), closed))


def _client(node: Any, token: str) -> Client:
    """The client that ``node`` describes. Raises StreamError."""
    if not node.id or len(node.id) > MAX_TEXT:
        raise StreamError("INVALID_ARGUMENT", "node.id must be the ID of a proxy's registration")
    metadata = {key: value.string_value for key, value in node.metadata.fields.items()}
    return Client(
        node_id=node.id,
        # gRPC's own xDS client cannot send headers
        token=_checked_token(token or metadata.get(TOKEN_KEY, "")),
        has_runtime=RUNTIME_KEY in metadata,
        reports_traffic=ACCESS_LOG_KEY in metadata,
        has_ipv6=IPV6_KEY in metadata,
        proxyless=PROXYLESS_KEY in metadata,
        identity=metadata.get(IDENTITY_KEY, "")[:MAX_TEXT],
    )


def _checked_token(text: str) -> str:
    if len(text) > MAX_TEXT or not (text.isascii() and text.isprintable()):
        raise StreamError("UNAUTHENTICATED", "the token is malformed")
    return text


def _version(node: Any) -> str:
    if node.HasField("user_agent_build_version"):
        build = node.user_agent_build_version.version
        return f"{build.major_number}.{build.minor_number}.{build.patch}"
    return str(node.user_agent_version)[:64]
