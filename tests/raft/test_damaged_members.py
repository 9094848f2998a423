"""A member that has lost entries does not vote, and is repaired by a leader."""

import asyncio

import pytest
from support.raft_cluster import run_group, with_raft_group

from lictor.raft.errors import CorruptStorage
from lictor.raft.node.node import Node
from lictor.raft.storage.sqlite import SqliteStorage
from lictor.raft.transport.tcp import PeerTransport


async def write(cluster, count=20):
    for number in range(count):
        await cluster.write(b"%d" % (len(cluster.acknowledged) + number))


async def assert_repaired(cluster):
    await cluster.settle()
    await asyncio.sleep(1.0)
    cluster.check()
    assert not any(node.is_recovering for node in cluster.nodes.values())


@pytest.mark.parametrize("threshold", [10, 10_000], ids=["by snapshot", "by log"])
@pytest.mark.parametrize("is_emptied", [False, True])
def test_the_leader_repairs_a_follower_without_an_election(is_emptied, threshold):
    async def scenario(cluster, world):
        older = cluster.storage("n2").image()
        await write(cluster, 60)
        await cluster.settle()
        term = cluster.leader().term
        cluster.crash("n2")
        cluster.storage("n2").roll_back(None if is_emptied else older)
        assert (await cluster.start("n2")).is_recovering
        await assert_repaired(cluster)
        assert cluster.leader().term == term
        cluster.crash("n1", "n2")
        await cluster.start("n2")
        await write(cluster, 1)  # needs its vote, also after one more restart

    run_group(scenario, seed=1, snapshot_threshold=threshold, trailing_logs=0)


@pytest.mark.parametrize("damaged", ["n1", "n2"], ids=["leader", "follower"])
@with_raft_group(seed=2)
async def test_a_damaged_member_does_not_elect_one_that_missed_the_writes(
    cluster, world, *, damaged
):
    intact = "n2" if damaged == "n1" else "n1"
    older = cluster.storage(damaged).image()
    cluster.crash("n3")
    await write(cluster)
    cluster.crash("n1", "n2")
    cluster.storage(damaged).roll_back(older)
    await cluster.start("n3")
    for _ in range(2):  # a restart does not make it forget the loss
        await cluster.start(damaged)
        await asyncio.sleep(10.0)
        assert cluster.leader() is None
        cluster.crash(damaged)
    await cluster.start(damaged)
    await cluster.start(intact)
    await assert_repaired(cluster)


@with_raft_group(seed=3)
async def test_a_damaged_member_of_three_does_not_vote(cluster, world):
    await write(cluster)
    cluster.crash("n1", "n2", "n3")
    cluster.storage("n2").roll_back()
    await cluster.start("n1")
    await cluster.start("n2")
    await asyncio.sleep(10.0)
    assert cluster.leader() is None


@with_raft_group(seed=4, members=2)
async def test_of_two_voters_the_damaged_one_elects_the_one_that_has_everything(cluster, world):
    await write(cluster)
    cluster.crash("n1", "n2")
    cluster.storage("n2").roll_back()
    await cluster.start("n1")
    await cluster.start("n2")
    await assert_repaired(cluster)


@with_raft_group(seed=5, members=2)
async def test_two_damaged_voters_of_two_elect_no_leader(cluster, world):
    older = {name: cluster.storage(name).image() for name in cluster.nodes}
    await write(cluster)
    cluster.crash(*older)
    for name, image in older.items():
        cluster.storage(name).roll_back(image)
        await cluster.start(name)
    await asyncio.sleep(10.0)
    assert cluster.leader() is None


@with_raft_group(seed=6, members=1)
async def test_a_single_member_refuses_to_start(cluster, world):
    older = cluster.storage("n1").image()
    await write(cluster)
    cluster.crash("n1")
    cluster.storage("n1").roll_back(older)
    with pytest.raises(CorruptStorage, match="was acknowledged"):
        await cluster.start("n1")


@with_raft_group(seed=7)
async def test_the_leader_detects_a_follower_restored_from_an_older_disk(cluster, world):
    class WithoutEntries(PeerTransport):
        """Lets only heartbeats through for a while, so that they come first."""

        is_held = True

        def send(self, messages):
            if not WithoutEntries.is_held:
                super().send(messages)

    storage = cluster.storage("n2")
    older = storage.image()
    await write(cluster)
    await cluster.settle()
    cluster.crash("n2")
    storage._durable.summary = older.summary  # the watermark goes back with it
    storage.roll_back(older)
    node = await cluster.start("n2", transport=WithoutEntries)
    assert not node.is_recovering
    await asyncio.sleep(3.0)
    assert node.is_recovering
    WithoutEntries.is_held = False
    await assert_repaired(cluster)


def test_a_leader_replaces_a_snapshot_file_that_was_damaged_while_it_ran(tmp_path, monkeypatch):
    disks = {}

    def on_disk(self, *, config, storage, **rest):
        disks[config.address] = SqliteStorage(tmp_path / config.address)
        initialize(self, config=config, storage=disks[config.address], **rest)

    initialize = Node.__init__
    monkeypatch.setattr(Node, "__init__", on_disk)

    async def scenario(cluster, world):
        cluster.crash("n3")
        disks["10.0.0.3:8300"].close()
        await asyncio.sleep(5.0)
        await write(cluster, 40)
        await asyncio.sleep(1.0)
        for path in (tmp_path / "10.0.0.1:8300/snapshots").iterdir():
            path.write_bytes(path.read_bytes()[:-1])
        await cluster.start("n3")
        await cluster.settle(limit=60.0)
        cluster.check()
        for storage in disks.values():
            storage.close()

    run_group(scenario, seed=8, snapshot_threshold=10, trailing_logs=0)
