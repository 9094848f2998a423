"""TLS on simulated streams: content, ends, refusals, back-pressure, and noise."""

import asyncio
import ssl

import pytest
import trustme
from support.protocols import Recorder
from support.scenarios import in_world, run_by
from support.tls_contexts import client_context, server_context

from lictor.raft.simulation.world import World
from lictor.runtime.tls import FIRST_BYTE, Outgoing, ProgressProtocol, SecuredNetwork, SecureStream

PORT = 8300
NAME = "server.dc1.consul"
CA = trustme.CA()
CLIENT = CA.issue_cert("client.dc1.consul")


class Served:
    def __init__(self, context):
        self.context = context
        self.streams = []
        self.failures = []

    def __call__(self):
        recorder = Recorder()
        self.streams.append(recorder)
        return SecureStream(self.context, recorder, server_side=True, failed=self.failures.append)


def play(scenario, *, server=None, outgoing=None):
    with World(seed=1) as world:

        async def story():
            served = Served(server or server_context(CA, NAME))
            host = world.host("server")
            await host.runtime.network.serve_stream(served, host.address, PORT)
            runtime = world.host("client").runtime
            network = SecuredNetwork(runtime.network, runtime.clock, lambda: outgoing)

            async def connect(timeout=2.0):
                near = await network.connect_stream(Recorder, host.address, PORT, timeout=timeout)
                await asyncio.sleep(0.1)  # with TLS 1.3 the far end is ready later
                return near

            await scenario(served, connect)

        world.run(story())


OURS = Outgoing(client_context(CA, CLIENT), NAME)


@run_by(play, outgoing=OURS)
async def test_content_arrives_whole_both_ways_and_the_end_is_reported_once(served, connect):
    transport, near = await connect()
    [far] = served.streams
    content = bytes(range(256)) * 4096  # a megabyte: many records, many pieces
    transport.write(content)
    transport.write(memoryview(b"more"))
    await asyncio.sleep(1.0)
    assert far.received == content + b"more"
    far.transport.write(content)
    await asyncio.sleep(1.0)
    assert near.received == content
    assert transport.get_extra_info("ssl_object").version() == "TLSv1.3"
    assert transport.get_extra_info("peername")[1] == PORT
    transport.close()
    transport.close()
    transport.write(b"too late")
    await asyncio.sleep(1.0)
    assert [event for event in far.events if event in {"made", "eof", "lost"}] == [
        "made",
        "eof",
        "lost",
    ]
    assert near.events.count("lost") == 1
    assert far.received == content + b"more"


@run_by(play)
async def test_without_an_outgoing_side_streams_are_plain(served, connect):
    transport, near = await connect()
    transport.write(b"plain words")
    await asyncio.sleep(1.0)
    assert served.streams[0].events == []  # S1
    assert isinstance(served.failures[0], ssl.SSLError)
    assert near.lost.is_set()


@pytest.mark.parametrize(
    ("outgoing", "expected"),
    [
        (Outgoing(client_context(CA, CLIENT), "server.dc2.consul"), "Hostname mismatch"),
        (Outgoing(client_context(trustme.CA(), CLIENT), NAME), "certificate verify"),
    ],
)
def test_a_server_with_the_wrong_identity_is_rejected(outgoing, expected):
    async def scenario(served, connect):
        with pytest.raises(ssl.SSLError, match=expected):
            await connect()
        await asyncio.sleep(1.0)
        assert served.streams[0].received == b""
        [failure] = served.failures
        assert isinstance(failure, ssl.SSLError)  # S2: it received the reason

    play(scenario, outgoing=outgoing)


@pytest.mark.parametrize(
    "certificate", [None, trustme.CA().issue_cert("client.dc1.consul")], ids=["none", "foreign"]
)
def test_a_client_without_a_certificate_of_ours_gets_nothing(certificate):
    async def scenario(served, connect):
        _, near = await connect()  # with TLS 1.3 the client is done before it is verified
        await asyncio.sleep(1.0)
        assert near.lost.is_set()
        assert isinstance(near.error, ssl.SSLError)
        assert served.streams[0].events == []
        assert len(served.failures) == 1

    context = client_context(CA, certificate)
    play(scenario, server=server_context(CA, NAME, verify=True), outgoing=Outgoing(context, NAME))


@run_by(play, server=server_context(CA, NAME, verify=True), outgoing=OURS)
async def test_a_client_with_a_certificate_is_known_by_it(served, connect):
    await connect()
    await asyncio.sleep(1.0)
    seen = served.streams[0].transport.get_extra_info("ssl_object").getpeercert()
    assert ("DNS", "client.dc1.consul") in seen["subjectAltName"]


async def connect_to(world, factory, *, timeout):
    """Connect with TLS to a server that speaks ``factory``'s protocol without it."""
    host, client = world.host("plain"), world.host("client").runtime
    await host.runtime.network.serve_stream(factory, host.address, PORT)
    network = SecuredNetwork(client.network, client.clock, lambda: OURS)
    await network.connect_stream(Recorder, host.address, PORT, timeout=timeout)


@in_world(seed=1)
async def test_a_silent_tls_handshake_times_out(world):
    began = world.now
    with pytest.raises(TimeoutError, match="TLS handshake"):
        await connect_to(world, asyncio.Protocol, timeout=2.0)
    assert world.now - began < 2.1


@in_world(seed=1)
async def test_a_plain_server_is_recognised(world):
    class Plain(asyncio.Protocol):
        def connection_made(self, transport):
            transport.write(b"220 hello, this is no TLS\r\n")

    with pytest.raises(ssl.SSLError):
        await connect_to(world, Plain, timeout=2.0)


@run_by(play, outgoing=OURS)
async def test_a_slow_reader_slows_the_writer_and_loses_nothing(served, connect):
    transport, near = await connect()
    [far] = served.streams
    far.transport.pause_reading()
    assert not far.transport.is_reading()
    for _ in range(40):
        transport.write(bytes(10_000))
        await asyncio.sleep(0.01)
    assert "pause" in near.events
    assert len(far.received) < 100_000
    far.transport.resume_reading()
    await asyncio.sleep(2.0)
    assert len(far.received) == 400_000
    assert near.events[-1] == "resume"


@run_by(play, outgoing=OURS)
async def test_a_paused_reader_gets_the_buffered_rest_later(served, connect):
    class PausingRecorder(Recorder):
        def data_received(self, data):
            super().data_received(data)
            self.transport.pause_reading()

    transport, _ = await connect()
    [far] = served.streams
    sips = PausingRecorder()
    sips.transport = far.transport
    far.transport.set_protocol(sips)
    assert far.transport.get_protocol() is sips
    transport.write(bytes(300_000))
    await asyncio.sleep(1.0)
    for _ in range(100):
        far.transport.resume_reading()
        await asyncio.sleep(0.1)
    assert len(sips.received) == 300_000


@run_by(play, outgoing=OURS)
async def test_noise_after_the_handshake_ends_the_stream(served, connect):
    transport, near = await connect()
    transport._below.write(b"\x17\x03\x03\x00\x20" + bytes(32))  # a record nobody encrypted
    await asyncio.sleep(1.0)
    [far] = served.streams
    assert far.events == ["made", "lost"]
    assert isinstance(far.error, ssl.SSLError)
    assert near.lost.is_set()


@in_world(seed=1)
async def test_every_stream_begins_with_its_protocol_byte(world):
    far = Recorder()
    with pytest.raises(TimeoutError):
        await connect_to(world, lambda: far, timeout=1.0)
    assert far.received[0] == FIRST_BYTE


@in_world()
async def test_a_protocol_can_learn_that_a_record_is_arriving(world):
    received = []

    class Reader(ProgressProtocol):
        def data_received(self, data):
            received.append(data)

    served, runtime = Served(server_context(CA, NAME)), world.host("client").runtime
    await world.host("server").runtime.network.serve_stream(served, "0.0.0.0", PORT)
    network = SecuredNetwork(runtime.network, runtime.clock, lambda: OURS)
    await network.connect_stream(Reader, "server", PORT, timeout=2.0)
    await asyncio.sleep(0.1)
    received.clear()
    world.limit("server", rate=10_000)
    served.streams[0].transport.write(bytes(4_000))
    await asyncio.sleep(1.0)
    assert received == [b"", b"", bytes(4_000)]
