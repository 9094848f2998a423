"""What can go wrong in a simulated world, fault by fault."""

import asyncio
from collections import Counter
from pathlib import Path

import pytest
from support.protocols import DatagramRecorder, Recorder
from support.scenarios import in_world
from support.state_machines import Ledger, entries, make_node

from lictor.raft.errors import CorruptStorage, NoSpace, OutcomeUnknown, StorageError
from lictor.raft.messages import HardState
from lictor.raft.simulation.network import DATAGRAM_OVERHEAD, SOCKET_BUFFER
from lictor.raft.simulation.world import World


async def listening(a, b):
    """A sender on ``a``, and what ``b`` hears."""
    _, _, received = await b.spawn(
        b.runtime.network.serve_datagrams(DatagramRecorder, "0.0.0.0", 53)
    )
    transport, _ = await a.runtime.network.connect_datagrams(DatagramRecorder, b.address, 53)
    return transport, received


@in_world()
async def test_a_paused_host_does_nothing_while_time_goes_on_and_then_catches_up(world):
    host = world.host("a")
    ticks = []

    async def tick():
        while True:
            await host.clock.sleep(1.0)
            ticks.append(host.clock.now())

    host.spawn(tick())
    await asyncio.sleep(2.5)
    world.pause(host)
    await asyncio.sleep(10.0)
    assert ticks == [1.0, 2.0]
    assert host.is_paused
    world.resume(host)
    await asyncio.sleep(0.1)
    assert ticks == [1.0, 2.0, 12.5]  # one late tick, not ten
    await asyncio.sleep(1.0)
    assert ticks[-1] == 13.5


@in_world()
async def test_datagrams_wait_for_a_paused_host_until_its_buffer_is_full(world):
    a, b = world.host("a"), world.host("b")
    transport, received = await listening(a, b)
    world.pause(b)
    for _ in range(300):
        transport.sendto(b"x" * 1_000)
    await asyncio.sleep(5.0)
    assert received.received == []
    world.resume(b)
    await asyncio.sleep(0.1)
    assert len(received.received) == SOCKET_BUFFER // (1_000 + DATAGRAM_OVERHEAD)
    transport.sendto(b"y")
    await asyncio.sleep(0.1)
    assert received.received[-1] == b"y"


@in_world()
async def test_the_kernel_of_a_paused_host_accepts_streams_and_keeps_their_bytes(world):
    a, b = world.host("a"), world.host("b")
    accepted = []

    def accept():
        accepted.append(Recorder())
        return accepted[-1]

    await b.runtime.network.serve_stream(accept, "0.0.0.0", 80)
    world.pause(b)
    transport, _ = await a.runtime.network.connect_stream(Recorder, b.address, 80, timeout=1.0)
    transport.write(b"first ")
    await asyncio.sleep(60.0)
    assert accepted == []
    assert transport.get_write_buffer_size() == 6
    transport.write(b"second")
    world.resume(b)
    await asyncio.sleep(0.1)
    assert [each.received for each in accepted] == [b"first second"]
    assert transport.get_write_buffer_size() == 0


@in_world()
async def test_a_paused_host_can_crash(world):
    host = world.host("a")
    ended = []

    async def live():
        try:
            await host.clock.sleep(1_000.0)
        finally:
            ended.append(world.now)

    host.spawn(live())
    await asyncio.sleep(1.0)
    world.pause(host)
    await asyncio.sleep(1.0)
    world.crash(host)
    await asyncio.sleep(1.0)
    assert ended == [2.0]
    assert not host.is_paused


def test_a_world_ends_with_a_paused_host_in_it():
    with World() as world:
        host = world.host("a")
        host.spawn(host.clock.sleep(1_000.0))
        world.run(asyncio.sleep(1.0))
        world.pause(host)


@in_world()
async def test_a_clock_drifts_from_now_on_and_the_time_of_day_jumps(world):
    clock = world.host("a", skew=5.0).clock
    await asyncio.sleep(10.0)
    clock.drift(1.5)
    assert clock.now() == pytest.approx(15.0)
    await asyncio.sleep(10.0)
    assert clock.now() == pytest.approx(30.0)
    before = clock.wall()
    clock.wall_error = -3_600.0
    assert clock.wall() == pytest.approx(before - 3_600.0)
    assert clock.now() == pytest.approx(30.0)


@in_world(seed=2, duplication=0.2, reordering=0.2)
async def test_datagrams_are_duplicated_and_overtaken(world):
    a, b = world.host("a"), world.host("b")
    transport, received = await listening(a, b)
    for number in range(200):
        transport.sendto(b"%d" % number)
        await asyncio.sleep(0.003)
    await asyncio.sleep(1.0)
    got = [int(each) for each in received.received]
    assert 20 < sum(count > 1 for count in Counter(got).values()) < 70
    assert set(got) == set(range(200))
    assert got != sorted(got)


@in_world()
async def test_a_link_can_be_cut_in_one_direction(world):
    a, b = world.host("a"), world.host("b")
    there, received_by_b = await listening(a, b)
    back, received_by_a = await listening(b, a)
    world.cut(a, b)
    there.sendto(b"lost")
    back.sendto(b"heard")
    await asyncio.sleep(1.0)
    assert (received_by_b.received, received_by_a.received) == ([], [b"heard"])


async def acknowledged(host, ledger, count):
    node = make_node(host.disk.storage(), ledger, runtime=host.runtime)
    await host.spawn(node.start())
    for number in range(count):
        await node.propose(b"%d" % number)
    return node


@pytest.mark.parametrize("fault", ["failure", "failing sync"])
@in_world(seed=3)
async def test_a_disk_that_fails_ends_the_node_and_nothing_acknowledged_is_lost(world, *, fault):
    host = world.host("a")
    node = await acknowledged(host, Ledger(), 20)
    if fault == "failure":
        host.disk.failure = OSError(5, "input/output error")
    else:
        host.disk.failing_syncs = 1
    with pytest.raises(OutcomeUnknown):
        await node.propose(b"in doubt")
    assert isinstance(await node.failed, StorageError)
    world.crash(host)
    host.disk.failure, host.disk.capacity = None, 2**40
    ledger = Ledger()
    await acknowledged(host, ledger, 0)
    found = [data for _, data in ledger.commands]
    assert found[:20] == [b"%d" % number for number in range(20)]
    assert found[20:] in ([], [b"in doubt"])


@in_world()
async def test_a_sync_that_failed_leaves_a_hole_though_the_next_one_succeeds(world):
    """Who writes on behind it finds out at the next start: the disk does not forgive."""
    disk = world.host("a").disk
    storage = disk.storage()
    await disk.run(lambda: storage.open(new_node_id=3))
    await disk.run(lambda: storage.save(HardState(1, 0, 0), entries(1, [1])))
    disk.failing_syncs = 1
    with pytest.raises(StorageError, match="input/output"):
        await disk.run(lambda: storage.save(None, entries(2, [1])))
    await disk.run(lambda: storage.save(None, entries(3, [1])))
    world.crash("a")
    with pytest.raises(CorruptStorage, match="the log has 3 where 2 belongs"):
        await disk.run(lambda: storage.open(new_node_id=4))


@in_world(seed=4)
async def test_a_disk_that_is_almost_full_is_seen_before_it_is_full(world):
    host = world.host("a")
    node = await acknowledged(host, Ledger(), 1)
    host.disk.fill(free=1024 * 1024)
    await asyncio.sleep(6.0)  # the node looks every five seconds
    with pytest.raises(Exception, match="no space left on device"):
        node.propose(b"x")
    host.disk.capacity = 2**40
    await asyncio.sleep(6.0)
    await node.propose(b"x")
    assert not node.failed.done()


@in_world(seed=4)
async def test_a_disk_that_is_full_is_waited_for(world):
    """What found no space is written as soon as there is some; nobody has to come."""
    host = world.host("a")
    ledger = Ledger()
    node = await acknowledged(host, ledger, 20)
    host.disk.fill()
    with pytest.raises(OutcomeUnknown, match="no space left on device"):
        await node.propose(b"in doubt")
    with pytest.raises(NoSpace, match="no space left on device"):
        node.propose(b"refused")
    assert await node.read_index() == node.applied_index
    await asyncio.sleep(20.0)
    host.disk.capacity = 2**40
    await asyncio.sleep(2.0)
    await node.propose(b"x")
    assert not node.failed.done()
    assert [data for _, data in ledger.commands][20:] == [b"in doubt", b"x"]
    host.disk.fill()
    with pytest.raises(OutcomeUnknown, match="no space left on device"):
        await node.propose(b"never")
    await node.close()  # which does not wait for space


def test_snapshots_need_space_too():
    with World() as world:
        disk = world.host("a").disk
        storage = disk.storage()
        disk.fill(free=100)
        with pytest.raises(StorageError, match="no space"):
            storage.write_snapshot(5, 1, None, lambda write: write(b"x" * 200))


@in_world()
async def test_a_host_without_descriptors_opens_nothing_and_accepts_its_backlog_later(world):
    host, other = world.host("a"), world.host("b")
    received = []

    class Receiver(asyncio.Protocol):
        def data_received(self, data):
            received.append(data)

    await host.network.serve_stream(Receiver, host.address, 80)
    host.exhaust_descriptors()
    with pytest.raises(OSError, match="too many open files"):
        host.disk.write_atomic(Path("/a"), b"1")
    with pytest.raises(OSError, match="too many open files"):
        await host.network.connect_stream(Receiver, "b", 80, timeout=1.0)
    stream, _ = await other.network.connect_stream(Receiver, "a", 80, timeout=1.0)
    stream.write(b"early")
    await asyncio.sleep(1.0)
    assert received == []
    host.release_descriptors()
    await asyncio.sleep(0.1)
    assert received == [b"early"]


def test_a_restored_disk_has_the_files_of_its_backup():
    with World() as world:
        disk = world.host("a").disk
        disk.write_atomic(Path("/a"), b"old")
        backup = disk.backup()
        disk.write_atomic(Path("/a"), b"new")
        disk.write_atomic(Path("/b"), b"new")
        disk.restore(backup)
        assert (disk.names(Path("/")), disk.read(Path("/a"))) == (["a"], b"old")
