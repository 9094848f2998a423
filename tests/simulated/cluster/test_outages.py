"""Hosts that lose their link and return: only they fail, and only for as long."""

import asyncio

import pytest
from support.polling import eventually
from support.simulated_cluster import SimulatedCluster, simulated
from support.soak import sample

pytestmark = pytest.mark.slow

AFTERMATH = 30
"""Seconds in which the suspicions of an outage run out."""


async def form(cluster, servers, clients=2, **settings):
    """A cluster with a session on each agent."""
    await SimulatedCluster.form(cluster, servers, **settings)
    for number in range(clients):
        await cluster.start_client(f"c{number}")
    await until_passing(cluster, cluster.agents)
    for name in cluster.agents:
        await cluster.call("s0", "PUT", "/v1/session/create", {"Node": name})
    await asyncio.sleep(2)


async def nodes_in(cluster, path):
    return {each["Node"] for each in await cluster.get(await cluster.leader(), f"{path}?stale")}


async def until_passing(cluster, names, within=10):
    async def have_passed():
        return await nodes_in(cluster, "/v1/health/state/passing") == set(names)

    await eventually(have_passed, within=within)


async def cut_off(cluster, who, ways):
    """Cut hosts off from the other agents, and return their names."""
    roles = {"client": "c0", "leader": await cluster.leader(), "follower": await cluster.follower()}
    victims = [roles[each] for each in who.split()]
    for victim in victims:
        for other in sorted(cluster.agents.keys() - victims):
            if "in" in ways:
                cluster.world.cut(other, victim)
            if "out" in ways:
                cluster.world.cut(victim, other)
    return victims


VARIANTS = (
    ("leader", "in out"),
    ("client", "out"),
    ("follower", "in out"),
    ("client follower", "in out"),
    ("leader", "in"),
    ("client", "in"),
    ("leader", "out"),
    ("client", "in out"),
)
LENGTHS = range(1, 121)
OUTAGES = [
    *sample([(seconds, "client", "in out") for seconds in range(23, 27)], 4, 2),
    *sample([(seconds, *VARIANTS[seconds % len(VARIANTS)]) for seconds in LENGTHS], 19, 3),
]


@pytest.mark.parametrize(("seconds", "who", "ways"), OUTAGES)
@simulated(3, form=form)
async def test_an_outage_ends_no_session_of_another_host(cluster, seconds, who, ways):
    victims = await cut_off(cluster, who, ways)
    await asyncio.sleep(seconds)
    cluster.world.heal()
    await until_passing(cluster, cluster.agents)
    await asyncio.sleep(AFTERMATH)
    assert await nodes_in(cluster, "/v1/session/list") >= cluster.agents.keys() - victims


@pytest.mark.parametrize("seconds", sample((120, 60, 25, 10), 2))
@simulated(3, form=form)
async def test_an_outage_of_the_whole_network_ends_no_session(cluster, world, seconds):
    world.partition(*([name] for name in cluster.agents))
    await asyncio.sleep(seconds)
    world.heal()
    await asyncio.sleep(AFTERMATH)
    assert await nodes_in(cluster, "/v1/session/list") == set(cluster.agents)


@pytest.mark.parametrize("seed", sample(range(4), 4))
@pytest.mark.parametrize(("servers", "clients"), [(1, 1), (1, 2), (3, 2)])
@simulated()
async def test_a_host_that_vanishes_fails_in_4_to_10_seconds(cluster, servers, clients, seed):
    await form(cluster, servers, clients)
    cluster.world.partition(["c0"])
    await asyncio.sleep(4)
    assert "c0" in await nodes_in(cluster, "/v1/session/list")
    await asyncio.sleep(6)
    assert await nodes_in(cluster, "/v1/session/list") == cluster.agents.keys() - {"c0"}
