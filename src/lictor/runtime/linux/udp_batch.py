"""Batched UDP: one system call receives up to 64 packets, and one sends their replies.

This saves an event loop wake-up per packet. It is the real network's ``serve_datagrams`` on Linux,
and protocols see an ordinary datagram transport. Elsewhere :class:`BatchedNetwork` only delegates.

Source: recvmmsg(2), sendmmsg(2); the structures follow the 64-bit Linux ABI.
"""

from __future__ import annotations

import asyncio
import ctypes
import errno
import os
import socket
import sys
import time
from array import array
from collections.abc import Callable, Sequence
from typing import Any, Final, cast, override

import structlog

from lictor.runtime.interfaces import BoundListener, Listener, Network, Prompter

from .mmsg import (
    BATCH,
    CONTROL_AT,
    CONTROL_SIZE,
    HEADER_SIZE,
    HEADER_WORDS,
    LENGTH_AT,
    MMSG,
    NAME_LENGTH_AT,
    NAME_SIZE,
    PACKET_SIZE,
    SEND_SIZE,
    STARTS,
    TAG_SIZE,
    Batch,
    CachedReplyHeaders,
    buffers,
)

log = structlog.get_logger("network")

Address = tuple[Any, ...]

BURST: Final = 4
"""Packets in one batch that count as a burst, so that more are likely to follow."""

BURST_END: Final = 16
"""Consecutive small batches that end a burst: about 50 us. Returning to the loop at each gap would
split all other work into small pieces, each with cold caches.
"""

BURST_TIME: Final = 0.012
"""Seconds for which a burst is served before yielding to the event loop."""

SOCKET_BUFFER: Final = 4 * 1024 * 1024
"""The requested size of the socket buffer in bytes; the kernel may grant less."""

MAX_ADDRESSES: Final = 4096
"""The size of the cache of decoded addresses."""

_ARRIVAL: Final = {  # (level, option that asks for it, type of the message) by family
    socket.AF_INET: (socket.IPPROTO_IP, 8, 8),  # IP_PKTINFO
    socket.AF_INET6: (socket.IPPROTO_IPV6, 49, 50),  # IPV6_RECVPKTINFO and IPV6_PKTINFO
}
_ANY_INTERFACE: Final = memoryview(bytes(BATCH * 4)).cast("I")
"""Replaces the IPv4 arrival interfaces, so that routing chooses the return path."""

_CONTROL_SIZES: Final = memoryview(array("Q", [CONTROL_SIZE] * BATCH))
_CONTROL_HEAD: Final = 16  # struct cmsghdr


class BatchedNetwork:
    """A real network whose datagram listeners use batched system calls."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self.serve_stream = network.serve_stream
        self.connect_stream = network.connect_stream
        self.connect_datagrams = network.connect_datagrams

    async def serve_datagrams[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, shared: bool = False
    ) -> tuple[Listener, asyncio.DatagramTransport, ProtocolT]:
        """Receive datagrams on ``host:port`` (``port`` 0 picks a free one)."""
        if MMSG is None:
            return await self._network.serve_datagrams(factory, host, port, shared=shared)
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_DGRAM, flags=socket.AI_PASSIVE)
        family, kind, proto, _, address = found[0]
        endpoint = socket.socket(family, kind | socket.SOCK_NONBLOCK, proto)
        try:
            endpoint.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BUFFER)
            endpoint.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BUFFER)
            if shared:
                endpoint.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            if family == socket.AF_INET6:  # as asyncio does for streams
                endpoint.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            anywhere = address[0] in ("0.0.0.0", "::")  # noqa: S104 - only compared
            if anywhere:
                level, option, _ = _ARRIVAL[family]
                endpoint.setsockopt(level, option, 1)
            endpoint.bind(address)
        except OSError:
            endpoint.close()
            raise
        protocol = factory()
        transport = BatchedTransport(
            loop, endpoint, cast("asyncio.DatagramProtocol", protocol), MMSG, arrivals=anywhere
        )
        return BoundListener(endpoint.getsockname()[:2], transport.close), transport, protocol


class Arrival(tuple[Any, ...]):
    """A peer address with the local address that it sent to, which the reply must come from."""

    control: bytes = b""
    """The control message that the kernel gave."""


def _message(control: bytes) -> bytes:
    """The first control message in ``control``, without its padding."""
    return control[: int.from_bytes(control[:8], sys.byteorder)]


class BatchedTransport(asyncio.DatagramTransport):
    """A bound UDP socket that is read and written in batches.

    Replies to the current packet's sender are sent with the batch, and everything else at once.
    Datagrams that the kernel cannot buffer are dropped. With ``arrivals``, a reply comes from the
    address that the request was sent to, as clients require.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        endpoint: socket.socket,
        protocol: asyncio.DatagramProtocol,
        functions: tuple[Any, Any],
        *,
        arrivals: bool,
    ) -> None:
        super().__init__({"sockname": endpoint.getsockname(), "socket": endpoint})
        self.lost = 0
        self._loop = loop
        self._socket = endpoint
        self._fd = endpoint.fileno()
        self._receive, self._send = functions
        self._family = endpoint.family
        self._name_length = 16 if endpoint.family == socket.AF_INET else 28
        self._protocol = protocol
        self._arrivals = arrivals
        self._closing = False
        self._in = Batch(buffers.received)
        self._out = Batch(buffers.sent)
        for slot in range(BATCH):
            self._in.halves[slot * 16 + NAME_LENGTH_AT] = self._name_length
            self._in.vectors[slot * 2] = self._in.payload_address + slot * PACKET_SIZE
            self._in.vectors[slot * 2 + 1] = PACKET_SIZE
            self._out.halves[slot * 16 + NAME_LENGTH_AT] = self._name_length
            if arrivals:
                at = slot * HEADER_WORDS + CONTROL_AT
                self._in.words[at] = self._in.control_address + slot * CONTROL_SIZE
        self._sizes = self._in.halves[LENGTH_AT::16]
        """Bytes of each packet received."""
        self._prompt: CachedReplyHeaders | None = None
        if isinstance(protocol, Prompter):
            self._replies = protocol.replies
            self._prompt = CachedReplyHeaders(self._in, self._name_length, arrivals=arrivals)
        self._current: Address | None = None
        """The sender of the packet that the protocol is handling."""
        self._slot = 0
        self._queued = 0
        self._used = 0
        self._addresses: dict[bytes, Address] = {}
        protocol.connection_made(self)
        loop.add_reader(self._fd, self._readable)

    @override
    def sendto(self, data: Any, addr: Any = None) -> None:
        """Send ``data``; a reply to the current packet's sender is the cheap case."""
        size = len(data)
        if self._closing:
            return
        if addr is None or addr is not self._current or size > SEND_SIZE:
            self._send_now(data, addr)
            return
        if self._queued == BATCH or self._used + size > SEND_SIZE:
            self._flush()
        out = self._out
        start = self._used
        queued = self._queued
        out.payload[start : start + size] = data
        out.vectors[queued * 2] = out.payload_address + start
        out.vectors[queued * 2 + 1] = size
        at = queued * HEADER_WORDS
        out.words[at] = self._in.names_address + self._slot * NAME_SIZE
        if self._arrivals:
            arrived = self._slot * HEADER_WORDS + CONTROL_AT
            out.words[at + CONTROL_AT] = self._in.words[arrived]
            out.words[at + CONTROL_AT + 1] = self._in.words[arrived + 1]
        self._used = start + size
        self._queued = queued + 1

    @override
    def is_closing(self) -> bool:
        return self._closing

    @override
    def close(self) -> None:
        """Stop receiving; what was sent is sent."""
        if self._closing:
            return
        self._closing = True
        self._flush()
        self._loop.remove_reader(self._fd)
        self._socket.close()
        self._loop.call_soon(self._protocol.connection_lost, None)

    @override
    def abort(self) -> None:
        self.close()

    def get_write_buffer_size(self) -> int:
        """Always 0: nothing is buffered."""
        return 0

    def _send_now(self, data: Any, addr: Address | None) -> None:
        try:
            if addr is None:
                self._socket.send(data)
            elif isinstance(addr, Arrival) and addr.control:
                level, _, kind = _ARRIVAL[self._family]
                body = addr.control[_CONTROL_HEAD:]
                self._socket.sendmsg([data], [(level, kind, body)], 0, tuple(addr))
            else:
                self._socket.sendto(data, addr)
        except OSError:
            self.lost += 1

    def _readable(self) -> None:
        batch = self._in
        until = time.perf_counter() + BURST_TIME
        looks = 1
        while looks and not self._closing:
            if (
                self._arrivals
            ):  # the kernel reads the buffer size, and overwrites it with the size used
                batch.control_sizes[:] = _CONTROL_SIZES
            count = self._receive(self._fd, batch.address, BATCH, socket.MSG_DONTWAIT, None)
            looks = BURST_END if count >= BURST else looks - 1
            if count < 0:
                self._failed(ctypes.get_errno())
                continue
            if self._arrivals and self._family == socket.AF_INET:
                batch.interfaces[:] = _ANY_INTERFACE
            left = range(count) if self._prompt is None else self._reply(self._prompt, count)
            if left:
                self._hand_over(left)
            if time.perf_counter() > until:
                return

    def _hand_over(self, slots: Sequence[int]) -> None:
        """Pass the packets in ``slots`` to the protocol one by one, and send its replies."""
        received = cast("Callable[[bytes, Address], None]", self._protocol.datagram_received)
        payload, names = memoryview(self._in.payload), self._in.names
        try:
            for slot in slots:
                name = slot * NAME_SIZE
                raw = bytes(names[name : name + self._name_length])
                if self._arrivals:
                    raw += self._arrival(slot)
                address = self._addresses.get(raw) or self._decode(raw)
                start = slot * PACKET_SIZE
                self._current = address
                self._slot = slot
                received(payload[start : start + self._sizes[slot]].tobytes(), address)
                if self._closing:
                    return
        finally:
            # a queued reply points to its peer's address in this batch
            self._current = None
            self._flush()

    def _reply(self, prompt: CachedReplyHeaders, count: int) -> Sequence[int]:
        """Send the protocol's cached replies; return the slots of all other packets."""
        payload = memoryview(self._in.payload)
        sizes = self._sizes[:count].tolist()
        packets = [
            payload[start : start - TAG_SIZE + size].tobytes()
            for start, size in zip(STARTS, sizes, strict=False)
        ]
        replies = self._replies(packets)
        self._send_cached(prompt, replies)
        if None in replies:
            return [slot for slot, reply in enumerate(replies) if reply is None]
        return ()

    def _send_cached(self, prompt: CachedReplyHeaders, replies: Sequence[bytes | None]) -> None:
        """Send each of ``replies``, by slot, as a packet of its own."""
        vectors = prompt.vectors
        prompt.pointers[2 : len(replies) * 4 : 4] = [*replies]
        if self._arrivals:
            prompt.control_sizes[:] = self._in.control_sizes
        first = 0
        for slot, reply in enumerate(replies):
            if reply is None:
                self._send_run(prompt.address, first, slot)
                first = slot + 1
            else:
                vectors[slot * 4 + 3] = len(reply)
        self._send_run(prompt.address, first, len(replies))

    def _arrival(self, slot: int) -> bytes:
        """The control message of the packet in ``slot``, fit to be sent with its reply."""
        start = slot * CONTROL_SIZE
        return bytes(self._in.control[start : start + self._in.control_sizes[slot]])

    def _failed(self, code: int) -> None:
        if code in (errno.EAGAIN, errno.EINTR):
            return
        self._protocol.error_received(OSError(code, os.strerror(code)))

    def _decode(self, raw: bytes) -> Address:
        port = int.from_bytes(raw[2:4], "big")
        address: Address
        if self._family == socket.AF_INET:
            address = (socket.inet_ntop(socket.AF_INET, raw[4:8]), port)
        else:
            flow = int.from_bytes(raw[4:8], "big")
            scope = int.from_bytes(raw[24:28], sys.byteorder)
            address = (socket.inet_ntop(socket.AF_INET6, raw[8:24]), port, flow, scope)
        if self._arrivals:
            address = Arrival(address)
            address.control = _message(raw[self._name_length :])
        if len(self._addresses) >= MAX_ADDRESSES:
            self._addresses.clear()
        self._addresses[raw] = address
        return address

    def _flush(self) -> None:
        """Send what is queued."""
        count, self._queued, self._used = self._queued, 0, 0
        self._send_run(self._out.address, 0, count)

    def _send_run(self, headers: int, first: int, end: int) -> None:
        """Send the headers ``first`` to ``end``, and count those that fail as lost."""
        while first < end:
            at = headers + first * HEADER_SIZE
            done = self._send(self._fd, at, end - first, socket.MSG_DONTWAIT)
            if done > 0:
                first += done
            elif ctypes.get_errno() != errno.EINTR:
                self.lost += 1
                first += 1
