"""Whole clusters of shipped agents in a simulated world: gossip, Raft, calls and HTTP together."""

from __future__ import annotations

import asyncio
import base64
import json
from itertools import pairwise

import pytest
from soak.__main__ import play
from support.polling import eventually
from support.simulated_cluster import SEEDS, client_of, formed, leader_of, put, start

from lictor.raft.simulation.world import World
from lictor.raft.transport.handshake import Handshake
from lictor.registry.fsm import chunking
from lictor.registry.rpc.pool import ConnectionPool
from lictor.registry.rpc.protocol import Status
from lictor.runtime.rejections import Rejections

LEFT = 3


def test_three_servers_and_a_client_form_a_cluster_in_virtual_time():
    async def story(world):
        agents = await formed(world)
        agents["c"] = await start(world, "c", server=False)
        for name in (*SEEDS, "c"):
            client = client_of(world, name)
            assert await put(client, f"from/{name}", name.encode())

        async def all_are_in_the_catalog():
            _, body = await client_of(world, "s0").http("GET", "/v1/catalog/nodes")
            return all(f'"Node":"{name}"'.encode() in body for name in (*SEEDS, "c"))

        await eventually(all_are_in_the_catalog)
        for agent in agents.values():
            await agent.close()

    with World(seed=1) as world:
        world.run(story(world))


@pytest.mark.slow
def test_writes_that_are_passed_on_are_made_once_while_leadership_moves():
    async def story(world):
        agents = await formed(world)
        client = await start(world, "c", server=False)
        await eventually(lambda: put(client_of(world, "c"), "first", b""))

        async def write(name):
            for number in range(30):
                path = f"/v1/kv/{name}/{number}" + "?cas=0" * (number % 2)
                assert (await client_of(world, name).http("PUT", path, b"once!"))[1] == b"true"

        writing = asyncio.gather(*map(write, (*SEEDS, "c")))
        for _ in range(3):
            await asyncio.sleep(0.02)
            await agents[await leader_of(agents)].server.hand_over()
        await writing
        log = agents[await leader_of(agents)].server.raft._driver.core.log._entries
        terms = [entry.term for entry in log if b"once!" in entry.data]
        assert len(terms) == 4 * 30
        assert len(set(terms)) > 1
        for agent in (client, *agents.values()):
            await agent.close()

    with World(seed=1) as world:
        world.run(story(world))


def test_servers_that_were_too_early_for_each_other_soon_meet():
    async def story(world):
        for name in SEEDS:
            world.host(name)
        # the last one asks the others before they listen
        more = {"retry_interval": "30s", "retry_join": SEEDS[:2]}
        agents = {"s2": await start(world, "s2", **more)}
        await asyncio.sleep(0.1)
        agents |= {name: await start(world, name, **more) for name in SEEDS[:2]}
        began = asyncio.get_running_loop().time()
        await leader_of(agents)
        assert asyncio.get_running_loop().time() - began < 10.0
        for agent in agents.values():
            await agent.close()

    with World(seed=3) as world:
        world.run(story(world))


@pytest.mark.parametrize("pool", ["retry_join", "retry_join_wan"])
def test_an_agent_that_finds_nobody_gives_up_after_so_many_more_attempts(pool):
    async def story(world):
        given_up = asyncio.Event()
        joined = pool.replace("join", "max")
        interval = pool.replace("join", "interval")
        wanted = {"retry_join": [], pool: ["s9"], joined: 2, interval: "10s"}
        world.host("s9")
        agent = await start(world, "s0", give_up=given_up.set, **wanted)
        await asyncio.sleep(15.0)
        assert not given_up.is_set()
        await asyncio.sleep(10.0)
        assert given_up.is_set()
        await agent.close()

    with World(seed=1) as world:
        world.run(story(world))


@pytest.mark.slow
def test_a_server_that_met_one_other_waits_for_the_third_however_few_attempts_it_has():
    async def story(world):
        given_up = asyncio.Event()
        for name in SEEDS:
            world.host(name)
        more = {"retry_interval": "5s", "retry_max": 1, "give_up": given_up.set}
        agents = {name: await start(world, name, **more) for name in SEEDS[:2]}
        await asyncio.sleep(60.0)
        assert not given_up.is_set()
        agents["s2"] = await start(world, "s2", **more)
        await leader_of(agents)
        for agent in agents.values():
            await agent.close()

    with World(seed=1) as world:
        world.run(story(world))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1))
def test_no_acknowledged_write_is_lost_when_leaders_crash(seed):
    async def story(world):
        agents = await formed(world)
        acknowledged = {}
        running = True

        async def write(name):
            number = 0
            while running:
                number += 1
                key = f"w/{name}/{number}"
                if await put(client_of(world, name), key, key.encode()):
                    acknowledged[key] = key.encode()
                await asyncio.sleep(0.02)

        writers = [asyncio.ensure_future(write(name)) for name in SEEDS]
        for _ in range(3):
            await asyncio.sleep(world.rng.uniform(0.2, 2.0))
            fallen = await leader_of(agents)
            del agents[fallen]
            world.crash(fallen)
            await leader_of(agents)
            await asyncio.sleep(world.rng.uniform(0.0, 1.0))
            agents[fallen] = await start(world, fallen)
        running = False
        await asyncio.gather(*writers)
        await leader_of(agents)
        assert len(acknowledged) > 20
        for name in SEEDS:
            status, body = await client_of(world, name).http("GET", "/v1/kv/w/?recurse&consistent")
            kept = {each["Key"]: base64.b64decode(each["Value"]) for each in json.loads(body)}
            assert status == 200
            assert acknowledged.items() <= kept.items()
        for agent in agents.values():
            await agent.close()

    with World(seed=seed) as world:
        world.run(story(world))


def test_many_keys_are_deleted_in_steps_through_any_server(monkeypatch):
    monkeypatch.setattr(chunking, "KEYS_PER_COMMAND", 4)

    async def story(world):
        await formed(world)
        for name in SEEDS:
            client = client_of(world, name)
            for number in range(10):
                await put(client, f"{name}/{number}", b"x")
            before = json.loads((await client.http("GET", f"/v1/kv/{name}/9"))[1])
            assert await client.http("DELETE", f"/v1/kv/{name}/?recurse") == (200, b"true")
            assert (await client.http("GET", f"/v1/kv/{name}/?recurse"))[0] == 404
            await put(client, f"after/{name}", b"x")
            (after,) = json.loads((await client.http("GET", f"/v1/kv/after/{name}"))[1])
            assert after["ModifyIndex"] >= before[0]["ModifyIndex"] + 4  # three steps

    with World(seed=4) as world:
        world.run(story(world))


def test_one_key_guards_gossip_raft_and_calls_and_is_rotated_for_all_of_them():
    old, new = (base64.b64encode(each * 32).decode() for each in (b"o", b"n"))

    async def story(world):
        agents = await formed(world, encrypt=old)
        agents["c"] = await start(world, "c", server=False, encrypt=old)
        await eventually(lambda: put(client_of(world, "c"), "before", b"x"))

        # an agent without the key is refused on every port
        stranger = world.host("x").runtime
        server = f"{world.host('s0').address}:8300"
        calling = ConnectionPool(
            stranger.network,
            stranger.clock,
            Handshake(purpose="rpc", cluster="dc1", rng=stranger.rng),
            Rejections(stranger.clock),
        )
        with pytest.raises(OSError, match="a gossip key is needed here"):
            await calling.call(server, Status())

        pool = agents["s0"].host.cluster.pool
        for change in (pool.install_key, pool.use_key, pool.remove_key):
            key = old if change == pool.remove_key else new
            report = await change(base64.b64decode(key))
            assert not report.errors
        fallen = await leader_of({name: agents[name] for name in SEEDS})
        world.crash(fallen)
        del agents[fallen]
        await leader_of({name: agents[name] for name in SEEDS if name in agents})
        # it comes back with the key that it had on its disk, not the one it is configured with
        agents[fallen] = await start(world, fallen, encrypt=old)
        for name in (*SEEDS, "c"):
            await eventually(lambda name=name: put(client_of(world, name), "after", b"y"))
        for agent in agents.values():
            await agent.close()

    with World(seed=1) as world:
        world.run(story(world))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, 37])
def test_what_clients_of_whole_agents_see_is_linearizable(seed):
    run = play("agents", seed)
    assert not run.failure, f"{run.failure}\nagain: {run.command}"
    assert run.story.acknowledged > 20


def test_a_server_that_never_had_a_leader_has_nothing_to_be_stale():
    async def story(world):
        for name in SEEDS:
            world.host(name)
        alone = await start(world, "s0")
        for path in ("/v1/catalog/nodes?stale", "/v1/catalog/nodes"):
            status, body = await client_of(world, "s0").http("GET", path)
            assert (status, body) == (500, b"No cluster leader")
        await alone.close()

    with World(seed=1) as world:
        world.run(story(world))


def test_a_leader_that_is_cut_off_acknowledges_nothing():
    async def story(world):
        agents = await formed(world)
        old = await leader_of(agents)
        world.host("client")  # on the old leader's side
        world.partition([old, "client"])

        async def stepped_down():
            return not agents[old].server.raft.is_leader

        cut_off = client_of(world, old)
        assert not await put(cut_off, "lost", b"1")
        await eventually(stepped_down)
        world.heal()
        assert await put(cut_off, "found", b"1")
        for agent in agents.values():
            await agent.close()

    with World(seed=5) as world:
        world.run(story(world))


def test_a_leader_that_is_cut_off_knows_nothing_of_newer_sessions():
    """A lock's holder gives up the lock if its session is reported as missing."""

    async def story(world):
        agents = await formed(world)
        old = await leader_of(agents)
        server = agents[old].server
        world.host("client")  # on the old leader's side
        world.partition([old, "client"])
        for _ in range(1000):
            if not server.may_answer():
                break
            await asyncio.sleep(0.01)
        assert server.raft.is_leader
        path = "/v1/session/renew/11111111-2222-3333-4444-555555555555"
        assert (await client_of(world, old).http("PUT", path))[0] == 500
        world.heal()
        assert (await client_of(world, old).http("PUT", path))[0] == 404
        for agent in agents.values():
            await agent.close()

    with World(seed=5) as world:
        world.run(story(world))


async def check_of(client, node):
    """The status of a node's membership check; ``None`` while the catalog has no such node."""
    _, body = await client.http("GET", f"/v1/health/node/{node}")
    return next((each["Status"] for each in json.loads(body)), None)


@pytest.mark.slow
def test_a_client_that_does_not_reach_the_leader_writes_through_the_others():
    """Its sessions would end otherwise, and with them the locks of live clients that renew."""

    async def story(world):
        mesh = {"connect.enabled": True}
        agents = await formed(world, **mesh)
        agents["c"] = await start(world, "c", server=False, **mesh)
        client = client_of(world, "c")
        await eventually(lambda: put(client, "a", b"1"))
        _, body = await client.http("PUT", "/v1/session/create", b'{"TTL": "10s"}')
        renewal = f"/v1/session/renew/{json.loads(body)['ID']}"
        leader = await leader_of({name: agents[name] for name in SEEDS})
        world.cut("c", leader)
        world.cut(leader, "c")
        await eventually(lambda: put(client, "a", b"2"))
        for _ in range(8):
            assert (await client.http("PUT", renewal))[0] == 200
            await asyncio.sleep(5.0)
        assert (await client.http("GET", "/v1/agent/connect/ca/leaf/web"))[0] == 200
        assert agents[leader].server.raft.is_leader
        assert await put(client, "a", b"3")
        for agent in agents.values():
            await agent.close()

    with World(seed=7) as world:
        world.run(story(world))


def test_a_request_forwarded_to_a_frozen_leader_fails_soon():
    """Nobody may wait until it goes on; sessions are renewed where they are kept by then."""

    async def story(world):
        agents = await formed(world)
        leader = await leader_of(agents)
        client = client_of(world, next(name for name in SEEDS if name != leader))
        body = (await client.http("PUT", "/v1/session/create", b'{"TTL": "10s"}'))[1]
        session = json.loads(body)["ID"]
        world.pause(world.host(leader))
        began = world.now
        written, renewed = await asyncio.gather(
            client.http("PUT", "/v1/kv/a", b"1"),
            client.http("PUT", f"/v1/session/renew/{session}"),
        )
        assert written == (500, b"rpc error making call: EOF")
        assert renewed[0] == 200
        assert world.now - began < 5.0
        assert await put(client, "a", b"2")
        world.resume(world.host(leader))
        for agent in agents.values():
            await agent.close()

    with World(seed=3) as world:
        world.run(story(world))


def test_stopping_the_leader_delays_writes_only_briefly():
    """Four writes to each disk, one after the other, and little more."""

    async def story(world):
        agents = await formed(world)
        name = await leader_of(agents)
        client = client_of(world, next(other for other in SEEDS if other != name))
        for each in SEEDS:
            world.host(each).disk.delay = (0.01, 0.01)
        ends = [world.now]
        going = asyncio.ensure_future(agents.pop(name).close())
        while world.now < ends[0] + 0.3:
            assert await put(client, "a", b"1")
            ends.append(world.now)
        assert max(after - before for before, after in pairwise(ends)) < 0.1
        await going
        for agent in agents.values():
            await agent.close()

    with World(seed=3) as world:
        world.run(story(world))


def test_a_server_with_a_full_disk_answers_what_the_leader_does():
    async def story(world):
        agents = await formed(world)
        leader = await leader_of(agents)
        name = next(name for name in SEEDS if name != leader)
        full, client = client_of(world, name), client_of(world, leader)
        disk = world.host(name).disk
        disk.fill()
        for value in (b"1", b"2"):
            assert await put(client, "a", value)
            await asyncio.sleep(1.0)
            assert await full.http("GET", "/v1/kv/a?raw") == (200, value)
        assert await put(full, "a", b"3")
        disk.capacity = 2**40

        async def follows():
            return agents[name].server.applied_index == agents[leader].server.applied_index

        await eventually(follows, within=3.0)
        assert await full.http("GET", "/v1/kv/a?raw&stale") == (200, b"3")
        for agent in agents.values():
            await agent.close()

    with World(seed=3) as world:
        world.run(story(world))


@pytest.mark.slow
def test_a_failed_agent_turns_critical_and_is_forgotten_with_its_timeout():
    async def story():
        agents = await formed(world, reconnect_timeout="120s")
        agents["c0"] = await start(world, "c0", server=False, reconnect_timeout="120s")
        client = client_of(world, "s0")

        async def is_(status):
            return await check_of(client, "c0") == status

        await eventually(lambda: is_("passing"))
        world.crash("c0")
        began = world.loop.time()
        await eventually(lambda: is_("critical"))
        await asyncio.sleep(90)
        assert await is_("critical")
        await eventually(lambda: is_(None), within=120)
        assert world.loop.time() - began > 120

    with World(seed=21) as world:
        world.run(story())


@pytest.mark.slow
def test_an_agent_that_was_alone_for_long_syncs_as_soon_as_there_are_servers():
    async def story():
        world.host("c0")
        await start(world, "c0", server=False)
        body = json.dumps({"Name": "web", "Port": 80}).encode()
        client = client_of(world, "c0")
        assert (await client.http("PUT", "/v1/agent/service/register", body))[0] == 200
        await asyncio.sleep(300)  # by now it tries every 15 to 30 seconds
        await formed(world)
        began = world.now

        async def is_known():
            _, found = await client_of(world, "s0").http("GET", "/v1/catalog/service/web")
            return json.loads(found) != []

        await eventually(is_known)
        assert world.now - began < 15.0  # it may take half of that to join them

    for seed in range(3):
        with World(seed=seed) as world:
            world.run(story())


@pytest.mark.slow
def test_an_agent_that_has_the_name_of_another_leaves_its_services_alone():
    async def story():
        agents = await formed(world)
        client = client_of(world, "s0")

        async def ports():
            _, found = await client.http("GET", "/v1/catalog/service/web")
            return [row["ServicePort"] for row in json.loads(found)]

        async def register(host, port):
            body = json.dumps({"Name": "web", "ID": f"{port}", "Port": port}).encode()
            path = "/v1/agent/service/register"
            assert (await client_of(world, host).http("PUT", path, body))[0] == 200

        async def is_known():
            return await ports() == [80]

        agents["c0"] = await start(world, "c0", server=False)
        await register("c0", 80)
        await eventually(is_known)
        agents["other"] = await start(world, "other", server=False, node_name="c0")
        await register("other", 81)
        for _ in range(20):
            await asyncio.sleep(5.0)
            assert await is_known()

    with World(seed=25) as world:
        world.run(story())


def test_a_new_leader_leaves_a_node_alone_that_took_the_name_of_a_member_long_gone():
    async def story():
        agents = await formed(world)
        leaving = await start(world, "c0", server=False)

        async def names():
            _, body = await client_of(world, next(iter(agents))).http("GET", "/v1/catalog/nodes")
            return {row["Node"] for row in json.loads(body)}

        async def is_there():
            return "c0" in await names()

        async def is_gone():
            return "c0" not in await names()

        await eventually(is_there)
        await leaving.leave()
        await leaving.close()
        await eventually(is_gone)
        leader = await leader_of(agents)
        client = client_of(world, leader)
        await client.http("PUT", "/v1/agent/force-leave/c0?prune")
        await asyncio.sleep(1.0)
        body = json.dumps({"Node": "c0", "Address": "10.9.9.9"}).encode()
        assert await client.http("PUT", "/v1/catalog/register", body) == (200, b"true")
        world.crash(leader)
        del agents[leader]
        await leader_of(agents)
        await asyncio.sleep(5.0)
        assert await is_there()

    with World(seed=24) as world:
        world.run(story())


def test_an_agent_that_leaves_does_not_bring_itself_back_into_the_catalog():
    """Its services may be due for a sync just when the leader has taken its node out."""

    async def story():
        agents = await formed(world)
        leaving = agents["c0"] = await start(world, "c0", server=False)
        body = json.dumps({"Name": "web", "Port": 80}).encode()
        client = client_of(world, "c0")
        assert (await client.http("PUT", "/v1/agent/service/register", body))[0] == 200
        await eventually(lambda: is_in_catalog("c0"))

        async def sync():
            while True:
                leaving.host.sync.request_full()
                await asyncio.sleep(0.05)

        syncing = asyncio.ensure_future(sync())
        await world.host("c0").spawn(leaving.leave())
        syncing.cancel()
        assert not await is_in_catalog("c0")

    async def is_in_catalog(name):
        _, body = await client_of(world, "s0").http("GET", "/v1/catalog/nodes")
        return name in {row["Node"] for row in json.loads(body)}

    with World(seed=23) as world:
        world.run(story())


def test_a_leave_request_is_answered_after_the_leave():
    """Scripts look at the members next, and remove machines."""

    async def story():
        await formed(world)
        await start(world, "c0", server=False)

        async def met():
            return len(await standing("c0")) == 4

        await eventually(met)
        assert (await client_of(world, "c0").http("PUT", "/v1/agent/leave"))[0] == 200
        assert (await standing("s0"))["c0"] == LEFT

    async def standing(name):
        _, body = await client_of(world, name).http("GET", "/v1/agent/members")
        return {row["Name"]: row["Status"] for row in json.loads(body)}

    with World(seed=24) as world:
        world.run(story())


@pytest.mark.slow
def test_coordinates_reach_every_server_and_go_with_their_node():
    async def story():
        agents = await formed(world)
        agents["c0"] = await start(world, "c0", server=False)
        client = client_of(world, "s2")

        async def placed():
            _, body = await client.http("GET", "/v1/coordinate/nodes")
            return {row["Node"] for row in json.loads(body)} == set(agents)

        await eventually(placed, within=90)
        status, body = await client.http("GET", "/v1/catalog/nodes?near=c0")
        assert status == 200
        assert {row["Node"] for row in json.loads(body)} == set(agents)
        await world.host("c0").spawn(agents.pop("c0").leave())
        await eventually(placed, within=60)

    with World(seed=22) as world:
        world.run(story())


@pytest.mark.slow
def test_flows_reported_to_any_agent_are_on_every_server_and_outlive_the_leader():
    seen = {"FirstSeen": 1, "LastSeen": 2**40, "Protocol": "tcp", "Allowed": True, "Count": 1}

    async def report(client, source):
        body = json.dumps([{"Source": source, "Destination": "db"} | seen]).encode()
        status, text = await client.http("PUT", "/v1/lictor/flows", body)
        assert (status, text) == (200, b"true"), text

    async def story():
        agents = await formed(world)
        agents["c0"] = await start(world, "c0", server=False)
        for name in agents:
            await report(client_of(world, name), f"on-{name}")

        async def known(name):
            _, body = await client_of(world, name).http("GET", "/v1/lictor/flows?stale")
            return {row["Source"] for row in json.loads(body)} == {f"on-{one}" for one in agents}

        for name in SEEDS:
            await eventually(lambda name=name: known(name))
        leader = await leader_of({name: agents[name] for name in SEEDS})
        world.crash(leader)
        for name in {*agents} - {leader}:
            await eventually(lambda name=name: known(name))

    with World(seed=23) as world:
        world.run(story())
