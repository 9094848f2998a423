"""Forwarding through elections, holds and the end of a migration.

A second Lictor cluster stands in for Consul. The migration has no mirror and no replicator, and
the tests set its phase themselves.
"""

import asyncio
from dataclasses import replace
from functools import partial

import msgspec
import pytest
from structlog.testing import capture_logs
from support.polling import eventually
from support.simulated_cluster import HTTP, WRITTEN, SimulatedCluster, simulated

from lictor.client.http.keep_alive import Response
from lictor.error_codes import HEADER
from lictor.registry.agent import exec_keys
from lictor.registry.errors import Overloaded, Unavailable
from lictor.registry.migration.consul import ConsulClient
from lictor.registry.migration.driver import Driver, Leadership
from lictor.registry.migration.forwarding.slots import DEFAULT_LIMIT, MAX_QUEUE_TIME, Slots
from lictor.registry.model.acl import MANAGEMENT_ID
from lictor.registry.model.commands.kv import LockKey, SetKey
from lictor.registry.model.commands.migration import ApplyConsulChanges, SetMigrationPhase
from lictor.registry.model.migration.record import ConsulAccess, Migration
from lictor.registry.model.replication import ConsulChanges
from lictor.registry.state.commands.federation.replicated_changes import changes_of
from lictor.registry.state.declarations import COMMANDS
from lictor.registry.state.store import Transaction

ROOT = "aaaaaaaa-1111-1111-1111-111111111111"
ACLS = {"acl.enabled": True, "acl.default_policy": "deny", "acl.tokens.initial_management": ROOT}
CONSUL = "consul0"


@pytest.fixture(autouse=True)
def _phases_by_command(monkeypatch):
    """``SetMigrationPhase`` enters any phase. Its ID is Consul's URL."""

    def set_phase(tx, write):
        access = ConsulAccess(addresses=() if write.phase == "aborted" else (write.id,), token=ROOT)
        tx.put(tx.state.migration, Migration(id=write.id, phase=write.phase, consul=access))
        if write.phase == "finished":  # as a cutover, it continues above Consul's index
            tx.state.offset += 1000
            tx.state.restored_at = tx.state.index = tx.index + 1000

    declared = replace(COMMANDS[SetMigrationPhase], apply=set_phase)
    monkeypatch.setitem(COMMANDS, SetMigrationPhase, declared)
    monkeypatch.setattr(Leadership, "routines", lambda *_: {})


class Traffic:
    """The requests of Lictor's servers to Consul."""

    def __init__(self):
        self.open = []
        self.peak = 0
        self.may_respond = asyncio.Event()
        self.may_respond.set()


@pytest.fixture
def traffic(monkeypatch):
    seen, send = Traffic(), ConsulClient.request

    async def request(client, method, target, **options):
        seen.open.append(target)
        seen.peak = max(seen.peak, len(seen.open))
        try:
            response = await send(client, method, target, **options)
            await seen.may_respond.wait()
            return response
        finally:
            seen.open.remove(target)

    monkeypatch.setattr(ConsulClient, "request", request)
    return seen


def phase_command(cluster, phase):
    return SetMigrationPhase(f"http://{cluster.world.host(CONSUL).address}:{HTTP}", phase)


async def form(cluster, servers, **settings):
    cluster.consul = SimulatedCluster(cluster.world, prefix="consul")
    await cluster.consul.form(1, **settings, **{"acl.tokens.default": ROOT})
    await cluster.form(servers, **settings)
    await cluster.start_client(**{"limits.http_max_conns_per_client": 1000})
    await cluster.apply(phase_command(cluster, "mirroring"))
    await eventually(partial(cluster.writes, "c", token=ROOT))


migrating = partial(simulated, form=form)


async def forwarder_of(cluster):
    return cluster.agents[await cluster.leader()].migration.driver.forwarder


async def watch(cluster, key, *, wait="5m", at="c", **options):
    """A task with the status and the value that a blocking query returns."""
    path = f"/v1/kv/{key}?raw"
    index = (await cluster.response(at, "GET", path, **options)).headers["x-consul-index"]
    blocking = f"{path}&index={index}&wait={wait}"
    return asyncio.create_task(cluster.request(at, "GET", blocking, **options))


async def create_session(cluster):
    return (await cluster.call(CONSUL, "PUT", "/v1/session/create", {"TTL": "1h"}))["ID"]


@migrating(2)
async def test_every_agent_uses_consuls_keys_and_logs_nothing(cluster):
    raft = cluster.servers[await cluster.leader()].raft
    before = raft.last_index
    for number in range(30):
        name = ("c", "s0", "s1")[number % 3]
        assert await cluster.put(name, "a%20b%3F", b"%d" % number) == WRITTEN
        for reader in (CONSUL, "c", "s0", "s1"):
            for mode in ("", "&stale", "&consistent", "&cached"):
                assert await cluster.get(reader, f"/v1/kv/a%20b%3F?raw{mode}") == number
    assert raft.last_index < before + 10
    assert not any(server.machine.state.kv.rows for server in cluster.servers.values())


@migrating(1, **ACLS)
async def test_consul_authorizes_with_the_callers_token_and_never_its_default(cluster):
    token = await cluster.consul.create_token('key "k" { policy = "write" }')
    assert await cluster.put(CONSUL, "k") == WRITTEN
    for name in ("c", "s0"):
        assert await cluster.put(name, "k", token=token) == WRITTEN
        assert await cluster.get(name, "/v1/kv/k?raw", token=token) == 1
        assert await cluster.status(name, "PUT", "/v1/kv/other", token=token) == 403
        for nobody in ("", "%20", "%09", "x%0D%0AA:b"):
            assert await cluster.status(name, "GET", "/v1/kv/k", token=nobody) == 403
            assert await cluster.status(name, "PUT", "/v1/kv/k", token=nobody) == 403


@migrating(1)
async def test_what_consul_would_ignore_is_refused(cluster):
    for path in (
        "/v1/kv/k?at=1",
        "/v1/kv/?recurse&filter=Flags==1",
        "/v1/kv/(rest)?path-rest=a//b",
        "/v1/session/list?filter=Name==a",
        "/v1/lictor/kv/search?text=1",
        "/v1/lictor/history/kv/k",
        "/v1/lictor/history/folder/",
        "/v1/lictor/rollback/kv/k?to=1",
        "/v1/lictor/stream?kv=k",
    ):
        response = await cluster.response("c", "GET", path)
        assert response.headers[HEADER.lower()] == "owned-by-consul", path
    mixed = [
        {"KV": {"Verb": "delete", "Key": "k"}},
        {"Node": {"Verb": "get", "Node": {"Node": "c"}}},
    ]
    assert await cluster.status("c", "PUT", "/v1/txn", mixed) == 500
    assert await cluster.status("c", "DELETE", "/v1/kv/k?dc=other") == 500
    assert await cluster.get(CONSUL, "/v1/kv/k?raw") == 1


@migrating(1)
async def test_lists_have_pages_and_can_be_large(cluster):
    for number in range(20):
        await cluster.consul.apply(SetKey(f"big/{number:02}", b"x" * 400_000))
    for _ in range(2):
        await create_session(cluster)
    for path in ("/v1/kv/big/?recurse", "/v1/kv/?keys", "/v1/session/list?stale"):
        whole = await cluster.get(CONSUL, path)
        first = await cluster.response("c", "GET", f"{path}&limit=1")
        rest = await cluster.get("c", f"{path}&after={first.headers['x-lictor-next']}")
        assert (first.json(), rest) == (whole[:1], whole[1:])


@migrating(1, **ACLS)
async def test_equal_watches_share_a_request_only_with_the_same_token(cluster, traffic):
    token = await cluster.consul.create_token('key "k" { policy = "read" }')
    await cluster.put(CONSUL, "k", b"0")
    watches = [await watch(cluster, "k", token=each) for each in (ROOT, token) * 10]
    short = await watch(cluster, "k", wait="2s", token=ROOT)
    await asyncio.sleep(3)
    assert short.result() == (200, b"0")
    assert len(traffic.open) == 2
    await asyncio.sleep(100)
    await cluster.put(CONSUL, "k", b"2")
    await asyncio.sleep(0.5)
    assert {each.result() for each in watches} == {(200, b"2")}


@migrating(1)
async def test_watches_beyond_consuls_limit_poll_and_leave_room(cluster, traffic):
    session, keys = await create_session(cluster), [f"w/{n}" for n in range(DEFAULT_LIMIT + 20)]
    await asyncio.gather(*(cluster.consul.apply(SetKey(key, b"1")) for key in keys))
    watches = await asyncio.gather(*(watch(cluster, key) for key in keys))
    await asyncio.sleep(2)
    assert not any(each.done() for each in watches)
    await cluster.call("c", "PUT", f"/v1/session/renew/{session}")
    await cluster.call("c", "DELETE", "/v1/kv/w/?recurse")
    await asyncio.sleep(2)
    assert {each.result()[0] for each in watches} == {404}
    assert traffic.peak < DEFAULT_LIMIT


@migrating(1)
async def test_an_abandoned_watch_is_not_renewed(cluster, traffic):
    waiting = await watch(cluster, "k")
    await eventually(lambda: traffic.open)
    waiting.cancel()
    await asyncio.sleep(70)
    assert not traffic.open


@migrating(1)
async def test_a_hold_drains_writes_and_lets_reads_and_renewals_pass(cluster, traffic):
    session = await create_session(cluster)
    traffic.may_respond.clear()
    early = asyncio.create_task(cluster.put("c", "k", b"2"))
    await eventually(lambda: traffic.open)
    asyncio.get_running_loop().call_later(1, traffic.may_respond.set)
    async with (await forwarder_of(cluster)).hold():
        assert not traffic.open
        late = asyncio.create_task(cluster.put("c", "k", b"3"))
        await asyncio.sleep(3)
        assert await cluster.get("c", "/v1/kv/k?raw") == 2
        await cluster.call("c", "PUT", f"/v1/session/renew/{session}")
    assert await early == await late == WRITTEN
    assert await cluster.get(CONSUL, "/v1/kv/k?raw") == 3


@migrating(3)
async def test_held_writes_and_watches_move_over_at_the_switch(cluster):
    names = ["c", *cluster.names]
    original = cluster.consul.servers[CONSUL].machine.state.kv.rows["k"]
    for server in cluster.servers.values():  # its index stays, so a watch could wait all over again
        Transaction(server.machine.state).replace(server.machine.state.kv, "k", None, original)
    watches = [await watch(cluster, "k", at=name) for name in names]
    async with (await forwarder_of(cluster)).hold():
        writes = [asyncio.create_task(cluster.put(it, it, b"x" * 100_000)) for it in names]
        await asyncio.sleep(1)
        await cluster.apply(phase_command(cluster, "finished"))
    await asyncio.sleep(1)
    assert {each.result() for each in writes} == {WRITTEN}
    assert {each.result() for each in watches} == {(200, b"1")}
    assert await cluster.get("c", "/v1/kv/?keys") == sorted([*names, "k"])
    assert await cluster.get(CONSUL, "/v1/kv/?keys") == ["k"]


@migrating(3)
async def test_a_former_leader_neither_acknowledges_a_write_nor_repeats_it(cluster, traffic):
    traffic.may_respond.clear()
    write = asyncio.create_task(cluster.response("c", "PUT", "/v1/kv/new?cas=0"))
    await eventually(lambda: traffic.open)
    await cluster.servers[await cluster.leader()].hand_over()
    await asyncio.sleep(1)
    traffic.may_respond.set()
    assert (await write).headers["x-lictor-outcome"] == "unknown"


@migrating(3)
async def test_reads_and_renewals_outlast_the_crash_of_either_leader(cluster):
    renewal = f"/v1/session/renew/{await create_session(cluster)}"
    waiting = await watch(cluster, "k")
    await asyncio.sleep(20)
    cluster.crash(await cluster.leader())
    await asyncio.gather(cluster.call("c", "GET", "/v1/kv/k"), cluster.call("c", "PUT", renewal))
    await cluster.consul.stop(CONSUL)
    await asyncio.sleep(1)
    read = asyncio.create_task(cluster.call("c", "GET", "/v1/kv/k"))
    write = asyncio.create_task(cluster.put("c", "k", b"2"))
    await asyncio.sleep(3)
    await cluster.consul.start(CONSUL)
    assert await read
    assert await write == WRITTEN
    assert await waiting == (200, b"2")


@migrating(1)
async def test_a_new_leader_of_consul_returns_no_older_value(cluster, *, monkeypatch):
    """Until it has applied its log, it holds back only consistent reads."""
    send, path = ConsulClient.request, "/v1/kv/k?raw"
    older = await cluster.response(CONSUL, "GET", path)
    assert await cluster.put(CONSUL, "k", b"2") == WRITTEN

    async def request(client, method, target, **options):
        if "/kv/" in target and "consistent" not in target:
            return Response(200, {"x-consul-index": older.headers["x-consul-index"]}, b"1")
        return await send(client, method, target, **options)

    monkeypatch.setattr(ConsulClient, "request", request)
    for mode in ("", "&stale", f"&wait=1s&index={older.headers['x-consul-index']}"):
        assert await cluster.get("c", path + mode) == 2


@pytest.mark.parametrize("side", ["consul", "lictor"])
@migrating(2)
async def test_only_a_stale_read_needs_no_leader(cluster, side):
    if side == "consul":
        await cluster.consul.start("consul1", bootstrap_expect=None)
        await cluster.consul.until_voters(2)
        cluster.consul.crash("consul1")
    else:
        cluster.crash("s1")
    await asyncio.sleep(10)
    assert await cluster.get("s0", "/v1/kv/k?raw&stale") == 1
    assert await cluster.status("s0", "GET", "/v1/kv/k") == 500


@simulated(1, **ACLS, connect={"enabled": True})
async def test_the_leaders_routines_wait_for_the_finish(cluster):
    entries = [{"kind": "service-defaults", "name": "web"}]
    await asyncio.sleep(5)
    await cluster.apply(phase_command(cluster, "mirroring"))
    await cluster.stop("s0")
    with capture_logs() as lines:
        await cluster.start("s0", **{"config_entries.bootstrap": entries})
        await asyncio.sleep(30)
    assert not [line for line in lines if "Consul" in line.get("error", "")]
    assert not await cluster.manage("GET", "/v1/config/service-defaults")
    await cluster.apply(phase_command(cluster, "finished"))
    await eventually(partial(cluster.manage, "GET", "/v1/config/service-defaults"))


@migrating(1)
async def test_keys_are_refused_after_an_abort(cluster):
    waiting = await watch(cluster, "k")
    await asyncio.sleep(1)
    await cluster.apply(phase_command(cluster, "aborted"))
    await asyncio.sleep(1)
    assert waiting.result()[0] == 500
    for method in ("GET", "PUT"):
        response = await cluster.response("c", method, "/v1/kv/k")
        assert response.headers[HEADER.lower()] == "owned-by-consul"


@migrating(1)
async def test_remote_exec_uses_consuls_keys(cluster):
    servers, session = cluster.servers["s0"], await create_session(cluster)
    assert await exec_keys.read_value(servers, "job") is None
    assert await exec_keys.acquire(servers, LockKey("job", b"2", session))
    assert not await exec_keys.acquire(servers, LockKey("job", b"3", await create_session(cluster)))
    assert await exec_keys.read_value(servers, "job") == b"2"
    assert (await cluster.get(CONSUL, "/v1/kv/job"))[0]["Session"] == session


@migrating(1, **ACLS)
async def test_the_writes_of_invented_tokens_take_turns_as_one(cluster, traffic):
    traffic.may_respond.clear()
    flood = [asyncio.create_task(cluster.put("c", "k", token=f"t{n}")) for n in range(150)]
    await asyncio.sleep(1)
    asyncio.get_running_loop().call_later(1, traffic.may_respond.set)
    mine = asyncio.create_task(cluster.put("c", "mine", token=ROOT))
    await eventually(lambda: "/v1/kv/mine" in traffic.open, interval=0.0002)
    assert sum(each.done() for each in flood) < 60
    assert await mine == WRITTEN
    assert {status for status, _ in await asyncio.gather(*flood)} == {403}


@migrating(1, **ACLS)
async def test_one_tokens_watches_leave_connections_for_another(cluster, traffic):
    greedy = await cluster.consul.create_token('key_prefix "" { policy = "read" }')
    many = await asyncio.gather(*(watch(cluster, f"w/{n}", token=greedy) for n in range(90)))
    await asyncio.sleep(0.5)
    mine = await watch(cluster, "mine", token=ROOT)
    await asyncio.sleep(0.5)
    assert any("/mine" in target and "wait=" in target for target in traffic.open)
    for task in (mine, *many):
        task.cancel()


@simulated()
async def test_no_slot_is_lost_to_a_caller_that_gives_up(cluster):
    slots = Slots(cluster.world.host("s0").runtime.clock, 1)

    async def use():
        async with slots.take("a"):
            return True

    async with slots.take("b"):
        with pytest.raises(Overloaded):
            await asyncio.wait_for(use(), MAX_QUEUE_TIME + 1)
        waiting, granted, last = (asyncio.create_task(use()) for _ in range(3))
        await asyncio.sleep(1)
        waiting.cancel()
        await asyncio.sleep(1)
    granted.cancel()
    assert await last


@migrating(1, **ACLS)
async def test_only_a_caller_that_may_have_a_session_learns_the_problems_of_its_node(
    cluster, monkeypatch
):
    async def ensure_node(*_):
        raise Unavailable("a problem of the node")

    monkeypatch.setattr(Driver, "ensure_node", ensure_node)
    create = partial(cluster.request, "c", "PUT", "/v1/session/create", {"Node": CONSUL})
    assert b"a problem of the node" in (await create(token=ROOT))[1]
    assert [(await create(token=token))[0] for token in ("", "unknown")] == [403, 403]
    not_copied = await cluster.consul.create_token('session_prefix "" { policy = "write" }')
    assert (await create(token=not_copied))[0] == 200


async def token_in_consul(cluster):
    body = {"Policies": [{"ID": MANAGEMENT_ID}]}
    created = await cluster.call(CONSUL, "PUT", "/v1/acl/token", body)
    return cluster.consul.servers[CONSUL].machine.state.tokens.rows[created["AccessorID"]]


async def replicate(cluster, accessor, token):
    await asyncio.sleep(1.5)
    content = msgspec.msgpack.encode(changes_of([("tokens", accessor, token)], ConsulChanges))
    await cluster.apply(ApplyConsulChanges(phase_command(cluster, "mirroring").id, content, 1))


@migrating(2, **ACLS)
async def test_a_request_waits_for_the_copy_of_a_new_token(cluster):
    for name in ("s0", "s1", "c"):
        for request in (
            ("GET", "/v1/catalog/services"),
            ("GET", "/v1/health/service/web?stale"),
            ("GET", "/v1/acl/token/self"),
            ("PUT", "/v1/agent/service/register", {"Name": "web"}),
            ("PUT", "/v1/catalog/register", {"Node": "n", "Address": "192.0.2.1"}),
        ):
            token = await token_in_consul(cluster)
            status, _ = await asyncio.gather(
                cluster.status(name, *request, token=token.secret_id),
                replicate(cluster, token.accessor_id, token),
            )
            assert status == 200, (name, request)


@migrating(1, **ACLS, **{"acl.down_policy": "allow"})
async def test_a_token_without_a_copy_is_rejected_in_bounded_time(cluster, traffic):
    async def status(secret, seconds):
        async with asyncio.timeout(seconds):
            return await cluster.status("c", "GET", "/v1/agent/self", token=secret)

    assert await status("invented", 0.3) == 403
    assert await status((await token_in_consul(cluster)).secret_id, 5) == 403
    deleted = await token_in_consul(cluster)
    await replicate(cluster, deleted.accessor_id, deleted)
    assert await status(deleted.secret_id, 0.3) == 200
    traffic.may_respond.clear()
    await replicate(cluster, deleted.accessor_id, None)
    await asyncio.sleep(0.1)
    assert await status(deleted.secret_id, 0.3) == await status("invented", 0.3) == 403
    assert await status("another", 1) == 403
