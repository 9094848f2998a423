"""Runs a client agent against simulated servers."""

from functools import partial

from support.scenarios import run_by

from lictor.raft.simulation.world import World
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.rpc.versions import VERSIONS

from ..fake_cluster import FakeCluster


def play(story, *names, seed=1, versions=VERSIONS):
    """Run ``story(cluster, client)`` in a world with servers called ``names``."""

    async def whole(world):
        cluster = FakeCluster(world, *(names or ("s1",)))
        for server in cluster.servers.values():
            server.versions = versions
        client = await cluster.client()
        try:
            return await story(cluster, client)
        finally:
            await client.close()

    with World(seed=seed) as world:
        return world.run(whole(world))


with_client = partial(run_by, play)


async def value(client, key="a", **options):
    entry = (await client.read(ReadKey(key), **options)).value
    return entry and entry.value


async def warm(client, key="a"):
    """Ask twice: then there is a copy."""
    await value(client, key)
    await value(client, key)
    assert ReadKey(key) in client.copies
