"""A cluster of shipped agents in a simulated world, as its operators see it."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from itertools import pairwise

from lictor.cli.daemon.assemble import start_agent
from lictor.raft.simulation.world import World
from lictor.registry.config import load
from support.polling import eventually
from support.simulated_agent import Client, nothing

NO_LEADER = (500, b"No cluster leader")


class Operated:
    """Servers ``s0``, ``s1``, ... that expect each other, and what can be asked of them."""

    def __init__(self, world, size, **flags):
        self.world = world
        self.size = size
        self.flags = flags
        self.names = [f"s{number}" for number in range(size)]
        self.agents = {}

    async def form(self):
        """Start all; done when they lead and vote."""
        for name in self.names:
            self.world.host(name)
        for name in reversed(self.names):
            await self.start(name)
        await self.until_voters(self.size)

    async def start(self, name, **flags):
        host = self.world.host(name)
        given = {
            "server": True,
            "data_dir": "/data",
            "bind_addr": host.address,
            "client_addr": host.address,
            "retry_join": self.names,
            "retry_interval": "1s",
            "bootstrap_expect": self.size,
            "autopilot.server_stabilization_time": "1s",
            **self.flags,
            **flags,
        }
        config = load(
            flags={key: value for key, value in given.items() if value is not None},
            read=nothing,
            names=nothing,
            hostname=name,
            rng=host.runtime.rng,
        ).config
        self.agents[name] = await host.spawn(
            start_agent(config, host.runtime, storage=lambda _: host.disk.storage())
        )
        return self.agents[name]

    def crash(self, name):
        del self.agents[name]
        self.world.crash(name)

    async def close(self):
        for agent in self.agents.values():
            await agent.close()

    def client(self, name):
        return Client(self.world, self.world.host(name).address)

    async def ask(self, name, method, path, body=b""):
        return await self.client(name).http(method, path, body)

    async def get(self, name, path):
        """The JSON of an answer, whatever its status."""
        _, body = await self.ask(name, "GET", path)
        return json.loads(body)

    async def leader(self):
        """The name of the one that leads among those that live."""

        def leaders():
            servers = ((n, agent.server) for n, agent in self.agents.items() if agent.config.server)
            return [name for name, server in servers if server.raft.is_leader]

        await eventually(leaders)
        return leaders()[0]

    async def follower(self):
        leader = await self.leader()
        return next(name for name in self.agents if name != leader)

    async def peers(self, name=None):
        """(node, votes) of each member of Raft, by name."""
        asked = name or await self.leader()
        found = await self.get(asked, "/v1/operator/raft/configuration?stale")
        return sorted((each["Node"], each["Voter"]) for each in found["Servers"])

    async def until_voters(self, count):
        async def so_many():
            return [votes for _, votes in await self.peers()] == [True] * count

        await eventually(so_many)

    async def until_peers(self, expected):
        """Wait for these members of Raft, once gossip knows their names."""

        async def there():
            return await self.peers() == expected

        await eventually(there)

    async def put(self, name, key, value=b"1"):
        return await self.ask(name, "PUT", f"/v1/kv/{key}", value)


def run_on_cluster(size, scenario, *, seed=1, **flags):
    """Run ``scenario(cluster, world)`` on a cluster of ``size`` servers."""

    async def story(world):
        cluster = Operated(world, size, **flags)
        await cluster.form()
        await scenario(cluster, world)
        await cluster.close()

    with World(seed=seed) as world:
        world.run(story(world))


async def longest_gap(cluster, names, *, during):
    """Seconds between two acknowledged writes, at most, while ``during`` goes on.

    Also how many writes were not acknowledged.
    """
    world = cluster.world
    acknowledged, refused = [world.now], []
    running = True

    async def write(name, writer):
        number = 0
        while running:
            number += 1
            answer = await cluster.put(name, f"w/{name}/{writer}/{number}")
            if answer == (200, b"true"):
                acknowledged.append(world.now)
            else:
                refused.append(answer)
            await asyncio.sleep(0.02)

    writers = [asyncio.ensure_future(write(name, writer)) for name in names for writer in range(6)]
    await asyncio.sleep(0.2)
    await during
    await asyncio.sleep(0.3)
    running = False
    await asyncio.gather(*writers)
    acknowledged.sort()
    gaps = [late - early for early, late in pairwise(acknowledged)]
    return max(gaps), refused


@asynccontextmanager
async def writing(cluster, *, pause):
    """A writer on each server, for as long as the context lasts; the keys that were promised."""
    acknowledged = set()
    running = True

    async def write(name):
        number = 0
        while running:
            number += 1
            key = f"w/{name}/{number}"
            with suppress(OSError, AssertionError):  # of one that is not answered nothing is known
                if await cluster.put(name, key) == (200, b"true"):
                    acknowledged.add(key)
            await asyncio.sleep(pause)

    writers = [asyncio.ensure_future(write(name)) for name in cluster.names]
    yield acknowledged
    running = False
    await asyncio.gather(*writers)
