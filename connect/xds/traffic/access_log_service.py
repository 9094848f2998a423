"""The access log service: Envoy's traffic becomes flows for ``intention plan``, and figures."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import grpc
import structlog
from google.protobuf.message import DecodeError

from lictor import phrases
from lictor.connect.proxycfg.watches import TERMINATING
from lictor.connect.xds.feed import Feed, StreamError, authorize
from lictor.connect.xds.local_agent import LocalAgent
from lictor.connect.xds.metrics import XDSMetrics
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.errors import RegistryError, Unavailable
from lictor.registry.rpc.timeouts import within

from . import messages
from .backlog import Backlog
from .denied_callers import DeniedCallers
from .entries import Traffic
from .observer import Observer

log = structlog.get_logger("xds")

INTERVAL: Final = 2.0
"""Seconds between reports to the servers."""
LAST_READ_TIMEOUT: Final = 0.1
BATCH: Final = 1000
MALFORMED: Final = "malformed access log message"
LOOP_SHARE: Final = 0.2
"""The share of the agent's time that entries may take. Envoy drops what is not read."""


class _Silence:
    """Reports a stream that is open with nothing to read: its service is idle, and not cut off."""

    def __init__(self, traffic: Traffic, find_callers: Callable[[], DeniedCallers]) -> None:
        self._traffic = traffic
        self._find_callers = find_callers
        self._callers = DeniedCallers()
        self.since: float | None = None
        """When the last message was read; ``None`` unless the agent waits for the next."""

    def report(self) -> None:
        if self.since is not None and self._traffic.direction == "inbound":
            self._callers = self._find_callers()
            for service in self._traffic.services:
                self._callers.note_entries(service, delay=0.0)

    def end(self, *, now: float) -> None:
        since, self.since = self.since, None
        if since is not None:
            for service in self._traffic.services:
                self._callers.note_end(service, read_at=since, now=now)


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
        traffic: Traffic,
        token: str,
        context: Any,
        feed_of: Callable[[Authorizer], Feed | None],
    ) -> None:
        """Count the entries of one stream until it ends. ``feed_of`` finds its proxy's feed.

        Raises:
            StreamError: the stream is malformed or not authorized.
        """
        data, backlog = first, Backlog()
        authorizer = await self._authorize(token, traffic)
        ended = asyncio.Event()
        silence = _Silence(traffic, lambda: _receivers(feed_of(authorizer), traffic, authorizer)[0])
        reporting = asyncio.create_task(self._report(traffic, token, ended, silence.report))
        observer, is_counted = Observer(), False
        try:
            while True:
                began, wall, feed = self._clock.now(), self._clock.wall(), feed_of(authorizer)
                callers, observer = _receivers(feed, traffic, authorizer)
                message = _decoded(data, feed)
                traffic.track(message, callers, now=began, wall=wall)
                if backlog.may_have_dropped(message, len(data), wall=wall):
                    callers.note_loss(traffic.table, "Envoy may have dropped access log entries")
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
                silence.since = began
                if (data := await context.read()) is grpc.aio.EOF:
                    break
                is_counted, silence.since = False, None
                if traffic.by_sni:  # the token may have gained or lost a linked service
                    authorizer = await self._authorize(token, traffic)
        except StreamError:
            if not is_counted or await self._has_more(context):
                observer.note_loss(traffic.direction)
            raise
        finally:
            silence.end(now=self._clock.now())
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

    async def _report(
        self, traffic: Traffic, token: str, ended: asyncio.Event, tick: Callable[[], None]
    ) -> None:
        """Report until ``ended``, and once more. Raises StreamError if the token is revoked."""
        last = False
        while not last:
            last = await self._clock.wait(ended, until=self._clock.now() + INTERVAL)
            tick()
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


def identify(first: bytes) -> tuple[Any, Traffic]:
    """The node and the log that a stream's first message names. Raises StreamError."""
    try:
        identifier = messages.identifier(first)
        return identifier.node, Traffic(identifier.log_name)
    except DecodeError as error:
        raise StreamError("INVALID_ARGUMENT", MALFORMED) from error
    except ValueError as error:
        raise StreamError("INVALID_ARGUMENT", "the log name is not one of ours") from error


def _receivers(
    feed: Feed | None, traffic: Traffic, authorizer: Authorizer
) -> tuple[DeniedCallers, Observer]:
    """Where the next message's open connections are noted, and where its entries count.

    Figures travel in the proxy's report, which speaks only for its own service, or for the linked
    ones of a terminating gateway. Those of others go to an observer that nobody reads.
    """
    if feed is None:
        return DeniedCallers(), Observer()
    if traffic.direction != "inbound":
        return DeniedCallers(), feed.observer
    if feed.service != traffic.service and feed.kind != TERMINATING:
        return DeniedCallers(), Observer()
    if traffic.by_sni:
        traffic.link(feed.callers.tables, partial(_may_write, authorizer))
    return feed.callers, feed.observer


def _may_write(authorizer: Authorizer, service: str) -> bool:
    return authorizer.allows("service", service, "write")


def _decoded(data: bytes, feed: Feed | None) -> Any:
    try:
        return messages.decode(data)
    except DecodeError as error:
        if feed is not None:
            log.warning("access log is unreadable", proxy=feed.client.node_id, error=str(error))
        raise StreamError("INVALID_ARGUMENT", MALFORMED) from error
