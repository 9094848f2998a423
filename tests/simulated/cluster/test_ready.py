"""``/v1/lictor/ready``."""

import asyncio

import pytest
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.registry.cluster.client_cluster import IS_ELSEWHERE
from lictor.registry.server.readiness import IS_COPY

PATH = "/v1/lictor/ready"


async def until_unready(cluster, name, *, within):
    async def is_unready():
        return not await cluster.is_ready(name)

    await eventually(is_unready, within=within)


@simulated(1, **{"acl.enabled": True, "acl.default_policy": "deny"})
async def test_it_ignores_the_token_and_the_options_of_other_routes(cluster):
    await cluster.start_client()
    await cluster.until_ready(within=5.0)
    for name in ("s0", "c"):
        for query in ("?token=unknown", "?dc=other", "?index=9&wait=9s", "?consistent&stale"):
            assert await cluster.status(name, "GET", PATH + query) == 200


@simulated()
async def test_no_agent_is_ready_without_a_leader(cluster):
    cluster.expect(3)
    await cluster.start("s0")
    await cluster.start_client()
    await asyncio.sleep(10.0)
    assert not any([await cluster.is_ready("s0"), await cluster.is_ready("c")])
    assert await cluster.status("s0", "OPTIONS", "/v1/lictor/ready") == 503
    await cluster.start("s1")
    await cluster.start("s2")
    await cluster.until_ready(within=10.0)
    assert await cluster.status("s0", "OPTIONS", "/v1/lictor/ready") == 200
    cluster.crash("s1", "s2")
    await until_unready(cluster, "s0", within=3.0)
    await until_unready(cluster, "c", within=10.0)


@simulated(3)
async def test_healthy_agents_stay_ready_while_a_follower_is_down(cluster):
    await cluster.start_client()
    await cluster.until_ready()
    cluster.crash(await cluster.follower())
    for _ in range(120):
        await asyncio.sleep(0.5)
        assert [agent.host.unready() for agent in cluster.agents.values()] == [""] * 3


@simulated(3, **{"autopilot.server_stabilization_time": "10s"})
async def test_a_learner_is_not_ready_and_a_read_replica_is(cluster):
    await cluster.start("new")
    await cluster.start("replica", read_replica=True, bootstrap_expect=None)
    await cluster.until_ready("replica", within=8.0)
    assert not await cluster.is_ready("new")
    await cluster.until_ready("new")
    assert ("new", True) in await cluster.peers()


@pytest.mark.slow
@pytest.mark.parametrize("moves", [False, True])
@simulated(3)
async def test_servers_that_lose_their_disks_in_turn_keep_the_data(cluster, world, moves):
    assert await cluster.writes("s0")
    for name in cluster.names:
        await cluster.until_ready(within=180.0)
        cluster.wipe(name)
        if moves:
            world.readdress(name)
        await cluster.start(name)
    await cluster.until_ready(within=180.0)
    assert await cluster.get("s0", "/v1/kv/k?raw") == 1


@pytest.mark.parametrize("ways", ["in", "out", "in out"])
@simulated(3)
async def test_a_client_that_the_cluster_sees_as_failed_is_not_ready(cluster, world, ways):
    await cluster.start_client()
    await cluster.until_ready()
    for server in cluster.names:
        for way in ways.split():
            world.cut(*((server, "c") if way == "in" else ("c", server)))
    state = cluster.servers[await cluster.leader()].machine.state
    await eventually(lambda: state.checks.rows["c", "serfHealth"].status == "critical")
    for _ in range(40):
        assert not await cluster.is_ready("c")
        await asyncio.sleep(1.0)
    world.heal()
    await cluster.until_ready()


@simulated(3)
async def test_a_client_that_can_only_dial_out_is_never_ready(cluster, world):
    await cluster.start_client(advertise_addr="192.0.2.1")
    for _ in range(120):
        await asyncio.sleep(0.5)
        assert not await cluster.is_ready("c")
    assert await cluster.writes("c")


@pytest.mark.parametrize(
    ("name", "reason"), [("s1", IS_COPY), ("c", IS_ELSEWHERE)], ids=["s1", "c"]
)
@simulated(3)
async def test_a_refused_clone_says_why_it_is_not_ready(cluster, name, reason):
    await cluster.start_client()
    await cluster.until_ready()
    await asyncio.sleep(2.0)  # until the agents have stored their members
    copy = await cluster.clone(name, "copy")
    for _ in range(6):
        await asyncio.sleep(10.0)
        assert copy.host.unready() == reason
