"""Snapshots of whole clusters in a simulated world: saved and restored through every agent."""

from __future__ import annotations

import asyncio
import io
import json

import pytest
from support.polling import eventually
from support.simulated_cluster import FEW, SimulatedCluster, simulated
from support.soak import SOAK

from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.rpc.codec import result_of
from lictor.registry.rpc.protocol import (
    OpenRestore,
    OpenSnapshot,
    ReadChunk,
    Returned,
    TransferHandle,
)
from lictor.registry.snapshots.archive import verify
from lictor.registry.snapshots.service import IDLE_TIMEOUT, MAX_OPEN


async def keys(cluster, name):
    status, body = await cluster.request(name, "GET", "/v1/kv/?recurse&consistent")
    assert status in {200, 404}
    return {row["Key"]: row["ModifyIndex"] for row in json.loads(body)} if body else {}


@pytest.mark.slow
@simulated(3)
async def test_a_snapshot_is_saved_and_restored_through_every_agent(cluster):
    await cluster.start_client()
    leader = await cluster.leader()
    follower = await cluster.follower()
    for through in (leader, follower, "c"):
        assert await cluster.writes(through, f"kept/{through}", b"x" * 300_000)
        expected = await keys(cluster, through)
        archive = await cluster.snapshot(through)
        meta = verify(io.BytesIO(archive))
        assert meta.term == cluster.servers[leader].raft.term
        assert len(meta.configuration.servers) == 3
        assert await cluster.writes(through, "lost", b"")
        assert await cluster.request(through, "PUT", "/v1/snapshot", archive) == (200, b"")
        for name in (*cluster.names, "c"):
            assert await keys(cluster, name) == expected

    async def everywhere():
        states = [cluster.servers[name].machine.state for name in cluster.names]
        return len({tuple(state.snapshot().frames()) for state in states}) == 1

    await eventually(everywhere)


@simulated(3, seed=4)
async def test_bad_archives_are_refused_through_every_agent_and_change_nothing(cluster):
    await cluster.start_client()
    assert await cluster.writes("s0", "kept", b"x" * 5000)
    archive = await cluster.snapshot("s0")
    cut = "ends early"
    altered = "gzip header"
    for name in (*cluster.names, "c"):
        for bad, expected in (
            (archive[: len(archive) - 200], cut),
            (b"x" + archive[1:], altered),
            (b"", "empty"),
        ):
            status, body = await cluster.request(name, "PUT", "/v1/snapshot", bad)
            assert status == 500
            assert expected in body.decode()
        assert set(await keys(cluster, name)) == {"kept"}
    assert not any(cluster.servers[name].machine.state.restored_at for name in cluster.names)


@simulated(3, seed=2)
async def test_watchers_on_every_server_are_woken_by_a_restore_and_see_a_higher_index(cluster):
    assert await cluster.writes("s0", "watched", b"1")
    archive = await cluster.snapshot("s0")
    assert await cluster.writes("s0", "watched", b"2")
    answers = {}

    async def watch(name):
        server = cluster.servers[name]
        before = await server.read(ReadKey("watched"), mode="consistent")
        after = await server.read(ReadKey("watched"), index=before.index, wait=60.0)
        answers[name] = (before, after)

    watches = [asyncio.ensure_future(watch(name)) for name in cluster.names]
    await asyncio.sleep(1.0)
    assert await cluster.request("s0", "PUT", "/v1/snapshot", archive) == (200, b"")
    await asyncio.wait_for(asyncio.gather(*watches), 5.0)
    for before, after in answers.values():
        assert (before.value.value, after.value.value) == (b"2", b"1")
        assert after.index > before.index


@pytest.mark.slow
@simulated(3, seed=3)
async def test_a_restored_session_lives_for_its_ttl_and_then_ends(cluster):

    async def sessions():
        return await cluster.get("s1", "/v1/session/list")

    _, made = await cluster.request(
        "s1", "PUT", "/v1/session/create", b'{"TTL": "10s", "NodeChecks": [], "LockDelay": "0s"}'
    )
    id_ = json.loads(made)["ID"]
    assert await cluster.writes("s1", f"lock?acquire={id_}", b"held")
    archive = await cluster.snapshot("s1")
    assert (await cluster.request("s1", "PUT", f"/v1/session/destroy/{id_}"))[1] == b"true"
    assert await sessions() == []
    assert await cluster.request("s1", "PUT", "/v1/snapshot", archive) == (200, b"")
    assert [row["ID"] for row in await sessions()] == [id_]
    await asyncio.sleep(15.0)
    assert [row["ID"] for row in await sessions()] == [id_]
    await asyncio.sleep(10.0)
    assert await sessions() == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3 if SOAK else 1))
@simulated(3)
async def test_a_leader_that_crashes_while_restoring_leaves_one_state_or_the_other(
    cluster, world, seed
):
    for number in range(12):
        assert await cluster.writes("s0", f"saved/{number}", b"y" * 400_000)
    archive = await cluster.snapshot("s0")
    saved = set(await keys(cluster, "s0"))
    assert await cluster.status("s0", "DELETE", "/v1/kv/?recurse") == 200
    assert await cluster.writes("s0", "present", b"")
    leader = await cluster.leader()
    other = await cluster.follower()

    async def restore():
        try:
            await cluster.request(other, "PUT", "/v1/snapshot", archive)
        except OSError:
            return

    restoring = asyncio.ensure_future(restore())
    await asyncio.sleep(world.rng.uniform(0.0, 0.3))
    cluster.crash(leader)
    await cluster.leader()
    await cluster.start(leader)
    await restoring
    assert await cluster.writes(other, "after", b"")
    found = set(await keys(cluster, other)) - {"after"}
    assert found in ({"present"}, saved)

    async def tidied():
        states = [cluster.servers[name].machine.state for name in cluster.names]
        frames = {tuple(state.snapshot().frames()) for state in states}
        return len(frames) == 1 and all(state.staged is None for state in states)

    await eventually(tidied)


@pytest.mark.slow
@simulated(FEW, seed=5)
async def test_open_snapshot_transfers_are_bounded_in_number_and_time(cluster):
    server = cluster.servers[await cluster.leader()]
    opened = [await server.rpc.handle(OpenSnapshot(stale=True)) for _ in range(MAX_OPEN)]
    refused = await server.rpc.handle(OpenRestore())
    assert (refused.kind, refused.message) == (
        "Overloaded",
        "too many snapshots are being sent",
    )
    number = result_of(opened[0], TransferHandle).number
    await asyncio.sleep(IDLE_TIMEOUT / 2)
    assert result_of(await server.rpc.handle(ReadChunk(number)), bytes)
    await asyncio.sleep(IDLE_TIMEOUT / 2 + 1.0)
    assert isinstance(await server.rpc.handle(OpenRestore()), Returned)
    assert isinstance(await server.rpc.handle(ReadChunk(number)), Returned)
    gone = await server.rpc.handle(ReadChunk(result_of(opened[1], TransferHandle).number))
    assert gone.kind == "NotFound"


@pytest.mark.parametrize("restored", [True, False])
@pytest.mark.slow
@simulated(1)
async def test_rebuilt_agents_with_their_old_names_are_in_the_catalog(cluster, restored):
    """A cluster that is made anew from a backup, or a container that is without its volume.

    The catalog knows their names as those of others, who were alive.
    """

    async def register(port):
        body = {"Name": "web", "Port": port}
        assert await cluster.status("c", "PUT", "/v1/agent/service/register", body) == 200

    async def is_known(port):
        names = ("s0", "c") if restored else ("c",)
        nodes = {each["ID"] for each in await cluster.get("s0", "/v1/catalog/nodes")}
        found = await cluster.get("s0", "/v1/health/service/web?passing")
        return {cluster.agents[name].node_id for name in names} <= nodes and [
            each["Service"]["Port"] for each in found
        ] == [port]

    await cluster.start_client()
    await register(80)
    await eventually(lambda: is_known(80))
    archive = await cluster.snapshot("s0")
    cluster.wipe("c")
    if restored:
        cluster.wipe("s0")
        await cluster.start("s0")
    await cluster.start_client()
    await register(81)
    if restored:
        await eventually(lambda: is_known(81))
        assert await cluster.request("s0", "PUT", "/v1/snapshot", archive) == (200, b"")
        assert not await is_known(81)
    await eventually(lambda: is_known(81), within=150.0)  # two looks at everything


@simulated(1)
async def test_a_watcher_who_waits_by_a_keys_own_index_waits_after_a_restore_too(cluster, world):
    """Its ModifyIndex is what it was, and lower than the index of the answer."""
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c", "a", b"1"))
    archive = await cluster.snapshot("s0")
    assert await cluster.request("s0", "PUT", "/v1/snapshot", archive) == (200, b"")
    for name in ("s0", "c"):
        [entry] = await cluster.get(name, "/v1/kv/a")
        began = world.now
        path = f"/v1/kv/a?index={entry['ModifyIndex']}&wait=20s"
        waiting = asyncio.ensure_future(cluster.get(name, path))
        await asyncio.sleep(10.0)
        assert not waiting.done()
        await cluster.put("s0", "a", name.encode())
        [changed] = await waiting
        assert changed["ModifyIndex"] > entry["ModifyIndex"]
        assert world.now - began < 15.0


@simulated()
async def test_a_restore_wakes_a_watcher_even_at_the_same_index(cluster, world):
    """The backup is another cluster's, in which as much had happened when the key was written."""
    other = SimulatedCluster(world, prefix="b")
    await other.form(1)
    for number in range(100):
        await other.put("b0", f"k{number}", b"theirs")
    archive = await other.snapshot("b0")
    written = {index: key for key, index in (await keys(other, "b0")).items()}
    await other.close()
    await cluster.form(1)
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c", "probe", b""))
    key, index = "probe", 0
    while written.get(index) != key:
        await cluster.put("s0", "probe", b"%d" % index)  # it may not be what it was
        [probe] = await cluster.get("s0", "/v1/kv/probe")
        key = written.get(probe["ModifyIndex"] + 1, "probe")
        await cluster.put("s0", key, b"ours")
        [entry] = await cluster.get("s0", f"/v1/kv/{key}")
        index = entry["ModifyIndex"]
    waiting = [
        asyncio.ensure_future(cluster.get(name, f"/v1/kv/{key}?index={index}&wait=60s"))
        for name in ("s0", "c")
    ]
    await asyncio.sleep(1.0)
    await cluster.call("s0", "PUT", "/v1/snapshot?allow-other-cluster", archive)
    async with asyncio.timeout(10.0):
        for [entry] in await asyncio.gather(*waiting):
            assert (entry["ModifyIndex"], entry["Value"]) == (index, "dGhlaXJz")
