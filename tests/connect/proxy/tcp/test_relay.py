"""Bytes between two streams: all of them, in order, however little fits at a time."""

from __future__ import annotations

import ctypes
import gc
import mmap
import weakref
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.mesh.authority import authority, uri
from support.mesh.worker import WorkerHarness

from lictor.connect.proxy.tcp.batch_relay import MAX_BATCH
from lictor.connect.proxy.tcp.streams import BUFFER_BYTES, OFFSET, make_buffer

CONTENT = Random(3).randbytes(700_000)


def pump(world, peer, app, *, upward=b"", downward=b"", chooser):
    """Move both contents through the relay in pieces, as far as it takes them."""
    got_up, got_down = bytearray(), bytearray()
    chunks = {"up": upward, "down": downward}
    for _ in range(4000):
        if chunks["up"] and len(peer.end.other.arrived) < peer.end.capacity // 2:
            size = chooser.randint(1, 40_000)
            peer.tls.write(chunks["up"][:size])
            chunks["up"] = chunks["up"][size:]
        if chunks["down"]:
            with suppress(BlockingIOError):
                sent = app.send(chunks["down"][: chooser.randint(1, 40_000)])
                chunks["down"] = chunks["down"][sent:]
        if content := peer.outgoing.read():
            sent = peer.end.send(content)
            while sent < len(content):
                world.settle()
                got_up += app.read()
                try:
                    sent += peer.end.send(content[sent:])
                except BlockingIOError:
                    continue
        world.settle()
        if chooser.random() < 0.7:
            got_up += app.read()
        if chooser.random() < 0.7:
            peer.incoming.write(peer.end.read())
            peer._act()
            got_down += peer.received
            peer.received = b""
        if (
            not any(chunks.values())
            and len(got_up) == len(upward)
            and len(got_down) == len(downward)
        ):
            break
    return bytes(got_up), bytes(got_down)


@settings(max_examples=12, deadline=None, derandomize=True)
@given(capacity=st.integers(6_000, 200_000), seed=st.integers(0, 2**16))
def test_data_arrives_in_order_at_any_buffer_size(capacity, seed):
    world = WorkerHarness(capacity=capacity)
    peer = world.web()
    (app,) = world.applications
    chooser = Random(seed)
    up, down = CONTENT[: capacity * 3], CONTENT[-capacity * 3 :]
    assert pump(world, peer, app, upward=up, downward=down, chooser=chooser) == (up, down)


def speak_at_once(world, peers):
    """Each connection says its number, both ways, before the worker has its turn."""
    for number, (peer, app) in enumerate(zip(peers, world.applications, strict=True)):
        peer.tls.write(b"up %d" % number)
        peer.end.send(peer.outgoing.read())
        app.send(b"down %d" % number)


@pytest.mark.slow
def test_batched_messages_reach_the_right_peers():
    world = WorkerHarness()
    peers = [world.web() for _ in range(MAX_BATCH // 2 + 3)]
    speak_at_once(world, peers)
    world.settle()
    for number, (peer, app) in enumerate(zip(peers, world.applications, strict=True)):
        assert (app.read(), peer.pump(1).received) == (b"up %d" % number, b"down %d" % number)


@pytest.mark.parametrize("step", ["receive", "decrypt", "encrypt", "send"])
@pytest.mark.parametrize("error", [ConnectionResetError, ZeroDivisionError])
def test_a_failure_in_a_batch_affects_one_relay(step, error):
    def fail(*_):
        raise error

    world = WorkerHarness()
    world.io.contains = True
    peers = [world.web()]
    (failing,) = world.worker.state.inbound
    peers.append(world.web())
    setattr(failing._stream if "crypt" in step else failing._relay._near, step, fail)
    speak_at_once(world, peers)
    world.settle()
    assert [app.was_reset for app in world.applications] == [True, False]
    assert (world.applications[1].read(), peers[1].pump().received) == (b"up 1", b"down 1")
    assert world.worker.state.connection_count == 1


def test_a_relay_reset_in_the_same_iteration_is_skipped():
    world = WorkerHarness()
    speak_at_once(world, [world.web()])
    (connection,) = world.worker.state.inbound
    world.io.last(lambda: connection.abort("a new rule", "denied"))
    connection._relay._near.receive = lambda _: pytest.fail("it was read")
    world.settle()
    assert not world.applications[0].arrived


def test_backpressure_pauses_reading():
    world = WorkerHarness(capacity=50_000)
    peer = world.web()
    (app,) = world.applications
    taken = 0
    for _ in range(400):  # nobody reads at the application
        if len(peer.end.other.arrived) > 20_000:
            break
        taken += peer.tls.write(CONTENT[:10_000])
        peer.end.send(peer.outgoing.read())
        world.settle()
    assert taken < 50_000 + 300_000
    received = bytearray()
    for _ in range(100):
        received += app.read()
        world.settle()
    assert len(received) == taken


def test_the_end_of_one_direction_leaves_the_other_open():
    world = WorkerHarness()
    peer = world.web()
    (app,) = world.applications
    peer.send(b"all I have").goodbye()
    assert app.read() == b"all I have"
    assert app.other_ended
    app.send(b"a late answer")
    assert peer.pump().received == b"a late answer"
    app.close()
    assert peer.pump().closed
    assert world.worker.state.connection_count == 0


def test_the_application_may_end_first():
    world = WorkerHarness()
    peer = world.web()
    (app,) = world.applications
    app.send(b"all I have")
    app.shutdown(1)
    assert peer.pump().received == b"all I have"
    assert peer.closed
    peer.send(b"thank you")
    assert app.read() == b"thank you"
    peer.goodbye()
    assert app.other_ended
    assert world.worker.state.connection_count == 0


def test_eof_follows_the_buffered_data():
    """Goodbye must not be said while records that have come are unread: OpenSSL breaks then."""
    world = WorkerHarness(capacity=3000)
    peer = world.web()
    (app,) = world.applications
    for _ in range(6):  # more than fits on the way to the application
        peer.tls.write(CONTENT[:2000])
    app.send(b"done")
    app.shutdown(1)
    content, received = peer.outgoing.read(), bytearray()
    for _ in range(200):
        if content:
            with suppress(BlockingIOError):
                content = content[peer.end.send(content) :]
        world.settle()
        received += app.read()
        peer.incoming.write(peer.end.read())
        peer._act()
    assert bytes(received) == CONTENT[:2000] * 6
    assert (peer.received, peer.closed, peer.error) == (b"done", True, None)


def test_a_stream_that_is_cut_off_cuts_off_the_other():
    world = WorkerHarness()
    peer = world.web().send(b"half of")
    (app,) = world.applications
    peer.end.close()  # without goodbye
    world.settle()
    assert app.was_reset
    assert world.access_entries[-1].access.outcome == "reset"


@pytest.mark.parametrize(
    ("before", "has_closed", "after", "is_logged"),
    [
        (b"answer", True, b"", False),
        (b"answer", True, b"alert", False),
        (b"answer", False, b"", True),
        (b"", True, b"", True),
        (b"header", True, CONTENT[:2000], True),
    ],
    ids=["closed", "alert", "open", "unanswered", "truncated"],
)
def test_a_reset_is_no_failure_once_an_answered_caller_has_closed(
    before, has_closed, after, is_logged
):
    world = WorkerHarness()
    peer = world.web().send(b"query")
    (app,) = world.applications
    if before:
        app.send(before)
        assert peer.pump().received == before
    if has_closed:
        peer.goodbye()
    if after:
        app.send(after)
        peer.pump()
    app.reset()
    world.settle()
    assert any(it.access.outcome == "reset" for it in world.access_entries) == is_logged
    assert world.worker.state.connection_count == 0


def test_an_application_crash_is_relayed_as_a_reset():
    world = WorkerHarness()
    peer = world.web().send(b"x")
    world.applications[0].reset()
    world.settle()
    assert peer.pump().cut_off
    assert not peer.closed


@pytest.mark.parametrize("cut_off", [False, True])
def test_openssl_memory_is_freed_on_close(cut_off):
    """And not when the collector comes by, which does not know how much that is."""
    world = WorkerHarness()
    peer = world.web().send(b"x")
    (inbound,) = world.worker.state.inbound
    gone = []
    weakref.finalize(inbound._stream.tls, gone.append, 1)
    del inbound
    gc.collect()
    gc.disable()
    try:
        if cut_off:
            peer.end.close()
        else:
            peer.goodbye()
            world.applications[0].close()
        peer.pump()
        world.pass_time(0)  # what is cancelled is dropped
        assert gone == [1]
    finally:
        gc.enable()


def test_garbage_between_tls_records_closes_the_connection():
    world = WorkerHarness()
    peer = world.web()
    peer.end.send(b"\x17\x03\x03\x00\x20" + b"\0" * 32)
    world.settle()
    assert world.applications[0].was_reset
    assert world.worker.state.connection_count == 0


def test_buffers_start_at_the_fast_page_offset():
    address = ctypes.addressof(ctypes.c_char.from_buffer(make_buffer(BUFFER_BYTES)))
    assert address % mmap.PAGESIZE == OFFSET


def test_buffers_are_not_shared_after_fork():
    moved = make_buffer(BUFFER_BYTES)
    address = ctypes.addressof(ctypes.c_char.from_buffer(moved))
    for line in Path("/proc/self/maps").read_text().splitlines():
        where, access, *_ = line.split()
        begin, end = (int(each, 16) for each in where.split("-"))
        if begin <= address < end:
            assert access == "rw-p"
            return
    pytest.fail("it is nowhere")


@pytest.mark.parametrize("size", [1, 16384, 16385, 131072, 131073, 400_000])
def test_records_of_any_size_arrive(size):
    world = WorkerHarness(capacity=1 << 20)
    peer = world.peer(authority().leaf(uri("web")))
    (app,) = world.applications
    peer.send(CONTENT[:size])
    assert app.read() == CONTENT[:size]
    app.send(CONTENT[-size:])
    assert peer.pump(30).received == CONTENT[-size:]


def test_bytes_are_counted_as_the_application_sees_them():
    world = WorkerHarness()
    peer = world.web().send(b"12345")
    (app,) = world.applications
    app.send(b"123")
    peer.pump().goodbye()
    app.close()
    peer.pump()
    assert world.counts("lictor_proxy_bytes_total") == {
        ("inbound", "web", "received"): 5,
        ("inbound", "web", "sent"): 3,
    }
