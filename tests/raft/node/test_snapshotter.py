"""When a snapshot is due."""

import asyncio
from types import SimpleNamespace

import pytest
from support.polling import eventually
from support.raft_cluster import PORT, RaftGroup
from support.scenarios import in_world

from lictor.raft.config import MIB, RaftConfig
from lictor.raft.errors import OutOfResources
from lictor.raft.membership import ChangeKind
from lictor.raft.node.snapshotter import REPLAY_BYTES, REPLAY_SECONDS, Snapshotter
from lictor.raft.storage.memory import MemoryStorage


@pytest.mark.parametrize(("last", "log"), [(4, 1), (20, 5), (200, 50), (1000, 64)])
def test_the_log_grows_to_a_quarter_of_the_last_snapshot_within_its_limit(last, log):
    latest = SimpleNamespace(index=1, size=last * MIB)
    snapshotter = Snapshotter(
        RaftConfig(), None, None, None, None, latest=latest, disk_bytes=1 << 40
    )

    def is_due(log_bytes):
        log = SimpleNamespace(pending_snapshot=None, size_bytes=log_bytes, applied=20_000)
        members = SimpleNamespace(members=[1])
        core = SimpleNamespace(id=1, log=log, configuration=members, leadership=None)
        return snapshotter.is_due(core, log.applied)

    assert (is_due(log * MIB - 1), is_due(log * MIB + 1)) == (False, True)


@pytest.mark.parametrize("step", ["receive_snapshot", "read_snapshot"])
@in_world()
async def test_a_follower_without_descriptors_installs_the_snapshot_later(
    world, *, step, monkeypatch
):
    errors = [OutOfResources("too many open files")] * 2
    works = getattr(MemoryStorage, step)

    def fails_twice(*arguments):
        if errors:
            raise errors.pop()
        return works(*arguments)

    cluster = RaftGroup(world, snapshot_threshold=10, trailing_logs=2)
    await cluster.form(1)
    for number in range(40):
        await cluster.write(b"%d" % number)
    monkeypatch.setattr(MemoryStorage, step, fails_twice)
    late = await cluster.start("n2")
    await cluster.change(ChangeKind.ADD_LEARNER, late.node_id, f"{world.host('n2').address}:{PORT}")
    await cluster.settle()
    cluster.check()
    assert not errors
    for node in cluster.nodes.values():
        await node.close()


@in_world()
async def test_few_large_entries_are_followed_by_a_snapshot_but_not_at_once(world):
    cluster = RaftGroup(world)
    await cluster.form(1)
    node = cluster.nodes["n1"]

    async def write_much():
        for _ in range(10):
            await cluster.write(bytes(REPLAY_BYTES // 10))

    async def has_all():
        return node.snapshot_index == cluster.acknowledged_index

    await cluster.write(b"small")
    await asyncio.sleep(2 * REPLAY_SECONDS)
    assert not await has_all()
    await write_much()
    await eventually(has_all)
    await write_much()
    await asyncio.sleep(REPLAY_SECONDS - 1)
    assert not await has_all()
    await asyncio.sleep(REPLAY_SECONDS)
    assert await has_all()
    await node.close()
