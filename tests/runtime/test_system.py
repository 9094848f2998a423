"""What the machine's network promises beyond asyncio's."""

import asyncio
import socket

import pytest

from lictor.runtime.system import KEEPALIVE_IDLE, UNACKNOWLEDGED, SystemNetwork


class Kept(asyncio.Protocol):
    def __init__(self, made, both):
        self.made, self.both = made, both

    def connection_made(self, transport):
        self.made.append(transport)
        if len(self.made) == 2:
            self.both.set()


async def test_both_ends_of_a_stream_have_tcp_keepalive():
    made, both, network = [], asyncio.Event(), SystemNetwork()
    listener = await network.serve_stream(lambda: Kept(made, both), "127.0.0.1", 0)
    await network.connect_stream(lambda: Kept(made, both), *listener.address, timeout=5.0)
    await both.wait()
    for transport in made:
        stream = transport.get_extra_info("socket")
        assert stream.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        assert stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == KEEPALIVE_IDLE
        transport.abort()
    await listener.close()


async def test_outbound_streams_have_a_tcp_user_timeout():
    """Or a partition would last twice: the kernel's pauses between two attempts double."""
    network = SystemNetwork()
    listener = await network.serve_stream(asyncio.Protocol, "127.0.0.1", 0)
    transport, _ = await network.connect_stream(asyncio.Protocol, *listener.address, timeout=5.0)
    stream = transport.get_extra_info("socket")
    timeout = stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)
    assert timeout == UNACKNOWLEDGED * 1e3
    transport.abort()
    await listener.close()


async def test_a_stream_that_is_lost_as_it_opens_was_not_opened(monkeypatch):
    """As uvloop has it; a client of a server that is being killed must get an error."""

    async def create_connection(factory, host, port):
        return asyncio.Transport(), factory()

    monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", create_connection)
    with pytest.raises(ConnectionResetError):
        await SystemNetwork().connect_stream(asyncio.Protocol, "127.0.0.1", 1, timeout=5.0)


@pytest.mark.parametrize(
    ("host", "port"),
    [("127.0.0.1", 70000), ("127.0.0.1", -1), ("a\0b", 80), (70 * "x" + ".com", 80)],
)
async def test_an_invalid_address_fails_like_an_unreachable_one(host, port):
    """The address comes from the registration of an instance or a check."""
    with pytest.raises(OSError, match=r"not a valid port|not known"):
        await SystemNetwork().connect_stream(asyncio.Protocol, host, port, timeout=5.0)
