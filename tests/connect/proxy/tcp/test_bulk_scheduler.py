"""Who has much takes turns, and keeps nobody waiting who has little."""

import ssl
import tracemalloc
from itertools import groupby, pairwise
from random import Random

import pytest
from support.mesh.worker import WorkerHarness
from support.mesh.worker_io import MemoryIO

from lictor.connect.proxy.tcp.bulk_scheduler import (
    MAX_BLOCKED,
    ROUND_READS,
    TURN_READS,
    BulkScheduler,
)
from lictor.connect.proxy.tcp.streams import BUFFER_BYTES, BULK_BYTES, RECORD_BYTES


class Flood:
    def __init__(self, poured, buffers=10_000):
        self.poured = poured
        self.buffers = buffers
        self.is_blocked = False
        self.sizes = []

    def transfer(self, maximum):
        self.poured.append(self)
        self.sizes.append(maximum)
        self.buffers -= 1
        return self.buffers > 0


class RecordingIO(MemoryIO):
    """Has one turn at a time."""

    def __init__(self):
        super().__init__(wall=0.0)
        self.due = []

    def last(self, action):
        self.due.append(action)

    def turn(self, bulk, floods):
        for one in floods:
            bulk.join(one)
        self.due.pop()()
        assert not self.due


def under_way(count):
    io, poured = RecordingIO(), []
    bulk, floods = BulkScheduler(io), [Flood(poured) for _ in range(count)]
    for _ in range(TURN_READS):
        io.turn(bulk, floods)
    poured.clear()
    return io, bulk, floods, poured


@pytest.mark.parametrize(
    ("count", "share"), [(3, TURN_READS), (ROUND_READS // 4, 4), (ROUND_READS * 2, 1)]
)
def test_transfers_share_fairly_and_sockets_are_polled_in_between(count, share):
    io, bulk, floods, poured = under_way(count)
    for turns in range(1, count * share + 1):
        io.turn(bulk, floods)
        assert len(poured) == turns
    assert {one: len(list(run)) for one, run in groupby(poured)} == dict.fromkeys(floods, share)


def test_a_single_buffer_is_not_queued():
    io, bulk, floods, poured = under_way(3)
    little = Flood(poured, 1)
    io.turn(bulk, [*floods, little])
    assert poured[0] is little
    assert little not in poured[1:]


def test_a_closed_transfer_gets_no_turn():
    io, bulk, (stays, ends), poured = under_way(2)
    bulk.forget(ends)
    io.turn(bulk, [stays])
    assert set(poured) == {stays}


def test_a_failed_transfer_yields_its_turn():
    io, bulk, (stays, fails), poured = under_way(2)
    caught = []
    io.caught = lambda called, error: caught.append((called.__self__, type(error)))
    fails.buffers = None
    io.turn(bulk, [stays, fails])
    assert caught == [(fails, TypeError)]
    io.turn(bulk, [stays])
    assert poured == [fails, stays]


class Stuck(Flood):
    """Its target takes the first buffer, and not all of the second."""

    def transfer(self, maximum):
        super().transfer(maximum)
        self.is_blocked = len(self.sizes) == 2
        return not self.is_blocked


@pytest.mark.parametrize("relief", ["taken", "ended"])
def test_blocked_transfers_are_bounded(relief):
    io = RecordingIO()
    bulk, stuck = BulkScheduler(io), [Stuck([]) for _ in range(MAX_BLOCKED + 5)]
    for one in stuck:
        io.turn(bulk, [one])
    assert [one.sizes[1] for one in stuck] == [BULK_BYTES] * MAX_BLOCKED + [BUFFER_BYTES] * 5
    if relief == "taken":
        stuck[0].is_blocked = False
    else:
        bulk.forget(stuck[0])
    later = Flood([])
    io.turn(bulk, [later])
    assert later.sizes == [BUFFER_BYTES, BULK_BYTES]


def test_bulk_data_and_eof_arrive_in_both_directions():
    size = (TURN_READS + 1) * BULK_BYTES + 7
    world = WorkerHarness(capacity=2 * size)
    peers = [world.web() for _ in range(3)]
    contents = [Random(seed).randbytes(size) for seed in range(3)]
    for peer, app, content in zip(peers, world.applications, contents, strict=True):
        peer.tls.write(content)
        peer.end.send(peer.outgoing.read())
        app.send(content[::-1])
        app.shutdown(1)
    world.settle()
    for peer, app, content in zip(peers, world.applications, contents, strict=True):
        assert app.read() == content
        assert peer.pump().received == content[::-1]
        peer.goodbye()
    assert not world.worker.state.connection_count


@pytest.mark.parametrize("seed", range(6))
def test_bulk_data_survives_any_record_and_packet_boundaries(seed):
    rng = Random(seed)
    content = rng.randbytes(4 * BULK_BYTES)
    world = WorkerHarness(capacity=2 * len(content))
    peer = world.web()
    (app,) = world.applications
    at = 0
    while at < len(content):
        size = rng.choice([1, rng.randrange(1, RECORD_BYTES), RECORD_BYTES, 9 * RECORD_BYTES])
        at += peer.tls.write(content[at : at + size])
    with pytest.raises(ssl.SSLWantReadError):
        peer.tls.unwrap()
    sealed = peer.outgoing.read()
    cuts = sorted(rng.sample(range(len(sealed)), 3))
    for begin, end in pairwise([0, *cuts, len(sealed)]):
        peer.end.send(sealed[begin:end])
        world.settle()
    assert app.read() == content
    assert app.other_ended


def test_bulk_data_reaches_a_slow_reader():
    content = Random(0).randbytes(4 * BULK_BYTES)
    world = WorkerHarness(capacity=len(content))
    peer = world.web()
    (app,) = world.applications
    peer.end.other.capacity = BULK_BYTES // 2 + 1
    app.send(content)
    for _ in range(20):
        world.settle()
        peer.pump()
    assert peer.received == content


@pytest.mark.parametrize("towards", ["peer", "application"])
def test_the_rest_of_a_bulk_read_is_freed_once_sent(towards):
    content = bytes(BULK_BYTES + BUFFER_BYTES)
    world = WorkerHarness(capacity=2 * len(content))
    peer = world.web()
    (app,) = world.applications
    peer.end.other.capacity = app.other.capacity = 2 * BUFFER_BYTES
    tracemalloc.start()
    try:
        if towards == "peer":
            app.send(content)
        else:
            peer.tls.write(content)
            peer.end.send(peer.outgoing.read())
        arrived = 0
        for _ in range(10):
            world.settle()
            arrived += len(peer.end.read()) + len(app.read())
        kept = tracemalloc.take_snapshot().filter_traces(
            [tracemalloc.Filter(inclusive=True, filename_pattern="*/proxy/tcp/streams.py")]
        )
    finally:
        tracemalloc.stop()
    assert arrived >= len(content)
    assert sum(trace.size for trace in kept.traces) < RECORD_BYTES
