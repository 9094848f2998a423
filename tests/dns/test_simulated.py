"""The shipped server in a simulated world: idle connections, timeouts and lost packets, at once."""

from dnslib import RCODE, DNSRecord
from prometheus_client import CollectorRegistry
from support.dns.responder import question, shared_registry
from support.dns_server import frame
from support.polling import eventually
from support.protocols import DatagramRecorder, Recorder
from support.scenarios import in_world

from lictor.dns.metrics import DNSMetrics
from lictor.dns.options import DNSOptions
from lictor.dns.server import DNSServer


def server_on(host, **settings):
    return DNSServer(
        DNSOptions(),
        runtime=host.runtime,
        registry=shared_registry(),
        node_name="n1",
        datacenter="dc1",
        metrics=DNSMetrics(CollectorRegistry()),
        **settings,
    )


@in_world(seed=3)
async def test_udp_and_tcp_are_served_and_idle_connections_close_after_8_seconds(world):
    ours, theirs = world.host("a"), world.host("b")
    server = server_on(ours)
    _, port = await server.serve("0.0.0.0", 0)
    network = theirs.runtime.network
    _, datagrams = await network.connect_datagrams(DatagramRecorder, ours.address, port)
    assert len(DNSRecord.parse(await datagrams.ask(question("web.service.consul"))).rr) == 2

    _, stream = await network.connect_stream(Recorder, ours.address, port, timeout=1.0)
    packet = question("many.service.consul")
    began = theirs.clock.now()
    stream.transport.write(frame(packet))
    await eventually(lambda: stream.received, within=1.0)
    assert len(DNSRecord.parse(stream.received[2:]).rr) == 30
    await stream.lost.wait()
    assert 8.0 <= theirs.clock.now() - began < 8.2
    await server.close()


@in_world(seed=4)
async def test_an_unreachable_recursor_costs_only_its_timeout(world):
    ours, theirs = world.host("a"), world.host("b")
    server = server_on(ours, recursors=["10.99.0.1", "10.99.0.2"])
    _, port = await server.serve("0.0.0.0", 0)
    _, client = await theirs.runtime.network.connect_datagrams(DatagramRecorder, ours.address, port)
    began = theirs.clock.now()
    reply = DNSRecord.parse(await client.ask(question("www.example.com")))
    assert reply.header.rcode == RCODE.SERVFAIL
    assert 4.0 <= theirs.clock.now() - began < 4.2
    await server.close()


@in_world(seed=5)
async def test_closing_cancels_pending_queries(world):
    ours, theirs = world.host("a"), world.host("b")
    server = server_on(ours, recursors=["10.99.0.1"])
    _, port = await server.serve("0.0.0.0", 0)
    network = theirs.runtime.network
    _, stream = await network.connect_stream(Recorder, ours.address, port, timeout=1.0)
    packet = question("www.example.com")
    stream.transport.write(frame(packet))
    await theirs.clock.sleep(0.1)
    began = theirs.clock.now()
    await server.close()
    await stream.lost.wait()
    assert theirs.clock.now() - began < 0.1
    assert stream.received == b""
