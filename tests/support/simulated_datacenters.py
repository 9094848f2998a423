"""Two federated datacenters in a simulated world."""

from __future__ import annotations

from lictor.raft.simulation.world import World
from support.operated_cluster import Operated
from support.polling import eventually


def play(scenario, *, seed=1, here=None, there=None, files=(), **flags):
    """Run ``scenario(cluster, world)`` on the server ``s0`` of dc1 and ``far`` of dc2, once joined.

    ``here`` and ``there`` are settings of one of them, the others of both; both have ``files``.
    """

    async def story(world):
        for name in ("s0", "far"):
            for path in files:
                world.host(name).runtime.disk.write_atomic(path, path.read_bytes(), mode=0o600)
        cluster = Operated(world, 1, **flags, **(here or {}))
        await cluster.form()
        wan = {"retry_join": None, "retry_join_wan": [world.host("s0").address]}
        await cluster.start("far", datacenter="dc2", **wan, **(there or {}))

        async def met():
            found = [await cluster.get(name, "/v1/catalog/datacenters") for name in cluster.agents]
            return [len(each) for each in found] == [2, 2]

        await eventually(met)
        await scenario(cluster, world)
        await cluster.close()

    with World(seed=seed) as world:
        world.run(story(world))
