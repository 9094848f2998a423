"""Datagrams by the batch keep to the contract of any network's."""

import asyncio
import socket

import pytest
from support.protocols import DatagramRecorder

from lictor.runtime.linux.mmsg import BATCH, MMSG, PACKET_SIZE
from lictor.runtime.linux.udp_batch import BatchedNetwork, BatchedTransport
from lictor.runtime.system import SystemNetwork

pytestmark = pytest.mark.skipif(MMSG is None, reason="batches are for 64-bit Linux")


class Echo(asyncio.DatagramProtocol):
    """Sends every packet back, ``copies`` times, at once or later."""

    def __init__(self, *, copies=1, later=False):
        self.copies = copies
        self.later = later
        self.peers = set()
        self.lost = asyncio.Event()

    def connection_made(self, transport):
        self.transport = transport

    def connection_lost(self, exc):
        self.lost.set()

    def datagram_received(self, data, addr):
        self.peers.add(addr)
        if self.later:
            asyncio.get_running_loop().call_soon(self.transport.sendto, data, addr)
            return
        for _ in range(self.copies):
            self.transport.sendto(data, addr)


async def echoing(host="127.0.0.1", **settings):
    return await BatchedNetwork(SystemNetwork()).serve_datagrams(lambda: Echo(**settings), host, 0)


async def talk(address, packets, expected):
    loop = asyncio.get_running_loop()
    transport, client = await loop.create_datagram_endpoint(DatagramRecorder, remote_addr=address)
    for packet in packets:
        transport.sendto(packet)
    got = [await client.unread.get() for _ in range(expected)]
    name = transport.get_extra_info("sockname")
    transport.close()
    return got, name


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
async def test_packets_and_peers_are_distinguished(host):
    listener, transport, echo = await echoing(host)
    assert isinstance(transport, BatchedTransport)
    packets = [bytes((n,)) * (n + 1) for n in range(BATCH * 2 + 5)]
    got, name = await talk(listener.address, packets, len(packets))
    assert got == packets
    assert echo.peers == {name}
    other, second = await talk(listener.address, [b"x"], 1)
    assert other == [b"x"]
    assert echo.peers == {name, second}
    await listener.close()


async def test_an_endless_burst_yields_to_the_event_loop():
    listener, transport, _ = await echoing()
    for _ in range(BATCH):
        transport.sendto(b"round and round", listener.address)
    got, _ = await talk(listener.address, [b"between"], 1)
    assert got == [b"between"]
    await listener.close()


async def test_more_replies_than_a_batch_holds():
    listener, _, _ = await echoing(copies=3)
    packets = [bytes((n,)) * 100 for n in range(30)]
    got, _ = await talk(listener.address, packets, 90)
    assert sorted(got) == sorted(packets * 3)
    await listener.close()


async def test_a_reply_may_leave_later():
    listener, _, _ = await echoing(later=True)
    assert (await talk(listener.address, [b"a", b"b"], 2))[0] == [b"a", b"b"]
    await listener.close()


async def test_the_longest_packet_fits():
    listener, _, _ = await echoing()
    packet = b"z" * 65507
    assert len(packet) < PACKET_SIZE
    assert (await talk(listener.address, [packet], 1))[0] == [packet]
    await listener.close()


async def test_a_peer_that_went_away_does_not_stop_the_others():
    listener, transport, _ = await echoing()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as gone:
        gone.sendto(b"lost", listener.address)
    assert (await talk(listener.address, [b"kept"], 1))[0] == [b"kept"]
    transport.sendto(b"x" * 70000, ("127.0.0.1", 9))
    assert transport.lost == 1
    await listener.close()


async def test_closing_notifies_the_protocol_once_and_frees_the_port():
    listener, transport, echo = await echoing()
    address = listener.address
    await listener.close()
    transport.close()
    await echo.lost.wait()
    assert transport.is_closing()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as again:
        again.bind(address)


async def test_an_address_that_is_taken_is_an_error():
    listener, _, _ = await echoing()
    with pytest.raises(OSError, match="in use"):
        await BatchedNetwork(SystemNetwork()).serve_datagrams(
            Echo, "127.0.0.1", listener.address[1]
        )
    await listener.close()


@pytest.mark.parametrize("later", [False, True])
@pytest.mark.parametrize("written_to", ["127.0.0.1", "127.0.0.2", "127.9.8.7"])
async def test_a_reply_comes_from_the_address_that_was_written_to(written_to, later):
    """A connected socket, as every resolver's, takes replies from no other."""
    listener, _, _ = await echoing("0.0.0.0", later=later)
    packets = [bytes((n,)) for n in range(BATCH + 3)]
    got, _ = await talk((written_to, listener.address[1]), packets, len(packets))
    assert got == packets
    await listener.close()


@pytest.mark.parametrize("later", [False, True])
async def test_an_ipv6_reply_comes_from_the_address_that_was_written_to(later):
    listener, _, _ = await echoing("::", later=later)
    assert (await talk(("::1", listener.address[1]), [b"a", b"b"], 2))[0] == [b"a", b"b"]
    await listener.close()


async def test_a_protocol_error_loses_only_its_packet():
    class FailingEcho(Echo):
        def datagram_received(self, data, addr):
            super().datagram_received(data, addr)
            if data == b"break":
                raise ValueError(data)

    broken = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, context: broken.append(context["exception"]))
    listener, _, _ = await BatchedNetwork(SystemNetwork()).serve_datagrams(
        FailingEcho, "127.0.0.1", 0
    )
    assert (await talk(listener.address, [b"break"], 1))[0] == [b"break"]
    assert (await talk(listener.address, [b"whole"], 1))[0] == [b"whole"]
    assert [str(error) for error in broken] == ["b'break'"]
    await listener.close()


class Prompt(Echo):
    """Has replies ready to packets that end in ``!``; sends the others back."""

    def replies(self, packets):
        return [packet.upper() if packet.endswith(b"!") else None for packet in packets]


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0", "::"])
async def test_cached_replies_are_sent_in_batches_with_their_tags(host):
    listener, _, _ = await BatchedNetwork(SystemNetwork()).serve_datagrams(Prompt, host, 0)
    packets = [b"%02d%b%b" % (n, b"a" * n, b"!" if n % 5 else b"?") for n in range(BATCH + 9)]
    expected = [packet.upper() if packet.endswith(b"!") else packet for packet in packets]
    target = ("::1" if host == "::" else "127.0.0.1", listener.address[1])
    loop = asyncio.get_running_loop()
    transport, client = await loop.create_datagram_endpoint(DatagramRecorder, remote_addr=target)
    for packet in packets:
        transport.sendto(packet)
    got = [await client.unread.get() for _ in packets]
    transport.close()
    assert sorted(got) == sorted(expected)
    await listener.close()


def crowd(address, clients, packets):
    """Sockets that have each sent as many packets, by turns, before any was delivered."""
    family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
    sockets = [socket.socket(family, socket.SOCK_DGRAM) for _ in range(clients)]
    for endpoint in sockets:
        endpoint.connect(address)
        endpoint.setblocking(False)
    for number in range(packets):
        for client, endpoint in enumerate(sockets):
            endpoint.send(question_of(client, number))
    return sockets


def question_of(client, number):
    """Mostly of one size; some have no reply ready."""
    return b"%02d from %02d%b" % (number, client, b"?" if number % 7 == 6 else b"!" * (number // 9))


async def received(endpoint, count):
    loop = asyncio.get_running_loop()
    return sorted([await loop.sock_recv(endpoint, 65535) for _ in range(count)])


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0", "::1", "::"])
async def test_many_replies_to_one_peer_are_packets_of_their_own(host):
    listener, transport, _ = await BatchedNetwork(SystemNetwork()).serve_datagrams(Prompt, host, 0)
    target = ("::1" if ":" in host else "127.0.0.1", listener.address[1])
    clients = crowd(target, clients=3, packets=40)
    for client, endpoint in enumerate(clients):
        expected = sorted(question_of(client, number).upper() for number in range(40))
        assert [packet.upper() for packet in await received(endpoint, 40)] == expected
        endpoint.close()
    assert transport.lost == 0
    await listener.close()


async def test_packets_shorter_than_a_tag_are_not_looked_up():
    listener, _, echo = await BatchedNetwork(SystemNetwork()).serve_datagrams(
        Prompt, "127.0.0.1", 0
    )
    got, _ = await talk(listener.address, [b"!", b"12!", b"ab"], 3)
    assert sorted(got) == [b"!", b"12!", b"ab"]
    assert len(echo.peers) == 1
    await listener.close()


async def test_a_reply_that_cannot_be_sent_does_not_stop_those_behind_it():
    class Long(Prompt):
        def replies(self, packets):
            return [bytes(70_000) if packet == b"long" else packet for packet in packets]

    listener, transport, _ = await BatchedNetwork(SystemNetwork()).serve_datagrams(
        Long, "127.0.0.1", 0
    )
    assert (await talk(listener.address, [b"00long", b"01ok"], 1))[0] == [b"01ok"]
    assert transport.lost == 1
    await listener.close()


async def test_sockets_that_share_an_address_divide_the_peers():
    network = BatchedNetwork(SystemNetwork())
    listener, transport, first = await network.serve_datagrams(Echo, "127.0.0.1", 0, shared=True)
    _, another, second = await network.serve_datagrams(Echo, *listener.address, shared=True)
    for number in range(64):
        packet = str(number).encode()
        got, _ = await talk(listener.address, [packet], 1)
        assert got == [packet]
    assert len(first.peers | second.peers) == len(first.peers) + len(second.peers)
    assert first.peers
    assert second.peers
    with pytest.raises(OSError, match="in use"):
        await network.serve_datagrams(Echo, *listener.address)
    transport.close()
    another.close()
