"""A clone of a server forms no second quorum beside one that its original is in."""

import asyncio
import json
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from support.simulated_cluster import simulated

from lictor.daemon.hosts.copies import FILE
from lictor.daemon.hosts.former_address import CHECK_INTERVAL
from lictor.daemon.supervision.start_errors import is_permanent
from lictor.raft.errors import StorageError
from lictor.registry.errors import InvalidConfig
from lictor.registry.server.readiness import AWAITS_VOTERS


def separate(world, near, far):
    for one in map(world.host, near):
        for other in map(world.host, far):
            world.cut(one, other)
            world.cut(other, one)


async def only_far_side_leads(cluster, near, far):
    await asyncio.sleep(3.0)  # for an election
    for _ in range(15):
        assert await cluster.writes(far[0])
        await asyncio.sleep(1.0)
        assert not any(cluster.servers[name].raft.is_leader for name in near)


@pytest.mark.parametrize("start", ["restart", "move"])
@pytest.mark.parametrize(("servers", "clones"), [(3, 1), (5, 1), (5, 2)])
@simulated()
async def test_a_server_that_starts_in_a_partition_admits_no_clone(
    cluster, world, servers, clones, start
):
    await cluster.form(servers)
    await cluster.until_ready()
    near, far = cluster.names[: servers // 2], cluster.names[servers // 2 :]
    copies = {f"copy-{name}": name for name in far[:clones]}
    separate(world, [*near, *copies], far)
    for name in near:
        await getattr(cluster, start)(name)
    for copy, name in copies.items():
        await cluster.clone(name, copy)
    await only_far_side_leads(cluster, [*near, *copies], far)

    cluster.crash(*copies)
    world.heal()
    for name in near:  # its gossip may have met only clones
        await cluster.status(name, "PUT", f"/v1/agent/join/{world.host(far[-1]).address}")
    await cluster.until_ready(within=120.0)
    assert await cluster.get(near[0], "/v1/kv/k?raw&consistent") == 1


async def loses_no_write(cluster, world, near, far, written):
    """Write on both sides of a partition, and find every acknowledged key after it has healed."""
    await asyncio.sleep(5.0)
    assert await cluster.writes(far, "far")
    written = [*written, "far", *(["near"] if await cluster.writes(near, "near") else [])]
    cluster.crash("copy")
    world.heal()
    await cluster.status(near, "PUT", f"/v1/agent/join/{world.host(far).address}")
    await cluster.until_ready(within=120.0)
    assert set(written) <= set(await cluster.get(near, "/v1/kv/?keys&consistent"))


@simulated(3)
async def test_a_server_that_was_seen_to_end_may_run_beyond_a_partition(cluster, world):
    await cluster.until_ready()
    await cluster.stop("s1")
    await asyncio.sleep(1.0)
    separate(world, ["s0", "copy"], ["s1", "s2"])
    await cluster.restart("s1")
    await cluster.clone("s1", "copy")
    await loses_no_write(cluster, world, "s0", "s2", [])


@simulated(3)
async def test_an_original_may_reach_a_server_that_has_not_learned_of_its_clone(cluster, world):
    await cluster.until_ready()
    await cluster.stop("s2")
    separate(world, ["s0", "copy"], ["s1"])
    await cluster.clone("s1", "copy")
    await asyncio.sleep(10.0)
    written = ["early"] if await cluster.writes("s0", "early") else []
    separate(world, ["s0", "copy"], ["s2"])
    await cluster.restart("s2")
    await loses_no_write(cluster, world, "s0", "s2", written)


@simulated(3)
async def test_a_replaced_original_gives_no_quorum_to_a_server_that_has_restarted(cluster, world):
    await cluster.until_ready()
    separate(world, ["s0", "s2", "copy"], ["s1"])
    await cluster.clone("s1", "copy")
    await cluster.until_ready("s0", "s2", "copy")
    world.heal()
    separate(world, ["s0", "copy"], ["s1", "s2"])
    await cluster.restart("s2")
    await only_far_side_leads(cluster, ["s1", "s2"], ["copy"])


@simulated(3)
async def test_a_peer_that_still_hears_the_original_is_on_its_side(cluster, world):
    await cluster.until_ready()
    leader = await cluster.leader()
    near, between = (name for name in cluster.names if name != leader)
    separate(world, [near, "copy"], [leader])
    separate(world, ["copy"], [between])
    await cluster.clone(leader, "copy")
    await only_far_side_leads(cluster, [near, "copy"], [leader])


@pytest.mark.parametrize("remedy", ["another server", "peers.json"])
@pytest.mark.parametrize("servers", [3, 5])
@simulated()
async def test_a_server_that_moves_gives_no_majority_to_the_others(cluster, world, servers, remedy):
    await cluster.form(servers)
    await cluster.until_ready()
    assert await cluster.writes("s0")
    ids = {
        name: agent.server.raft.configuration.name(agent.server.raft.node_id)
        for name, agent in cluster.agents.items()
    }
    running, down = cluster.names[: servers // 2 + 1], cluster.names[servers // 2 + 1 :]
    for name in (*down, "s0"):
        world.readdress(name)
        cluster.crash(name)
    await cluster.start("s0")
    await asyncio.sleep(20.0)
    for name in ("s0", "s1"):
        assert cluster.agents[name].host.unready() == AWAITS_VOTERS
        checks = (await cluster.get(name, "/v1/lictor/doctor"))["Checks"]
        assert "membership.md#a-silent-majority" in str(checks)

    if remedy == "peers.json":
        peers = [
            {"id": id_, "address": f"{world.host(it).address}:8300"} for it, id_ in ids.items()
        ]
        cluster.crash(*running)
        for name in running:
            path = Path("/data/raft/peers.json")
            world.host(name).disk.write_atomic(path, json.dumps(peers).encode())
    for name in running if remedy == "peers.json" else down:
        await cluster.start(name)
    await cluster.until_ready(*running)
    assert await cluster.get("s0", "/v1/kv/k?raw&consistent") == 1


@simulated(1)
async def test_a_clone_of_the_only_server_stays_out_until_an_operator_decides(cluster, world):
    await cluster.until_ready()
    with pytest.raises(StorageError, match=world.host("s0").address) as refusal:
        await cluster.clone("s0", "copy")
    assert is_permanent(refusal.value)
    assert await cluster.writes("s0")

    world.vanish("s0")
    cluster.agents.pop("s0")
    world.crash("copy")
    with pytest.raises(InvalidConfig, match=FILE):
        await cluster.start("copy", node_name="s0")
    world.host("copy").disk.remove(Path("/data", FILE))
    await cluster.start("copy", node_name="s0")
    await cluster.until_ready(within=5.0)


@simulated(1)
async def test_the_only_server_waits_for_its_former_process_to_end(cluster, world):
    await cluster.until_ready()
    starting = asyncio.create_task(cluster.clone("s0", "moved"))
    await asyncio.sleep(8.0)
    assert not starting.done()
    await cluster.stop("s0")
    await starting
    await cluster.stop("moved")
    await cluster.start("moved", node_name="s0")
    await cluster.until_ready(within=5.0)


@pytest.mark.parametrize("restarts", [False, True])
@simulated(1)
async def test_the_only_server_is_not_ready_while_it_also_runs_at_its_former_address(
    cluster, world, restarts
):
    await cluster.until_ready()
    await cluster.stop("s0")
    await cluster.clone("s0", "copy")
    await cluster.until_ready()
    assert await cluster.writes("copy")
    await asyncio.sleep(600.0)
    await cluster.start("s0")
    if restarts:
        await cluster.stop("copy")
        await cluster.start("copy", node_name="s0")
    await asyncio.sleep(CHECK_INTERVAL + 2)
    with capture_logs() as lines:  # the doctor shows the reason of an error that repeats
        await asyncio.sleep(CHECK_INTERVAL + 2)
    errors = [line.get("reason", "") for line in lines if line["log_level"] == "error"]
    assert any(world.host("s0").address in it for it in errors)
    assert not await cluster.is_ready("copy")

    await cluster.stop("s0")
    await cluster.until_ready(within=CHECK_INTERVAL + 2)
    assert await cluster.get("copy", "/v1/kv/k?raw&consistent") == 1
