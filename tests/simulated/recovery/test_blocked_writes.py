"""A write that cannot be committed ends with a true error, and no agent is ready meanwhile."""

import asyncio

import pytest
from support.polling import eventually
from support.simulated_cluster import WRITTEN, simulated

from lictor.raft.node.commit_watch import COMMIT_TIMEOUT

PLENTY = 2**39
HANGS_FOR = 100.0
ANSWER_WITHIN = 2 * COMMIT_TIMEOUT
ROOT = "aaaaaaaa-0000-0000-0000-000000000001"
DENY = {
    "acl.enabled": True,
    "acl.default_policy": "deny",
    "acl.tokens.initial_management": ROOT,
    "acl.tokens.agent": ROOT,
}


def fill(disk):
    disk.fill()
    return lambda: disk.fill(free=PLENTY)


def hang(disk):
    usual, disk.delay = disk.delay, (HANGS_FOR, HANGS_FOR)
    return lambda: setattr(disk, "delay", usual)


async def roles(cluster):
    await cluster.start_client()
    await cluster.until_ready()
    leader = await cluster.leader()
    followers = [name for name in cluster.names if name != leader]
    return dict(zip("LAB", [leader, *followers], strict=False))


async def write_everywhere(cluster, prefix):
    """The response to a write at each agent, by key."""
    keys = {f"{prefix}-{name}": name for name in cluster.agents}
    async with asyncio.timeout(ANSWER_WITHIN):
        responses = await asyncio.gather(
            *(cluster.response(at, "PUT", f"/v1/kv/{key}", token=ROOT) for key, at in keys.items())
        )
    return dict(zip(keys, responses, strict=True))


def may_take_effect(response):
    return response.headers.get("x-lictor-outcome") == "unknown"


async def check_outage(cluster, cures):
    """Check the writes during and after an outage; return the responses to the later ones."""
    early = await write_everywhere(cluster, "early")
    await asyncio.sleep(ANSWER_WITHIN)
    late = await write_everywhere(cluster, "late")
    assert all(response.status == 500 for response in (early | late).values())
    assert not any(map(may_take_effect, late.values()))
    assert not any([await cluster.is_ready(name) for name in cluster.agents])

    for cure in cures:
        cure()
    await cluster.until_ready(within=3 * HANGS_FOR)
    assert {each.body for each in (await write_everywhere(cluster, "after")).values()} == {b"true"}
    stored = await cluster.get("c", "/v1/kv/?keys&consistent", token=ROOT)
    applied = [response for key, response in (early | late).items() if key in stored]
    assert all(map(may_take_effect, applied))
    return late.values()


@pytest.mark.parametrize("fault", [fill, hang])
@pytest.mark.parametrize(("faulty", "down"), [("AB", ""), ("LA", ""), ("LAB", ""), ("A", "B")])
@simulated(3, **DENY)
async def test_no_majority_can_store(cluster, world, fault, faulty, down):
    names = await roles(cluster)
    cluster.crash(*(names[role] for role in down))
    late = await check_outage(cluster, [fault(world.host(names[role]).disk) for role in faulty])
    assert fault is hang or all(each.body.endswith(b"no space left on device") for each in late)


@pytest.mark.parametrize("fault", [fill, hang])
@simulated(1)
async def test_the_only_server_cannot_store(cluster, world, fault):
    await roles(cluster)
    await check_outage(cluster, [fault(world.host("s0").disk)])


@pytest.mark.parametrize("fault", [fill, hang])
@pytest.mark.parametrize("faulty", "LA")
@simulated(3, **DENY)
async def test_one_disk_stops_no_write(cluster, world, fault, faulty):
    name = (await roles(cluster))[faulty]
    cure = fault(world.host(name).disk)
    await write_everywhere(cluster, "early")
    await asyncio.sleep(COMMIT_TIMEOUT)
    assert {each.body for each in (await write_everywhere(cluster, "late")).values()} == {b"true"}
    assert {each for each in cluster.agents if not await cluster.is_ready(each)} == {name}
    cure()


@simulated(3)
async def test_a_server_that_is_elected_with_a_nearly_full_disk_hands_over(cluster, world):
    names = await roles(cluster)
    world.host(names["A"]).disk.fill(free=1000)
    await eventually(lambda: cluster.servers[names["A"]].raft.storage_fault)
    await cluster.servers[names["L"]].raft.hand_over(cluster.servers[names["A"]].raft.node_id)
    await eventually(lambda: cluster.writes("c"), within=5.0)


@pytest.mark.parametrize("fault", [fill, hang])
@pytest.mark.parametrize("faulty", ["AB", "LA"])
@simulated(3, **DENY)
async def test_every_kind_of_write_gets_an_answer(cluster, world, fault, faulty):
    names = await roles(cluster)
    archive = await cluster.snapshot("c", token=ROOT)
    peer = f"{world.host(names['B']).address}:8300"
    writes = [
        ("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": "k"}}]),
        ("DELETE", "/v1/kv/k?recurse", b""),
        ("PUT", "/v1/session/create", {"TTL": "10s"}),
        ("PUT", "/v1/catalog/register", {"Node": "n", "Address": "10.9.9.9"}),
        ("PUT", "/v1/agent/service/register", {"Name": "web"}),
        ("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "web"}),
        ("PUT", "/v1/acl/policy", {"Name": "p"}),
        ("PUT", "/v1/acl/token", {}),
        ("PUT", "/v1/connect/ca/configuration", {"Provider": "consul", "Config": {}}),
        ("PUT", "/v1/operator/autopilot/configuration", {"MaxTrailingLogs": 9}),
        ("DELETE", f"/v1/operator/raft/peer?address={peer}", b""),
    ]
    if (fault, faulty) != (hang, "LA"):  # an upload waits for the disk of the server that gets it
        writes.append(("PUT", "/v1/snapshot", archive))
    cures = [fault(world.host(names[role]).disk) for role in faulty]

    async def answered(name, method, path, body):
        began = world.now
        await cluster.response(name, method, path, body, token=ROOT)
        return [] if world.now - began < 2 * ANSWER_WITHIN else [(name, path, world.now - began)]

    for _ in ("before the leader has noticed", "afterwards"):
        at = (names["L"], "c")
        late = await asyncio.gather(*(answered(name, *write) for name in at for write in writes))
        assert not any(late), list(filter(None, late))
    for cure in cures:
        cure()

    async def accepts_writes():
        return await cluster.put("c", "k", token=ROOT) == WRITTEN

    await eventually(accepts_writes, within=3 * HANGS_FOR, interval=1.0)
