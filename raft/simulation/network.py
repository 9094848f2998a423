"""The simulated network: in-memory streams and datagrams with latency, loss and partitions."""

from __future__ import annotations

import asyncio
import contextvars
import errno
from collections.abc import Callable, Iterable
from random import Random
from typing import Any, cast, override
from zlib import crc32

from lictor.runtime.interfaces import BoundListener, Listener

from .links import Uplink
from .streams import Pipe, SimulatedStream

SOCKET_BUFFER = 212_992
"""Bytes of datagrams buffered for a paused process; further ones are dropped.

Source: Linux, the default of ``net.core.rmem_default``.
"""
DATAGRAM_OVERHEAD = 512
"""Bytes counted for a datagram besides its content, about as the kernel does."""

LOOPBACK = ("127.0.0.1", "localhost", "::1")


class Wire:
    """The network state that all hosts share: addresses, faults and cut links."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        rng: Random,
        record: Callable[..., None],
        *,
        latency: tuple[float, float],
        loss: float,
    ) -> None:
        self.loop = loop
        self.rng = rng
        self.note = record
        """Records an event in the history."""
        self.latency = latency
        """Minimum and maximum one-way latency in seconds; loopback takes a tenth of it."""
        self.loss = loss
        """The fraction of datagrams that is lost between hosts."""
        self.duplication = 0.0
        """The fraction of datagrams that arrives twice."""
        self.reordering = 0.0
        """The fraction of datagrams that takes ten times as long."""
        self.networks: dict[str, SimulatedNetwork] = {}
        self.uplinks: dict[str, Uplink] = {}
        """The slow or lossy uplinks, by the address of their host."""
        self.cut: set[tuple[str, str]] = set()
        """Directed links, by address, on which nothing arrives."""
        self.unrouted: set[str] = set()
        """Addresses that their hosts have, but that carry no traffic yet."""
        self.context = contextvars.Context()
        """The context of the wire's own callbacks, which belong to no host."""
        self.pipes: list[Pipe] = []
        """The pipes whose bytes wait for a cut link to heal."""

    def delay(self, source: str, target: str) -> float:
        """A random one-way latency in seconds."""
        delay = self.rng.uniform(*self.latency)
        return delay / 10 if source == target else delay

    def is_cut(self, source: str, target: str) -> bool:
        """Whether nothing from ``source`` arrives at ``target``."""
        if (source, target) in self.cut:
            return True
        return source != target and (source in self.unrouted or target in self.unrouted)

    def uplink(self, source: str, target: str) -> Uplink | None:
        """What limits the packets from ``source`` to ``target``, if anything does."""
        return None if source == target else self.uplinks.get(source)

    def heal(self, ways: Iterable[tuple[str, str]]) -> None:
        """Restore the links ``ways``, and deliver what waited for them."""
        self.cut.difference_update(ways)
        waiting, self.pipes = self.pipes, []
        for pipe in waiting:
            pipe.resume()


class SimulatedDatagrams(asyncio.DatagramTransport):
    """A datagram endpoint."""

    def __init__(
        self,
        network: SimulatedNetwork,
        protocol: asyncio.BaseProtocol,
        local: tuple[str, int],
        remote: tuple[str, int] | None,
    ) -> None:
        super().__init__({"sockname": local, "peername": remote})
        self.local = local
        self._network = network
        self._protocol = protocol
        self._remote = remote
        self._closing = False

    @override
    def sendto(self, data: bytes | bytearray | memoryview[Any], addr: Any = None) -> None:
        target = self._remote if addr is None else addr
        if self._closing or target is None or isinstance(target, str):
            return
        network, wire = self._network, self._network.wire
        if self.local[0] in network.former_addresses:
            return
        address = network.resolve(str(target[0]))
        source = (network.address, self.local[1])
        if str(target[0]) in LOOPBACK:
            source = (LOOPBACK[0], self.local[1])
        lost = address != network.address and wire.rng.random() < wire.loss
        uplink = wire.uplink(network.address, address)
        if lost or (uplink is not None and uplink.loses()) or wire.is_cut(network.address, address):
            wire.note("lost", network.address, address, len(data))
            return
        copies = 2 if wire.duplication and wire.rng.random() < wire.duplication else 1
        for _ in range(copies):
            delay = wire.delay(network.address, address)
            if wire.reordering and wire.rng.random() < wire.reordering:
                delay *= 10
            if uplink is not None:
                delay += uplink.enqueue(len(data), now=wire.loop.time())
            wire.loop.call_later(
                delay,
                _arrive,
                wire,
                network.address,
                address,
                int(target[1]),
                bytes(data),
                source,
                context=wire.context,
            )

    def receive(self, data: bytes, source: tuple[str, int]) -> None:
        """Deliver a datagram."""
        if not self._closing and self._remote in (None, source):
            cast(asyncio.DatagramProtocol, self._protocol).datagram_received(data, source)

    @override
    def is_closing(self) -> bool:
        return self._closing

    @override
    def close(self) -> None:
        if not self._closing:
            self._closing = True
            self._network.datagrams.pop(self.local[1], None)
            self._network.wire.loop.call_soon(
                self._protocol.connection_lost, None, context=self._network.context
            )

    @override
    def abort(self) -> None:
        self.close()


def _arrive(
    wire: Wire, source: str, address: str, port: int, data: bytes, sender: tuple[str, int]
) -> None:
    """Deliver a datagram to a host, or buffer it while the host is paused."""
    network = wire.networks.get(address)
    endpoint = network.datagrams.get(port) if network is not None else None
    if (
        network is None
        or endpoint is None
        or endpoint.local[0] in network.former_addresses
        or wire.is_cut(source, address)
    ):
        wire.note("lost", source, address, len(data))
        return
    if network.is_held:
        network.buffered_bytes += len(data) + DATAGRAM_OVERHEAD
        if network.buffered_bytes > SOCKET_BUFFER:
            wire.note("overflow", source, address, len(data))
            return
    wire.note("datagram", source, address, len(data), crc32(data))
    wire.loop.call_soon(endpoint.receive, data, sender, context=network.context)


_NOT_ACCEPTED = asyncio.Protocol()
"""The protocol of a stream that its process has not accepted yet."""


class SimulatedNetwork:
    """One host's view of the network, from a start until the next crash."""

    def __init__(
        self,
        wire: Wire,
        address: str,
        context: contextvars.Context,
        resolve: Callable[[str], str],
    ) -> None:
        self.wire = wire
        self.address = address
        self.former_addresses: set[str] = set()
        """Lost since the start. A socket that is bound to one stays open, and carries nothing."""
        self.context = context
        self._resolve = resolve
        self._alive = True
        self.is_held: bool = False
        """Whether the host is paused."""
        self.buffered_bytes = 0
        """Bytes of datagrams buffered during the pause."""
        self._backlog: list[tuple[SimulatedStream, Callable[[], asyncio.BaseProtocol]]] = []
        self._has_descriptors = True
        self._next_port = 20_000
        self.streams: dict[SimulatedStream, None] = {}
        self.listeners: dict[int, tuple[str, Callable[[], asyncio.BaseProtocol]]] = {}
        self.datagrams: dict[int, SimulatedDatagrams] = {}
        wire.networks[address] = self

    def resolve(self, host: str) -> str:
        """The address of ``host``; loopback is the host itself."""
        return self.address if host in LOOPBACK else self._resolve(host)

    def readdress(self, address: str) -> None:
        """Replace the host's address. The other ends of its streams get no reset."""
        del self.wire.networks[self.address]
        self.former_addresses = (self.former_addresses | {self.address}) - {address}
        self.address = address
        self.wire.networks[address] = self

    def hold(self) -> None:
        """Pause the host; what arrives is buffered."""
        self.is_held = True

    def release(self) -> None:
        """Resume the host."""
        self.is_held = False
        self.buffered_bytes = 0
        for stream in list(self.streams):
            self.wire.loop.call_soon(stream.catch_up, context=self.context)

    def exhaust_descriptors(self) -> None:
        """Fail to open sockets; incoming connections wait in the backlog."""
        self._has_descriptors = False

    def release_descriptors(self) -> None:
        """Open sockets again, and accept the backlog."""
        self._has_descriptors = True
        backlog, self._backlog = self._backlog, []
        for stream, factory in backlog:
            self.wire.loop.call_soon(self.accept, stream, factory, context=self.context)

    def accept(self, stream: SimulatedStream, factory: Callable[[], asyncio.BaseProtocol]) -> None:
        """Hand an incoming stream to the listening process, once that has a descriptor for it."""
        if self._has_descriptors:
            stream.resume_reading()
            stream.accept(factory)
        else:
            stream.pause_reading()
            self._backlog.append((stream, factory))

    def die(self) -> None:
        """Crash the host: close everything without calling its protocols."""
        self._alive = False
        for stream in list(self.streams):
            stream.die()
        self.streams.clear()
        self.listeners.clear()
        self.datagrams.clear()
        if self.wire.networks.get(self.address) is self:
            del self.wire.networks[self.address]

    async def serve_stream(
        self,
        factory: Callable[[], asyncio.BaseProtocol],
        host: str,
        port: int,
        *,
        backlog: int = 1024,
    ) -> Listener:
        """Accept streams on ``host:port``."""
        del backlog
        self._check_socket()
        port = self._free_port(port, self.listeners)
        self.listeners[port] = (host, factory)
        return BoundListener((host, port), lambda: self._stop(port, factory))

    def _stop(self, port: int, factory: Callable[[], asyncio.BaseProtocol]) -> None:
        if self.listeners.get(port, (None, None))[1] is factory:
            del self.listeners[port]

    async def connect_stream[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, timeout: float
    ) -> tuple[asyncio.Transport, ProtocolT]:
        """Connect to ``host:port``."""
        self._check_socket()
        wire = self.wire
        address = self.resolve(host)
        round_trip = wire.delay(self.address, address) + wire.delay(address, self.address)
        is_cut = wire.is_cut(self.address, address) or wire.is_cut(address, self.address)
        target = wire.networks.get(address)
        if is_cut or target is None or round_trip > timeout:
            await asyncio.sleep(timeout)
            raise TimeoutError(f"{host}:{port} does not answer")
        await asyncio.sleep(round_trip)
        self._check_alive()
        target = wire.networks.get(address)
        bound, accept = (None, None) if target is None else target.listeners.get(port, (None, None))
        if target is None or accept is None or not target.reaches(host, bound):
            raise ConnectionRefusedError(111, f"{host}:{port} refused the connection")
        loopback = host in LOOPBACK
        here = LOOPBACK[0] if loopback else self.address
        there = (LOOPBACK[0] if loopback else address, port)
        mine = (here, self._free_port(0, {}))
        protocol = factory()
        near = SimulatedStream(self, protocol, mine, there)
        far = SimulatedStream(target, _NOT_ACCEPTED, there, mine)
        near.connect(far, wire)
        far.connect(near, wire)
        wire.note("connect", self.address, address, port)
        # the kernel has accepted it; the process sees it as soon as it runs
        wire.loop.call_soon(target.accept, far, accept, context=target.context)
        near.begin()
        return near, protocol

    async def serve_datagrams[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, shared: bool = False
    ) -> tuple[Listener, asyncio.DatagramTransport, ProtocolT]:
        """Receive datagrams on ``host:port``. ``shared`` is ignored: the port must be free."""
        transport, protocol = self._endpoint(factory, host, port, None)
        return BoundListener(transport.local, transport.close), transport, protocol

    async def connect_datagrams[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int
    ) -> tuple[asyncio.DatagramTransport, ProtocolT]:
        """A datagram endpoint whose peer is ``host:port``."""
        remote = (LOOPBACK[0] if host in LOOPBACK else self.resolve(host), port)
        return self._endpoint(factory, self.address, 0, remote)

    def _endpoint[ProtocolT: asyncio.BaseProtocol](
        self,
        factory: Callable[[], ProtocolT],
        host: str,
        port: int,
        remote: tuple[str, int] | None,
    ) -> tuple[SimulatedDatagrams, ProtocolT]:
        self._check_socket()
        port = self._free_port(port, self.datagrams)
        protocol = factory()
        transport = SimulatedDatagrams(self, protocol, (host, port), remote)
        self.datagrams[port] = transport
        protocol.connection_made(transport)
        return transport, protocol

    def reaches(self, host: str, bound: str | None) -> bool:
        """Whether a listener on ``bound`` is reachable through ``host``."""
        return bound not in self.former_addresses and (bound not in LOOPBACK or host in LOOPBACK)

    def _free_port(self, port: int, taken: dict[int, Any]) -> int:
        if port == 0:
            self._next_port += 1
            return self._next_port
        if port in taken:
            raise OSError(98, f"port {port} is taken")
        return port

    def _check_socket(self) -> None:
        self._check_alive()
        if not self._has_descriptors:
            raise OSError(errno.EMFILE, "too many open files")

    def _check_alive(self) -> None:
        if not self._alive:
            raise OSError(100, "the host is down")
