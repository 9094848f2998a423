"""A DNS server on loopback, and UDP and TCP clients for it."""

import asyncio
import contextlib

from prometheus_client import CollectorRegistry

from lictor.dns.metrics import DNSMetrics
from lictor.dns.options import DNSOptions
from lictor.dns.server import DNSServer
from support.dns.loopback import loopback_runtime
from support.dns.responder import shared_registry
from support.protocols import DatagramRecorder


@contextlib.asynccontextmanager
async def udp_client(address):
    loop = asyncio.get_running_loop()
    transport, client = await loop.create_datagram_endpoint(DatagramRecorder, remote_addr=address)
    try:
        yield client
    finally:
        transport.close()


@contextlib.asynccontextmanager
async def tcp_client(address):
    reader, writer = await asyncio.open_connection(*address)
    try:
        yield reader, writer
    finally:
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()


async def read_frame(reader):
    size = int.from_bytes(await reader.readexactly(2))
    return await reader.readexactly(size)


def frame(packet):
    return len(packet).to_bytes(2) + packet


@contextlib.asynccontextmanager
async def serving(*, clock=None, registry=None, network=None, **settings):
    server = DNSServer(
        settings.pop("options", DNSOptions()),
        runtime=loopback_runtime(clock=clock, network=network),
        registry=registry or shared_registry(),
        node_name="n1",
        datacenter="dc1",
        metrics=DNSMetrics(CollectorRegistry()),
        **settings,
    )
    address = await server.serve("127.0.0.1", 0)
    try:
        yield server, address
    finally:
        await server.close()
