"""Drives one ADS stream: converts messages, moves them between gRPC and the state machine."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from math import inf
from typing import Any, Final

import grpc
import structlog
from envoy.service.discovery.v3 import discovery_pb2

from lictor.connect.traffic.telemetry import RejectedResource, StreamStatus, TypeStatus
from lictor.runtime.interfaces import Clock

from . import lease, status
from .client import LEASE_LAYER, Client
from .feed import Feed, StreamError
from .host import Host
from .metrics import XDSMetrics
from .resource import LISTENER, RUNTIME, SERVICES, Resources
from .staged_update import StagedUpdate
from .stream import Request, Response, Stream, Subscription, TooManyNames

log = structlog.get_logger("xds")

ACK_TIMEOUT: Final = 30.0
"""Seconds for a client to read and acknowledge a response. Envoy may warm a cluster for 15."""
MAX_ERROR: Final = 2000
MAX_UNKNOWN_TYPES: Final = 16


class Session:
    """One ADS stream."""

    def __init__(
        self, client: Client, version: str, clock: Clock, metrics: XDSMetrics, *, delta: bool
    ) -> None:
        self.client = client
        self.version = version
        self._clock = clock
        self._metrics = metrics
        self._stream = Stream(delta=delta, has_runtime=client.has_lictor_bootstrap)
        self._staged_update = StagedUpdate(self._stream)
        self._host = Host(self._stream, is_envoy=not client.proxyless)
        self._feed: Feed | None = None
        self._resources: Resources | None = None
        """Those of the feed that the stream was last given."""
        self._connected_at = datetime.fromtimestamp(clock.wall(), UTC)
        self._wake = asyncio.Event()
        self._renew_at = 0.0
        self._renewals = (clock.now(), clock.now())
        """When the lease was sent the last two times."""
        self._stale_nonces = 0
        self._unknown_types: list[str] = []
        self._logged: dict[str, str] = {}
        """The last NACK of each type that was logged."""

    def wake(self) -> None:
        """Look for something to send."""
        self._wake.set()

    async def run(self, feed: Feed, first: Any, context: Any) -> None:
        """Serve the stream until the client closes it. Raises StreamError."""
        self._feed = feed
        feed.streams.append(self._stream)
        outbox: asyncio.Queue[Response] = asyncio.Queue()
        tasks = [
            asyncio.create_task(self._read(feed, first, context)),
            asyncio.create_task(self._write(outbox, context)),
        ]
        for task in tasks:
            task.add_done_callback(lambda _: self.wake())
        try:
            while not any(task.done() for task in tasks):
                self._wake.clear()
                deadline = self._step(feed, outbox)
                await self._clock.wait(self._wake, until=deadline)
        finally:
            feed.streams.remove(self._stream)
            for task in tasks:
                task.cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)
        for result in results:
            # gRPC raises its own errors for I/O on a stream that the client has reset
            if isinstance(result, Exception) and not isinstance(result, grpc.aio.BaseError):
                raise result

    def _step(self, feed: Feed, outbox: asyncio.Queue[Response]) -> float | None:
        """Queue the responses that are due; return when to look again at the latest."""
        if feed.error is not None:
            raise StreamError(feed.error.code, str(feed.error)) from feed.error.__cause__
        now, since = self._clock.now(), self._stream.waiting_since()
        if since is not None and now >= since + ACK_TIMEOUT:
            message = f"the client did not acknowledge a response within {ACK_TIMEOUT:g} s"
            raise StreamError("DEADLINE_EXCEEDED", message)
        if outbox.empty():  # also if it guesses nonces unread
            if feed.resources is not None:
                self._resources = feed.resources
                self._staged_update.update(self._host.adapt(feed.resources, now), feed.staged)
            self._renew_lease(outbox, now)
            for response in self._stream.responses(now=now):
                outbox.put_nowait(response)
        since = self._stream.waiting_since()
        deadlines = [] if since is None else [since + ACK_TIMEOUT]
        if outbox.empty():  # otherwise the writer wakes this task
            deadlines += self._host.deadlines()
        if self._renew_at > now:
            deadlines.append(self._renew_at)
        return min(deadlines, default=None)

    def _renew_lease(self, outbox: asyncio.Queue[Response], now: float) -> None:
        """Also while there are no resources to send, as in an outage of the servers."""
        is_due = self.client.fail_closed_after and now >= self._renew_at
        if is_due and (response := self._stream.repeated(RUNTIME, lease.resource(), now)):
            outbox.put_nowait(response)
            self._renewals = (self._renewals[1], now)
            self._renew_at = now + lease.renewal_interval(self.client)

    async def _write(self, outbox: asyncio.Queue[Response], context: Any) -> None:
        while True:
            response = await outbox.get()
            await context.write(response_message(response, self.client, delta=self._stream.delta))
            self._metrics.sent.labels(SERVICES[response.type_url]).inc(len(response.resources))
            if outbox.empty():
                self.wake()

    async def _read(self, feed: Feed, message: Any, context: Any) -> None:
        while message is not grpc.aio.EOF:
            request = self._request(message)
            is_first = request.type_url not in self._stream.subscriptions
            try:
                self._receive(request)
            except TooManyNames as error:
                raise StreamError("RESOURCE_EXHAUSTED", str(error)) from error
            if is_first:
                feed.note_held(request.type_url, request.held)
            if request.type_url == LISTENER:
                feed.subscribe(frozenset(self._stream.subscriptions[LISTENER].names))
            self.wake()
            message = await context.read()

    def _request(self, message: Any) -> Request:
        error = None
        if message.HasField("error_detail"):
            error = message.error_detail.message
            if self.client.token:  # Envoy may quote a listener, which has the token
                error = error.replace(self.client.token, "<token>")
            error = status.shortened(error, MAX_ERROR)
        delta = self._stream.delta
        return Request(
            type_url=message.type_url,
            nonce=message.response_nonce,
            error=error,
            names=tuple(message.resource_names_subscribe if delta else message.resource_names),
            unsubscribe=tuple(message.resource_names_unsubscribe) if delta else (),
            held=dict(message.initial_resource_versions) if delta else {},
        )

    def _receive(self, request: Request) -> None:
        """Apply ``request``, and count and log what is unusual about it."""
        outcome, proxy = self._stream.receive(request), self.client.node_id
        self._metrics.requests.labels(outcome).inc()
        if outcome == "nack" and self._logged.get(request.type_url) != request.error:
            self._logged[request.type_url] = request.error or ""
            service = SERVICES[request.type_url]
            log.warning(
                "proxy rejected its configuration", proxy=proxy, type=service, error=request.error
            )
        elif outcome == "stale_nonce":
            self._stale_nonces += 1
            if self._stale_nonces == 1:  # normal in state of the world, when messages cross
                log.info("request with a stale nonce", proxy=proxy, type=SERVICES[request.type_url])
        elif outcome == "unknown_type":
            name = request.type_url[:200]
            if name not in self._unknown_types and len(self._unknown_types) < MAX_UNKNOWN_TYPES:
                self._unknown_types.append(name)
                log.warning("proxy asked for an unknown resource type", proxy=proxy, type=name)

    @property
    def lease_ends(self) -> float:
        """When its Envoy begins to refuse callers, unless the lease is renewed."""
        if self._feed is None or self._feed.kind not in lease.ENFORCING_KINDS:
            return inf
        earlier, last = self._renewals
        confirmed = last if self._stream.waiting_since() is None else earlier
        return confirmed + (self.client.fail_closed_after or inf)

    @property
    def is_configured(self) -> bool:
        """Whether there was a configuration for its client."""
        return self._feed is not None and self._feed.resources is not None

    @property
    def is_rejecting(self) -> bool:
        """Whether its client has rejected a current resource."""
        return any(each.rejected for each in self._stream.subscriptions.values())

    def status(self, closed: str = "") -> StreamStatus:
        """The stream's state; ``closed`` is the reason if it has ended."""
        feed, subscriptions = self._feed, self._stream.subscriptions
        is_behind = feed is not None and feed.resources is not self._resources
        types = {
            service: _type_status(subscriptions[type_url], is_behind=is_behind)
            for type_url, service in SERVICES.items()
            if type_url in subscriptions
        }
        states = {each.state for each in types.values()}
        if feed is None or feed.resources is None:
            states.add(status.PENDING)
        elif feed.deregistered_at is not None:
            states.add(status.DEREGISTERED)
        ranked = (status.DEREGISTERED, status.REJECTED, status.PENDING)
        worst = next((each for each in ranked if each in states), None)
        return StreamStatus(
            proxy_id=self.client.node_id,
            service=feed.service if feed else "",
            kind=feed.kind if feed else "",
            data_plane="grpc" if self.client.proxyless else "envoy",
            version=self.version,
            protocol="delta" if self._stream.delta else "sotw",
            state=status.CLOSED if closed else worst or status.SYNCED,
            connected_at=self._connected_at.strftime("%Y-%m-%dT%H:%M:%SZ"),
            types=types,
            unsupported=feed.unsupported() if feed else [],
            errors=[closed] if closed else feed.errors() if feed else [],
            stale_nonces=self._stale_nonces,
            unknown_types=list(self._unknown_types),
        )


def _type_status(subscription: Subscription, *, is_behind: bool) -> TypeStatus:
    unsure = {each.name for _, sent in subscription.pending.values() for each in sent}
    unsure |= subscription.rejected.keys() | subscription.resent
    is_pending = is_behind or subscription.pending or subscription.suspects
    state = status.PENDING if is_pending else status.SYNCED
    return TypeStatus(
        state=status.REJECTED if subscription.rejected else state,
        accepted={
            name: version
            for name, version in sorted(subscription.held.items())
            if version and name not in unsure
        },
        rejected=[
            RejectedResource(name=name, version=each.version, error=each.error)
            for name, each in sorted(subscription.rejected.items())
        ],
    )


def response_message(response: Response, client: Client, *, delta: bool) -> Any:
    """``response`` as a protobuf message."""
    bodies = [{"type_url": response.type_url, "value": each.body} for each in response.resources]
    if not delta:
        return discovery_pb2.DiscoveryResponse(
            type_url=response.type_url,
            nonce=response.nonce,
            version_info=response.version,
            resources=bodies,
        )
    message = discovery_pb2.DeltaDiscoveryResponse(
        type_url=response.type_url,
        nonce=response.nonce,
        system_version_info=response.version,
        resources=[
            {"name": each.name, "version": each.version, "resource": body}
            for each, body in zip(response.resources, bodies, strict=True)
        ],
        removed_resources=response.removed,
    )
    for each in message.resources if response.type_url == RUNTIME else ():
        if each.name == LEASE_LAYER and client.fail_closed_after:
            each.ttl.FromMilliseconds(int(client.fail_closed_after * 1000))
    return message
