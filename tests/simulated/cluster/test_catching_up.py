"""A server that has much to catch up on answers what the leader does, and keeps nobody waiting."""

import asyncio

import pytest
from support.simulated_acl import READER, WRITER, with_tokens
from support.simulated_cluster import simulated

from lictor.raft.config import RaftConfig
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.rpc import connection


async def far_behind(cluster, world):
    """The name of a follower that is back, and whose disk takes long over what it missed."""
    leader = await cluster.leader()
    name = next(name for name in cluster.names if name != leader)
    cluster.crash(name)
    server = cluster.agents[leader].server
    missed = range(RaftConfig().max_append_entries + 100)
    await asyncio.gather(*(server.write(SetKey(f"a/{number}", b"new")) for number in missed))
    await cluster.start(name)
    world.host(name).disk.delay = (3.0, 3.0)
    await asyncio.sleep(1.0)
    return name


@pytest.mark.slow
@simulated(3)
async def test_reads_and_watches_are_answered_at_once_and_with_what_is_newest(cluster, world):
    name = await far_behind(cluster, world)
    began = world.now
    (entry,) = await cluster.get(name, "/v1/kv/a/2000?consistent")
    watching = asyncio.ensure_future(
        cluster.request(name, "GET", f"/v1/kv/a/2000?raw&index={entry['ModifyIndex']}")
    )
    await asyncio.sleep(0.1)
    assert not watching.done()
    assert await cluster.put(name, "a/2000", b"newer") == (200, b"true")
    assert await watching == (200, b"newer")
    assert await cluster.status(name, "GET", "/v1/kv/a/2000?stale") == 404
    assert world.now - began < 0.5


@pytest.mark.slow
@with_tokens(3)
async def test_acls_apply_unchanged_while_catching_up(cluster, world):
    await cluster.request(await cluster.leader(), "PUT", "/v1/kv/b", b"1", token=WRITER)
    name = await far_behind(cluster, world)
    began = world.now
    assert await cluster.request(name, "GET", "/v1/kv/a/2000?raw", token=READER) == (200, b"new")
    assert await cluster.status(name, "GET", "/v1/kv/b", token=READER) == 403
    assert await cluster.status(name, "GET", "/v1/kv/a/2000") == 403
    assert world.now - began < 0.5


@pytest.mark.slow
@simulated()
async def test_watchers_over_the_leaders_limit_wait_locally(cluster, world, monkeypatch):
    monkeypatch.setattr(connection, "MAX_CALLS", 16)
    await cluster.form(3)
    name = await far_behind(cluster, world)
    (entry,) = await cluster.get(name, "/v1/kv/a/2000")
    path = f"/v1/kv/a/2000?raw&index={entry['ModifyIndex']}"
    watching = asyncio.gather(*(cluster.request(name, "GET", path) for _ in range(20)))
    world.host(name).disk.delay = (0.001, 0.001)
    await asyncio.sleep(10.0)
    assert cluster.agents[name].server.answers.get(ReadKey("a/2000")).watchers == 20
    assert await cluster.put(name, "a/2000", b"newer") == (200, b"true")
    assert await watching == [(200, b"newer")] * 20


@pytest.mark.slow
@simulated(3)
async def test_an_unchanged_watch_returns_at_its_timeout(cluster, world):
    name = await far_behind(cluster, world)
    (entry,) = await cluster.get(name, "/v1/kv/a/2000")
    began, path = world.now, f"/v1/kv/a/2000?raw&index={entry['ModifyIndex']}&wait=1500ms"
    assert await cluster.request(name, "GET", path) == (200, b"new")
    assert 1.5 <= world.now - began < 1.7
