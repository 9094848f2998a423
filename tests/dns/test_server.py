"""The server over loopback sockets."""

import asyncio
import contextlib
import errno

import pytest
from dnslib import DNSRecord
from support.dns.responder import FixtureRegistry, flags, question, short
from support.dns_server import frame, read_frame, serving, tcp_client, udp_client
from support.manual_clock import ManualClock
from support.polling import until

from lictor.dns.options import DNSOptions
from lictor.dns.server import IDLE_TIMEOUT
from lictor.registry.errors import NoLeader
from lictor.runtime.system import SystemNetwork


async def test_answers_over_udp():
    async with serving() as (_, address), udp_client(address) as client:
        reply = DNSRecord.parse(await client.ask(question("web.service.consul", "SRV")))
    assert len(reply.rr) == 2
    assert reply.header.id == 0x1234


async def test_several_sockets_share_the_address_and_answer_alike():
    async with serving(sockets=4) as (_, address), contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(udp_client(address)) for _ in range(32)]
        replies = [await client.ask(question("foo.node.consul")) for client in clients]
    assert len(replies) == 32
    assert len(set(replies)) == 1


class CrowdedNetwork(SystemNetwork):
    """Of the ports that are free for streams, the first two are taken for datagrams."""

    taken = 2

    async def serve_datagrams(self, factory, host, port, *, shared=False):
        if self.taken:
            self.taken -= 1
            raise OSError(errno.EADDRINUSE, "address already in use")
        return await super().serve_datagrams(factory, host, port, shared=shared)


async def test_port_zero_picks_a_port_free_for_udp_and_tcp():
    async with serving(network=CrowdedNetwork()) as (_, address), udp_client(address) as client:
        assert await client.ask(question("foo.node.consul"))


async def test_answers_over_tcp_in_a_pipeline_cut_anywhere():
    names = ["web.service.consul", "foo.node.consul", "many.service.consul"]
    stream = b"".join(frame(question(name, ident=n)) for n, name in enumerate(names))
    async with serving() as (_, address), tcp_client(address) as (reader, writer):
        for cut in range(0, len(stream), 7):
            writer.write(stream[cut : cut + 7])
            await asyncio.sleep(0)
        replies = [DNSRecord.parse(await read_frame(reader)) for _ in names]
    assert [reply.header.id for reply in replies] == [0, 1, 2]
    assert [len(reply.rr) for reply in replies] == [2, 1, 30]


async def test_a_malformed_packet_is_dropped_and_serving_continues():
    async with serving() as (_, address), udp_client(address) as client:
        client.transport.sendto(b"\0" * 11)
        client.transport.sendto(question("web.service.consul")[:2] + b"\x81" + b"\0" * 20)
        reply = DNSRecord.parse(await client.ask(question("foo.node.consul", ident=9)))
    assert reply.header.id == 9


async def test_an_idle_connection_is_closed():
    clock = ManualClock()
    async with serving(clock=clock) as (_, address), tcp_client(address) as (reader, writer):
        writer.write(frame(question("web.service.consul")))
        await read_frame(reader)
        clock.advance(IDLE_TIMEOUT - 1)
        writer.write(frame(question("web.service.consul")))
        await read_frame(reader)
        clock.advance(IDLE_TIMEOUT - 1)
        writer.write(frame(question("web.service.consul")))
        await read_frame(reader)
        clock.advance(IDLE_TIMEOUT + 0.1)
        assert await reader.read() == b""


async def test_a_connection_that_only_trickles_is_closed_too():
    clock = ManualClock()
    async with serving(clock=clock) as (_, address), tcp_client(address) as (reader, writer):
        writer.write(frame(question("web.service.consul")))
        await read_frame(reader)
        for _ in range(3):
            writer.write(b"\1")
            await asyncio.sleep(0)
            clock.advance(IDLE_TIMEOUT / 2)
        assert await reader.read() == b""


async def test_more_connections_than_allowed_are_refused(monkeypatch):
    monkeypatch.setattr("lictor.dns.server.MAX_CONNECTIONS", 1)
    async with serving() as (_, address), tcp_client(address) as (reader, writer):
        writer.write(frame(question("web.service.consul")))
        await read_frame(reader)
        async with tcp_client(address) as (second, _):
            with contextlib.suppress(ConnectionError):
                assert await second.read() == b""
        writer.write(frame(question("web.service.consul")))
        await read_frame(reader)


async def test_a_peer_that_does_not_read_is_not_read_from():
    async with serving() as (server, address), tcp_client(address) as (reader, writer):
        many = frame(question("many.service.consul", "SRV"))
        asked = 2000
        writer.write(many * asked)
        for _ in range(asked):
            await read_frame(reader)
        assert len(server._connections) == 1


async def test_without_a_leader_answers_may_be_stale():
    registry = FixtureRegistry()
    registry.error = NoLeader("No cluster leader")
    registry.may = False
    async with serving(registry=registry) as (_, address), udp_client(address) as client:
        for _ in range(20):
            packet = question("web.service.consul", edns=1232)
            reply = DNSRecord.parse(await client.ask(packet))
            assert len(reply.rr) == 2
    assert registry.reads == ["stale"] * 2  # once for each order; the fast lane has the rest


@pytest.mark.parametrize(
    ("options", "contact"),
    [(DNSOptions(allow_stale=False), 0.0), (DNSOptions(max_stale=5.0), 5.5)],
    ids=["not allowed", "too stale"],
)
async def test_without_a_leader_a_question_waits_seven_seconds_for_one(options, contact):
    registry = FixtureRegistry()
    registry.error = NoLeader("No cluster leader")
    registry.may = False
    registry.last_contact = contact
    clock = ManualClock()
    async with (
        serving(registry=registry, options=options, clock=clock) as (_, address),
        udp_client(address) as client,
    ):
        asking = asyncio.ensure_future(client.ask(question("web.service.consul", edns=1232)))
        started = clock.now()
        while not asking.done():
            await asyncio.sleep(0)
            clock.advance(0.01)
        waited = clock.now() - started
        failed = DNSRecord.parse(asking.result())

        registry.error = None
        registry.may = True
        answered = DNSRecord.parse(await client.ask(question("web.service.consul", edns=1232)))
    assert waited >= 7.0
    assert set(registry.reads) == {"default"}
    assert (failed.header.rcode, flags(failed)) == (2, "qr aa rd")
    assert not failed.rr
    assert not failed.auth
    assert len(answered.rr) == 2


async def test_a_change_shows_in_the_next_answer():
    registry = FixtureRegistry()
    async with serving(registry=registry) as (_, address), udp_client(address) as client:

        async def addresses():
            return short(DNSRecord.parse(await client.ask(question("web.service.consul"))).rr)

        for _ in range(4):
            assert await addresses() == ["A 10.0.0.1", "A 10.9.9.9"]
        registry.deregister("foo", "web")
        assert await addresses() == ["A 10.9.9.9"]
        registry.deregister("bar", "web")
        assert await addresses() == []


async def test_settings_change_while_serving():
    async with serving() as (server, address), udp_client(address) as client:
        packet = question("web.service.consul")
        assert DNSRecord.parse(await client.ask(packet)).rr[0].ttl == 0
        server.configure(DNSOptions(service_ttl={"web": 9.0}), ())
        assert DNSRecord.parse(await client.ask(packet)).rr[0].ttl == 9
        with pytest.raises(ValueError, match="nonsense"):
            server.configure(DNSOptions(), ["nonsense"])
        assert DNSRecord.parse(await client.ask(packet)).rr[0].ttl == 9


class NeverReads(asyncio.Protocol):
    """A peer that asks and never reads."""

    def connection_made(self, transport):
        transport.pause_reading()
        self.transport = transport


async def deaf_peer(server, address):
    """Have a peer ask more than it and the kernel take, and return the server's end of it."""
    loop = asyncio.get_running_loop()
    _, peer = await loop.create_connection(NeverReads, *address)
    packet = frame(question("many.service.consul", "SRV"))
    peer.transport.write(packet * 20_000)
    await until(lambda: server._connections)
    (connection,) = server._connections
    await until(lambda: connection._full)
    return peer, connection


async def test_a_peer_that_never_reads_is_gone_when_it_is_idle():
    """To wait until it has read what was sent would be to keep it for ever, uncounted."""
    clock = ManualClock()
    async with serving(clock=clock) as (server, address):
        peer, connection = await deaf_peer(server, address)
        transport = connection._transport
        assert transport.get_write_buffer_size() > 0
        clock.advance(IDLE_TIMEOUT + 0.1)
        await until(lambda: connection._transport is None)
        assert not server._connections
        peer.transport.abort()


async def test_the_write_buffer_of_a_slow_client_is_bounded():
    async with serving() as (server, address):
        peer, connection = await deaf_peer(server, address)
        assert connection._transport.get_write_buffer_size() < 3 * 65536
        for _ in range(200):  # replies of recursors, who answer when they like
            connection._send(bytes(60_000))
        await until(lambda: connection._transport is None)
        peer.transport.abort()


async def test_one_client_cannot_have_all_connections(monkeypatch):
    monkeypatch.setattr("lictor.dns.server.MAX_CONNECTIONS_PER_CLIENT", 2)
    async with serving() as (server, address), contextlib.AsyncExitStack() as stack:
        for _ in range(2):
            reader, writer = await stack.enter_async_context(tcp_client(address))
            writer.write(frame(question("web.service.consul")))
            await read_frame(reader)
        refused, _ = await stack.enter_async_context(tcp_client(address))
        with contextlib.suppress(ConnectionError):
            assert await refused.read() == b""
        loop = asyncio.get_running_loop()
        other, _ = await loop.create_connection(
            asyncio.Protocol, *address, local_addr=("127.0.0.2", 0)
        )
        await until(lambda: len(server._connections) == 3)
        other.abort()
        writer.close()
        await until(lambda: len(server._connections) == 1)
        reader, writer = await stack.enter_async_context(tcp_client(address))
        writer.write(frame(question("web.service.consul")))
        await read_frame(reader)
