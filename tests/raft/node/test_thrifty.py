"""Under load the slower followers get several batches at a time, and nobody loses by it."""

import asyncio
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest
from support.raft_cluster import story

from lictor.raft.node.thrifty import BEAT, HELD_BEATS

HELD = HELD_BEATS * BEAT


@asynccontextmanager
async def load(cluster, world, *, slow=(), writers=32, busy=0.8):
    """Clients write without pause; when each write was acknowledged."""
    world.host("n1").clock.busy = busy
    for name in slow:
        world.host(name).disk.delay = (0.004, 0.004)
    instants, over = [], asyncio.Event()

    async def write(writer):
        while not over.is_set():
            await cluster.write(b"%d.%d" % (writer, len(instants)))
            instants.append(world.now)

    tasks = [asyncio.create_task(write(writer)) for writer in range(writers)]
    await asyncio.sleep(0.05)
    yield instants
    over.set()
    await asyncio.gather(*tasks)


async def fed(cluster, seconds):
    """By member, how often its log grows."""
    ends = {name: set() for name in cluster.nodes}
    for _ in range(int(seconds * 1000)):
        await asyncio.sleep(0.001)
        for name, node in cluster.nodes.items():
            ends[name].add(node.last_index)
    return {name: len(each) for name, each in ends.items()}


@pytest.mark.parametrize(
    ("members", "slow"), [(3, {"n2"}), (3, {"n3"}), (4, {"n3"}), (5, {"n2", "n4"})]
)
def test_the_slower_followers_are_spared_and_have_all_soon_after(members, slow):
    async def scenario(cluster, world):
        async with load(cluster, world, slow=slow):
            times = await fed(cluster, 0.2)
        assert {name for name in times if times[name] < times["n1"] / 3} == slow
        assert min(times.values()) >= 0.2 // HELD
        await asyncio.sleep(HELD + 0.01)
        cluster.check()

    story(1, scenario, members=members)


@pytest.mark.parametrize("ease", [{"writers": 2}, {"busy": 0.2}])
def test_an_idle_leader_spares_no_follower(ease):
    async def scenario(cluster, world):
        async with load(cluster, world, slow=["n3"], **ease):
            times = await fed(cluster, 0.2)
        assert times["n3"] > times["n1"] * 0.8

    story(2, scenario)


def test_a_spared_follower_replaces_one_that_stops():
    async def scenario(cluster, world):
        async with load(cluster, world, slow=["n3"]) as instants:
            world.pause("n2")
            await asyncio.sleep(0.2)
        gaps = sorted(later - earlier for earlier, later in pairwise(instants))
        assert gaps[-1] < 2 * BEAT + 0.01
        assert gaps[-2] < 0.012

    story(3, scenario)


def test_a_reader_at_a_spared_follower_waits_for_no_beat():
    async def scenario(cluster, world):
        async with load(cluster, world, slow=["n3"]):
            for _ in range(10):
                await asyncio.sleep(0.007)
                began, promised = world.now, cluster.acknowledged_index
                assert await cluster.nodes["n3"].read_index() >= promised
                assert world.now - began < 0.02

    story(4, scenario)


def test_a_spared_follower_can_be_handed_over_to():
    async def scenario(cluster, world):
        async with load(cluster, world, slow=["n3"]):
            began = world.now
            assert await cluster.leader().hand_over(cluster.nodes["n3"].node_id)
            assert await cluster.led() is cluster.nodes["n3"]
            assert world.now - began < 0.1
        await cluster.settle()
        cluster.check()

    story(5, scenario)


@pytest.mark.parametrize("seed", range(4))
def test_what_a_leader_held_when_it_died_is_not_lost(seed):
    async def scenario(cluster, world):
        async with load(cluster, world):
            await asyncio.sleep(world.rng.uniform(0, HELD))
            world.crash("n1")
            del cluster.nodes["n1"], cluster.ledgers["n1"]
        await cluster.settle()
        cluster.check()

    story(seed, scenario)
