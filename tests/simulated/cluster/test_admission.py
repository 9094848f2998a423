"""With ACLs, only a server that the cluster has admitted gets the log, a vote or a token."""

import asyncio
import json
import time
from pathlib import Path

import pytest
import trustme
from structlog.testing import capture_logs
from support.polling import eventually
from support.simulated_acl import ROOT
from support.simulated_cluster import simulated

from lictor.daemon import server_role
from lictor.raft.transport.dialer import Dialer, Found
from lictor.raft.transport.handshake import Handshake
from lictor.registry.cluster import tags
from lictor.registry.cluster.admission.server_secrets import ServerKeyFile, ServerSecrets
from lictor.registry.errors import Refused
from lictor.registry.model.server_key import ServerKey
from lictor.registry.model.server_tags import CLUSTER_ID
from lictor.registry.rpc.protocol import Failed
from lictor.registry.rpc.secret_proofs import ProveSecrets, StoreServerKey, prove
from lictor.runtime.rejections import Rejections

pytestmark = pytest.mark.slow

MANAGEMENT = "acl.tokens.initial_management"
DENY = {"acl.enabled": True, "acl.default_policy": "deny"}
SECURED = DENY | {MANAGEMENT: ROOT, "autopilot.cleanup_dead_servers": False}
NO_TOKEN = {MANAGEMENT: None, "bootstrap_expect": None}
NO_ACLS = NO_TOKEN | dict.fromkeys(DENY)
GOSSIP_KEY = "3lg9DxVfKNzI8O+IQ5Ek+Q=="
KEY_FILE = Path("/data/server-key.json")
SETTLE = 15.0


def raft_of(cluster, name):
    return cluster.servers[name].raft


def key_of(cluster, name):
    return cluster.agents[name].port.server_key()


async def is_member(cluster, name):
    members = raft_of(cluster, await cluster.leader()).configuration.members
    return raft_of(cluster, name).node_id in members


async def assert_stays_out(cluster, name):
    await asyncio.sleep(SETTLE)
    assert not await is_member(cluster, name)
    assert (raft_of(cluster, name).last_index, key_of(cluster, name)) == (0, ServerKey())
    assert not await cluster.is_ready(name)


async def until_one_key(cluster, *names):
    def agree():
        keys = {key_of(cluster, name) for name in names or cluster.servers}
        return len(keys) == 1 and [bool(each) for each in keys.pop().secrets] == [True]

    await eventually(agree)
    return key_of(cluster, (names or list(cluster.servers))[0])


async def admit(cluster, name, token=ROOT, at="s0"):
    return await cluster.status(at, "PUT", f"/v1/lictor/operator/raft/admit/{name}", token=token)


async def refusal_of(cluster, name):
    path = f"/v1/lictor/operator/raft/admit/{name}"
    status, body = await cluster.request("s0", "PUT", path, token=ROOT)
    assert status == 500
    return str(body)


def record_calls(agent, monkeypatch):
    """The calls that reach a server from now on, on new connections."""
    calls, serve = [], agent.server.rpc._dispatch
    monkeypatch.setattr(
        agent.server.rpc, "_dispatch", lambda call: calls.append(call) or serve(call)
    )
    monkeypatch.setattr(agent.server.rpc, "_begin_read", lambda *_: False)
    return calls


def secrets_in(calls):
    calls = [getattr(call, "call", call) if not hasattr(call, "secret") else call for call in calls]
    return {call.secret for call in calls if getattr(call, "secret", "")}


@pytest.mark.parametrize("encrypt", [None, GOSSIP_KEY])
@pytest.mark.parametrize("settings", [NO_ACLS, NO_TOKEN, NO_TOKEN | {MANAGEMENT: "another"}])
@simulated()
async def test_a_server_without_a_valid_token_gets_nothing(cluster, encrypt, settings):
    await cluster.form(1, **SECURED, encrypt=encrypt)
    with capture_logs() as logs:
        await cluster.start("x", **settings)
        await assert_stays_out(cluster, "x")
    assert any("lictor operator raft admit x" in line.get("fix", "") for line in logs)
    listed = await cluster.manage("GET", "/v1/catalog/service/consul")
    assert [each["Node"] for each in listed] == ["s0"]
    cluster.crash("x")
    assert await cluster.writes("s0", token=ROOT)


@pytest.mark.parametrize("token", [None, ROOT])
@simulated(1, **SECURED)
async def test_nothing_admits_a_server_that_would_serve_the_data_without_acls(cluster, token):
    await cluster.start("x", **NO_ACLS | {MANAGEMENT: token})
    await assert_stays_out(cluster, "x")
    assert "acl.enabled" in await refusal_of(cluster, "x")
    await assert_stays_out(cluster, "x")


@pytest.mark.parametrize(
    ("rules", "is_admitted"),
    [('acl = "write"', True), ('acl = "read" operator = "write"', False), (None, False)],
)
@simulated(1, **SECURED)
async def test_an_agent_token_admits_if_it_may_write_acls_now(cluster, rules, is_admitted):
    token = await cluster.create_token(rules or 'acl = "write"')
    if rules is None:
        await cluster.revoke_token(token)
    await cluster.start("x", **NO_TOKEN, **{"acl.tokens.agent": token})
    await (cluster.until_voters(2) if is_admitted else assert_stays_out(cluster, "x"))


@simulated(1, **SECURED)
async def test_an_operator_admits_the_server_that_has_the_name_now(cluster):
    operator = await cluster.create_token('operator = "write"')
    await cluster.start("x", **NO_TOKEN, read_replica=True)
    await assert_stays_out(cluster, "x")
    assert await admit(cluster, "x", token=operator) == 403
    assert await admit(cluster, "y") == 404
    assert await admit(cluster, "x") == 200
    assert await is_member(cluster, "x")
    await cluster.until_ready()
    cluster.wipe("x")
    await cluster.start("x", **NO_TOKEN, read_replica=True)
    await assert_stays_out(cluster, "x")


@simulated(1, **DENY)
async def test_any_server_is_admitted_until_the_acl_bootstrap(cluster):
    await cluster.start("early", bootstrap_expect=None)
    await cluster.until_voters(2)
    await cluster.call("s0", "PUT", "/v1/acl/bootstrap")
    await until_one_key(cluster)
    await cluster.start("late", bootstrap_expect=None)
    await assert_stays_out(cluster, "late")


@simulated(3, **SECURED)
async def test_a_server_at_a_dead_members_address_replaces_it_only_once_admitted(cluster):
    await until_one_key(cluster)
    members = raft_of(cluster, "s0").configuration.members
    cluster.wipe("s2")
    await cluster.start("s2", **NO_TOKEN)
    await assert_stays_out(cluster, "s2")
    assert raft_of(cluster, "s0").configuration.members == members
    assert await admit(cluster, "s2") == 200
    await cluster.until_ready()
    await cluster.until_voters(3)
    await until_one_key(cluster)


@simulated(3, **DENY)
async def test_a_former_member_without_a_valid_secret_is_told_how_to_come_back(cluster, world):
    first = await cluster.call("s0", "PUT", "/v1/acl/bootstrap")
    key = await until_one_key(cluster)
    await cluster.agents["s2"].leave()
    await cluster.stop("s2")
    await eventually(lambda: set(key_of(cluster, "s0").secrets).isdisjoint(key.secrets))
    token = {"SecretID": ROOT, "Policies": [{"Name": "global-management"}]}
    await cluster.call("s0", "PUT", "/v1/acl/token", token, token=first["SecretID"])
    await cluster.call("s0", "DELETE", f"/v1/acl/token/{first['AccessorID']}", token=ROOT)
    await cluster.start("s2")
    await asyncio.sleep(SETTLE)
    assert not await is_member(cluster, "s2")
    assert str(KEY_FILE) in await refusal_of(cluster, "s2")
    await cluster.stop("s2")
    world.host("s2").disk.remove(KEY_FILE)
    await cluster.start("s2")
    await asyncio.sleep(SETTLE)
    assert await admit(cluster, "s2") == 200
    await cluster.until_voters(3)


async def probe(cluster, world, *secrets):
    """What another host finds that opens a Raft stream to s0."""
    runtime, raft = world.host("x").runtime, raft_of(cluster, "s0")
    handshake = Handshake(
        purpose="raft",
        cluster="dc1",
        rng=runtime.rng,
        server_key=lambda: secrets,
    )
    dialer = Dialer(runtime, handshake, Rejections(runtime.clock), {})
    return await dialer.probe(raft.node_id, raft.address_of(raft.node_id), "elsewhere:1")


@simulated(1, **SECURED)
async def test_a_raft_stream_needs_the_server_key(cluster, world):
    key = await until_one_key(cluster)
    assert await probe(cluster, world, *key.secrets) is Found.MEMBER
    for secret in ("", "guess"):
        assert await probe(cluster, world, secret) is Found.REFUSAL


@simulated(1, **SECURED)
async def test_a_member_takes_no_key_from_a_peer_and_proves_nothing_for_another_address(cluster):
    key, address = await until_one_key(cluster), cluster.servers["s0"].leader_address
    pool = (await cluster.start_client()).port.callers()
    forged = ServerKey(("forged",), generation=99)
    for call in (StoreServerKey(forged, prove("", forged)), ProveSecrets("n", "10.9.9.9:8300")):
        assert isinstance(await pool.call(address, call), Failed)
    await pool.close()
    assert key_of(cluster, "s0") == key


@simulated(3, **SECURED)
async def test_the_key_is_replaced_when_a_server_has_left_and_its_data_admits_it_again(cluster):
    first = await until_one_key(cluster)
    await cluster.agents["s2"].leave()
    await cluster.stop("s2")
    await eventually(lambda: set(key_of(cluster, "s0").secrets).isdisjoint(first.secrets))
    await cluster.start("s2", **NO_TOKEN)
    await cluster.until_voters(3)
    await until_one_key(cluster)
    await cluster.until_ready()


@pytest.mark.parametrize("seed", range(3))
@simulated(3, **SECURED)
async def test_crashes_while_the_key_changes_split_no_cluster(cluster, world, seed):
    rng = world.child_rng("crashes")
    for number in range(3):
        await cluster.start(extra := f"x{number}", bootstrap_expect=None, read_replica=True)
        await eventually(lambda extra=extra: is_member(cluster, extra))
        await cluster.agents[extra].leave()
        await cluster.stop(extra)
        await asyncio.sleep(rng.uniform(0, 0.02))
        cluster.crash(down := await cluster.leader())
        await cluster.restart(rng.choice(list(cluster.servers)))
        await eventually(lambda: cluster.writes(next(iter(cluster.servers)), token=ROOT))
        await cluster.start(down)
    await until_one_key(cluster)


@pytest.mark.parametrize("content", [None, b"damaged"])
@simulated(3, **SECURED)
async def test_a_member_that_has_lost_the_key_gets_it_even_without_a_leader(
    cluster, world, content
):
    await until_one_key(cluster)
    await cluster.stop("s1")
    await cluster.stop("s2")
    await cluster.restart("s0")
    disk = world.host("s1").disk
    disk.remove(KEY_FILE) if content is None else disk.write_atomic(KEY_FILE, content)
    await cluster.start("s1", **NO_TOKEN)
    await eventually(lambda: cluster.writes("s1", token=ROOT))


@simulated(3, **SECURED)
async def test_a_restore_and_a_recovery_lock_no_server_out(cluster, world):
    archive = await cluster.snapshot("s0", token=ROOT)
    await until_one_key(cluster)
    cluster.crash("s2")
    await eventually(lambda: cluster.writes("s0", token=ROOT))
    await cluster.manage("PUT", "/v1/snapshot", archive)
    await cluster.start("s2", **NO_TOKEN)
    await cluster.until_ready()
    peers = [
        raft_of(cluster, "s0").address_of(raft_of(cluster, name).node_id) for name in ("s0", "s1")
    ]
    cluster.crash("s0", "s1")
    cluster.wipe("s2")
    for name in ("s0", "s1"):
        world.host(name).disk.write_atomic(
            Path("/data/raft/peers.json"), json.dumps(peers).encode()
        )
        await cluster.start(name, **NO_TOKEN)
    await cluster.until_voters(2)
    await cluster.start("s2")
    await cluster.until_voters(3)


@simulated(3, **SECURED)
async def test_servers_that_kept_only_their_key_files_form_a_new_cluster(cluster, world):
    await until_one_key(cluster)
    kept = world.host("s0").disk.read(KEY_FILE)
    cluster.wipe(*cluster.names)
    world.host("s0").disk.write_atomic(KEY_FILE, kept)
    await cluster.form(3)
    await until_one_key(cluster)


async def start_last_release(cluster, monkeypatch, name, **settings):
    """Start a server that, like one of 0.6.0, has no server key and knows no call about it."""

    def refuse(*_):
        raise Refused("unknown call")

    def without_key(*arguments):
        key_file = ServerKeyFile(*arguments)
        key_file.key = ServerKey()
        return key_file

    def without_calls(*arguments, **options):
        secrets = ServerSecrets(*arguments, **options)
        secrets.answer = secrets.accept_key = refuse
        secrets.key_file.store = lambda _: None
        return secrets

    with monkeypatch.context() as patch:
        patch.setattr(tags, "FORMAT_VERSION", 13)
        patch.setattr(server_role, "ServerKeyFile", without_key)
        patch.setattr(server_role, "ServerSecrets", without_calls)
        await cluster.start(name, **settings)


async def form_held_cluster(cluster, monkeypatch):
    cluster.expect(3, **SECURED)
    for name in ("s0", "s1", "s2"):
        await start_last_release(cluster, monkeypatch, name)
    await cluster.until_voters(3)
    await eventually(lambda: cluster.writes("s0", token=ROOT))
    await cluster.manage("PUT", "/v1/lictor/operator/format", {"Hold": True})


async def upgrade(cluster, *names):
    for name in names:
        await cluster.restart(name)
        await cluster.until_ready(name)


@simulated()
async def test_a_held_cluster_admits_by_token_and_gets_its_key_when_all_are_upgraded(
    cluster, world, monkeypatch
):
    await form_held_cluster(cluster, monkeypatch)
    await upgrade(cluster, "s0", "s1")
    cluster.crash("s2")
    await cluster.start("x", **NO_TOKEN)
    await cluster.start("s3", bootstrap_expect=None)
    await assert_stays_out(cluster, "x")
    assert await is_member(cluster, "s3")
    await cluster.stop("x")
    await cluster.start("s2", **NO_TOKEN)
    await until_one_key(cluster)
    assert (await cluster.manage("GET", "/v1/lictor/operator/format"))["Hold"]
    assert await probe(cluster, world, "") is Found.REFUSAL


@pytest.mark.parametrize("is_all_at_once", [False, True])
@simulated()
async def test_servers_with_a_key_go_back_under_a_hold_and_are_upgraded_again(
    cluster, monkeypatch, is_all_at_once
):
    await form_held_cluster(cluster, monkeypatch)
    await upgrade(cluster, "s0", "s1", "s2")
    await until_one_key(cluster)
    for name in ("s2", "s1", "s0"):
        others = [each for each in cluster.servers if each != name]
        cluster.crash(name, *(others if is_all_at_once else ()))
        await start_last_release(cluster, monkeypatch, name)
        for other in others if is_all_at_once else ():
            await cluster.start(other)
        await cluster.until_ready()
        assert await cluster.writes(name, token=ROOT)
    await upgrade(cluster, "s0", "s1", "s2")
    await until_one_key(cluster)


@simulated()
async def test_a_member_that_lost_its_key_while_it_was_exempt_gets_it_over_an_open_stream(
    cluster, world, monkeypatch
):
    await form_held_cluster(cluster, monkeypatch)
    await upgrade(cluster, "s0", "s1", "s2")
    await until_one_key(cluster)
    await cluster.stop(name := await cluster.follower())
    world.host(name).disk.remove(KEY_FILE)
    await start_last_release(cluster, monkeypatch, name, **NO_TOKEN)
    await cluster.until_ready()
    cluster.agents[await cluster.leader()].port.is_exempt = lambda _: True  # gossip is late
    await upgrade(cluster, name)
    await until_one_key(cluster)


@simulated()
async def test_only_a_member_that_has_gone_back_is_exempt_from_the_key(cluster, monkeypatch):
    await form_held_cluster(cluster, monkeypatch)
    await upgrade(cluster, "s0", "s1", "s2")
    await until_one_key(cluster)
    await cluster.stop("s2")
    await start_last_release(cluster, monkeypatch, "s2")
    await start_last_release(cluster, monkeypatch, "x", **NO_TOKEN)
    await cluster.stop("s1")
    with monkeypatch.context() as patch:  # as if its gossip were forged
        patch.setattr(tags, "FORMAT_VERSION", 13)
        await cluster.start("s1")
    await assert_stays_out(cluster, "x")
    is_exempt = cluster.agents["s0"].port.is_exempt
    assert [name for name in cluster.servers if is_exempt(raft_of(cluster, name).node_id)] == ["s2"]
    await start_last_release(cluster, monkeypatch, "s3", bootstrap_expect=None)
    await asyncio.sleep(SETTLE)
    assert not await is_member(cluster, "s3"), "it cannot prove a token"
    assert await admit(cluster, "s3") == 200
    await cluster.until_ready("s3")


@pytest.mark.parametrize("client_is_first", [True, False])
@simulated(1, **SECURED)
async def test_a_client_agent_sends_no_token_to_a_server_that_only_claims_to_belong(
    cluster, monkeypatch, client_is_first
):
    if client_is_first:
        await cluster.start_client()
        await eventually(lambda: cluster.writes("c", token=ROOT))
    impostor = await cluster.start("x", **NO_TOKEN)
    calls = record_calls(impostor, monkeypatch)
    cluster_id = cluster.agents["s0"].cluster.pool.tags[CLUSTER_ID]
    monkeypatch.setattr(
        impostor.port.identity, "tagged", lambda tags: {**tags, CLUSTER_ID: cluster_id}
    )
    await asyncio.sleep(5)
    if not client_is_first:
        await cluster.start_client()
    await eventually(lambda: len(cluster.agents["c"].servers()) == 2)
    await eventually(lambda: cluster.writes("c", token=ROOT))
    cluster.crash("s0")
    for _ in range(3):
        assert not await cluster.writes("c", token=ROOT)
    assert calls
    assert secrets_in(calls) == set()


async def reads_in(cluster, datacenter, at="s0"):
    return await cluster.status(at, "GET", f"/v1/kv/none?dc={datacenter}", token=ROOT) == 404


async def add_secondary(cluster, name="far", datacenter="dc2"):
    token = await cluster.create_token('acl = "write"')
    settings = {MANAGEMENT: None, "acl.tokens.replication": token, "primary_datacenter": "dc1"}
    await cluster.add_datacenter(name, datacenter, **settings)
    await eventually(lambda: reads_in(cluster, datacenter))


@pytest.mark.parametrize(("datacenter", "is_up"), [("dc2", True), ("dc2", False), ("dc9", True)])
@simulated(1, **SECURED)
async def test_no_token_goes_to_a_server_that_only_joins_the_wan(
    cluster, monkeypatch, datacenter, is_up
):
    await add_secondary(cluster)
    if not is_up:
        cluster.crash("far")
    await cluster.add_datacenter("x", datacenter, **{MANAGEMENT: None} | dict.fromkeys(DENY))
    calls = record_calls(cluster.agents["x"], monkeypatch)
    for _ in range(5):
        await cluster.restart("s0")
        await asyncio.sleep(SETTLE)
        assert await reads_in(cluster, datacenter) == (datacenter == "dc2" and is_up)
        await cluster.get("s0", "/v1/lictor/doctor", token=ROOT)
    assert calls
    assert secrets_in(calls) == set()


@simulated(3, **SECURED)
async def test_an_operator_admits_a_datacenter_for_all_servers(cluster):
    await cluster.add_datacenter(**{MANAGEMENT: None, "primary_datacenter": "dc1"})
    await asyncio.sleep(SETTLE)
    assert not await reads_in(cluster, "dc2")
    assert await admit(cluster, "far.dc2") == 200
    for name in cluster.names:
        assert await reads_in(cluster, "dc2", at=name)


@pytest.mark.parametrize("is_pruned", [False, True])
@simulated(3, **SECURED)
async def test_a_datacenters_admission_ends_when_its_last_server_is_pruned(cluster, is_pruned):
    settings = {MANAGEMENT: None, "primary_datacenter": "dc1"}
    await cluster.add_datacenter(**settings)
    await asyncio.sleep(SETTLE)
    assert await admit(cluster, "far.dc2") == 200
    await asyncio.sleep(SETTLE)
    cluster.crash("far")
    await asyncio.sleep(120)
    if is_pruned:
        await cluster.manage("PUT", "/v1/agent/force-leave/far.dc2?wan&prune")
        await asyncio.sleep(SETTLE)
    await cluster.restart("s0")
    await cluster.until_ready(*cluster.names)
    await cluster.add_datacenter(**settings)
    await asyncio.sleep(SETTLE)
    for name in cluster.names:
        assert await reads_in(cluster, "dc2", at=name) != is_pruned


@simulated(1, **SECURED)
async def test_the_primary_vouches_for_its_secondaries_to_each_other(cluster):
    await add_secondary(cluster)
    await add_secondary(cluster, "third", "dc3")
    await eventually(lambda: reads_in(cluster, "dc2", at="third"))


@pytest.mark.parametrize(("has_name", "is_admitted"), [(True, False), (False, True)])
@simulated()
async def test_a_clients_certificate_joins_no_raft_whose_servers_are_named(
    cluster, tmp_path, monkeypatch, has_name, is_admitted
):
    # OpenSSL checks lifetimes by the real clock.
    monkeypatch.setattr("lictor.raft.simulation.world.EPOCH", time.time() - 600)  # noqa: TID251
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    cluster.expect(1)
    for host, name in (("s0", "server" if has_name else "agent"), ("x", "client")):
        pem = tmp_path / f"{host}.pem"
        authority.issue_cert(f"{name}.dc1.consul").private_key_and_cert_chain_pem.write_to_path(pem)
        cluster.install(host, tmp_path.iterdir())
        tls = {"ca_file": str(tmp_path / "ca.pem"), "cert_file": str(pem), "key_file": str(pem)}
        tls |= {"verify_incoming": True, "verify_outgoing": True}
        settings = {f"tls.defaults.{name}": value for name, value in tls.items()}
        await cluster.start(host, **settings, bootstrap_expect=1 if host == "s0" else None)
    await (cluster.until_voters(2) if is_admitted else assert_stays_out(cluster, "x"))


@pytest.mark.parametrize(
    ("settings", "is_served"),
    [
        ({}, False),
        ({"bind_addr": "0.0.0.0", "advertise_addr": "10.0.0.1"}, False),
        ({"encrypt": GOSSIP_KEY}, True),
        ({"advertise_addr_wan": "11.0.0.1"}, True),
        ({"serf_lan_allowed_cidrs": ["10.0.0.0/8", "11.0.0.0/24"]}, True),
    ],
)
@simulated()
async def test_a_cluster_without_credentials_serves_only_public_addresses_that_are_named(
    cluster, world, settings, is_served
):
    await cluster.form(1, **settings)
    world.readdress(world.host("x"), "11.0.0.2")
    await cluster.start(
        "x",
        bootstrap_expect=None,
        bind_addr="11.0.0.2",
        advertise_addr=None,
        advertise_addr_wan=None,
    )
    if is_served:
        await cluster.until_voters(2)
        return
    await assert_stays_out(cluster, "x")
    assert len(await cluster.get("s0", "/v1/agent/members")) == 1
    pool = cluster.agents["x"].server.pool
    with pytest.raises(OSError):  # noqa: PT011 - the connection is reset, whenever that shows
        await pool.connected(cluster.servers["s0"].leader_address)
