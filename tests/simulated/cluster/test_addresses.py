"""An agent keeps its place when its address changes, and a clone does not take it."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from support.managed import Managed, start_enrolled
from support.polling import eventually
from support.simulated_cluster import NO_LEADER, simulated

from lictor.raft.transport.moves import ORIGINAL_GRACE

FOLLOWS_WITHIN = 5.0
DENY = {"acl.enabled": True, "acl.default_policy": "deny", "acl.tokens.initial_management": "root"}


def addresses_of(cluster, name):
    """Every address that the other agents have for ``name`` in gossip, Raft and the catalog."""
    found = set()
    for other, agent in cluster.agents.items():
        if agent.config.node_name == name:
            continue
        member = agent.cluster.pool.member(name)
        found.add(member and member.status.name == "ALIVE" and member.address)
        if other in cluster.servers:
            node, raft = agent.server.machine.state.nodes.rows.get(name), agent.server.raft
            found.add(node and node.address)
            if member and (raft_id := int(member.tags.get("raft_id", 0))):
                for address in (raft.address_of(raft_id), raft.configuration.address(raft_id)):
                    found.add(address and address.rpartition(":")[0])
    return found


async def until_followed(cluster, name, *, at=None, within=FOLLOWS_WITHIN):
    expected = {cluster.world.host(at or name).address}
    with suppress(AssertionError):
        await eventually(lambda: addresses_of(cluster, name) == expected, within=within)
    assert addresses_of(cluster, name) == expected


async def stays(cluster, name, *, at, seconds):
    for _ in range(seconds * 4):
        assert addresses_of(cluster, name) == {cluster.world.host(at).address}
        await asyncio.sleep(0.25)


async def add_clients(cluster, *names):
    for name in names:
        await cluster.start_client(name)
    for name in cluster.agents:
        await until_followed(cluster, name, within=30)


@asynccontextmanager
async def writer(cluster, through):
    """Writes through an agent all the time. No write may take longer than two seconds."""

    async def write():
        while True:
            async with asyncio.timeout(2.0):
                await eventually(lambda: cluster.writes(through), interval=0.05)
            await asyncio.sleep(0.1)

    async with asyncio.TaskGroup() as group:
        task = group.create_task(write())
        yield
        task.cancel()


@simulated(3)
async def test_a_rolling_restart_at_new_addresses_fails_no_write(cluster):
    await add_clients(cluster, "c")
    async with writer(cluster, "c"):
        for name in cluster.names:
            await cluster.move(name)
            await asyncio.gather(
                until_followed(cluster, name), cluster.until_ready(within=FOLLOWS_WITHIN)
            )


@simulated(3)
async def test_each_server_may_restart_at_a_new_address_once_all_are_ready(cluster):
    await add_clients(cluster, "c")
    async with writer(cluster, "c"):
        for name in cluster.names * 2:
            await cluster.move(name)
            await cluster.until_ready(*cluster.names, within=FOLLOWS_WITHIN)


@pytest.mark.parametrize("addresses", ["new", "rotated"])
@simulated()
async def test_all_servers_may_restart_at_other_addresses_at_once(cluster, world, addresses):
    world.aliases["servers"] = ["s0", "s1", "s2"]
    await cluster.form(3, retry_join=["servers"], retry_interval=None)
    await add_clients(cluster, "c")
    assert await cluster.writes("c", "before")
    await asyncio.sleep(1.0)  # until the servers have stored their members
    cluster.crash(*cluster.names)
    former = [world.readdress(name) for name in cluster.names]
    if addresses == "rotated":
        for name, address in zip(cluster.names, [*former[1:], former[0]], strict=True):
            world.readdress(name, address)
    else:
        world.aliases["servers"][:0] = former  # DNS still has them

    for name in cluster.names:
        await cluster.start(name)

    await cluster.until_ready(within=10.0)
    assert await cluster.get("c", "/v1/kv/before?raw") == 1
    for name in cluster.names:
        await until_followed(cluster, name)


@simulated(3)
async def test_a_server_that_has_moved_counts_when_another_fails(cluster):
    await cluster.until_ready()
    await cluster.move("s1")
    await cluster.until_ready(within=FOLLOWS_WITHIN)
    cluster.world.vanish("s0")
    cluster.agents.pop("s0")
    await eventually(lambda: cluster.writes("s1"), within=10.0)


@simulated()
async def test_a_server_has_not_moved_if_it_spells_its_address_in_another_way(cluster, world):
    cluster.expect(3)
    for number, name in enumerate(cluster.names, 1):
        world.readdress(name, f"fd00::{number}")
    for number, name in enumerate(cluster.names, 1):
        await cluster.start(name, advertise_addr=f"FD00:0:0::0{number}")
    await cluster.until_ready()
    cluster.crash(await cluster.leader())
    await eventually(lambda: cluster.writes(next(iter(cluster.agents))), within=10.0)


@simulated(3)
async def test_host_names_in_peers_json_are_replaced_by_the_advertised_addresses(cluster, world):
    await cluster.until_ready()
    peers = [
        {"id": it.raft.configuration.name(it.raft.node_id), "address": f"{name}:8300"}
        for name, it in cluster.servers.items()
    ]
    cluster.crash(*cluster.names)
    for name in cluster.names:
        world.host(name).disk.write_atomic(
            Path("/data/raft/peers.json"), json.dumps(peers).encode()
        )
        await cluster.start(name)
    await cluster.until_ready(within=10.0)
    assert not any(server.raft.moved_voters for server in cluster.servers.values())


@pytest.mark.parametrize("pause", [0.0, 0.5, 1.0, 1.5])
@simulated(3)
async def test_the_leader_may_move_twice_in_a_row(cluster, pause):
    await add_clients(cluster, "c")
    name = await cluster.leader()
    async with writer(cluster, "c"):
        await cluster.move(name)
        await asyncio.sleep(pause)
        await cluster.move(name)
        await cluster.until_ready(within=FOLLOWS_WITHIN)
    assert not any(server.raft.moved_voters for server in cluster.servers.values())


@pytest.mark.parametrize("name", ["s0", "c"])
@simulated(1, **DENY)
async def test_the_leader_corrects_the_address_of_an_agent_without_a_token(cluster, name):
    await cluster.start_client("c", **{"acl.tokens.dns": "root"})
    await cluster.until_ready()
    await until_followed(cluster, name)
    address = (await cluster.move(name)).config.advertise_lan

    async def resolves():
        answer = await cluster.dns("c", f"{name}.node.consul")
        return [str(each.rdata) for each in answer.rr] == [address]

    await eventually(resolves, within=FOLLOWS_WITHIN, interval=0.5)
    await until_followed(cluster, name)


@pytest.mark.parametrize("name", ["s1", "c"])
@simulated(3)
async def test_an_agent_follows_when_its_address_passes_to_another(cluster, world, name):
    await add_clients(cluster, "c", "d")
    former = world.readdress(name)  # under the running agent
    await asyncio.sleep(1.0)
    cluster.crash(name)
    await cluster.move("d", former)
    await cluster.start(name, **({"server": None, "bootstrap_expect": None} if name == "c" else {}))
    await asyncio.gather(until_followed(cluster, name), until_followed(cluster, "d"))
    await stays(cluster, name, at=name, seconds=40)


@pytest.mark.parametrize("name", ["s1", "c"])
@simulated(3)
async def test_an_agent_is_not_ready_until_its_address_works(cluster, world, name):
    await add_clients(cluster, "c")
    agent = await cluster.move(name, late=12.0)
    for _ in range(11):
        await asyncio.sleep(1.0)
        assert agent.host.unready()
    await asyncio.sleep(1.0)
    await cluster.until_ready(within=15.0)
    await until_followed(cluster, name)


@simulated(1, serf_lan_allowed_cidrs=["10.0.0.0/24"])
async def test_an_agent_cannot_move_out_of_the_allowed_networks(cluster, world):
    await add_clients(cluster, "c")
    former = world.host("c").address
    await cluster.move("c", "10.9.9.9")
    await asyncio.sleep(90.0)
    assert cluster.agents["s0"].cluster.pool.member("c").address == former


@pytest.mark.parametrize(("name", "other", "remote"), [("s0", "far", "dc1"), ("far", "s0", "dc2")])
@simulated(1)
async def test_another_datacenter_follows_a_server(cluster, name, other, remote):
    await cluster.add_datacenter()
    await cluster.move(name)
    await asyncio.sleep(FOLLOWS_WITHIN)
    async with asyncio.timeout(1.0):
        assert await cluster.writes(other, f"k?dc={remote}")


@simulated(3)
async def test_a_host_that_keeps_both_addresses_may_advertise_the_other(cluster, world):
    await cluster.until_ready()
    await cluster.stop("s1")
    former = world.readdress("s1")
    world.crash("s1")
    world.wire.networks[former] = world.host("s1").network
    await cluster.start("s1")
    await until_followed(cluster, "s1")


@pytest.mark.parametrize("name", ["s1", "c"])
@pytest.mark.parametrize("is_cut_from", ["", "s0", "copy"])
@simulated(3)
async def test_a_clone_does_not_take_over_from_a_live_original(cluster, world, name, is_cut_from):
    await add_clients(cluster, "c")
    if (leader := await cluster.leader()) != "s2":
        await cluster.servers[leader].raft.hand_over(cluster.servers["s2"].raft.node_id)
    if is_cut_from:
        world.host(is_cut_from)
        world.cut(name, is_cut_from)
        world.cut(is_cut_from, name)
    await cluster.clone(name, "copy")
    await asyncio.sleep(3.0)
    if is_cut_from == "s0":  # it alone cannot tell
        world.heal()
        await asyncio.sleep(FOLLOWS_WITHIN)
    async with writer(cluster, name):
        await stays(cluster, name, at=name, seconds=70)
    assert not await cluster.is_ready("copy")
    assert await cluster.is_ready(name)


@pytest.mark.parametrize("name", ["s1", "c"])
@pytest.mark.parametrize("absence", ["pause", "restart"])
@simulated(3)
async def test_a_refused_clone_stays_out_while_the_original_is_away(cluster, world, name, absence):
    await add_clients(cluster, "c")
    await cluster.clone(name, "copy")
    await asyncio.sleep(40.0)
    if absence == "pause":
        world.partition([name])
    else:
        cluster.crash(name)
    for _ in range(20):
        await asyncio.sleep(1.0)
        assert not await cluster.is_ready("copy")
    world.heal()
    if absence == "restart":
        await cluster.start(name)
    await cluster.until_ready(name)
    await stays(cluster, name, at=name, seconds=40)
    assert not await cluster.is_ready("copy")


@pytest.mark.parametrize("name", ["s1", "c"])
@pytest.mark.parametrize("stop", ["shutdown", "crash"])
@simulated(3)
async def test_an_original_may_move_to_the_address_of_its_refused_clone(cluster, world, name, stop):
    await add_clients(cluster, "c")
    await cluster.clone(name, "copy")
    await asyncio.sleep(8.0)
    for each in ("copy", name) if stop == "shutdown" else ():
        await cluster.stop(each)
    cluster.crash("copy", name)
    await cluster.move(name, world.readdress("copy"))
    await asyncio.gather(until_followed(cluster, name), cluster.until_ready(within=FOLLOWS_WITHIN))
    cluster.crash("s0")
    await eventually(lambda: cluster.writes(name), within=10.0)


@simulated(3)
async def test_a_refused_clone_stays_out_when_the_other_servers_restart(cluster, world):
    await cluster.until_ready()
    await cluster.clone("s1", "copy")
    await asyncio.sleep(8.0)
    world.pause("s1")
    for name in ("s0", "s2"):
        await cluster.restart(name)
    await asyncio.sleep(90.0)
    for name in ("s0", "s2"):
        raft, member = cluster.servers[name].raft, cluster.servers["s1"].raft.node_id
        assert raft.address_of(member) == f"{world.host('s1').address}:8300"
    world.resume("s1")


@pytest.mark.slow
@simulated(3)
async def test_a_refused_server_gets_in_once_the_other_is_gone_for_long(cluster, world):
    await cluster.until_ready()
    await cluster.clone("s1", "copy")
    await asyncio.sleep(8.0)
    assert await cluster.writes("s1")
    cluster.crash("s1")
    await asyncio.sleep(ORIGINAL_GRACE - 10.0)
    assert not await cluster.is_ready("copy")
    await cluster.until_ready(within=20.0)
    assert await cluster.get("copy", "/v1/kv/k?raw&stale") == 1


@simulated(3)
async def test_an_original_that_has_learned_of_its_replacement_still_returns(cluster, world):
    await cluster.until_ready()
    world.pause("s1")
    await cluster.clone("s1", "copy")
    await cluster.until_ready("s0", "s2", "copy")
    cluster.crash("copy")
    world.resume("s1")
    raft, copy_address = cluster.servers["s1"].raft, f"{world.host('copy').address}:8300"
    await eventually(lambda: raft.configuration.address(raft.node_id) == copy_address, within=5.0)
    await cluster.start("copy", node_name="s1")
    await asyncio.sleep(10.0)
    cluster.crash("copy")
    await cluster.until_ready(within=45.0)


@pytest.mark.parametrize("seed", range(1, 4))
@pytest.mark.parametrize("restarts", ["before", "after"])
@simulated(3)
async def test_an_original_is_back_30_s_after_its_clone_has_failed(cluster, world, restarts, seed):
    """The other servers have restarted, and so do not know that the original was there first."""
    await cluster.until_ready()
    leader, name = await cluster.leader(), await cluster.follower()
    (other,) = set(cluster.names) - {leader, name}
    world.host("copy").disk.restore(world.host(name).disk.backup())
    cluster.crash(other)
    await asyncio.sleep(4.0)
    world.pause(name)
    cluster.crash(leader)
    await cluster.start(other)
    await cluster.start("copy", node_name=name)
    await cluster.move(leader)
    await cluster.until_ready(leader, other, "copy")
    assert await cluster.writes("copy")
    for each in (leader, other) if restarts == "after" else ():
        await cluster.restart(each)
        await cluster.until_ready(each)
    world.resume(name)
    await asyncio.sleep(5.0)
    await cluster.status(name, "PUT", f"/v1/agent/join/{world.host(other).address}")
    await asyncio.sleep(5.0)

    cluster.crash("copy")
    pools = [cluster.agents[each].cluster.pool for each in (leader, other)]
    await eventually(lambda: all(pool.member(name).status.name != "ALIVE" for pool in pools))
    await until_followed(cluster, name, within=30.0 + FOLLOWS_WITHIN)
    await cluster.until_ready(within=FOLLOWS_WITHIN)
    cluster.crash(other)
    await eventually(lambda: cluster.writes(name, "later"), within=10.0)
    assert await cluster.get(name, "/v1/kv/k?raw") == 1


@simulated(3)
async def test_only_one_votes_when_the_original_of_a_clone_returns(cluster, world):
    await cluster.until_ready()
    name = await cluster.leader()
    world.host("copy")
    world.partition([name, "client"])
    await cluster.clone(name, "copy")
    await until_followed(cluster, name, at="copy", within=10.0)
    world.heal()
    await stays(cluster, name, at="copy", seconds=40)
    assert await cluster.writes("copy")
    assert not await cluster.is_ready(name)

    cluster.crash("copy")
    await until_followed(cluster, name, within=60.0)
    assert await cluster.get(name, "/v1/kv/k?raw") == 1


@pytest.mark.parametrize("alone", ["leader", "follower"])
@simulated(3)
async def test_a_clone_gives_no_quorum_to_the_minority_of_a_partition(cluster, world, alone):
    await cluster.until_ready()
    minority = await getattr(cluster, alone)()
    name, other = (each for each in cluster.names if each != minority)
    world.host("copy")
    for near in (minority, "copy"):
        for far in (name, other):
            world.cut(near, far)
            world.cut(far, near)
    await cluster.clone(name, "copy")
    for _ in range(6):
        await asyncio.sleep(3.0)
        assert await cluster.writes(other)
        assert await cluster.put(minority, "lost") == NO_LEADER
    world.heal()
    await cluster.until_ready(*cluster.names)
    assert not await cluster.is_ready("copy")


@pytest.mark.parametrize("seed", range(1, 4))
@simulated(3, **{"performance.raft_multiplier": 7})
async def test_an_outdated_clone_of_the_leader_elects_no_server_that_lags(cluster, world, seed):
    await cluster.until_ready()
    leader, lagging = await cluster.leader(), await cluster.follower()
    world.host("copy").disk.restore(world.host(leader).disk.backup())
    world.cut(leader, lagging)
    assert await cluster.writes(leader)
    world.partition([leader])
    await cluster.start("copy", node_name=leader)
    await cluster.until_ready(lagging)
    await asyncio.sleep(10.0)
    assert await cluster.get(lagging, "/v1/kv/k?raw&consistent") == 1


@simulated(3)
async def test_a_clone_that_one_server_refuses_gives_no_vote_to_another(cluster, world):
    await cluster.until_ready()
    leader, lagging = await cluster.leader(), await cluster.follower()
    (name,) = set(cluster.names) - {leader, lagging}
    world.host("copy")
    for other in (name, leader):
        world.cut(other, lagging)
        world.cut(lagging, other)
    await cluster.restart(lagging)  # so it does not know of the partition
    await cluster.clone(name, "copy")
    for _ in range(20):
        assert await cluster.writes(leader)
        await asyncio.sleep(1.0)
        assert not cluster.servers[lagging].known_leader


@simulated(3)
async def test_two_servers_that_fell_silent_may_both_return_at_new_addresses(cluster, world):
    await cluster.until_ready()
    for name in ("s0", "s1"):
        world.readdress(name)
        cluster.crash(name)
    for name in ("s0", "s1"):
        await asyncio.sleep(5.0)
        await cluster.start(name)
    await cluster.until_ready(within=10.0)


@pytest.mark.slow
@pytest.mark.parametrize("server", [False, True])
@simulated()
async def test_an_enrolled_host_is_back_at_its_new_address(cluster, world, tmp_path, server):
    site = await Managed(cluster, tmp_path).form(2 if server else 1)
    await site.enroll("db", Server=server)
    await site.until_confirmed()
    await cluster.until_ready()
    cluster.crash("db")
    world.readdress("db")

    began = world.now
    with capture_logs() as lines:
        moved = await start_enrolled(cluster, "db")
        for _ in range(20):  # some are refused, until gossip has the new address
            await site.response("PUT", "/v1/kv/a", b"1", at="db")
            await asyncio.sleep(0.1)

    assert not [it for it in lines if it["log_level"] == "warning" and "copy" in str(it)]
    await until_followed(cluster, "db")
    await cluster.until_ready()
    assert (await site.response("PUT", "/v1/kv/a", b"1", at="db")).status == 200
    assert world.now - began < FOLLOWS_WITHIN
    await asyncio.sleep(150)
    assert not moved.copy.found.done()
