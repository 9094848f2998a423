"""A majority that was rolled back elects a leader without entries that another member committed."""

import asyncio

import pytest
from support.raft_cluster import run_group, with_raft_group
from support.soak import SOAK

from lictor.raft.config import UNKNOWN_AGE
from lictor.raft.core.raft import Core
from lictor.raft.errors import RaftError
from lictor.raft.messages import make_entry

COMPACTING = {"snapshot_threshold": 10, "trailing_logs": 2}


def replace_disk(cluster, name, image):
    """Put back a whole directory, with its watermark."""
    disk = cluster.storage(name)
    disk.roll_back(image)
    disk._durable.summary = disk._live.summary = image.summary


async def write(cluster, label, count):
    for number in range(count):
        await cluster.write(b"%s %d" % (label, number))


async def lose_writes(cluster, world, *, lost, later, how, new_term=False):
    """Commit ``lost`` writes on n1 and n2, roll n2 back, and commit ``later`` ones without n1."""
    image = cluster.storage("n2").image()
    cluster.crash("n3")
    if new_term:  # the rolled-back majority will elect another leader for the same term
        while cluster.leader() is cluster.nodes["n1"] and cluster.leader().term == image.hard.term:
            cluster.nodes["n1"].transfer(cluster.nodes["n2"].node_id)
            await asyncio.sleep(0.5)
    await write(cluster, b"lost", lost)
    await asyncio.sleep(0.1)
    await world.host("n1").disk.run(cluster.storage("n1").checkpoint)
    cluster.storage("n1")._durable.note = cluster.storage("n1")._live.note  # only the process ends
    cluster.crash("n2")
    replace_disk(cluster, "n2", image)
    old = cluster.nodes["n1"], cluster.ledgers["n1"]
    if how == "crash":
        cluster.crash("n1")
    else:
        world.pause("n1")
        del cluster.nodes["n1"]
    cluster.acknowledged.clear()
    for name in ("n2", "n3"):
        await cluster.start(name)
    await write(cluster, b"later", later)
    if how == "crash":
        await cluster.start("n1")
    else:
        cluster.nodes["n1"], cluster.ledgers["n1"] = old
        world.resume("n1")


@pytest.mark.parametrize("config", [{}, COMPACTING], ids=["whole log", "compacted"])
@pytest.mark.parametrize(("lost", "later"), [(1, 1), (1, 60), (60, 1), (30, 90)])
@pytest.mark.parametrize("how", ["crash", "pause"])
def test_the_member_sets_its_log_aside_and_follows_the_leader(how, lost, later, config):
    async def scenario(cluster, world):
        await lose_writes(cluster, world, lost=lost, later=later, how=how)
        for _ in range(100):
            try:
                await cluster.nodes["n1"].read_index()
            except RaftError:
                await asyncio.sleep(0.01)
            else:
                assert not any(b"lost" in data for _, data in cluster.ledgers["n1"].commands)
        await cluster.settle()
        cluster.check()
        [kept] = cluster.storage("n1").diverged
        assert kept.last >= lost
        assert not cluster.nodes["n1"].is_recovering

    run_group(scenario, seed=1, **config)


@pytest.mark.parametrize("seed", range(4 if SOAK else 1))
@pytest.mark.parametrize("how", ["crash", "pause"])
@with_raft_group()
async def test_logs_that_differ_within_one_term_are_never_mixed(cluster, world, *, how, seed):
    await lose_writes(cluster, world, lost=5, later=9, how=how, new_term=True)
    await asyncio.sleep(5)
    await cluster.settle()
    cluster.acknowledged.clear()
    cluster.check()
    assert any(cluster.storage(name).diverged for name in cluster.nodes)


@with_raft_group(seed=1)
async def test_logs_that_were_spliced_and_end_alike_are_told_apart(cluster, world):
    await write(cluster, b"a", 40)
    await cluster.settle()
    for name in list(cluster.nodes):
        cluster.crash(name)
    disk = cluster.storage("n3")
    for image in (disk._durable, disk._live):
        old = image.log[20]
        image.log[20] = make_entry(old.index, old.term, old.kind, b"of another cluster")
    for name in ("n1", "n2"):
        await cluster.start(name)
    await cluster.led()
    await cluster.start("n3")
    await asyncio.sleep(1)
    await cluster.settle()
    cluster.check()
    assert len(disk.diverged) == 1


@with_raft_group(seed=1, members=1)
async def test_a_sole_voter_starts_although_a_leader_deposes_it_at_once(
    cluster, world, *, monkeypatch
):
    campaign = Core.campaign

    def campaign_and_lose(core):
        campaign(core)
        core.become_follower(core.term + 1, 99)

    cluster.crash("n1")
    monkeypatch.setattr(Core, "campaign", campaign_and_lose)
    node = await asyncio.wait_for(cluster.start("n1"), 0.4)
    assert node.leader_id == 99


@with_raft_group(seed=1)
async def test_the_age_of_a_restarted_member_is_unknown_until_a_leader_confirms_it(cluster, world):
    await write(cluster, b"a", 5)
    await cluster.settle()
    for name in list(cluster.nodes):
        cluster.crash(name)  # a power failure, which loses the latest commit index
    node = await cluster.start("n1")
    await asyncio.sleep(3)
    assert (node.last_contact(), node.is_replayed) == (UNKNOWN_AGE, False)
    await cluster.start("n2")
    await cluster.settle()
    await asyncio.sleep(0.3)
    assert node.last_contact() < 0.5
    assert node.is_replayed


@with_raft_group(seed=1)
async def test_a_leader_that_was_paused_does_not_call_its_state_fresh(cluster, world):
    leader = cluster.nodes["n1"]
    world.pause("n1")
    await asyncio.sleep(20)
    assert leader.is_leader
    assert leader.last_contact() >= 20
    world.resume("n1")
