"""Throw mutated packets at the DNS server, over both transports, with hostile recursors behind it.

PYTHONPATH=tests python -m soak.dns                    # 1,000,000 packets
PYTHONPATH=tests python -m soak.dns --packets 20000 --seed 7

The server is the shipped one on a network that only hands its protocols what arrives. Held are: no
exception escapes; whatever is a question gets one reply, with its id, whole by its own counts; a
UDP reply has at most as many bytes as the client said that it takes, at least 512; nothing is left
of what was asked: no connection, no waiting question, no memory.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import sys
import time
from collections import Counter, deque
from pathlib import Path
from random import Random

import structlog
from prometheus_client import CollectorRegistry
from support.dns.mutation import mutated, real
from support.dns.responder import question, shared_registry
from support.manual_clock import ManualClock

from lictor.dns.codec.wire import MAX_MESSAGE, MalformedMessage, read_name
from lictor.dns.metrics import DNSMetrics
from lictor.dns.options import DNSOptions
from lictor.dns.server import DNSServer
from lictor.runtime.interfaces import BoundListener, Runtime

PEER = ("192.0.2.1", 5353)
FREQUENT = 0.15
"""The part of the questions that are among ``OFTEN``, so that the lane answers them."""

OFTEN = (("web.service.consul", "A"), ("WEB.service.consul", "SRV"), ("Many.Service.Consul", "A"))

TURNS = 400
"""Turns of the loop that a question may take; each of its steps takes one or two."""

GROWTH_BYTES = 24 * 1024 * 1024
"""By how much memory may grow after a third of the packets, when all that is kept is full."""


class Broken(Exception):
    """The server did what it must not. The message has the packet."""


class Wire:
    """One end of either transport; what the server sends is in ``sent``."""

    def __init__(self):
        self.sent = []
        self.closed = False

    def sendto(self, packet, addr=None):
        self.sent.append(bytes(packet))

    def write(self, content):
        self.sent.append(bytes(content))

    def get_extra_info(self, name, default=None):
        return PEER if name == "peername" else default

    def is_closing(self):
        return self.closed

    def get_write_buffer_size(self):
        return 0

    def close(self):
        self.closed = True

    abort = close

    def pause_reading(self):
        pass

    resume_reading = pause_reading


class Upstream(Wire):
    """A recursor, seen by the server: lies in every way there is, then breaks."""

    def __init__(self, protocol, rng, history, *, tcp):
        super().__init__()
        self.history = history
        self.protocol = protocol
        self.rng = rng
        self.tcp = tcp
        protocol.connection_made(self)

    def sendto(self, packet, addr=None):
        asyncio.get_running_loop().call_soon(self.lie, bytes(packet))

    def write(self, content):
        asyncio.get_running_loop().call_soon(self.lie, bytes(content[2:]))

    def lie(self, packet):
        for _ in range(self.rng.randrange(3)):
            reply = hostile(packet, self.rng)
            self.history.append(reply)
            if self.tcp:
                self.protocol.data_received(len(reply).to_bytes(2) + reply)
            else:
                self.protocol.datagram_received(reply, PEER)
        if self.tcp:
            self.protocol.connection_lost(None)
        else:
            self.protocol.error_received(ConnectionRefusedError())


def hostile(packet: bytes, rng: Random) -> bytes:
    """A reply to ``packet`` that is wrong in one way or more, or right."""
    try:
        _, end = read_name(packet, 12)
    except MalformedMessage:
        end = len(packet)
    name = b"\xc0\x0c"
    address = name + b"\0\1\0\1\0\0\0\x3c\0\4" + rng.randbytes(4)
    loop = name + b"\0\5\0\1\0\0\0\x3c\0\2\xc0\x0c"
    there = name + b"\0\5\0\1\0\0\0\x3c\0\4\1a\xc0\x0c" + b"\1a" + loop
    to_itself = (0xC000 | end + 4).to_bytes(2) + address[2:]
    records = rng.choice(
        ([address], [address] * 40, [address] * 1000, [loop], [there, there], [to_itself], [])
    )
    flags = rng.choice((b"\x81\x80", b"\x81\x80", b"\x81\x80", b"\x81\x83", b"\x81\x82", b"\1\0"))
    counts = b"\0\1" + len(records).to_bytes(2) + b"\0\0\0\0"
    ident = packet[:2] if rng.random() < 0.8 else rng.randbytes(2)
    reply = ident + flags + counts + packet[12 : end + 4] + b"".join(records)
    return mutated(reply, rng, maximum=2)[:MAX_MESSAGE] if rng.random() < 0.5 else reply


class Wires:
    """The network: what is served is reached by calling it."""

    def __init__(self, rng):
        self.rng = rng
        self.from_recursors = deque(maxlen=64)
        """Their latest replies."""
        self.accept = None
        self.datagrams = None
        self.udp = Wire()

    async def serve_stream(self, factory, host, port, *, backlog=1024):
        self.accept = factory
        return BoundListener((host, 53), lambda: None)

    async def serve_datagrams(self, factory, host, port, *, shared=False):
        self.datagrams, self.udp = factory(), Wire()
        self.datagrams.connection_made(self.udp)
        return BoundListener((host, port), lambda: None), self.udp, self.datagrams

    async def connect_stream(self, factory, host, port, *, timeout):
        protocol = factory()
        return Upstream(protocol, self.rng, self.from_recursors, tcp=True), protocol

    async def connect_datagrams(self, factory, host, port):
        protocol = factory()
        return Upstream(protocol, self.rng, self.from_recursors, tcp=False), protocol


def advertised(packet: bytes) -> int:
    """No fewer bytes than the sender of ``packet`` can have said that it takes."""
    size, at = 512, packet.find(b"\0\0\x29")
    while at >= 0:
        size = max(size, int.from_bytes(packet[at + 3 : at + 5]))
        at = packet.find(b"\0\0\x29", at + 1)
    return size


def end_of_name(reply: bytes, at: int) -> int:
    """The offset behind the name at ``at``, whose compression pointer is not followed."""
    while at < len(reply) and 0 < reply[at] < 0x40:
        at += 1 + reply[at]
    return at + (2 if reply[at : at + 1] >= b"\xc0" else 1)


def check_whole(reply: bytes, *, relayed: bool = False) -> None:
    """That ``reply`` holds what its counts say, and no more.

    Its names must decompress, unless it is ``relayed``: a recursor's reply is passed on unchanged.
    """

    def skip_name(at: int) -> int:
        return end_of_name(reply, at) if relayed else read_name(reply, at)[1]

    at = 12
    try:
        for _ in range(int.from_bytes(reply[4:6])):
            at = skip_name(at) + 4
        for _ in range(sum(int.from_bytes(reply[n : n + 2]) for n in (6, 8, 10))):
            at = skip_name(at) + 10
            at += int.from_bytes(reply[at - 2 : at])
    except MalformedMessage as error:
        raise Broken(f"no whole reply, {error}: {reply.hex()}") from error
    if at != len(reply):
        raise Broken(f"no whole reply, it should end at {at}: {reply.hex()}")


class Fuzz:
    """One run, from one seed."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.counts: Counter[str] = Counter()
        self.longest: dict[str, int] = {"udp": 0, "udp, plain": 0, "tcp": 0}
        self.escaped: list[str] = []
        self.clock = ManualClock()
        self.network = Wires(self.rng)
        registry = shared_registry()
        runtime = Runtime(
            clock=self.clock, rng=self.rng, secure_rng=self.rng, disk=None, network=self.network
        )
        self.server = DNSServer(
            DNSOptions(), runtime=runtime, registry=registry, node_name="n1", datacenter="dc1",
            metrics=DNSMetrics(CollectorRegistry()), recursors=["192.0.2.53", "192.0.2.54"],
        )  # fmt: skip

    async def begin(self) -> None:
        """Serve, and note from now on what escapes to the loop."""
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: self.escaped.append(repr(context)))
        await self.server.serve("192.0.2.99", 53)

    async def run(self, packets: int) -> None:
        """Send ``packets`` packets, about a third of them over TCP.

        Raises:
            Broken: and what by.
        """
        await self.begin()
        sent = 0
        while sent < packets:
            if self.rng.random() < 0.9:
                sent += 1
                await self.udp(self.packet())
            else:
                sent += await self.tcp([self.packet() for _ in range(self.rng.randrange(1, 9))])
            if self.rng.random() < 0.001:
                self.clock.advance(1.0)
            if self.escaped:
                raise Broken(self.escaped[0])
        await self.server.close()
        self.counts["packets"] += sent

    def packet(self) -> bytes:
        if self.rng.random() < FREQUENT:
            name = self.rng.choice(
                ("web.service.consul", "WEB.service.consul", "Many.Service.Consul")
            )
            return question(name, self.rng.choice(("A", "SRV")), ident=self.rng.getrandbits(16))
        return mutated(real(self.rng), self.rng)

    async def udp(self, packet: bytes) -> None:
        """Send ``packet``, and hold what is replied.

        Raises:
            Broken: and what by.
        """
        sent = self.network.udp.sent
        (ready,) = self.network.datagrams.replies([packet[2:]])
        if ready is not None:
            self.counts["from the lane"] += 1
            sent.append(packet[:2] + ready)
        else:
            self.network.datagrams.datagram_received(packet, PEER)
            await self.settle(packet)
        replies, sent[:] = sent[:], []
        silent = len(packet) < 12 or packet[2] & 0x80
        if len(replies) != (0 if silent else 1):
            raise Broken(f"{len(replies)} replies to {packet.hex()}")
        for reply in replies:
            self.look_at(packet, reply, "udp")
            size = advertised(packet)
            if len(reply) > size:
                raise Broken(f"{len(reply)} bytes for {size} to {packet.hex()}")
            if size == 512:
                self.longest["udp, plain"] = max(self.longest["udp, plain"], len(reply))

    async def tcp(self, packets: list[bytes]) -> int:
        """Send ``packets`` over one connection, in pieces and often mutated once more.

        Raises:
            Broken: and what by.
        """
        stream = b"".join(len(packet).to_bytes(2) + packet for packet in packets)
        honest = self.rng.random() < 0.8
        if not honest:
            stream = mutated(stream, self.rng, maximum=3)
        wire, protocol = Wire(), self.network.accept()
        protocol.connection_made(wire)
        at = 0
        while at < len(stream) and not wire.closed:
            end = at + self.rng.choice((1, 7, 100, len(stream)))
            if slow := self.rng.random() < 0.1:
                protocol.pause_writing()
            protocol.data_received(stream[at:end])
            at = end
            if slow:
                protocol.resume_writing()
        await self.settle(stream)
        encoded = b"".join(wire.sent)
        replies = []
        while encoded:
            size = int.from_bytes(encoded[:2])
            replies.append(encoded[2 : 2 + size])
            encoded = encoded[2 + size :]
        if honest:
            asked = [p for p in packets if len(p) >= 12 and not p[2] & 0x80]
            if sorted(p[:2] for p in asked) != sorted(reply[:2] for reply in replies):
                raise Broken(f"{len(replies)} replies to {len(asked)} in {stream.hex()}")
        for reply in replies:
            self.look_at(reply, reply, "tcp")
        protocol.connection_lost(None)
        self.counts["connections"] += 1
        return len(packets)

    async def settle(self, packet: bytes) -> None:
        """Let what waits for recursors have its reply."""
        for _ in range(TURNS):
            if not self.server._waiting:
                return
            await asyncio.sleep(0)
        raise Broken(f"still waiting for {packet.hex()}")

    def look_at(self, packet: bytes, reply: bytes, transport: str) -> None:
        if reply[:2] != packet[:2] or len(reply) < 12 or not reply[2] & 0x80:
            raise Broken(f"no reply to {packet.hex()}: {reply.hex()}")
        self.counts[f"rcode {reply[3] & 15}"] += 1
        self.longest[transport] = max(self.longest[transport], len(reply))
        relayed = any(each.startswith(reply) for each in self.network.from_recursors)
        check_whole(reply, relayed=relayed)


def resident_bytes() -> int:
    """What this process has in memory."""
    status = Path("/proc/self/status").read_text()
    return int(status.split("VmRSS:")[1].split()[0]) * 1024


async def soak(seed: int, packets: int) -> Fuzz:
    """Run in three parts, and hold the memory of the last against that of the first.

    Raises:
        Broken: something did not hold.
    """
    fuzz = Fuzz(seed)
    sizes = []
    for _ in range(3):
        await fuzz.run(packets // 3)
        sizes.append(resident_bytes())
    if fuzz.server._connections:
        raise Broken(f"{len(fuzz.server._connections)} connections are left")
    if sizes[-1] - sizes[0] > GROWTH_BYTES:
        raise Broken(f"memory grew: {[f'{size / 1e6:.0f} MB' for size in sizes]}")
    fuzz.counts["bytes grown"] = sizes[-1] - sizes[0]
    return fuzz


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="soak.dns", description=__doc__.split("\n")[0])
    parser.add_argument("--packets", type=int, default=1_000_000)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args(arguments)
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    began = time.monotonic()
    try:
        fuzz = asyncio.run(soak(options.seed, options.packets))
    except Exception as error:
        print(f"seed {options.seed}: {error}")
        raise
    print(
        f"{options.packets:,} packets held, seed {options.seed}, {time.monotonic() - began:.0f} s"
    )
    for what, count in sorted(fuzz.counts.items()):
        print(f"{count:12,} {what}")
    for transport, size in fuzz.longest.items():
        print(f"{size:12,} bytes: the longest reply over {transport}")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
