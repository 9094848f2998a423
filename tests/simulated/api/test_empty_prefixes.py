"""Which writes end a blocking list of a prefix without keys, on servers and client agents."""

import asyncio
from itertools import product

from support.polling import eventually
from support.simulated_acl import ROOT, with_acls
from support.simulated_cluster import WRITTEN, simulated

from lictor.registry.model.commands.kv import SetKey

WAIT = 5
NEVER_USED = (
    "config/shop,default/?recurse",
    "config/shop.yml?recurse&stale",
    "config/application/?keys",
    "config/application/deep/?keys&separator=/",
)
OTHERS = ("config/full/?recurse", "config/emptied/?recurse", "config/shop/y?", "top/?recurse")


async def read(cluster, watch, index=0):
    """The index of the response, and whether it came before the end of the wait."""
    agent, token, path = watch
    began = cluster.world.now
    target = f"/v1/kv/{path}&index={index}&wait={WAIT}s"
    response = await cluster.response(agent, "GET", target, token=token)
    assert response.status == (200 if "full" in path and token == ROOT else 404)
    return int(response.headers["x-consul-index"]), cluster.world.now - began < WAIT


async def woken_by(cluster, watches, method, key):
    seen = {watch: (await read(cluster, watch))[0] for watch in watches}
    waiting = asyncio.gather(*(read(cluster, *each) for each in seen.items()))
    await asyncio.sleep(1)
    assert await cluster.request("s0", method, f"/v1/kv/{key}", token=ROOT) == WRITTEN
    woken = set()
    for watch, (index, is_early) in zip(seen, await waiting, strict=True):
        assert index > seen[watch] if is_early else index == seen[watch]
        if is_early:  # Spring goes on sending the old index
            assert await read(cluster, watch, seen[watch]) == (index, True)
            woken.add(watch)
    return woken


@with_acls(1)
async def test_only_a_prefix_that_never_had_keys_wakes_with_its_folder(cluster):
    narrow = await cluster.create_token('key_prefix "config/shop/" { policy = "read" }')
    for key in ("config/full/a", "config/emptied/a"):
        assert await cluster.put("s0", key, token=ROOT) == WRITTEN
    await cluster.manage("DELETE", "/v1/kv/config/emptied/a")
    watches = list(product(("s0", "c"), (ROOT, narrow), NEVER_USED + OTHERS))
    expected = {watch for watch in watches if watch[2] in NEVER_USED}

    assert await woken_by(cluster, watches, "PUT", "config/shop/x") == expected
    assert await woken_by(cluster, watches, "DELETE", "config/shop/x") == expected
    assert await woken_by(cluster, watches, "PUT", "other/a") == set()


@simulated(3)
async def test_a_write_during_a_client_agents_failover_is_not_missed(cluster):
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c"))
    watch = ("c", "", NEVER_USED[0])
    for name in cluster.names:
        seen, _ = await read(cluster, watch, 1)
        cluster.crash(name)
        await cluster.apply(SetKey("config/shop/x", name.encode()))
        await asyncio.sleep(10)
        assert (await read(cluster, watch, seen))[0] > seen
        await cluster.start(name)
        await asyncio.sleep(5)
