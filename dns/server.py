"""The DNS server: one UDP and one TCP listener on every address it serves."""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final, cast, override

import structlog

from lictor.registry.acl.dns_access import DNSAccess
from lictor.registry.errors import InvalidRequest
from lictor.registry.model.dns_explanation import DNSExplanation
from lictor.runtime.interfaces import Listener, Runtime
from lictor.runtime.tasks import cancel_and_wait
from lictor.runtime.work_queue import Steps, TaskThrottle, WorkQueue

from .backend import Cached, Registry
from .cache.responses import ResponseCache
from .codec.names import from_text
from .codec.presentation import parse_type
from .codec.wire import EDNS, MAX_MESSAGE, build_query, opt_record
from .errors import BadName
from .metrics import DNSMetrics
from .options import DNSOptions
from .recursors import Recursors
from .responder import Deferred, Responder
from .zone import Labels, Zone

log = structlog.get_logger("dns")

IDLE_TIMEOUT: Final = 8.0
"""Seconds after its last query until a TCP connection is closed."""

PORT_ATTEMPTS: Final = 16
"""Ports tried until one is free for both UDP and TCP."""

MAX_CONNECTIONS: Final = 1024
MAX_CONNECTIONS_PER_CLIENT: Final = 256
"""Per source address. Source: RFC 7766, section 6.2.2."""

MAX_UNREAD: Final = 256 * 1024
"""Bytes of replies buffered for a client; above that it is disconnected."""

MAX_WAITING: Final = 1024
"""Maximum queries waiting for recursors."""

MAX_PIPELINED: Final = 64
"""Maximum pending queries per connection; above that, reading pauses."""


class DNSServer:
    """Serves one zone from one registry."""

    def __init__(
        self,
        options: DNSOptions,
        *,
        runtime: Runtime,
        registry: Registry,
        node_name: str,
        datacenter: str,
        metrics: DNSMetrics,
        domain: str = "consul",
        alt_domain: str = "",
        recursors: Sequence[str] = (),
        cached: Cached | None = None,
        sockets: int = 1,
    ) -> None:
        """Create a server that does not listen yet. ``cached`` serves ``use_cache``.

        ``sockets`` UDP sockets share each address; each has its own kernel receive buffer.

        Raises:
            ValueError: a recursor address is invalid.
        """
        self._runtime = runtime
        self._sockets = sockets
        self._metrics = metrics
        self._log = log.bind(node=node_name)
        zone = Zone(_labels(domain), _labels(alt_domain), datacenter, node_name)
        self._responder = Responder(
            zone,
            options,
            self._recursors(options, recursors),
            runtime=runtime,
            registry=registry,
            metrics=metrics,
            cached=cached,
        )
        self.work = WorkQueue(runtime.clock.now)
        """Shared by all clients and both transports."""
        self._throttle = TaskThrottle(runtime.clock.now)
        self._listeners: list[Listener] = []
        self._transports: list[asyncio.BaseTransport] = []
        self._waiting: set[asyncio.Task[None]] = set()
        self._connections: OrderedDict[_Connection, float] = OrderedDict()
        self._clients: Counter[str] = Counter()
        """Connections by the address of the peer."""
        self._wake = asyncio.Event()
        self._reaper: asyncio.Task[None] | None = None

    async def serve(self, host: str, port: int) -> tuple[str, int]:
        """Listen on ``host:port`` (0 picks a free port) for UDP and TCP; return the bound address.

        Raises:
            OSError: the address cannot be bound.
        """
        bound = await self._bind(host, port, attempts=1 if port else PORT_ATTEMPTS)
        if self._reaper is None:
            self._reaper = asyncio.get_running_loop().create_task(self.close_idle())
        self._log.info("dns listener started", address=bound[0], port=bound[1])
        return bound

    async def _bind(self, host: str, port: int, *, attempts: int) -> tuple[str, int]:
        """Bind TCP, then UDP on the same port: both or neither."""
        network = self._runtime.network
        streams = await network.serve_stream(
            lambda: _Connection(self, self._responder.tcp), host, port
        )
        listeners, transports = [streams], list[asyncio.BaseTransport]()
        try:
            for _ in range(self._sockets):
                datagrams, transport, _ = await network.serve_datagrams(
                    lambda: _UDPListener(self, self._responder.udp),
                    host,
                    streams.address[1],
                    shared=self._sockets > 1,
                )
                listeners.append(datagrams)
                transports.append(transport)
        except OSError:
            for listener in listeners:
                await listener.close()
            if attempts > 1:
                return await self._bind(host, port, attempts=attempts - 1)
            raise
        self._listeners += listeners
        self._transports += transports
        return streams.address

    def configure(self, options: DNSOptions, recursors: Sequence[str]) -> None:
        """Apply new settings.

        Raises:
            ValueError: a recursor address is invalid; nothing was changed.
        """
        self._responder.configure(options, self._recursors(options, recursors))

    def forget(self) -> None:
        """Clear the response caches, because the identity that reads the registry changed."""
        self._responder.forget()

    async def explain(
        self,
        name: str,
        qtype: str,
        *,
        tcp: bool,
        size: int,
        access: DNSAccess | None = None,
        diagnose: bool = True,
    ) -> DNSExplanation:
        """Explain the answer to a question; ``size`` is its EDNS size in bytes, 0 for no EDNS.

        Raises:
            InvalidRequest: the name or type is invalid.
            PermissionDenied: the caller in ``access`` may not read what the name is about.
        """
        try:
            opt = opt_record(EDNS(size, None)) if size else b""
            packet = build_query(0, from_text(name), parse_type(qtype), opt=opt)
        except BadName as error:
            raise InvalidRequest(f"no DNS query can carry this name: {error}") from error
        except ValueError as error:
            raise InvalidRequest(str(error)) from error
        return await self._responder.explain(packet, tcp=tcp, access=access, diagnose=diagnose)

    async def close(self) -> None:
        """Stop listening, and drop connections and pending queries."""
        for listener in self._listeners:
            await listener.close()
        for transport in self._transports:
            transport.close()
        for connection in tuple(self._connections):
            connection.abort()
        await cancel_and_wait(*self._waiting, self._reaper)
        self._reaper = None
        self._listeners.clear()
        self._transports.clear()

    async def close_idle(self) -> None:
        """Close idle connections, until cancelled."""
        clock = self._runtime.clock
        while True:
            self._wake.clear()
            last = next(iter(self._connections.values()), None)
            await clock.wait(self._wake, until=None if last is None else last + IDLE_TIMEOUT)
            due = clock.now() - IDLE_TIMEOUT
            for connection, used in tuple(self._connections.items()):
                if used > due:
                    break
                connection.close()

    # -- for the protocols -------------------------------------------------------------------------

    def respond(self, packet: bytes, *, tcp: bool, client: str) -> bytes | Deferred | None:
        """The reply to ``packet`` after a response cache miss, possibly deferred."""
        return self._responder.respond(packet, tcp=tcp, client=client)

    def dropped(self) -> None:
        """Count a datagram dropped because the backlog was full."""
        self._metrics.dropped += 1

    def wait_for(
        self, packet: bytes, later: Deferred, send: Callable[[bytes], None], *, client: Hashable
    ) -> asyncio.Task[None] | None:
        """Send ``later`` when it completes; shed the query at once if too many are pending."""
        if len(self._waiting) >= MAX_WAITING:
            later.close()
            refusal = self._responder.refuse(packet)
            if refusal is not None:
                send(refusal)
            return None
        task = asyncio.get_running_loop().create_task(self._send_later(client, later, send))
        self._waiting.add(task)
        task.add_done_callback(self._waiting.discard)
        return task

    async def _send_later(
        self, client: Hashable, later: Deferred, send: Callable[[bytes], None]
    ) -> None:
        reply = await self._throttle.run(client, later)
        if reply is not None:
            send(reply)

    def connected(self, connection: _Connection) -> bool:
        """Register ``connection`` if the connection limits allow it; return whether they do."""
        if (
            len(self._connections) >= MAX_CONNECTIONS
            or self._clients[connection.client] >= MAX_CONNECTIONS_PER_CLIENT
        ):
            return False
        self._clients[connection.client] += 1
        self._connections[connection] = self._runtime.clock.now()
        self._metrics.connections = len(self._connections)
        if len(self._connections) == 1:
            self._wake.set()
        return True

    def used(self, connection: _Connection) -> None:
        """Reset the idle timeout of ``connection``."""
        if connection in self._connections:
            self._connections[connection] = self._runtime.clock.now()
            self._connections.move_to_end(connection)

    def disconnected(self, connection: _Connection) -> None:
        """Unregister ``connection``."""
        if self._connections.pop(connection, None) is None:
            return
        self._clients[connection.client] -= 1
        if not self._clients[connection.client]:
            del self._clients[connection.client]
        self._metrics.connections = len(self._connections)

    def _recursors(self, options: DNSOptions, addresses: Sequence[str]) -> Recursors:
        return Recursors(
            addresses,
            self._runtime,
            timeout=options.recursor_timeout,
            strategy=options.recursor_strategy,
        )


class _UDPListener(asyncio.DatagramProtocol):
    """The UDP listener."""

    def __init__(self, server: DNSServer, cache: ResponseCache) -> None:
        self._server = server
        self._find = cache.find
        self.replies = cache.replies  # as a Prompter
        self._transport: asyncio.DatagramTransport | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.DatagramTransport", transport)

    @override
    def datagram_received(self, data: bytes, addr: tuple[str | Any, int]) -> None:
        transport = self._transport
        if transport is None:
            return
        cached = self._find(data[2:])
        if cached is not None:
            transport.sendto(data[:2] + cached, addr)
            return
        if not self._server.work.offer(addr, self._answer(transport, data, addr), len(data)):
            self._server.dropped()

    def _answer(
        self, transport: asyncio.DatagramTransport, packet: bytes, addr: tuple[str | Any, int]
    ) -> Steps[None]:
        """Answer ``packet``, in one step."""
        yield from ()
        if transport.is_closing():
            return
        reply = self._server.respond(packet, tcp=False, client=addr[0])
        if isinstance(reply, bytes):
            transport.sendto(reply, addr)
        elif reply is not None:
            self._server.wait_for(
                packet, reply, lambda late: transport.sendto(late, addr), client=addr
            )


class _Connection(asyncio.Protocol):
    """One TCP connection: length-prefixed queries and replies, possibly out of order.

    Source: RFC 7766, sections 6.2.1.1 (pipelining) and 7 (out-of-order replies).
    """

    def __init__(self, server: DNSServer, cache: ResponseCache) -> None:
        self._server = server
        self._find = cache.find
        self._transport: asyncio.Transport | None = None
        self._buffer = bytearray()
        self._waiting = 0
        self.client = ""
        """The peer's address."""
        self._full = False
        """Whether the write buffer is full."""
        self._is_answering = False
        """Whether buffered queries are being processed."""

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self.client = (transport.get_extra_info("peername") or ("",))[0]
        if not self._server.connected(self):
            self._transport.abort()

    @override
    def data_received(self, data: bytes) -> None:
        self._buffer += data
        self._answer()

    @override
    def pause_writing(self) -> None:
        self._full = True

    @override
    def resume_writing(self) -> None:
        self._full = False
        self._answer()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._server.disconnected(self)

    def close(self) -> None:
        """Close; abort if the client is not reading, since the buffer would never drain."""
        transport = self._transport
        if transport is None:
            return
        if transport.get_write_buffer_size():
            transport.abort()
        else:
            transport.close()
        self._server.disconnected(self)

    def abort(self) -> None:
        """Close at once."""
        if self._transport is not None:
            self._transport.abort()

    def _answer(self) -> None:
        if not self._is_answering:
            self._is_answering = True
            self._server.work.submit(self.client, self._answer_buffered())
            if self._is_answering:
                self._throttle()

    def _answer_buffered(self) -> Steps[None]:
        """Answer the complete queries in the buffer, one per step, while the client keeps up."""
        buffer = self._buffer
        try:
            while self._is_open() and not self._stalled() and len(buffer) >= 2:
                end = 2 + int.from_bytes(buffer[:2])
                if len(buffer) < end:
                    break
                packet = bytes(buffer[2:end])
                del buffer[:end]
                self._answer_one(packet)
                if buffer:
                    yield
        finally:
            self._is_answering = False
            self._throttle()

    def _answer_one(self, packet: bytes) -> None:
        self._server.used(self)
        cached = self._find(packet[2:])
        if cached is not None:
            self._send(packet[:2] + cached)
            return
        reply = self._server.respond(packet, tcp=True, client=self.client)
        if isinstance(reply, bytes):
            self._send(reply)
        elif reply is not None:
            self._wait_for(packet, reply)

    def _is_open(self) -> bool:
        return self._transport is not None and not self._transport.is_closing()

    def _stalled(self) -> bool:
        return self._full or self._waiting >= MAX_PIPELINED

    def _throttle(self) -> None:
        """Pause reading while no query can be answered."""
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        if self._stalled() or self._is_answering:
            transport.pause_reading()
        else:
            transport.resume_reading()

    def _wait_for(self, packet: bytes, later: Deferred) -> None:
        task = self._server.wait_for(packet, later, self._send, client=self.client)
        if task is not None:
            self._waiting += 1
            task.add_done_callback(self._waited)

    def _waited(self, _: asyncio.Task[None]) -> None:
        self._waiting -= 1
        self._answer()

    def _send(self, reply: bytes) -> None:
        transport = self._transport
        if transport is None or transport.is_closing() or len(reply) > MAX_MESSAGE:
            return
        if transport.get_write_buffer_size() > MAX_UNREAD:
            transport.abort()
            return
        transport.write(len(reply).to_bytes(2) + reply)


def _labels(domain: str) -> Labels:
    return tuple(label for label in domain.lower().strip(".").split(".") if label)
