"""The access log service: Envoy's traffic becomes flows for ``intention plan``, and figures."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import grpc
import structlog
from envoy.service.accesslog.v3.als_pb2 import StreamAccessLogsMessage
from google.protobuf.message import DecodeError

from lictor import phrases
from lictor.connect.proxycfg.watches import TERMINATING
from lictor.connect.xds.feed import Feed, StreamError, authorize
from lictor.connect.xds.local_agent import LocalAgent
from lictor.connect.xds.metrics import XDSMetrics
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.errors import RegistryError, Unavailable
from lictor.registry.rpc.timeouts import within

from .backlog import Backlog
from .entries import Traffic
from .observer import Observer

log = structlog.get_logger("xds")

INTERVAL: Final = 2.0
"""Seconds between reports to the servers."""
LAST_READ_TIMEOUT: Final = 0.1
BATCH: Final = 1000
LOOP_SHARE: Final = 0.2
"""The share of the agent's time that entries may take. Envoy drops what is not read."""


class AccessLogService:
    """Receives the access log streams of one agent."""

    def __init__(self, agent: LocalAgent, metrics: XDSMetrics) -> None:
        self._agent = agent
        self._clock = agent.runtime.clock
        self._metrics = metrics
        self._free_at = 0.0
        """When the entries so far have been paid for by idle time."""

    async def receive(
        self,
        first: bytes,
        token: str,
        context: Any,
        feed_of: Callable[[Any, Authorizer], Feed | None],
    ) -> None:
        """Count the entries of one stream until it ends. ``feed_of`` finds a node's feed.

        Raises:
            StreamError: the stream is malformed or not authorized.
        """
        data, message, backlog = first, _decoded(first), Backlog()
        node = message.identifier.node
        try:
            traffic = Traffic(message.identifier.log_name)
        except ValueError as error:
            raise StreamError("INVALID_ARGUMENT", "the log name is not one of ours") from error
        authorizer = await self._authorize(token, traffic)
        ended = asyncio.Event()
        reporting = asyncio.create_task(self._report(traffic, token, ended))
        observer, is_counted = Observer(), False
        try:
            while True:
                began, feed = self._clock.now(), feed_of(node, authorizer)
                observer, wall = _observer(feed, traffic, message, authorizer), self._clock.wall()
                if backlog.may_have_dropped(message, len(data), wall=wall):
                    observer.note_loss(traffic.direction)
                    self._metrics.late_access_logs.inc()
                count = traffic.add(message, observer, now=began, wall=int(wall))
                is_counted = True
                self._metrics.access_logs.inc(count)
                await self._pace(began)
                if reporting.done():
                    reporting.result()  # it ends early only with an error
                # a running feed checks its own token
                if feed is None or feed.task.done() or feed.client.token != token:
                    authorizer = await self._authorize(token, traffic)
                if (data := await context.read()) is grpc.aio.EOF:
                    break
                is_counted = False
                message = _decoded(data)
                if traffic.by_sni:  # the token may have gained or lost a linked service
                    authorizer = await self._authorize(token, traffic)
        except StreamError:
            if not is_counted or await self._has_more(context):
                observer.note_loss(traffic.direction)
            raise
        finally:
            ended.set()
            await reporting

    async def _has_more(self, context: Any) -> bool:
        """Whether a stream that must end has another message. Envoy does not send it again."""
        try:
            data = await within(self._clock, LAST_READ_TIMEOUT, context.read(), peer="Envoy")
        except Unavailable:
            return False
        return data is not grpc.aio.EOF

    async def _authorize(self, token: str, traffic: Traffic) -> Authorizer:
        service = traffic.service if traffic.direction == "inbound" and not traffic.by_sni else ""
        authorizer = await authorize(self._agent, token, service)
        if not authorizer.allows_any("service", "write"):
            raise StreamError(
                "PERMISSION_DENIED", f"{phrases.PERMISSION_DENIED}: the token is no proxy's"
            )
        return authorizer

    async def _pace(self, began: float) -> None:
        now = self._clock.now()
        self._free_at = max(self._free_at, began) + (now - began) / LOOP_SHARE
        await self._clock.sleep(max(self._free_at - now, 0.0))

    async def _report(self, traffic: Traffic, token: str, ended: asyncio.Event) -> None:
        """Report until ``ended``, and once more. Raises StreamError if the token is revoked."""
        last = False
        while not last:
            last = await self._clock.wait(ended, until=self._clock.now() + INTERVAL)
            while flows := traffic.flows.drain(BATCH):
                authorizer = await self._authorize(token, traffic)
                flows = tuple(each for each in flows if _may_write(authorizer, each.destination))
                try:
                    await self._agent.backend(token).report(flows)
                except RegistryError as error:
                    log.debug("flows not reported", service=traffic.service, error=str(error))
                    for flow in flows:
                        traffic.flows.add(flow)
                    break


def _observer(
    feed: Feed | None, traffic: Traffic, message: Any, authorizer: Authorizer
) -> Observer:
    """Where ``message`` counts, after ``feed`` has noted its connections.

    Figures travel in the proxy's report, which speaks only for its own service, or for the linked
    ones of a terminating gateway. Those of others go to an observer that nobody reads.
    """
    if feed is None:
        return Observer()
    is_own = feed.service == traffic.service or feed.kind == TERMINATING
    if traffic.direction == "inbound" and not is_own:
        return Observer()
    if traffic.by_sni:
        traffic.link(feed.callers.tables, partial(_may_write, authorizer))
    traffic.track(message, feed.callers)
    return feed.observer


def _may_write(authorizer: Authorizer, service: str) -> bool:
    return authorizer.allows("service", service, "write")


def _decoded(data: bytes) -> Any:
    try:
        return StreamAccessLogsMessage.FromString(data)
    except DecodeError as error:
        raise StreamError("INVALID_ARGUMENT", "malformed access log message") from error
