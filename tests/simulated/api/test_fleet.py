"""Client agents of a whole cluster in a simulated world: what they read is linearizable."""

from __future__ import annotations

import asyncio
import json
from base64 import b64decode
from functools import partial
from math import inf

import pytest
from support.polling import eventually
from support.simulated_cluster import FEW, simulate, simulated
from support.soak import SOAK

from lictor.raft.simulation.linearizability import Act, Operation, find_violation
from lictor.registry.backend import distance

CLIENTS = ("c1", "c2", "c3")
KEYS = 4


class Users:
    """Processes beside the client agents, which read and write a few keys and keep a history."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.world = cluster.world
        self.history = []
        self.done = False

    async def run(self, number):
        rng = self.world.rng
        count = 0
        while not self.done:
            count += 1
            agent = rng.choice(CLIENTS)
            key = f"k{rng.randrange(KEYS)}"
            if rng.random() < 0.2:
                await self.write(agent, key, f"{number}.{count}")
            else:
                await self.read(agent, key)
            await asyncio.sleep(rng.uniform(0.0, 0.05))

    def note(self, act, key, value, invoked, *, returned):
        self.history.append(
            Operation(key=key, act=act, value=value, invoked=invoked, returned=returned)
        )

    async def write(self, agent, key, value):
        invoked = self.world.now
        is_written = await self.cluster.writes(agent, key, value.encode(), source=agent)
        returned = self.world.now if is_written else None
        self.note(Act.WRITE, key, value, invoked, returned=returned)

    async def read(self, agent, key):
        invoked, path = self.world.now, f"/v1/kv/{key}{self.world.rng.choice(('', '?recurse'))}"
        try:
            status, body = await self.cluster.request(agent, "GET", path, source=agent)
        except OSError:
            return
        if status in {200, 404}:
            value = b64decode(json.loads(body)[0]["Value"]).decode() if status == 200 else None
            self.note(Act.READ, key, value, invoked, returned=self.world.now)


async def trouble(cluster, rounds):
    """Servers crash and come back, and are cut off from the others; the clients see some of it."""
    world, rng, servers = cluster.world, cluster.world.rng, cluster.names
    for _ in range(rounds):
        await asyncio.sleep(rng.uniform(0.5, 2.0))
        leading = [name for name in servers if cluster.servers[name].raft.is_leader]
        name = rng.choice(leading or servers)
        if rng.random() < 0.5:
            cluster.crash(name)
            await asyncio.sleep(rng.uniform(0.5, 3.0))
            await cluster.start(name)
        else:
            # with the clients that have their copies from it, which must not go on believing it
            address = world.host(name).address
            mine = [
                each for each in CLIENTS if address in cluster.agents[each].server.uplink.address
            ]
            world.partition([name, *mine])
            await asyncio.sleep(rng.uniform(0.5, 5.0))
            world.heal()


async def run_users(cluster, rounds):
    await cluster.form(3)
    for name in CLIENTS:
        await cluster.start_client(name)
    await asyncio.sleep(5.0)
    users = Users(cluster)
    running = [asyncio.ensure_future(users.run(number)) for number in range(6)]
    await trouble(cluster, rounds)
    await asyncio.sleep(5.0)
    users.done = True
    await asyncio.gather(*running)
    kept = sum(cluster.agents[name].server.copies.changes for name in CLIENTS)
    fences = sum(cluster.agents[name].server.uplink.fences for name in CLIENTS)
    return users.history, kept, fences


def check(seed, rounds):
    scenario = partial(run_users, rounds=rounds)
    history, kept, fences = simulate(scenario, seed=seed, latency=(0.001, 0.03))
    reads = sum(each.act is Act.READ for each in history)
    assert reads > 100
    assert kept > 20  # many reads were answered from copies
    assert fences > 50
    assert find_violation(history) is None


@pytest.mark.slow
@pytest.mark.parametrize("near", [distance.NEAR, inf])
def test_client_agent_reads_are_linearizable(monkeypatch, near):
    monkeypatch.setattr(distance, "NEAR", near)
    check(seed=1, rounds=1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2, 8 if SOAK else 3))
def test_client_agent_reads_are_linearizable_under_faults(seed):
    check(seed, rounds=4)


@pytest.mark.slow
@simulated()
async def test_the_services_of_a_dead_agent_are_eventually_removed(cluster, world):
    timeout = 90.0  # of gossip, for members that failed

    await cluster.form(FEW, reconnect_timeout=f"{timeout}s")
    await cluster.start_client("c1")
    service = b'{"Name": "web", "Port": 80}'

    async def instances():
        return await cluster.get("s0", "/v1/health/service/web")

    async def is_there():
        status = await cluster.status("c1", "PUT", "/v1/agent/service/register", service)
        return status == 200 and len(await instances()) == 1

    await eventually(is_there)
    cluster.crash("c1")

    async def is_critical():
        return "critical" in {c["Status"] for each in await instances() for c in each["Checks"]}

    async def is_gone():
        nodes = await cluster.get("s0", "/v1/catalog/nodes")
        return not await instances() and "c1" not in {node["Node"] for node in nodes}

    await eventually(is_critical)
    began = world.now
    await asyncio.sleep(timeout / 2)
    assert len(await instances()) == 1  # it may come back
    await eventually(is_gone, within=2 * timeout)
    assert world.now - began <= timeout + 60.0
