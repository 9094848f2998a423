"""A vanished peer is told from one that is slow, or does not read."""

import asyncio
import os
import select
import socket
import ssl
from contextlib import ExitStack, closing, suppress
from types import SimpleNamespace

import pytest
from support.namespaces import Namespace
from support.polling import attempts

from lictor.connect import keepalive
from lictor.connect.client.streams import Outgoing
from lictor.connect.client.tls import authorizing_context
from lictor.connect.envoy.sockets import check_peers
from lictor.connect.proxy.http.channel import Channel
from lictor.connect.proxy.io.epoll import EpollIO
from lictor.connect.proxy.tcp.batch_relay import BatchRelay
from lictor.connect.proxy.tcp.relay import Relay
from lictor.connect.proxy.tcp.streams import PlainStream
from lictor.connect.proxycfg.snapshot import Bounds

ESTABLISHED = 1


@pytest.mark.parametrize(
    ("state", "retransmits", "probes", "silence", "expected"),
    [
        pytest.param(ESTABLISHED, 9, 0, 120, True, id="sends"),
        pytest.param(ESTABLISHED, 0, 3, 120, True, id="waits for a window"),
        pytest.param(ESTABLISHED, 7, 0, 60 + 30, False, id="a short outage after idling"),
        pytest.param(ESTABLISHED, 0, 2, 240, False, id="a paused reader has missed a probe"),
        pytest.param(keepalive.SYN_SENT, 3, 0, 9999, False, id="connects"),
    ],
)
def test_only_a_long_silence_with_unanswered_packets_counts(
    state, retransmits, probes, silence, expected
):
    info = keepalive.TCP_INFO.pack(state, retransmits, probes, 0, 10**9, silence * 1000)
    assert keepalive.has_vanished(info) is expected


@pytest.mark.parametrize(
    ("sent", "silence", "expected"), [(25, 114, True), (25, 100, False), (115, 115, False)]
)
def test_one_unanswered_retransmission_counts_after_a_long_silence(sent, silence, expected):
    info = keepalive.TCP_INFO.pack(1, 1, 0, sent * 1000, 10**9, silence * 1000)
    assert keepalive.has_vanished(info) is expected


def test_an_emulator_that_truncates_the_socket_state_ends_no_connection():
    assert not keepalive.has_vanished(keepalive.TCP_INFO.pack(1, 9, 9, 0, 10**9, 10**9)[:4])


@pytest.fixture
def pair():
    """Makes the proxy's and the peer's end of a TCP connection."""

    def connect():
        with socket.create_server(("127.0.0.1", 0)) as listener:
            ours = stack.enter_context(socket.create_connection(listener.getsockname()))
            ours.settimeout(0)
            keepalive.enable(ours)
            return ours, stack.enter_context(listener.accept()[0])

    with ExitStack() as stack:
        yield connect


@pytest.mark.needs_root
@pytest.mark.parametrize("owner", ["worker", "parent of Envoy", "native client"])
async def test_only_the_connection_to_the_vanished_host_is_reset(pair, monkeypatch, owner):
    monkeypatch.setattr(keepalive, "MAX_SILENCE", 1)
    monkeypatch.setattr(keepalive, "INTERVAL", 1)
    io, streams, (paused, _) = EpollIO(), [], pair()
    with closing(Namespace()) as host:
        vanished, _ = host(pair)
        host.run("iptables -A INPUT -j DROP")
    for one in (paused, vanished):
        if owner == "worker":
            io.watch(one, lambda _: None, 0)
        elif owner == "native client":
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 300)
            context = authorizing_context(ssl.PROTOCOL_TLS_CLIENT, ssl.create_default_context, None)
            stream = Outgoing(context, None, None, failed=lambda _: None, ready=None, sni="db")
            stream.connection_made(SimpleNamespace(get_extra_info={"socket": one}.get, write=len))
            stream.watch_peer()
            streams.append(stream)
        one.send(bytes(10_000_000))
    for _ in attempts("a reset"):
        await asyncio.sleep(0)
        io.turn(0)
        if owner == "parent of Envoy":
            check_peers(os.getpid())
        if select.select([vanished], (), (), 0)[0]:
            break
    assert isinstance(io.failure(vanished), ConnectionResetError)
    assert io.failure(paused) is None
    for stream in streams:
        stream.connection_lost(None)


def answer_and_leave(ours, peer, answer):
    """The peer closes, and answers what follows with a reset, as it would a keepalive probe."""
    peer.sendall(answer)
    peer.close()
    ours.send(b"?")


@pytest.mark.needs_linux
def test_a_slow_reader_gets_all_that_a_closed_peer_has_sent(pair):
    io, (near, reader), (far, peer), ended = EpollIO(), pair(), pair(), []
    expected = near.send(bytes(10_000_000)) + 30_000
    Relay(BatchRelay(io), PlainStream(near), PlainStream(far), Bounds(), ended.append).start()
    answer_and_leave(far, peer, bytes(30_000))
    for _ in attempts("the end of the answer", interval=0):
        io.turn(0)
        with suppress(BlockingIOError):
            if not (chunk := reader.recv(1 << 20, socket.MSG_DONTWAIT)):
                break
            expected -= len(chunk)
    assert (expected, ended) == (0, [""])


@pytest.mark.needs_linux
def test_a_paused_channel_keeps_what_a_closed_peer_has_sent(pair):
    io, (ours, peer), seen = EpollIO(), pair(), []
    handler = SimpleNamespace(received=seen.append, broken=seen.append, ended=lambda: None)
    channel = Channel(io, PlainStream(ours), handler)
    channel.start()
    channel.pause()
    answer_and_leave(ours, peer, b"response")
    io.turn()
    channel.resume()
    assert seen == [b"response"]
