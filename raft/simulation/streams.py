"""A simulated TCP stream: two ends, and a pipe in each direction.

Bytes stay in order. During a partition they wait, as TCP would retransmit them; if it lasts, the
stream breaks on both ends. Through an uplink they travel in segments, a window at a time.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any, Protocol, cast, override
from zlib import crc32

from .event_loop import RESOLUTION
from .links import SEGMENT, Uplink

HIGH_WATER = 64 * 1024
RECEIVE_BUFFER = 6 * 1024 * 1024
"""Bytes that the kernel buffers for a paused process; the rest waits at the sender.

Source: Linux, the largest of ``net.ipv4.tcp_rmem``.
"""
BREAKS_AFTER = 15.0
"""A stream whose bytes wait longer than this breaks, in seconds."""


class StreamWire(Protocol):
    """What a stream needs of the wire that all hosts share."""

    loop: asyncio.AbstractEventLoop
    rng: Random
    pipes: list[Pipe]
    note: Callable[..., None]
    context: contextvars.Context

    def delay(self, source: str, target: str) -> float:
        """A random one-way latency in seconds."""

    def is_cut(self, source: str, target: str) -> bool:
        """Whether nothing from ``source`` arrives at ``target``."""

    def uplink(self, source: str, target: str) -> Uplink | None:
        """What limits the packets from ``source`` to ``target``, if anything does."""


class StreamHost(Protocol):
    """What a stream needs of the network of the host that one end is on."""

    address: str
    context: contextvars.Context
    streams: dict[SimulatedStream, None]
    is_held: bool

    @property
    def wire(self) -> StreamWire:
        """The network state that all hosts share."""


class Pipe:
    """One direction of a stream."""

    def __init__(self, wire: StreamWire, source: SimulatedStream, target: SimulatedStream) -> None:
        self._wire = wire
        self._source = source
        self._target = target
        self._queue: deque[tuple[float, bytes | Exception | None]] = deque()
        self._ends = (source.network.address, target.network.address)
        self._unsent: deque[bytes | Exception | None] = deque()
        """Segments that wait for room in the window."""
        self._in_flight = 0
        self._last = 0.0
        self._cut_since: float | None = None

    def send(self, item: bytes | Exception | None) -> None:
        """Send bytes, ``None`` for EOF, or the exception that breaks the stream."""
        if isinstance(item, Exception):
            self._unsent.clear()
        if isinstance(item, bytes) and self._wire.uplink(*self._ends) is not None:
            self._unsent.extend(item[at : at + SEGMENT] for at in range(0, len(item), SEGMENT))
        else:
            self._unsent.append(item)
        self._transmit()

    def _transmit(self, acknowledged: int = 0) -> None:
        """Send what fits the window."""
        wire = self._wire
        uplink = wire.uplink(*self._ends)
        self._in_flight -= acknowledged
        while self._unsent and (self._cut_since is None or uplink is None):
            item, delay = self._unsent[0], wire.delay(*self._ends)
            if uplink is None or not isinstance(item, bytes):
                self._schedule(item, delay)
            elif self._in_flight < uplink.window(2 * delay):
                queued = uplink.enqueue(len(item), now=wire.loop.time())
                stall = uplink.stall(2 * delay, is_last=len(self._unsent) == 1)
                self._schedule(item, queued + stall + delay)
                self._in_flight += len(item)
                wire.loop.call_at(
                    self._last + delay, self._transmit, len(item), context=wire.context
                )
            else:
                return
            self._unsent.popleft()

    def _schedule(self, item: bytes | Exception | None, delay: float) -> None:
        wire = self._wire
        self._last = max(self._last, wire.loop.time() + delay)
        self._queue.append((self._last, item))
        if self._cut_since is None:
            wire.loop.call_at(self._last, self._pump, context=wire.context)

    def resume(self) -> None:
        """Retry after the link may have healed."""
        self._cut_since = None
        self.retry()
        if self._last > self._wire.loop.time():  # sent during the cut, and still under way
            self._wire.loop.call_at(self._last, self._pump, context=self._wire.context)
        self._transmit()

    def retry(self) -> None:
        """Retry after the receiver may have freed buffer space."""
        if self._cut_since is None:
            self._wire.loop.call_soon(self._pump, context=self._wire.context)

    def _pump(self) -> None:
        wire = self._wire
        now = wire.loop.time() + 2 * RESOLUTION
        source, target = self._source.network, self._target.network
        while self._queue and self._queue[0][0] <= now and self._cut_since is None:
            if self._target.is_full:
                return
            has_moved = source is not target and (source.address, target.address) != self._ends
            if has_moved or wire.is_cut(*self._ends):
                self._cut_since = now
                wire.pipes.append(self)
                wire.loop.call_later(BREAKS_AFTER, self._break, now)
                return
            _, item = self._queue.popleft()
            size = len(item) if isinstance(item, bytes) else 0
            wire.note("stream", source.address, target.address, size, _digest(item))
            if target.is_held:
                self._target.keep(item)
            else:
                target.context.run(self._target.receive, item)

    def _break(self, since: float) -> None:
        if self._cut_since == since:
            self._queue.clear()
            self._unsent.clear()
            for end in (self._source, self._target):
                end.lose(TimeoutError("the stream was cut off for too long"))


def _digest(item: bytes | Exception | None) -> int:
    return crc32(item) if isinstance(item, bytes) else 0


class SimulatedStream(asyncio.Transport):
    """One end of a stream."""

    def __init__(
        self,
        network: StreamHost,
        protocol: asyncio.BaseProtocol,
        local: tuple[str, int],
        remote: tuple[str, int],
    ) -> None:
        super().__init__({"sockname": local, "peername": remote})
        self.network = network
        self._protocol = protocol
        self._peer: SimulatedStream
        self._pipe: Pipe
        self._closing = False
        self._lost = False
        self._lost_called = False
        self._eof_sent = False
        self._paused = False
        self._received: deque[bytes | Exception | None] = deque()
        self._buffered = 0
        self._unread = 0
        self._high = HIGH_WATER
        self._low = HIGH_WATER // 4
        self._writer_paused = False
        network.streams[self] = None

    def connect(self, peer: SimulatedStream, wire: StreamWire) -> None:
        """Make ``peer`` the other end."""
        self._peer = peer
        self._pipe = Pipe(wire, self, peer)

    def accept(self, factory: Callable[[], asyncio.BaseProtocol]) -> None:
        """Accept the stream in the listening process."""
        if not self._lost:
            self._protocol = factory()
            self._protocol.connection_made(self)

    def begin(self) -> None:
        """Call the protocol's ``connection_made``."""
        if not self._lost:
            self._protocol.connection_made(self)

    # -- asyncio.Transport ---------------------------------------------------------------------

    @override
    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    @override
    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    @override
    def is_closing(self) -> bool:
        return self._closing

    @override
    def is_reading(self) -> bool:
        return not self._paused and not self._closing

    @override
    def pause_reading(self) -> None:
        self._paused = True

    @override
    def resume_reading(self) -> None:
        if self._paused:
            self._paused = False
            self.network.wire.loop.call_soon(self._deliver, context=self.network.context)

    @override
    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        """Send ``data``.

        Raises:
            RuntimeError: ``connection_lost`` was called already, as in uvloop.
        """
        if self._lost_called:
            raise RuntimeError("the stream is closed")
        if self._closing or self._eof_sent or not data:
            return
        content = bytes(data)
        self._unread += len(content)
        self._pipe.send(content)
        if self._unread > self._high and not self._writer_paused:
            self._writer_paused = True
            self._flow(asyncio.BaseProtocol.pause_writing.__name__)

    @override
    def write_eof(self) -> None:
        if not self._eof_sent and not self._closing:
            self._eof_sent = True
            self._pipe.send(None)

    @override
    def can_write_eof(self) -> bool:
        return True

    @override
    def close(self) -> None:
        if not self._closing:
            self.write_eof()
            self._end(None)

    @override
    def abort(self) -> None:
        """Close at once; the other end sees a reset."""
        if not self._lost:
            self._pipe.send(ConnectionResetError("the other end was aborted"))
            self._end(None)

    @override
    def get_write_buffer_size(self) -> int:
        """Bytes that the other end has not read."""
        return self._unread

    @override
    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._low, self._high

    @override
    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high = HIGH_WATER if high is None else high
        self._low = self._high // 4 if low is None else low

    # -- the wire ------------------------------------------------------------------------------

    def receive(self, item: bytes | Exception | None) -> None:
        """Deliver bytes, EOF or an error."""
        if self._lost:
            if item and not isinstance(item, Exception):
                self._pipe.send(ConnectionResetError("the other end is closed"))
            return
        self._received.append(item)
        self._deliver()

    @property
    def is_full(self) -> bool:
        """Whether the receive buffer of a paused process is full."""
        return self.network.is_held and self._buffered > RECEIVE_BUFFER

    def keep(self, item: bytes | Exception | None) -> None:
        """Buffer an item for a paused process."""
        self._buffered += len(item) if isinstance(item, bytes) else 0
        self._received.append(item)

    def catch_up(self) -> None:
        """Deliver what was buffered during the pause."""
        self._buffered = 0
        self._deliver()
        self._peer.pump()

    def pump(self) -> None:
        """Send what has waited for space on the other end."""
        self._pipe.retry()

    def lose(self, error: Exception | None) -> None:
        """Break the stream."""
        if not self._lost:
            self._received.clear()
            self._end(error)

    def die(self) -> None:
        """Crash: the local protocol is not called, and the other end sees a reset."""
        if not self._lost:
            self._pipe.send(ConnectionResetError("the host crashed"))
            self._closing = self._lost = True

    def _deliver(self) -> None:
        while self._received and not self._paused and not self._lost:
            item = self._received.popleft()
            if item is None:
                if not self._closing and not cast(asyncio.Protocol, self._protocol).eof_received():
                    self.close()
            elif isinstance(item, Exception):
                self.lose(item)
            else:
                self._peer.was_read(len(item))
                if not self._closing:
                    self._call_data_received(item)

    def _call_data_received(self, content: bytes) -> None:
        protocol = self._protocol
        if isinstance(protocol, asyncio.BufferedProtocol):
            while content:
                buffer = memoryview(protocol.get_buffer(len(content)))
                size = min(len(buffer), len(content))
                buffer[:size] = content[:size]
                content = content[size:]
                protocol.buffer_updated(size)
        else:
            cast(asyncio.Protocol, protocol).data_received(content)

    def was_read(self, size: int) -> None:
        """The other end has read ``size`` bytes."""
        self._unread -= size
        if self._writer_paused and self._unread <= self._low:
            self._writer_paused = False
            self._flow(asyncio.BaseProtocol.resume_writing.__name__)

    def _flow(self, name: str) -> None:
        if not self._lost:
            self.network.wire.loop.call_soon(
                getattr(self._protocol, name), context=self.network.context
            )

    def _end(self, error: Exception | None) -> None:
        self._closing = True
        if not self._lost:
            self._lost = True
            self.network.streams.pop(self, None)
            self.network.wire.loop.call_soon(
                self._call_connection_lost, error, context=self.network.context
            )

    def _call_connection_lost(self, error: Exception | None) -> None:
        self._lost_called = True
        self._protocol.connection_lost(error)
