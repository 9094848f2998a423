"""The I/O driver of a ``Serf`` core: sockets and timers, no protocol decisions."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, Final, override

import structlog

from lictor.registry.compat import error_text
from lictor.runtime.interfaces import Listener, Runtime
from lictor.runtime.logs.path_failures import NoAnswer, PathFailures
from lictor.runtime.tasks import TaskSet, cancel_and_wait
from lictor.runtime.work_queue import Steps, WorkQueue

from .addresses import Address, to_text
from .effects import Dropped, ExchangeStates, PingByStream, SendPacket
from .errors import MalformedMessage, MembershipError, MergeRefused, RefusedByPeer
from .events import Event, Member, MemberStatus
from .measures import Duration, Occurrence, Queue
from .messages import Ack, ErrorReply, Ping, PushPull
from .metrics import MembershipMetrics
from .packets import PacketCodec
from .serf.core import Serf
from .serf.members import describe
from .stream_connection import StreamConnection
from .streams import (
    StreamMessage,
    StreamReader,
    UserMessage,
    seal_steps,
    seal_stream,
    stream_prefix,
)
from .swim.core import live_peers

log = structlog.get_logger("membership")

MAX_STREAMS: Final = 128
"""Concurrent streams in each direction. Source: memberlist, ``maxPushPullRequests``.

The oldest inbound stream is evicted, since unauthenticated peers may idle until the timeout.
"""

MAX_BUFFERED: Final = 64 * 1024 * 1024
"""Bytes received and decompressed over all inbound streams; the largest stream is evicted."""

MIN_STREAM_RATE: Final = 64 * 1024
"""Bytes per second at which a message of any size is in time. A large pool's view has megabytes."""

CONNECT_SHARE: Final = 0.35
"""The part of the stream timeout that connecting may take. A former address sends no reset."""

EVENTS_PER_ITERATION: Final = 256
"""Events delivered per event loop iteration: a whole pool may be reaped at once."""

STEPS_PER_FLUSH: Final = 64

PORT_ATTEMPTS: Final = 16
"""Ports tried until one is free for both UDP and TCP."""

SAMPLE_INTERVAL: Final = 1.0
"""The minimum seconds between two samples of the queues' lengths."""


class Driver:
    """Runs one agent from :meth:`open` to :meth:`close`."""

    def __init__(
        self,
        runtime: Runtime,
        codec: PacketCodec,
        *,
        pool: str,
        stream_timeout: float,
        events: Callable[[Event], None],
        settled: Callable[[], None],
        metrics: MembershipMetrics,
        failures: PathFailures,
    ) -> None:
        """``events`` receives each event; ``settled`` is called when the core is idle again."""
        self._runtime = runtime
        self._codec = codec
        self._pool = pool
        self._timeout = stream_timeout
        self._events = events
        self._settled = settled
        self._metrics = metrics
        self._measured = metrics.measured(pool)
        self._failures = failures
        self._sample_due = 0.0
        self._serf: Serf
        self._running = False
        self._transports: dict[bool, asyncio.DatagramTransport] = {}
        """Keyed by whether the socket is IPv6."""
        self._listeners: list[Listener] = []
        self._changed = asyncio.Event()
        self._sleeping_until: float | None = None
        self._tasks = TaskSet()
        self._outbound = 0
        """Outbound streams."""
        self._inbound: dict[StreamConnection, None] = {}
        """Inbound streams, oldest first."""
        self._flushing = False
        self._work = WorkQueue(runtime.clock.now)
        self._undelivered: deque[Event] = deque()
        self._is_delivery_due = False

    async def open(self, host: str, port: int) -> Address:
        """Bind UDP and TCP; what arrives before :meth:`run` is dropped.

        As in Consul, ``::`` includes IPv4, which takes separate sockets here.

        Raises:
            OSError: one of the sockets cannot be bound.
        """
        attempts = 1 if port else PORT_ATTEMPTS
        for attempt in range(attempts):
            try:
                bound = await self._bind(host, port)
                if host == "::":
                    await self._bind("0.0.0.0", bound[1])  # noqa: S104 - the configuration asks for it
            except OSError:
                await self._close_listeners()
                if attempt + 1 == attempts:
                    raise
            else:
                return bound
        raise AssertionError("there was an attempt")

    async def _bind(self, host: str, port: int) -> Address:
        network = self._runtime.network
        datagrams, transport, _ = await network.serve_datagrams(
            lambda: _Datagrams(self.receive_packet), host, port
        )
        self._listeners.append(datagrams)
        self._transports[":" in host] = transport
        bound = datagrams.address
        self._listeners.append(await network.serve_stream(self._accept, host, bound[1]))
        return bound

    async def _close_listeners(self) -> None:
        for listener in self._listeners:
            await listener.close()
        self._listeners.clear()
        self._transports.clear()

    def run(self, serf: Serf) -> None:
        """Start driving ``serf``."""
        self._serf = serf
        self._running = True
        serf.start(now=self._runtime.clock.now())
        self.flush()
        self.spawn(self._run_timers())

    async def close(self) -> None:
        """Close the sockets and cancel all tasks, without leaving the pool."""
        self._running = False
        await self._close_listeners()
        await cancel_and_wait(*self._tasks)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run ``work`` as a task, until :meth:`close`."""
        self._tasks.start(work)

    async def _run_timers(self) -> None:
        clock = self._runtime.clock
        while True:
            self._changed.clear()
            self._sleeping_until = self._serf.next_deadline()
            await clock.wait(self._changed, until=self._sleeping_until)
            serf, now = self._serf, clock.now()
            self._sample_queues(now)
            rounds = serf.swim.gossip_rounds
            serf.advance(now=now)
            self.flush()
            if serf.swim.gossip_rounds != rounds:
                self._measured[Duration.GOSSIP].observe(clock.now() - now)

    def _sample_queues(self, now: float) -> None:
        if now >= self._sample_due:
            self._sample_due = now + SAMPLE_INTERVAL
            self._measured[Queue.INTENT].observe(len(self._serf.intent_queue))
            self._measured[Queue.EVENT].observe(len(self._serf.event_queue))
            self._measured[Queue.QUERY].observe(len(self._serf.query_queue))

    # -- effects -------------------------------------------------------------------------------

    def flush(self) -> None:
        """Perform the core's effects and deliver its events. Call it after changing the core."""
        if self._flushing:
            return  # re-entered from an event handler: the outer loop continues
        self._flushing = True
        try:
            while effects := self._serf.take_effects():
                for effect in effects:
                    self._perform(effect)
                self._deliver()
            self._deliver()
            self._settled()
        finally:
            self._flushing = False
        measured = self._serf.swim.outbox.measured
        while measured:
            measure, amount = measured.popleft()
            self._measured[measure].observe(amount)
        deadline = self._serf.next_deadline()
        sleeping = self._sleeping_until
        if deadline is not None and (sleeping is None or deadline < sleeping):
            self._changed.set()

    def _perform(self, effect: Any) -> None:
        match effect:
            case SendPacket():
                self._send(effect)
            case PingByStream():
                self._spawn_stream(self._ping(effect))
            case ExchangeStates():
                self._spawn_stream(self._exchange(effect))
            case Dropped():
                self.count_dropped(effect.reason)
            case _:
                raise AssertionError(effect)

    def _deliver(self) -> None:
        self._undelivered += self._serf.take_events()
        if self._is_delivery_due:
            return
        for _ in range(min(EVENTS_PER_ITERATION, len(self._undelivered))):
            self._events(self._undelivered.popleft())
        if self._undelivered:
            self._is_delivery_due = True
            asyncio.get_running_loop().call_soon(self._deliver_more)

    def _deliver_more(self) -> None:
        self._is_delivery_due = False
        if self._running:
            self.flush()

    def _send(self, effect: SendPacket) -> None:
        datagram = self._codec.seal(effect.content, checksum=effect.checksum)
        self._metrics.packets.labels(self._pool, "out").inc()
        self._metrics.bytes.labels(self._pool, "out").inc(len(datagram))
        transport = self._transports.get(":" in effect.to[0])
        if transport is None:
            log.debug("packet send failed", peer=effect.to, error="no socket of its family")
            return
        try:
            transport.sendto(datagram, effect.to)
        except (OSError, ValueError) as error:
            log.debug("packet send failed", peer=effect.to, error=str(error))

    def count_dropped(self, reason: str) -> None:
        """Count a dropped message."""
        self._metrics.dropped.labels(self._pool, reason).inc()

    def _spawn_stream(self, work: Coroutine[Any, Any, None]) -> None:
        if self._outbound >= MAX_STREAMS:
            work.close()
            self._metrics.streams.labels(self._pool, "too many").inc()
            return
        self._outbound += 1
        self._tasks.start(work).add_done_callback(self._outbound_done)

    def _outbound_done(self, _: asyncio.Task[None]) -> None:
        self._outbound -= 1

    # -- datagrams -----------------------------------------------------------------------------

    def receive_packet(self, datagram: bytes, source: Address) -> None:
        """Handle one datagram; an invalid one is dropped and counted."""
        if not self._running:
            return
        self._metrics.packets.labels(self._pool, "in").inc()
        self._metrics.bytes.labels(self._pool, "in").inc(len(datagram))
        if not self._work.offer(source, self._take_packet(datagram, source), len(datagram)):
            self.count_dropped("backlog")

    def _take_packet(self, datagram: bytes, source: Address) -> Steps[None]:
        if not self._running:
            return
        try:
            messages = self._codec.open(datagram)
        except MalformedMessage as error:
            self.count_dropped(error.reason)
            return
        yield from self._flushed(self._take_messages(messages, source))

    def _take_messages(self, messages: list[bytes], source: Address) -> Steps[None]:
        for message in messages:
            yield
            self._serf.receive(message, source, now=self._runtime.clock.now())

    def _flushed(self, steps: Steps[None]) -> Steps[None]:
        """Run ``steps`` of the core and perform their effects, until the driver closes."""
        for count, _ in enumerate(steps, 1):
            if self._serf.has_events or not count % STEPS_PER_FLUSH:  # receivers take time too
                self.flush()
            yield
            if not self._running:
                return
        self.flush()

    # -- streams -------------------------------------------------------------------------------

    async def screen(self, to: Address) -> None:
        """Check that ``to`` may get our view, since it merges whatever it is sent.

        Raises as :meth:`exchange`.
        """
        if self._serf.quarantine is not None:
            await self._push_pull(to, seal_stream(self._codec, PushPull()))

    async def exchange(self, to: Address, *, join: bool, is_screened: bool = False) -> None:
        """Do a push-pull with ``to``.

        Raises:
            OSError: it is unreachable, or timed out.
            MembershipError: it refused, or its response is malformed.
        """
        began = self._runtime.clock.now()
        try:
            if join and not is_screened:
                await self.screen(to)
            view = await self._work.result(to[0], self._sealed_view(join=join))
            await self._work.result(to[0], self._merge(await self._push_pull(to, view)))
        finally:
            self._measured[Duration.PUSH_PULL].observe(self._runtime.clock.now() - began)

    async def pull(self, to: Address) -> list[Member]:
        """The live members that ``to`` knows. Neither side merges; raises as :meth:`exchange`."""
        answer = await self._push_pull(to, seal_stream(self._codec, PushPull()))
        return await self._work.result(to[0], self._described(answer))

    def _described(self, view: PushPull) -> Steps[list[Member]]:
        members = []
        for peer in live_peers(view.states, self._runtime.clock.now()):
            yield
            members.append(describe(peer, MemberStatus.ALIVE))
        return members

    async def _push_pull(self, to: Address, view: bytes) -> PushPull:
        try:
            answer = await self._round_trip(to, view, timeout=self._timeout)
        except OSError as error:
            self._failures.note(
                to, error_text.reason(error), is_stalled=isinstance(error, NoAnswer)
            )
            raise
        self._failures.forget(to)
        if isinstance(answer, ErrorReply):
            raise RefusedByPeer(f"the other member refused: {answer.error}")
        if not isinstance(answer, PushPull):
            raise MalformedMessage("wrong answer", "to a push-pull")
        if reason := await self._work.result(to[0], self._alien_refusal(answer)):
            raise MergeRefused(f"the member lists were not merged: {reason}")
        return answer

    def _alien_refusal(self, view: PushPull) -> Steps[str | None]:
        if self._serf.quarantine is None:
            return None
        return (
            yield from self._serf.quarantine.refusal(view.states, now=self._runtime.clock.now())
        )

    def _is_quarantined(self, ping: Ping) -> bool:
        if self._serf.quarantine is None or not ping.source_addr:
            return False
        source = to_text(ping.source_addr), ping.source_port
        return self._serf.quarantine.blocks(source, now=self._runtime.clock.now())

    def _sealed_view(self, *, join: bool) -> Steps[bytes]:
        view = self._serf.local_view(join=join, now=self._runtime.clock.now())
        return (yield from seal_steps(self._codec, view))

    def _merge(self, view: PushPull) -> Steps[None]:
        return self._flushed(self._serf.merge_steps(view, now=self._runtime.clock.now))

    async def _exchange(self, effect: ExchangeStates) -> None:
        outcome = "done"
        try:
            await self.exchange(effect.to, join=effect.join)
        except (OSError, MembershipError) as error:
            outcome = "failed"
            log.debug("push-pull failed", peer=effect.name, error=str(error))
        self._metrics.streams.labels(self._pool, outcome).inc()

    async def _ping(self, effect: PingByStream) -> None:
        if await self.is_answered(effect):
            self._serf.swim.answered_by_stream(effect.seq_no, now=self._runtime.clock.now())
            self.flush()

    async def is_answered(self, effect: PingByStream) -> bool:
        """Send a TCP ping, and return whether it was acknowledged in time."""
        ping = seal_stream(self._codec, Ping(seq_no=effect.seq_no, node=effect.name))
        timeout = effect.deadline - self._runtime.clock.now()
        try:
            answer = await self._round_trip(effect.to, ping, timeout=timeout)
        except (OSError, MembershipError) as error:
            log.debug("tcp ping failed", peer=effect.name, error=str(error))
            return False
        return isinstance(answer, Ack) and answer.seq_no == effect.seq_no

    async def _round_trip(self, to: Address, sealed: bytes, *, timeout: float) -> StreamMessage:
        clock = self._runtime.clock
        deadline = clock.now() + timeout
        transport, stream = await self._runtime.network.connect_stream(
            lambda: StreamConnection(StreamReader(self._codec, accepted=False), self._work),
            *to,
            timeout=min(timeout, CONNECT_SHARE * self._timeout),
        )
        self._measured[Occurrence.TCP_CONNECT].observe(1)
        try:
            self._write(stream, stream_prefix(self._codec) + sealed)
            await self._await_message(stream, deadline + len(sealed) / MIN_STREAM_RATE)
            return stream.result()
        finally:
            if stream.finished.is_set():
                transport.close()
            else:
                transport.abort()

    async def _await_message(self, stream: StreamConnection, deadline: float) -> None:
        """Wait until ``deadline``, and longer for a large message that is arriving."""
        received = -1
        while received < stream.size_bytes and not stream.finished.is_set():
            received = stream.size_bytes
            until = deadline + received / MIN_STREAM_RATE
            await self._runtime.clock.wait(stream.finished, until=until)

    def _write(self, stream: StreamConnection, content: bytes) -> None:
        self._metrics.stream_bytes.labels(self._pool).inc(len(content))
        stream.write(content)

    def _accept(self) -> asyncio.BaseProtocol:
        self._measured[Occurrence.TCP_ACCEPT].observe(1)
        stream = StreamConnection(StreamReader(self._codec, accepted=True), self._work, self._grew)
        if not self._running:
            stream.abort()
            return stream
        if len(self._inbound) >= MAX_STREAMS:
            oldest = next(iter(self._inbound))
            del self._inbound[oldest]
            oldest.abort()
            self._metrics.streams.labels(self._pool, "too many").inc()
        self._inbound[stream] = None
        self._tasks.start(self._serve(stream)).add_done_callback(
            lambda _: self._inbound.pop(stream, None)
        )
        return stream

    def _grew(self) -> None:
        """Enforce the buffer limit after an inbound stream has grown."""
        while sum(stream.size_bytes for stream in self._inbound) > MAX_BUFFERED:
            largest = max(self._inbound, key=lambda stream: stream.size_bytes)
            del self._inbound[largest]
            largest.abort()
            self._metrics.streams.labels(self._pool, "too many").inc()

    async def _serve(self, stream: StreamConnection) -> None:
        clock = self._runtime.clock
        try:
            await self._await_message(stream, clock.now() + self._timeout)
            await self._work.result(stream.source, self._answer(stream))
            self._metrics.streams.labels(self._pool, "served").inc()
        except MalformedMessage as error:
            self.count_dropped(error.reason)
            self._write(stream, seal_stream(self._codec, ErrorReply(error.reason)))
        except MembershipError as error:
            log.warning("push-pull rejected", error=str(error))
        except OSError as error:
            log.debug("stream ended early", error=str(error))
        finally:
            stream.close()
        # an unread response would otherwise stay buffered for as long as the peer lives
        await clock.wait(stream.lost, until=clock.now() + self._timeout)
        stream.abort()

    def _answer(self, stream: StreamConnection) -> Steps[None]:
        match message := stream.result():
            case Ping():
                if message.node in ("", self._serf.name) and not self._is_quarantined(message):
                    self._write(stream, seal_stream(self._codec, Ack(message.seq_no)))
                    self._serf.swim.prober.reachability.probed_at = self._runtime.clock.now()
            case PushPull():
                if reason := (yield from self._alien_refusal(message)):
                    self._write(stream, seal_stream(self._codec, ErrorReply(reason)))
                    return
                self._write(stream, (yield from self._sealed_view(join=message.join)))
                for _ in self._merge(message):
                    yield
                    if stream.is_aborted:  # evicted: its message must be released
                        raise ConnectionResetError("aborted")
            case UserMessage():
                self._serf.receive_user(message.content, now=self._runtime.clock.now())
            case _:
                raise MalformedMessage("unknown type", "in a stream")
        self.flush()


class _Datagrams(asyncio.DatagramProtocol):
    def __init__(self, receive: Callable[[bytes, Address], None]) -> None:
        self._receive = receive

    @override
    def datagram_received(self, data: bytes, addr: tuple[Any, ...]) -> None:
        self._receive(data, (addr[0], addr[1]))

    @override
    def error_received(self, exc: Exception) -> None:
        log.debug("packet delivery failed", error=str(exc))
