"""Whole clusters of shipped agents in a simulated world: gossip, Raft, calls and HTTP together."""

from __future__ import annotations

import asyncio
import base64
import json
from collections import Counter
from itertools import pairwise

import pytest
from soak.__main__ import play
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import CALLER, FEW, simulated
from support.soak import SOAK

from lictor.raft.transport.handshake import Handshake
from lictor.registry.fsm import chunking
from lictor.registry.rpc.pool import ConnectionPool
from lictor.registry.rpc.protocol import Status
from lictor.registry.rpc.versions import VERSIONS
from lictor.runtime.rejections import Rejections

LEFT = 3


@simulated(3)
async def test_three_servers_and_a_client_form_a_cluster_in_virtual_time(cluster):
    await cluster.start_client()
    for name in (*cluster.names, "c"):
        assert await cluster.writes(name, f"from/{name}", name.encode())

    async def all_are_in_the_catalog():
        _, body = await cluster.request("s0", "GET", "/v1/catalog/nodes")
        return all(f'"Node":"{name}"'.encode() in body for name in (*cluster.names, "c"))

    await eventually(all_are_in_the_catalog)


@pytest.mark.slow
@simulated(3)
async def test_forwarded_writes_apply_once_while_leadership_moves(cluster):
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c", "first", b""))

    async def write(name):
        for number in range(30):
            path = f"/v1/kv/{name}/{number}" + "?cas=0" * (number % 2)
            assert (await cluster.request(name, "PUT", path, b"once!"))[1] == b"true"

    writing = asyncio.gather(*map(write, (*cluster.names, "c")))
    for _ in range(3):
        await asyncio.sleep(0.02)
        await cluster.servers[await cluster.leader()].hand_over()
    await writing
    log = cluster.servers[await cluster.leader()].raft._driver.core.log._entries
    terms = [entry.term for entry in log if b"once!" in entry.data]
    assert len(terms) == 4 * 30
    assert len(set(terms)) > 1


@simulated(seed=3)
async def test_servers_that_start_too_early_join_soon_after(cluster, world):
    cluster.expect(3)
    # the last one asks the others before they listen
    more = {"retry_interval": "30s", "retry_join": ["s0", "s1"]}
    await cluster.start("s2", **more)
    await asyncio.sleep(0.1)
    for name in ("s0", "s1"):
        await cluster.start(name, **more)
    began = world.now
    await cluster.leader()
    assert world.now - began < 10.0


@pytest.mark.parametrize("pool", ["retry_join", "retry_join_wan"])
@simulated()
async def test_retry_join_gives_up_after_its_maximum_attempts(cluster, world, pool):
    given_up = asyncio.Event()
    joined = pool.replace("join", "max")
    interval = pool.replace("join", "interval")
    join_settings = {"retry_join": [], pool: ["s9"], joined: 2, interval: "10s"}
    cluster.expect(3)
    world.host("s9")
    await cluster.start("s0", hooks={"give_up": given_up.set}, **join_settings)
    await asyncio.sleep(15.0)
    assert not given_up.is_set()
    await asyncio.sleep(10.0)
    assert given_up.is_set()


@pytest.mark.slow
@simulated()
async def test_a_server_that_met_one_other_waits_for_the_third_however_few_attempts_it_has(cluster):
    given_up = asyncio.Event()
    cluster.expect(3)
    more = {"retry_interval": "5s", "retry_max": 1, "hooks": {"give_up": given_up.set}}
    for name in ("s0", "s1"):
        await cluster.start(name, **more)
    await asyncio.sleep(60.0)
    assert not given_up.is_set()
    await cluster.start("s2", **more)
    await cluster.leader()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4 if SOAK else 1))
@simulated(3)
async def test_no_acknowledged_write_is_lost_when_leaders_crash(cluster, world, seed):
    acknowledged = {}
    running = True

    async def write(name):
        number = 0
        while running:
            number += 1
            key = f"w/{name}/{number}"
            if await cluster.writes(name, key, key.encode()):
                acknowledged[key] = key.encode()
            await asyncio.sleep(0.02)

    writers = [asyncio.ensure_future(write(name)) for name in cluster.names]
    for _ in range(3):
        await asyncio.sleep(world.rng.uniform(0.2, 2.0))
        fallen = await cluster.leader()
        cluster.crash(fallen)
        await cluster.leader()
        await asyncio.sleep(world.rng.uniform(0.0, 1.0))
        await cluster.start(fallen)
    running = False
    await asyncio.gather(*writers)
    await cluster.leader()
    assert len(acknowledged) > 20
    for name in cluster.names:
        status, body = await cluster.request(name, "GET", "/v1/kv/w/?recurse&consistent")
        kept = {each["Key"]: base64.b64decode(each["Value"]) for each in json.loads(body)}
        assert status == 200
        assert acknowledged.items() <= kept.items()


@simulated(3, seed=4)
async def test_many_keys_are_deleted_in_steps_through_any_server(cluster, monkeypatch):
    monkeypatch.setattr(chunking, "KEYS_PER_COMMAND", 4)
    for name in cluster.names:
        for number in range(10):
            await cluster.writes(name, f"{name}/{number}", b"x")
        before = await cluster.get(name, f"/v1/kv/{name}/9")
        assert await cluster.request(name, "DELETE", f"/v1/kv/{name}/?recurse") == (200, b"true")
        assert await cluster.status(name, "GET", f"/v1/kv/{name}/?recurse") == 404
        await cluster.writes(name, f"after/{name}", b"x")
        (after,) = await cluster.get(name, f"/v1/kv/after/{name}")
        assert after["ModifyIndex"] >= before[0]["ModifyIndex"] + 4  # three steps


@simulated()
async def test_one_key_guards_gossip_raft_and_calls_and_is_rotated_for_all_of_them(cluster, world):
    old, new = (base64.b64encode(each * 32).decode() for each in (b"o", b"n"))
    await cluster.form(3, encrypt=old)
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c", "before", b"x"))

    # an agent without the key is refused on every port
    outsider = world.host("x").runtime
    server = f"{world.host('s0').address}:8300"
    calling = ConnectionPool(
        outsider.network,
        outsider.clock,
        Handshake(purpose="rpc", cluster="dc1", rng=outsider.rng, versions=VERSIONS),
        Rejections(outsider.clock),
    )
    with pytest.raises(OSError, match="a gossip key is needed here"):
        await calling.call(server, Status())

    pool = cluster.agents["s0"].host.cluster.pool
    for change in (pool.install_key, pool.use_key, pool.remove_key):
        key = old if change == pool.remove_key else new
        report = await change(base64.b64decode(key))
        assert not report.errors
    fallen = await cluster.leader()
    cluster.crash(fallen)
    await cluster.leader()
    # it comes back with the key that it had on its disk, not the one it is configured with
    await cluster.start(fallen)
    for name in (*cluster.names, "c"):
        await eventually(lambda name=name: cluster.writes(name, "after", b"y"))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, 37] if SOAK else [37])
def test_client_histories_of_whole_agents_are_linearizable(seed):
    run = play("agents", seed)
    assert not run.failure, f"{run.failure}\nagain: {run.command}"
    assert run.story.acknowledged > 20


@simulated()
async def test_a_server_that_never_had_a_leader_refuses_stale_reads(cluster):
    cluster.expect(3)
    await cluster.start("s0")
    for path in ("/v1/catalog/nodes?stale", "/v1/catalog/nodes"):
        status, body = await cluster.request("s0", "GET", path)
        assert (status, body) == (500, b"No cluster leader")


@simulated(3, seed=5)
async def test_a_leader_that_is_cut_off_acknowledges_nothing(cluster, world):
    old = await cluster.leader()
    world.host(CALLER)
    world.partition([old, CALLER])

    async def stepped_down():
        return not cluster.servers[old].raft.is_leader

    assert not await cluster.writes(old, "lost", b"1")
    await eventually(stepped_down)
    world.heal()
    assert await cluster.writes(old, "found", b"1")


@simulated(3, seed=5)
async def test_a_leader_that_is_cut_off_knows_nothing_of_newer_sessions(cluster, world):
    """A lock's holder gives up the lock if its session is reported as missing."""
    old = await cluster.leader()
    server = cluster.servers[old]
    world.host(CALLER)
    world.partition([old, CALLER])
    for _ in range(1000):
        if not server.may_answer():
            break
        await asyncio.sleep(0.01)
    assert server.raft.is_leader
    path = "/v1/session/renew/11111111-2222-3333-4444-555555555555"
    assert await cluster.status(old, "PUT", path) == 500
    world.heal()
    assert await cluster.status(old, "PUT", path) == 404


async def check_of(cluster, node):
    """The status of a node's membership check; ``None`` while the catalog has no such node."""
    return next(
        (each["Status"] for each in await cluster.get("s0", f"/v1/health/node/{node}")), None
    )


@pytest.mark.slow
@simulated(3, seed=7, **{"connect.enabled": True})
async def test_a_client_that_does_not_reach_the_leader_writes_through_the_others(cluster, world):
    """Its sessions would end otherwise, and with them the locks of live clients that renew."""
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c", "a", b"1"))
    _, body = await cluster.request("c", "PUT", "/v1/session/create", b'{"TTL": "10s"}')
    renewal = f"/v1/session/renew/{json.loads(body)['ID']}"
    leader = await cluster.leader()
    world.cut("c", leader)
    world.cut(leader, "c")
    await eventually(lambda: cluster.writes("c", "a", b"2"))
    for _ in range(8):
        assert await cluster.status("c", "PUT", renewal) == 200
        await asyncio.sleep(5.0)
    assert await cluster.status("c", "GET", "/v1/agent/connect/ca/leaf/web") == 200
    assert cluster.servers[leader].raft.is_leader
    assert await cluster.writes("c", "a", b"3")


@simulated(3, seed=3)
async def test_a_request_forwarded_to_a_frozen_leader_fails_soon(cluster, world):
    """Nobody may wait until it goes on; sessions are renewed where they are kept by then."""
    leader = await cluster.leader()
    follower = await cluster.follower()
    body = (await cluster.request(follower, "PUT", "/v1/session/create", b'{"TTL": "10s"}'))[1]
    session = json.loads(body)["ID"]
    world.pause(world.host(leader))
    began = world.now
    written, renewed = await asyncio.gather(
        cluster.request(follower, "PUT", "/v1/kv/a", b"1"),
        cluster.request(follower, "PUT", f"/v1/session/renew/{session}"),
    )
    assert written == (500, b"rpc error making call: the connection to the server closed")
    assert renewed[0] == 200
    assert world.now - began < 5.0
    assert await cluster.writes(follower, "a", b"2")
    world.resume(world.host(leader))


@simulated(3, seed=3)
async def test_stopping_the_leader_delays_writes_only_briefly(cluster, world):
    """Four writes to each disk, one after the other, and little more."""
    name = await cluster.leader()
    follower = await cluster.follower()
    for each in cluster.names:
        world.host(each).disk.delay = (0.01, 0.01)
    ends = [world.now]
    going = asyncio.ensure_future(cluster.stop(name))
    while world.now < ends[0] + 0.3:
        assert await cluster.writes(follower, "a", b"1")
        ends.append(world.now)
    assert max(after - before for before, after in pairwise(ends)) < 0.1
    await going


@simulated(3, seed=3)
async def test_a_server_with_a_full_disk_answers_what_the_leader_does(cluster, world):
    leader = await cluster.leader()
    full = await cluster.follower()
    disk = world.host(full).disk
    disk.fill()
    for value in (b"1", b"2"):
        assert await cluster.writes(leader, "a", value)
        await asyncio.sleep(1.0)
        assert await cluster.request(full, "GET", "/v1/kv/a?raw") == (200, value)
    assert await cluster.writes(full, "a", b"3")
    disk.capacity = 2**40

    async def follows():
        return cluster.servers[full].applied_index == cluster.servers[leader].applied_index

    await eventually(follows, within=3.0)
    assert await cluster.request(full, "GET", "/v1/kv/a?raw&stale") == (200, b"3")


@pytest.mark.slow
@simulated(FEW, seed=21, reconnect_timeout="120s")
async def test_a_failed_agent_turns_critical_and_is_forgotten_with_its_timeout(cluster, world):
    await cluster.start_client("c0")

    async def is_(status):
        return await check_of(cluster, "c0") == status

    await eventually(lambda: is_("passing"))
    cluster.crash("c0")
    began = world.now
    await eventually(lambda: is_("critical"))
    await asyncio.sleep(90)
    assert await is_("critical")
    await eventually(lambda: is_(None), within=120)
    assert world.now - began > 120


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3 if SOAK else 1))
@simulated()
async def test_an_agent_that_was_alone_for_long_syncs_as_soon_as_there_are_servers(
    cluster, world, seed
):
    cluster.expect(3)
    await cluster.start_client()
    await cluster.call("c", "PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80})
    await asyncio.sleep(300)  # by now it tries every 15 to 30 seconds
    await cluster.form(3)
    began = world.now
    await eventually(lambda: cluster.get("s0", "/v1/catalog/service/web"))
    assert world.now - began < 15.0  # it may take half of that to join them


@pytest.mark.slow
@simulated(FEW, seed=25)
async def test_an_agent_that_has_the_name_of_another_leaves_its_services_alone(cluster):

    async def ports():
        return [row["ServicePort"] for row in await cluster.get("s0", "/v1/catalog/service/web")]

    async def register(host, port):
        body = {"Name": "web", "ID": f"{port}", "Port": port}
        path = "/v1/agent/service/register"
        assert await cluster.status(host, "PUT", path, body) == 200

    async def is_known():
        return await ports() == [80]

    await cluster.start_client("c0")
    await register("c0", 80)
    await eventually(is_known)
    await cluster.start_client("other", node_name="c0")
    await register("other", 81)
    for _ in range(20):
        await asyncio.sleep(5.0)
        assert await is_known()


@pytest.mark.parametrize("returns", [False, True])
@simulated(1)
async def test_after_a_full_stop_a_new_agent_gets_a_name_unless_its_owner_returns(cluster, returns):
    async def belongs_to(host):
        rows = await cluster.get("s0", "/v1/catalog/nodes")
        return ("c", cluster.world.host(host).address) in [
            (it["Node"], it["Address"]) for it in rows
        ]

    await cluster.start_client("c")
    await eventually(lambda: belongs_to("c"))
    await cluster.stop("s0")
    await cluster.stop("c")
    await cluster.start("s0")
    await cluster.start_client("new", node_name="c")
    await asyncio.sleep(20.0)
    assert await belongs_to("c")
    if returns:
        await cluster.start_client("c")
    await asyncio.sleep(300.0 if returns else 110.0)
    assert await belongs_to("c" if returns else "new")


@simulated(3, seed=24)
async def test_a_new_leader_leaves_a_node_alone_that_took_the_name_of_a_member_long_gone(cluster):
    leaving = await cluster.start_client("c0")

    async def names():
        return {
            row["Node"]
            for row in (await cluster.get(next(iter(cluster.servers)), "/v1/catalog/nodes"))
        }

    async def is_there():
        return "c0" in await names()

    async def is_gone():
        return "c0" not in await names()

    await eventually(is_there)
    await leaving.leave()
    await cluster.stop("c0")
    await eventually(is_gone)
    leader = await cluster.leader()
    await cluster.request(leader, "PUT", "/v1/agent/force-leave/c0?prune")
    await asyncio.sleep(1.0)
    body = json.dumps({"Node": "c0", "Address": "10.9.9.9"}).encode()
    assert await cluster.request(leader, "PUT", "/v1/catalog/register", body) == (200, b"true")
    cluster.crash(leader)
    await cluster.leader()
    await asyncio.sleep(5.0)
    assert await is_there()


@simulated(3, seed=23)
async def test_an_agent_that_leaves_does_not_bring_itself_back_into_the_catalog(cluster, world):
    """Its services may be due for a sync just when the leader has taken its node out."""

    async def is_in_catalog(name):
        return name in {row["Node"] for row in await cluster.get("s0", "/v1/catalog/nodes")}

    leaving = await cluster.start_client("c0")
    body = json.dumps({"Name": "web", "Port": 80}).encode()
    assert await cluster.status("c0", "PUT", "/v1/agent/service/register", body) == 200
    await eventually(lambda: is_in_catalog("c0"))

    async def sync():
        while True:
            leaving.host.sync.request_full()
            await asyncio.sleep(0.05)

    syncing = asyncio.ensure_future(sync())
    await world.host("c0").spawn(leaving.leave())
    syncing.cancel()
    assert not await is_in_catalog("c0")


@simulated(3, seed=24)
async def test_a_leave_request_is_answered_after_the_leave(cluster):
    """Scripts look at the members next, and remove machines."""

    async def standing(name):
        return {row["Name"]: row["Status"] for row in await cluster.get(name, "/v1/agent/members")}

    await cluster.start_client("c0")

    async def met():
        return len(await standing("c0")) == 4

    await eventually(met)
    assert await cluster.status("c0", "PUT", "/v1/agent/leave") == 200
    assert (await standing("s0"))["c0"] == LEFT


@pytest.mark.slow
@simulated(3, seed=22)
async def test_coordinates_reach_every_server_and_go_with_their_node(cluster, world):
    await cluster.start_client("c0")

    async def placed():
        return {row["Node"] for row in await cluster.get("s2", "/v1/coordinate/nodes")} == set(
            cluster.agents
        )

    await eventually(placed, within=90)
    status, body = await cluster.request("s2", "GET", "/v1/catalog/nodes?near=c0")
    assert status == 200
    assert {row["Node"] for row in json.loads(body)} == set(cluster.agents)
    await world.host("c0").spawn(cluster.agents.pop("c0").leave())
    await eventually(placed, within=60)


@pytest.mark.slow
@simulated(3, seed=23)
async def test_flows_reported_to_any_agent_are_on_every_server_and_outlive_the_leader(cluster):
    seen = {"FirstSeen": 1, "LastSeen": 2**40, "Protocol": "tcp", "Allowed": True, "Count": 1}

    async def report(name, source):
        body = json.dumps([{"Source": source, "Destination": "db"} | seen]).encode()
        status, text = await cluster.request(name, "PUT", "/v1/lictor/flows", body)
        assert (status, text) == (200, b"true"), text

    await cluster.start_client("c0")
    for name in cluster.agents:
        await report(name, f"on-{name}")

    sources = {f"on-{name}" for name in cluster.agents}

    async def known(name):
        return {
            row["Source"] for row in await cluster.get(name, "/v1/lictor/flows?stale")
        } == sources

    for name in cluster.names:
        await eventually(lambda name=name: known(name))
    leader = await cluster.leader()
    cluster.crash(leader)
    for name in cluster.agents:
        await eventually(lambda name=name: known(name))


@simulated(3, **MANAGED)
async def test_a_rolling_restart_fails_no_request_at_a_client_agent(cluster):
    await cluster.start_client()
    await cluster.manage("PUT", "/v1/kv/k", b"0")
    statuses, done = Counter(), asyncio.Event()

    async def repeat(method, path, body=b""):
        while not done.is_set():
            statuses[await cluster.request("c", method, path, body, token=ROOT)] += 1

    requests = asyncio.gather(repeat("PUT", "/v1/kv/w", b"1"), repeat("GET", "/v1/kv/k?raw"))
    for _ in range(3):
        name = await cluster.leader()
        await cluster.stop(name)
        cluster.crash(name)  # the process ends, and with it its connections
        await cluster.start(name, **cluster._own_settings[name])
        await asyncio.sleep(0.5)
    done.set()
    await requests
    assert set(statuses) == {(200, b"true"), (200, b"0")}
