"""``lictor operator promote``. ``s0`` is the primary dc1, ``b0``... are dc2, and ``t`` is dc3."""

import asyncio

import pytest
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import SimulatedCluster, simulated

from lictor.registry.model.promotion import Standing
from lictor.registry.server.federation.promotion_rules import objections

pytestmark = pytest.mark.slow

FEDERATION = "/v1/lictor/federation"
PROMOTE = f"{FEDERATION}/promote"
SETTINGS = MANAGED | {
    "primary_datacenter": "dc1",
    "connect.enabled": True,
    "acl.tokens.replication": ROOT,
    "acl.tokens.agent": ROOT,
}
REPLICATED = {"acl.enable_token_replication": True}


async def secondary(cluster, servers=1, **settings):
    far = SimulatedCluster(cluster.world, prefix="b")
    wan = {"datacenter": "dc2", "retry_join_wan": [cluster.world.host("s0").address]}
    await far.form(servers, **SETTINGS | REPLICATED | wan | settings)
    await until_follows(far, "b0", "dc1")
    return far


async def add_third(cluster):
    await cluster.add_datacenter("t", "dc3", **REPLICATED)
    await until_follows(cluster, "t", "dc1")


async def until_follows(cluster, name, primary, state="replicating"):
    async def follows():
        response = await cluster.response(name, "GET", FEDERATION, token=ROOT)
        found = response.json() if response.status == 200 else {}
        states = {stream["State"] for stream in found.get("Streams", ())}
        return found.get("PrimaryDatacenter") == primary and states == {state}

    await eventually(follows, within=240, interval=1)


async def primary_of(cluster, name):
    return (await cluster.get(name, "/v1/agent/self", token=ROOT))["Config"]["PrimaryDatacenter"]


async def write_policy(cluster, at, name):
    return await cluster.status(at, "PUT", "/v1/acl/policy", {"Name": name}, token=ROOT)


async def has_policy(cluster, at, name):
    return await cluster.status(at, "GET", f"/v1/acl/policy/name/{name}", token=ROOT) == 200


async def findings(cluster, at):
    checks = (await cluster.get(at, "/v1/lictor/doctor", token=ROOT))["Checks"]
    return {(check["Code"], it["Subject"]) for check in checks for it in check["Findings"]}


@simulated(1, **SETTINGS)
async def test_clients_new_servers_and_secondaries_follow_with_old_files(
    cluster, monkeypatch, capfd
):
    cli, far = SimulatedCLI(monkeypatch, capfd), await secondary(cluster)
    await far.start_client(retry_join_wan=None)
    await add_third(cluster)
    assert (await cli(far, "operator", "promote", at="c", token=ROOT)).code == 1
    assert await primary_of(far, "c") == "dc1"
    cluster.crash("s0")
    assert await far.status("c", "PUT", PROMOTE) == 403
    for _ in range(2):
        done = await cli(far, "operator", "promote", at="c", token=ROOT)
        assert done.code == 0, done.text
    assert await write_policy(far, "c", "first") == 200
    await until_follows(cluster, "t", "dc2")
    assert await has_policy(cluster, "t", "first")
    assert await primary_of(far, "c") == "dc2"
    assert await far.status("c", "PUT", "/v1/acl/bootstrap") == 403
    await far.restart("b0")
    for name in ("b1", "b2"):
        await far.start(name, bootstrap_expect=None)
    await far.until_voters(3)
    await far.manage("POST", "/v1/operator/raft/transfer-leader")
    await asyncio.sleep(10)
    assert await write_policy(cluster, "t", "second") == 200
    assert await has_policy(far, "b2", "second")
    await far.manage("PUT", "/v1/lictor/mesh-root/rotate")
    await cluster.call("t", "GET", "/v1/agent/connect/ca/leaf/web", token=ROOT)


@simulated(1, **SETTINGS)
async def test_a_former_primary_has_no_authority_until_it_is_joined_and_promoted(cluster):
    far = await secondary(cluster)
    cluster.crash("s0")
    await far.manage("PUT", PROMOTE)
    assert "primary-set" in str(await far.manage("GET", "/v1/lictor/audit"))
    assert await write_policy(far, "b0", "meanwhile") == 200
    await cluster.start("s0", **REPLICATED)
    await until_follows(cluster, "s0", "dc2", "not-federated")
    assert await write_policy(cluster, "s0", "stale") == 500
    assert any("federated" in code and it == "dc1" for code, it in await findings(far, "b0"))

    async def joins():  # the first attempt makes dc2 create a root
        plan = await cluster.manage("POST", f"{FEDERATION}/plan", {})
        consent = {"Digest": plan["Digest"], "AcceptChanges": True}
        return await cluster.status("s0", "PUT", f"{FEDERATION}/join", consent, token=ROOT) == 200

    await eventually(joins, within=60, interval=10)
    await until_follows(cluster, "s0", "dc2")
    assert await has_policy(cluster, "s0", "meanwhile")
    assert (await cluster.manage("PUT", f"{PROMOTE}?force"))["FormerPrimary"] == "dc2"
    await asyncio.sleep(10)
    assert await primary_of(far, "b0") == "dc1"


@simulated(1, **SETTINGS)
async def test_a_restore_does_not_undo_a_promotion(cluster):
    far = await secondary(cluster)
    await add_third(cluster)
    archives = {name: await cluster.snapshot(name, token=ROOT) for name in ("b0", "t")}
    cluster.crash("s0")
    await far.manage("PUT", PROMOTE)
    await until_follows(cluster, "t", "dc2")
    for name, archive in archives.items():
        await cluster.call(name, "PUT", "/v1/snapshot", archive, token=ROOT)
    await far.restart("b0")
    await asyncio.sleep(20)
    await until_follows(cluster, "t", "dc2")
    assert await write_policy(cluster, "t", "later") == 200
    assert await has_policy(far, "b0", "later")


@simulated(1, **SETTINGS)
async def test_losing_the_global_tokens_needs_force(cluster):
    far = await secondary(cluster, **{"acl.enable_token_replication": False})
    body = {"Local": True, "Policies": [{"Name": "global-management"}]}
    local = (await far.manage("PUT", "/v1/acl/token", body))["SecretID"]
    cluster.crash("s0")
    assert await far.status("b0", "PUT", f"{PROMOTE}?force=false", token=local) == 400
    assert (await far.call("b0", "PUT", f"{PROMOTE}?force", token=local))["Warnings"]
    assert await write_policy(far, "b0", "cached") == 403
    assert await far.status("b0", "PUT", "/v1/acl/bootstrap") == 403
    await far.call("b0", "PUT", "/v1/acl/token", {}, token=local)


@simulated(1, **SETTINGS)
async def test_two_promotions_end_in_one_primary_and_spare_an_independent_datacenter(cluster):
    await secondary(cluster)
    await add_third(cluster)
    await cluster.add_datacenter("own", "dc4", primary_datacenter="dc4")
    cluster.crash("s0")
    both = (cluster.call(name, "PUT", f"{PROMOTE}?force", token=ROOT) for name in ("b0", "t"))
    await asyncio.gather(*both)
    await asyncio.sleep(20)
    assert await primary_of(cluster, "b0") == await primary_of(cluster, "t") != "dc1"
    assert await primary_of(cluster, "own") == "dc4"


@simulated(1, **SETTINGS)
async def test_a_server_that_disagrees_is_reported(cluster):
    far = await secondary(cluster)
    await far.start("b1", bootstrap_expect=None, primary_datacenter="dc2")
    await asyncio.sleep(15)
    assert ("primary-mismatch", "dc2") in await findings(far, "b0")


@pytest.mark.parametrize(
    ("other", "count"),
    [
        (Standing(primary="dc1", indexes={"mesh": 7}), 0),
        (Standing(primary="dc1", indexes={"mesh": 8}), 1),
        (Standing(primary="dc1", reaches_primary=True), 1),
        (Standing(primary="dc9", indexes={"mesh": 8}, reaches_primary=True), 0),
    ],
)
def test_another_secondary_objects_if_it_is_ahead_or_reaches_the_primary(other, count):
    own = Standing(primary="dc1", indexes={"mesh": 7})
    assert len(list(objections(own, {"dc3": other}, needed=["mesh"]))) == count


@pytest.mark.parametrize("is_local", [True, False])
@simulated(2, **SETTINGS)
async def test_a_manager_of_only_the_secondary_cannot_depose_a_running_primary(cluster, is_local):
    far = await secondary(cluster)
    rules = {
        "Rules": 'acl = "write" operator = "write"',
        "Datacenters": [] if is_local else ["dc2"],
    }
    await far.manage("PUT", "/v1/acl/policy", {"Name": "p", **rules})
    body = {"Local": is_local, "Policies": [{"Name": "p"}]}
    secret = (await far.manage("PUT", "/v1/acl/token", body))["SecretID"]
    assert await far.status("b0", "PUT", f"{PROMOTE}?force", token=secret) == 403
    cluster.crash("s1")  # the other server answers, but has no quorum
    await asyncio.sleep(20)
    assert await far.status("b0", "PUT", f"{PROMOTE}?force", token=secret) == 403
    assert (await far.manage("PUT", f"{PROMOTE}?force"))["FormerPrimary"] == "dc1"
