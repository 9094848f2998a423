"""Snapshots of whole clusters in a simulated world: saved and restored through every agent."""

from __future__ import annotations

import asyncio
import io
import json

import pytest
from support.operated_cluster import run_on_cluster
from support.polling import eventually
from support.simulated_cluster import SEEDS, client_of, formed, leader_of, put, start
from support.simulated_snapshots import save

from lictor.raft.simulation.world import World
from lictor.registry.model.questions import ReadKey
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


async def keys(client, query="consistent"):
    status, body = await client.http("GET", f"/v1/kv/?recurse&{query}")
    assert status in {200, 404}
    return {row["Key"]: row["ModifyIndex"] for row in json.loads(body)} if body else {}


async def stopped(agents):
    for agent in agents.values():
        await agent.close()


@pytest.mark.slow
def test_a_snapshot_is_saved_and_restored_through_every_agent():
    async def story(world):
        agents = await formed(world)
        agents["c"] = await start(world, "c", server=False)
        leader = await leader_of({name: agents[name] for name in SEEDS})
        follower = next(name for name in SEEDS if name != leader)
        for through in (leader, follower, "c"):
            client = client_of(world, through)
            assert await put(client, f"kept/{through}", b"x" * 300_000)
            wanted = await keys(client)
            archive = await save(client)
            meta = verify(io.BytesIO(archive))
            assert meta.term == agents[leader].server.raft.term
            assert len(meta.configuration.servers) == 3
            assert await put(client, "lost", b"")
            assert await client.http("PUT", "/v1/snapshot", archive) == (200, b"")
            for name in (*SEEDS, "c"):
                assert await keys(client_of(world, name)) == wanted

        async def everywhere():
            states = [agents[name].server.machine.state for name in SEEDS]
            return len({tuple(state.snapshot().frames()) for state in states}) == 1

        await eventually(everywhere)
        await stopped(agents)

    with World(seed=1) as world:
        world.run(story(world))


def test_bad_archives_are_refused_through_every_agent_and_change_nothing():
    async def story(world):
        agents = await formed(world)
        agents["c"] = await start(world, "c", server=False)
        assert await put(client_of(world, "s0"), "kept", b"x" * 5000)
        archive = await save(client_of(world, "s0"))
        cut = "failed to read snapshot file: failed to read or write snapshot data: unexpected EOF"
        altered = "failed to decompress snapshot: gzip: invalid header"
        for name in (*SEEDS, "c"):
            client = client_of(world, name)
            for bad, expected in (
                (archive[: len(archive) - 200], cut),
                (b"x" + archive[1:], altered),
                (b"", "failed to decompress snapshot: EOF"),
            ):
                status, body = await client.http("PUT", "/v1/snapshot", bad)
                assert status == 500
                assert body.decode() == expected or (expected is cut and b"unexpected EOF" in body)
            assert set(await keys(client)) == {"kept"}
        assert not any(agents[name].server.machine.state.restored_at for name in SEEDS)
        await stopped(agents)

    with World(seed=4) as world:
        world.run(story(world))


@pytest.mark.slow
def test_a_restored_state_gets_what_a_new_cluster_begins_with():
    entry = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}

    async def story(world):
        agents = await formed(world, **{"config_entries.bootstrap": [entry]})
        client = client_of(world, "s0")

        async def is_there():
            return (await client.http("GET", "/v1/config/service-defaults/web"))[0] == 200

        await eventually(is_there)
        assert (await client.http("DELETE", "/v1/config/service-defaults/web"))[0] == 200
        archive = await save(client)
        assert not await is_there()
        assert await client.http("PUT", "/v1/snapshot", archive) == (200, b"")
        await eventually(is_there, within=5.0)
        await stopped(agents)

    with World(seed=6) as world:
        world.run(story(world))


def test_watchers_on_every_server_are_woken_by_a_restore_and_see_a_higher_index():
    async def story(world):
        agents = await formed(world)
        client = client_of(world, SEEDS[0])
        assert await put(client, "watched", b"1")
        archive = await save(client)
        assert await put(client, "watched", b"2")
        answers = {}

        async def watch(name):
            server = agents[name].server
            before = await server.read(ReadKey("watched"), mode="consistent")
            after = await server.read(ReadKey("watched"), index=before.index, wait=60.0)
            answers[name] = (before, after)

        watches = [asyncio.ensure_future(watch(name)) for name in SEEDS]
        await asyncio.sleep(1.0)
        assert await client.http("PUT", "/v1/snapshot", archive) == (200, b"")
        await asyncio.wait_for(asyncio.gather(*watches), 5.0)
        for before, after in answers.values():
            assert (before.value.value, after.value.value) == (b"2", b"1")
            assert after.index > before.index
        await stopped(agents)

    with World(seed=2) as world:
        world.run(story(world))


@pytest.mark.slow
def test_a_restored_session_lives_for_its_ttl_and_then_ends():
    async def story(world):
        agents = await formed(world)
        client = client_of(world, SEEDS[1])

        async def sessions():
            return json.loads((await client.http("GET", "/v1/session/list"))[1])

        _, made = await client.http(
            "PUT", "/v1/session/create", b'{"TTL": "10s", "NodeChecks": [], "LockDelay": "0s"}'
        )
        id_ = json.loads(made)["ID"]
        assert await put(client, f"lock?acquire={id_}", b"held")
        archive = await save(client)
        assert (await client.http("PUT", f"/v1/session/destroy/{id_}"))[1] == b"true"
        assert await sessions() == []
        assert await client.http("PUT", "/v1/snapshot", archive) == (200, b"")
        assert [row["ID"] for row in await sessions()] == [id_]
        await asyncio.sleep(15.0)
        assert [row["ID"] for row in await sessions()] == [id_]
        await asyncio.sleep(10.0)
        assert await sessions() == []
        await stopped(agents)

    with World(seed=3) as world:
        world.run(story(world))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_leader_that_crashes_while_restoring_leaves_one_state_or_the_other(seed):
    async def story(world):
        agents = await formed(world)
        client = client_of(world, SEEDS[0])
        for number in range(12):
            assert await put(client, f"saved/{number}", b"y" * 400_000)
        archive = await save(client)
        saved = set(await keys(client))
        assert (await client.http("DELETE", "/v1/kv/?recurse"))[0] == 200
        assert await put(client, "present", b"")
        leader = await leader_of(agents)
        other = next(name for name in SEEDS if name != leader)

        async def restore():
            try:
                await client_of(world, other).http("PUT", "/v1/snapshot", archive)
            except (OSError, AssertionError):
                return

        restoring = asyncio.ensure_future(restore())
        await asyncio.sleep(world.rng.uniform(0.0, 0.3))
        del agents[leader]
        world.crash(leader)
        await leader_of(agents)
        agents[leader] = await start(world, leader)
        await restoring
        assert await put(client_of(world, other), "after", b"")
        found = set(await keys(client_of(world, other))) - {"after"}
        assert found in ({"present"}, saved)

        async def tidied():
            states = [agents[name].server.machine.state for name in SEEDS]
            frames = {tuple(state.snapshot().frames()) for state in states}
            return len(frames) == 1 and all(state.staged is None for state in states)

        await eventually(tidied)
        await stopped(agents)

    with World(seed=seed) as world:
        world.run(story(world))


@pytest.mark.slow
def test_what_stands_open_over_rpc_is_bounded_in_number_and_time():
    async def story(world):
        agents = await formed(world)
        server = agents[await leader_of(agents)].server
        opened = [await server.handle(OpenSnapshot(stale=True)) for _ in range(MAX_OPEN)]
        refused = await server.handle(OpenRestore())
        assert (refused.kind, refused.message) == (
            "Overloaded",
            "too many snapshots are being sent",
        )
        number = result_of(opened[0], TransferHandle).number
        await asyncio.sleep(IDLE_TIMEOUT / 2)
        assert result_of(await server.handle(ReadChunk(number)), bytes)
        await asyncio.sleep(IDLE_TIMEOUT / 2 + 1.0)
        assert isinstance(await server.handle(OpenRestore()), Returned)
        assert isinstance(await server.handle(ReadChunk(number)), Returned)
        gone = await server.handle(ReadChunk(result_of(opened[1], TransferHandle).number))
        assert gone.kind == "NotFound"
        await stopped(agents)

    with World(seed=5) as world:
        world.run(story(world))


@pytest.mark.parametrize("restored", [True, False])
@pytest.mark.slow
def test_agents_that_begin_anew_under_their_old_names_are_in_the_catalog(restored):
    """A cluster that is made anew from a backup, or a container that is without its volume.

    The catalog knows their names as those of others, who were alive.
    """
    client = {"server": None, "bootstrap_expect": None}

    async def scenario(cluster, world):
        async def register(port):
            body = json.dumps({"Name": "web", "Port": port}).encode()
            assert (await cluster.ask("c", "PUT", "/v1/agent/service/register", body))[0] == 200

        async def is_known(port):
            names = ("s0", "c") if restored else ("c",)
            nodes = {each["ID"] for each in await cluster.get("s0", "/v1/catalog/nodes")}
            found = await cluster.get("s0", "/v1/health/service/web?passing")
            return {cluster.agents[name].node_id for name in names} <= nodes and [
                each["Service"]["Port"] for each in found
            ] == [port]

        await cluster.start("c", **client)
        await register(80)
        await eventually(lambda: is_known(80))
        archive = await save(cluster.client("s0"))
        for name in ("c", "s0") if restored else ("c",):
            cluster.crash(name)
            disk = world.host(name).disk
            disk._files.clear()
            disk._storages.clear()
        if restored:
            await cluster.start("s0")
        await cluster.start("c", **client)
        await register(81)
        if restored:
            await eventually(lambda: is_known(81))
            assert await cluster.ask("s0", "PUT", "/v1/snapshot", archive) == (200, b"")
            assert not await is_known(81)
        await eventually(lambda: is_known(81), within=150.0)  # two looks at everything

    run_on_cluster(1, scenario)


def test_a_watcher_who_waits_by_a_keys_own_index_waits_after_a_restore_too():
    """Its ModifyIndex is what it was, and lower than the index of the answer."""

    async def scenario(cluster, world):
        await cluster.start("c", server=None, bootstrap_expect=None)
        await eventually(lambda: put(cluster.client("c"), "a", b"1"))
        archive = await save(cluster.client("s0"))
        assert await cluster.ask("s0", "PUT", "/v1/snapshot", archive) == (200, b"")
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

    run_on_cluster(1, scenario)


def test_a_restore_wakes_a_watcher_even_at_the_same_index():
    """The backup is another cluster's, in which as much had happened when the key was written."""
    written = {}
    archives = []

    async def elsewhere(cluster, world):
        for number in range(100):
            await cluster.put("s0", f"k{number}", b"theirs")
        archives.append(await save(cluster.client("s0")))
        found = await keys(cluster.client("s0"))
        written.update({index: key for key, index in found.items()})

    async def scenario(cluster, world):
        await cluster.start("c", server=None, bootstrap_expect=None)
        await eventually(lambda: put(cluster.client("c"), "probe", b""))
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
        assert await cluster.ask("s0", "PUT", "/v1/snapshot", archives[0]) == (200, b"")
        async with asyncio.timeout(10.0):
            for [entry] in await asyncio.gather(*waiting):
                assert (entry["ModifyIndex"], entry["Value"]) == (index, "dGhlaXJz")

    run_on_cluster(1, elsewhere)
    run_on_cluster(1, scenario)
