"""Slow links and slow disks cost time, and nothing else."""

import asyncio
import json
from math import inf

import pytest
from support.polling import eventually
from support.simulated_cluster import WRITTEN, simulated
from support.soak import SOAK

from lictor.raft.node.node import MAX_DISK_WAIT
from lictor.registry.http.server.response_cache import CONFIRM_TIMEOUT

MBIT = 125_000
NARROW = (10 * MBIT, 0.001, 0.0)
LOSSY = (100 * MBIT, 0.03, 0.01)
FAR_AND_LOSSY = (100 * MBIT, 0.1, 0.01)
"""Bytes per second, round trip and loss."""


def degrade(cluster, rate, round_trip, loss):
    cluster.world.wire.latency = (round_trip / 2, round_trip / 2)
    cluster.world.limit(*cluster.agents, rate=rate, loss=loss)


def terms(cluster):
    return {server.raft.term for server in cluster.servers.values()}


@pytest.mark.parametrize("link", [NARROW, LOSSY, FAR_AND_LOSSY] if SOAK else [FAR_AND_LOSSY])
@simulated(3)
async def test_large_values_and_restores_pass_without_an_election(cluster, world, link):
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c"))
    agents = [await cluster.leader(), await cluster.follower(), "c"]
    for number in range(8 if SOAK else 1):
        await cluster.put(agents[0], f"large/{number}", world.rng.randbytes(500_000))
    archive, before = await cluster.snapshot(agents[0]), terms(cluster)
    degrade(cluster, *link)

    async def send_large():
        for name in agents:
            assert await cluster.put(name, "large/0", world.rng.randbytes(500_000)) == WRITTEN
        for name in agents if SOAK else ["c"]:
            assert await cluster.request(name, "PUT", "/v1/snapshot", archive) == (200, b"")

    async def send_small(name):
        while not large.done():
            assert await cluster.put(name, "small") == WRITTEN
            await cluster.call(name, "GET", "/v1/kv/k")
            await asyncio.sleep(0.5)

    large = asyncio.ensure_future(send_large())
    await asyncio.gather(large, *map(send_small, agents))
    assert terms(cluster) == before


async def seconds_of(world, request):
    began = world.now
    await request
    return world.now - began


@pytest.mark.parametrize("role", ["leader", "follower", "client"])
@simulated(3)
async def test_a_renewal_does_not_wait_for_all_large_values(cluster, world, role):
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c"))
    leader, follower = await cluster.leader(), await cluster.follower()
    holder = "c" if role == "client" else follower
    writer = leader if role == "leader" else holder
    _, body = await cluster.request(leader, "PUT", "/v1/session/create", b'{"TTL": "15s"}')
    renew = f"/v1/session/renew/{json.loads(body)['ID']}"

    def write():
        return asyncio.gather(
            *(cluster.put(writer, "large", bytes(500_000), source=writer) for _ in range(6))
        )

    await write()  # the window grows while the link is good
    await asyncio.sleep(2.0)
    degrade(cluster, *FAR_AND_LOSSY)
    writes = write()
    while not writes.done():
        await asyncio.sleep(0.5)
        began = world.now
        assert await cluster.status(holder, "PUT", renew) == 200
        assert world.now - began < 7.5  # clients renew at half of the TTL
    assert set(writes.result()) == {WRITTEN}


@simulated(3)
async def test_a_call_and_a_read_outlast_their_timeouts_while_bytes_arrive(cluster, world):
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c"))
    before = terms(cluster)
    degrade(cluster, 30_000, 0.001, 0.0)
    write = asyncio.ensure_future(cluster.put("c", "large", bytes(150_000)))

    async def read(name):
        while not write.done():
            await cluster.call(name, "GET", "/v1/kv/k")
            await asyncio.sleep(0.5)

    await asyncio.gather(*map(read, cluster.agents))
    assert (write.result(), terms(cluster)) == (WRITTEN, before)


@simulated(3)
async def test_a_follower_reads_in_one_round_trip_and_wakes_watchers_in_none(cluster, world):
    leader, follower = await cluster.leader(), await cluster.follower()
    degrade(cluster, inf, 0.1, 0.0)
    for name in cluster.names:
        world.host(name).disk.delay = (0.005, 0.005)
    server, local = cluster.servers[follower], {"source": follower}

    async def write():
        for number in range(10):
            assert await cluster.writes(leader, "k", b"%d" % number, source=leader)

    writer = asyncio.ensure_future(write())
    while not writer.done():
        assert await seconds_of(world, server.confirm()) < 0.11
    await writer
    assert await seconds_of(world, server.confirm("consistent")) > 0.19

    [entry] = await cluster.get(follower, "/v1/kv/k")
    path = f"/v1/kv/k?raw&index={entry['ModifyIndex']}"
    watcher = asyncio.ensure_future(cluster.request(follower, "GET", path, **local))
    await asyncio.sleep(1.0)
    await cluster.put(leader, "k", b"new", source=leader)
    assert await seconds_of(world, watcher) < 0.06
    assert watcher.result() == (200, b"new")


@pytest.mark.parametrize(("role", "stall"), [("leader", 2.0), ("leader", 9.0), ("follower", 2.0)])
@simulated(3)
async def test_reads_go_on_while_a_disk_stalls(cluster, world, role, stall):
    leader, stalled = await cluster.leader(), await getattr(cluster, role)()
    await cluster.put(leader, "k")
    await asyncio.sleep(0.1)
    disk, until = world.host(stalled).disk, world.now + stall
    usual, disk.delay = disk.delay, (stall, stall)
    write = asyncio.ensure_future(cluster.put(leader, "k", b"2"))
    while world.now < until:
        await asyncio.sleep(0.1)
        for name in cluster.names:
            seconds = await seconds_of(world, cluster.call(name, "GET", "/v1/kv/k"))
            is_forwarded = name == stalled != await cluster.leader()
            assert seconds < 0.1 + is_forwarded * (CONFIRM_TIMEOUT + MAX_DISK_WAIT)
    disk.delay = usual
    await write
