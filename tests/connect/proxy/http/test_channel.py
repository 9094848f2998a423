"""What is written in one turn leaves together, in order, and whatever becomes of the channel."""

from types import SimpleNamespace

import pytest
from support.mesh.worker_io import MemoryIO

from lictor.connect.proxy.http.channel import Channel
from lictor.connect.proxy.tcp.streams import RECORD_BYTES, PlainStream


def opened(capacity=4 * RECORD_BYTES):
    """A ``WorkerIO``, a channel in it, the peer's end, and the channel's callbacks so far."""
    io, notifications = MemoryIO(wall=0.0), []
    io.capacity = capacity
    ours, other = io.pair()
    handler = SimpleNamespace(drained=lambda: notifications.append("drained"))
    channel = Channel(io, PlainStream(ours), handler)
    channel.start()
    return io, channel, other, notifications


def test_a_head_and_its_body_are_one_send():
    io, channel, _, _ = opened()
    sent = []
    channel.stream.send = lambda content: sent.append(bytes(content)) or len(content)
    channel.write(b"head")
    channel.write(b"body")
    io.settle()
    assert sent == [b"headbody"]


def test_large_writes_are_not_corked():
    _, channel, other, _ = opened()
    channel.write(b"head")
    channel.write(bytes(RECORD_BYTES))
    assert other.read() == b"head" + bytes(RECORD_BYTES)


@pytest.mark.parametrize("end", [Channel.finish, Channel.close])
def test_corked_bytes_are_sent_before_eof(end):
    io, channel, other, _ = opened()
    channel.write(b"last words")
    end(channel)
    io.settle()
    assert other.read() == b"last words"


def test_corked_bytes_queue_behind_a_pending_write():
    io, channel, other, notifications = opened(capacity=4)
    for part in (b"one two", b" three"):
        channel.write(part)
        io.settle()
        assert channel.congested
    came = b""
    for _ in range(4):
        came += other.read()
        io.settle()
    assert (came, notifications) == (b"one two three", ["drained"])
