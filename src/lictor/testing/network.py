"""The network of a test cluster: real sockets on loopback, with crashes and partitions."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Final, cast, override
from weakref import WeakKeyDictionary, WeakSet

from lictor.runtime.interfaces import BoundListener, Listener
from lictor.runtime.system import SystemNetwork

from .settings import HOST

Address = tuple[str, int]

PORT_ATTEMPTS: Final = 20

_SOCKETS: Final[WeakSet[socket.socket]] = WeakSet()
_TRANSPORTS: Final[WeakSet[asyncio.BaseTransport]] = WeakSet()


def _release_in_child() -> None:
    """Keep a test's forked worker from holding the ports and connections of a stopped server."""
    sockets = [*_SOCKETS, *(each.get_extra_info("socket") for each in _TRANSPORTS)]
    null = os.open(os.devnull, os.O_RDWR)
    for each in sockets:
        if each is not None and each.fileno() >= 0:
            os.dup2(null, each.fileno(), inheritable=False)  # its owner still closes the number
    os.close(null)


os.register_at_fork(after_in_child=_release_in_child)


class Port:
    """A free port, for TCP and UDP. While no server listens, it is held and refuses all traffic.

    Otherwise a parallel test could be given the port of a killed server.
    """

    def __init__(self) -> None:
        self.number = 0
        self._held: dict[int, socket.socket] = {}
        for attempts_left in reversed(range(PORT_ATTEMPTS)):
            try:
                self.hold()
            except OSError as error:  # the number may be free for TCP only
                self.number = 0
                if not attempts_left or error.errno != errno.EADDRINUSE:
                    raise
            else:
                return

    def hold(self) -> None:
        """Take the port back from a server that has closed its sockets."""
        self.release()
        with ExitStack() as on_error:
            stream = on_error.enter_context(socket.socket(type=socket.SOCK_STREAM))
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            stream.bind((HOST, self.number))
            self.number = stream.getsockname()[1]
            datagrams = on_error.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            datagrams.bind((HOST, self.number))
            datagrams.connect((HOST, self.number))  # every other sender gets "port unreachable"
            on_error.pop_all()
        self._held = {socket.SOCK_STREAM: stream, socket.SOCK_DGRAM: datagrams}
        _SOCKETS.update(self._held.values())

    def take_stream(self) -> socket.socket:
        """The bound TCP socket, for a server to listen on and to close."""
        return self._held.pop(socket.SOCK_STREAM)

    def release_datagrams(self) -> None:
        """Let a server bind the UDP port."""
        if held := self._held.pop(socket.SOCK_DGRAM, None):
            held.close()

    def release(self) -> None:
        """Give up the port."""
        while self._held:
            self._held.popitem()[1].close()


class ServerNetwork(SystemNetwork):
    """The ``Network`` of one run of a server. It knows every stream, so that it can break them.

    ``is_cut`` says whether an address is a Raft, RPC or gossip port beyond a partition. Streams are
    cut by the side that dialed, and datagrams by their receiver: only those know the peer.
    """

    def __init__(self, ports: dict[int, Port], is_cut: Callable[[Address], bool]) -> None:
        self._ports = ports
        self._is_cut = is_cut
        self._is_down = False
        self._servers: list[asyncio.Server] = []
        self._transports: WeakKeyDictionary[asyncio.BaseTransport, Address | None] = (
            WeakKeyDictionary()
        )
        """With the address that each has dialed."""

    def break_cut_connections(self) -> None:
        """Abort the streams that a new partition crosses."""
        for transport, peer in list(self._transports.items()):
            if peer is not None and self._is_cut(peer):
                _abort(transport)

    def go_down(self) -> None:
        """Break all streams, and from now on receive nothing. The agent closes its UDP sockets."""
        self._is_down = True
        for server in self._servers:
            for listening in server.sockets:
                asyncio.get_running_loop().remove_reader(listening.fileno())
        for transport in list(self._transports):
            _abort(transport)

    async def close(self) -> None:
        """Go down, and close the listeners."""
        self.go_down()
        for _ in range(3):  # asyncio leaks an accepted socket if its server closes before its setup
            await asyncio.sleep(0)
        for server in self._servers:
            server.close()

    @override
    async def serve_stream(
        self,
        factory: Callable[[], asyncio.BaseProtocol],
        host: str,
        port: int,
        *,
        backlog: int = 1024,
    ) -> Listener:
        def accept() -> _Arrival:
            return _Arrival(factory, self._admit)

        if port not in self._ports:
            return await super().serve_stream(accept, host, port, backlog=backlog)
        bound = self._ports[port].take_stream()
        server = await asyncio.get_running_loop().create_server(accept, sock=bound, backlog=backlog)
        self._servers.append(server)
        return BoundListener((host, port), server.close)

    @override
    async def connect_stream[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, timeout: float
    ) -> tuple[asyncio.Transport, ProtocolT]:
        peer = (host, port)
        if not self._drops(peer):
            connected = await super().connect_stream(factory, host, port, timeout=timeout)
            if self._admit(connected[0], peer):
                return connected
        raise OSError(errno.EHOSTUNREACH, os.strerror(errno.EHOSTUNREACH))

    @override
    async def serve_datagrams[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, shared: bool = False
    ) -> tuple[Listener, asyncio.DatagramTransport, ProtocolT]:
        if port in self._ports:
            self._ports[port].release_datagrams()
        protocol = factory()
        listener, transport, _ = await super().serve_datagrams(
            lambda: _Filter(cast("asyncio.DatagramProtocol", protocol), self._drops),
            host,
            port,
            shared=shared,
        )
        _TRANSPORTS.add(transport)
        return listener, transport, protocol

    def _drops(self, peer: Address) -> bool:
        return self._is_down or self._is_cut(peer)

    def _admit(self, transport: asyncio.BaseTransport, peer: Address | None = None) -> bool:
        if self._is_down or (peer is not None and self._is_cut(peer)):
            _abort(transport)
            return False
        self._transports[transport] = peer
        _TRANSPORTS.add(transport)
        return True


def _abort(transport: asyncio.BaseTransport) -> None:
    if transport.get_protocol() is not None:  # else it is closed already
        cast("asyncio.WriteTransport", transport).abort()


class _Arrival(asyncio.Protocol):
    """Hands an accepted connection to its protocol, if ``admit`` agrees."""

    def __init__(
        self,
        factory: Callable[[], asyncio.BaseProtocol],
        admit: Callable[[asyncio.BaseTransport], bool],
    ) -> None:
        self._factory = factory
        self._admit = admit

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        if self._admit(transport):
            protocol = self._factory()
            transport.set_protocol(protocol)
            protocol.connection_made(transport)


class _Filter(asyncio.DatagramProtocol):
    """Drops the datagrams that come from beyond a partition, or reach a crashed server."""

    def __init__(self, inner: asyncio.DatagramProtocol, drops: Callable[[Address], bool]) -> None:
        self._inner = inner
        self._drops = drops

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._inner.connection_made(cast("asyncio.DatagramTransport", transport))

    @override
    def datagram_received(self, data: bytes, addr: Any) -> None:
        if not self._drops(addr):
            self._inner.datagram_received(data, addr)

    @override
    def error_received(self, exc: Exception) -> None:
        self._inner.error_received(exc)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._inner.connection_lost(exc)
