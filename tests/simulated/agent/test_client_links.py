"""A client agent whose servers are distant, slow or silent."""

import asyncio

import pytest
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.registry.backend.distance import LeaderDistance
from lictor.registry.model.questions.kv import ListKeys

NOERROR, SERVFAIL = 0, 2
ROUND_TRIP = 0.1


async def start_client(cluster, **settings):
    client = (await cluster.start_client(**settings)).server
    await eventually(lambda: cluster.writes("c"))
    await asyncio.sleep(2)
    return client


async def timed(world, request):
    began = world.now
    return await request, world.now - began


@pytest.mark.parametrize(
    ("use_cache", "is_repeated"), [(False, False), (False, True), (True, True)]
)
@simulated(3, **{"gossip_lan.suspicion_mult": 100})  # as if only the server port were blocked
async def test_dns_and_stale_reads_do_not_wait_for_silent_servers(
    cluster, world, use_cache, is_repeated
):
    await start_client(cluster, **{"dns_config.use_cache": use_cache})

    async def resolve(name):
        return (await cluster.dns("c", name)).header.rcode

    async def ask():
        found = await asyncio.gather(
            timed(world, resolve("consul.service.consul")),
            timed(world, cluster.status("c", "GET", "/v1/kv/k?stale")),
            timed(world, cluster.status("c", "GET", f"/v1/kv/{world.now}?stale")),
        )
        await asyncio.sleep(0.3)
        return [status for status, _ in found], max(seconds for _, seconds in found)

    for _ in range(3 * is_repeated):
        await ask()
    for name in cluster.names:
        world.cut("c", name)
    assert (await ask())[1] < 4.5
    for _ in range(50):
        statuses, seconds = await ask()
        assert seconds < 0.1
    assert statuses == [NOERROR if use_cache else SERVFAIL, 200 if is_repeated else 500, 500]
    world.heal()
    await asyncio.sleep(3.5)
    assert (await ask())[0] == [NOERROR, 200, 404]


@pytest.mark.parametrize("was_near", [False, True])
@pytest.mark.parametrize("path", ["/v1/kv/k", "/v1/kv/k?recurse", "/v1/kv/quiet"])
@simulated(3)
async def test_a_default_read_is_current_after_two_round_trips(cluster, world, path, was_near):
    leader = await cluster.leader()
    await cluster.put(leader, "quiet")
    far = (ROUND_TRIP / 2, ROUND_TRIP / 2)
    world.wire.latency = (0.0001, 0.0001) if was_near else far
    client = await start_client(cluster)
    for _ in range(5 * was_near):
        await cluster.get("c", path, source="c")
    world.wire.latency = far
    await client.uplink.attached()
    while client.uplink.address == cluster.servers[leader].leader_address:
        await client.uplink.rebalance()
    written, seconds = [0], []

    async def write():
        for number in range(1, 50):
            await cluster.put(leader, f"k?flags={number}", source=leader)
            written.append(number)

    async def read():
        before = 0 if "quiet" in path else written[-1]
        [entry], took = await timed(world, cluster.get("c", path, source="c"))
        assert entry["Flags"] >= before
        seconds.append(took)

    async with asyncio.TaskGroup() as group:
        writer = group.create_task(write())
        while not writer.done():
            group.create_task(read())
            await asyncio.sleep(0.07)
    settled = seconds[len(seconds) // 3 :]  # the agent has measured the distance
    assert max(settled) < 2.3 * ROUND_TRIP  # loopback takes 0.2 of them


@pytest.mark.parametrize(("reads_per_round", "is_far"), [(1, True), (50, False)])
def test_slow_answers_under_load_are_not_taken_for_distance(reads_per_round, is_far):
    distance = LeaderDistance()
    distance.record(began=0.0, now=0.001)
    for number in range(1, 30):
        now = number * ROUND_TRIP
        for _ in range(reads_per_round):
            distance.count_read(now)
        distance.record(began=now - ROUND_TRIP, now=now)
    assert distance.is_far == is_far


@simulated(1)
async def test_a_list_that_arrives_slowly_gets_its_copy(cluster, world):
    client = await start_client(cluster)
    for number in range(8):
        await cluster.put("s0", f"large/{number}", world.rng.randbytes(500_000))
    world.wire.latency = (ROUND_TRIP / 2, ROUND_TRIP / 2)
    world.limit("s0", rate=250_000, loss=0.01)
    answer = await client.read(ListKeys("large/"), index=1)
    assert (len(answer.value), answer.live) == (8, True)
    assert {each["Status"] for each in await cluster.get("s0", "/v1/agent/members")} == {1}
