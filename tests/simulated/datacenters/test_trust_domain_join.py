"""A secondary with a CA of its own takes the primary's trust domain.

``s0`` is the primary; the secondary has the servers ``b0``... and the client agent ``c``.
"""

import asyncio
from contextlib import suppress

import pytest
import trustme
from support.mesh.trust import LEAF, ROOTS, accepts, domains_of, mutual_trust
from support.polling import eventually
from support.simulated_cluster import SimulatedCluster, simulated

from lictor.connect.ca import certificates
from lictor.connect.traffic.telemetry import trust_digest
from lictor.registry.errors import RegistryError
from lictor.registry.model.commands.base import SERVER

pytestmark = pytest.mark.slow

CONFIGURATION = "/v1/connect/ca/configuration"
PRIMARY = {"primary_datacenter": "dc1", "connect.enabled": True}
IDS = ("11111111-2222-3333-4444-555555555555", "66666666-2222-3333-4444-555555555555")


async def secondary_of(primary, servers=1, *, name="dc2", prefix="b", own_ca=True, **settings):
    """A datacenter in the WAN of ``primary``; with ``own_ca`` it began as its own authority."""
    far = SimulatedCluster(primary.world, prefix=prefix)
    wan = {"datacenter": name, "retry_join_wan": [primary.world.host("s0").address]}
    first = {"primary_datacenter": name} if own_ca else {}
    await far.form(servers, **PRIMARY | wan | first | settings)
    await eventually(lambda: has_ca(far))
    if own_ca:
        far.settings["primary_datacenter"] = "dc1"
        for each in far.names:
            await far.restart(each)
    await eventually(lambda: reaches_primary(far))
    return far


async def has_ca(cluster):
    return (await cluster.get(cluster.names[0], ROOTS))["ActiveRootID"]


async def reaches_primary(far):
    with suppress(RegistryError):
        return (await (await ca(far)).join.differences()).primary_trust_domain


async def ca(cluster):
    return cluster.agents[await cluster.leader()].server.leader.require_ca()


async def join(far):
    await (await ca(far)).join.join(SERVER)


async def until_state(far, state, within=60):
    async def has_state():
        return (await ca(far)).health.state == state

    await eventually(has_state, within=within, interval=0.5)


async def message(far):
    return (await ca(far)).health.status.last_error_message


async def until_federated(primary, far, name="b0"):
    """Wait for the end of the join, when each side must accept the other's leaves."""
    await until_state(far, "replicating")
    assert accepts(await primary.get("s0", ROOTS), await far.get(name, f"{LEAF}web"))
    assert accepts(await far.get(name, ROOTS), await primary.get("s0", f"{LEAF}api"))


async def report(far, trust=None):
    """Report as a built-in proxy; by default as one that has followed the roots."""
    roots = await far.get("b0", ROOTS)
    if trust is None:
        trust = trust_digest((each["RootCert"] for each in roots["Roots"]), domains_of(roots))
    body = {"ProxyID": "web-proxy", "Service": "web", "DataPlane": "builtin", "Trust": trust}
    await far.call("b0", "PUT", "/v1/lictor/proxies", body)
    return trust


def given_root(root, cluster_id):
    key, certificate = root.private_key_pem.bytes().decode(), root.cert_pem.bytes().decode()
    config = {"cluster_id": cluster_id, "private_key": key, "root_cert": certificate}
    return {"connect.ca_config": config}


@simulated(1, **PRIMARY)
async def test_leaves_stay_trusted_through_a_join_with_a_new_leader_and_a_rotation(primary):
    far = await secondary_of(primary, 3, **{"connect.ca_config": {"leaf_cert_ttl": "1h"}})
    await far.start_client(retry_join_wan=None)
    await eventually(lambda: far.writes("c"))
    old = await far.get("c", ROOTS)
    found = await (await ca(far)).join.differences()
    assert found.changes
    assert not found.obstacles
    assert await far.get("c", ROOTS) == old
    leader, follower = await far.leader(), await far.follower()
    async with mutual_trust((far, "c"), (far, follower)):
        await join(far)
        await asyncio.sleep(3)
        far.crash(leader)
        await asyncio.sleep(8)
        rotation = {"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": 384}}
        await primary.call("s0", "PUT", CONFIGURATION, rotation)
        await until_federated(primary, far, "c")
    assert not (await (await ca(far)).join.differences()).changes
    new = await far.get("c", ROOTS)
    assert new["OtherTrustDomains"] == [old["TrustDomain"]] == [new["FirstTrustDomain"]]
    chain = (await far.get("c", "/v1/discovery-chain/api"))["Chain"]
    assert [each["SNI"] for each in chain["Targets"].values()] == [
        f"api.default.dc2.internal.{new['TrustDomain']}"
    ]


@simulated(1, **PRIMARY)
async def test_the_former_root_and_domain_go_when_their_leaves_have_expired(primary, world):
    far = await secondary_of(primary, **{"connect.ca_config": {"leaf_cert_ttl": "1h"}})
    leaf = await far.get("b0", f"{LEAF}web")
    await join(far)
    await until_federated(primary, far)
    for seconds, is_accepted in ((3600, True), (3700, False)):
        for name in ("s0", "b0"):
            world.host(name).clock.wall_error += seconds
        await far.restart("b0")
        await until_state(far, "replicating")
        roots = await far.get("b0", ROOTS)
        assert (len(domains_of(roots)), len(roots["Roots"])) == (1 + is_accepted,) * 2
        assert accepts(roots, leaf) == is_accepted


@simulated(1, **PRIMARY)
async def test_a_join_waits_for_every_proxy(primary):
    far = await secondary_of(primary)
    old, before = await far.get("b0", ROOTS), await report(far)
    await join(far)
    for _ in range(4):
        await report(far, before)
        await asyncio.sleep(5)
    assert (await far.get("b0", ROOTS))["TrustDomain"] == old["TrustDomain"]
    assert "web-proxy" in await message(far)
    await report(far)
    await asyncio.sleep(2)
    assert (await far.get("b0", ROOTS))["TrustDomain"] != old["TrustDomain"]


@simulated(1, **PRIMARY)
async def test_a_join_waits_for_a_failed_node_whose_proxies_may_still_run(primary):
    far = await secondary_of(primary)
    await far.start_client("away", retry_join_wan=None)
    native = {"Name": "web", "Connect": {"Native": True}}
    await far.call("away", "PUT", "/v1/agent/service/register", native)
    await eventually(lambda: far.get("b0", "/v1/catalog/service/web"))
    far.crash("away")
    await eventually(lambda: far.get("b0", "/v1/health/state/critical"))
    await join(far)
    await asyncio.sleep(15)
    assert "away" in await message(far)
    await far.restart("away")
    await until_federated(primary, far, "away")


@pytest.mark.parametrize("cluster_id", IDS, ids=["same domain", "other domain"])
@simulated()
async def test_a_secondary_with_a_copy_of_the_root_gives_up_its_key(primary, cluster_id):
    root = trustme.CA()
    await primary.form(1, **PRIMARY, **given_root(root, IDS[0]))
    far = await secondary_of(primary, **given_root(root, cluster_id))
    async with mutual_trust((far, "b0"), *([(primary, "s0")] if cluster_id == IDS[0] else [])):
        await join(far)
        await until_federated(primary, far)
    assert "PrivateKey" not in (await far.get("b0", CONFIGURATION))["Config"]
    signers = far.agents["b0"].server.machine.state.ca_signers.rows.values()
    key = certificates.read_key(root.private_key_pem.bytes().decode()).public_key()
    assert [certificates.read_key(each.private_key).public_key() == key for each in signers] == [
        False
    ]


@simulated(1, **PRIMARY)
async def test_halted_secondaries_move_together_to_a_rebuilt_primary(primary):
    far = await secondary_of(primary, own_ca=False)
    third = await secondary_of(primary, name="dc3", prefix="t", own_ca=False)
    primary.wipe("s0")
    await primary.start("s0", retry_join_wan=[primary.world.host("b0").address])
    for each in (far, third):
        await until_state(each, "halted")
    async with mutual_trust((far, "b0"), (third, "t0")):
        await join(far)
        await asyncio.sleep(15)
        assert "dc3" in await message(far)
        await join(third)
        await until_federated(primary, far)
        await until_federated(primary, third, "t0")


@simulated(1, **PRIMARY)
async def test_a_join_is_abandoned_if_the_primary_is_replaced_meanwhile(primary):
    far = await secondary_of(primary)
    old = await far.get("b0", ROOTS)
    await join(far)
    primary.wipe("s0")
    await primary.start("s0", retry_join_wan=[primary.world.host("b0").address])
    await until_state(far, "not-federated")
    roots = await far.get("b0", ROOTS)
    assert roots["ActiveRootID"] == old["ActiveRootID"]
    assert not accepts(roots, await primary.get("s0", f"{LEAF}api"))
