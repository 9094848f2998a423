"""The doctor and the metrics in a cluster that manages its hosts."""

import asyncio

import pytest
from support.managed import ADOPT, Managed, adoption, start_enrolled
from support.polling import eventually
from support.simulated_cluster import simulated
from support.simulated_metrics import findings, keep_scraping, scrape

from lictor.raft.simulation.network import SimulatedNetwork
from lictor.registry.doctor.checks import CHECKS
from lictor.registry.model.acl import MANAGEMENT_ID
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.hosts import RemoveHost
from lictor.registry.model.operator.mesh import RetireMeshRoots, RotateMeshRoot

pytestmark = pytest.mark.slow

DAY = 86_400
CODES = {*CHECKS["hosts"], "agent-certificate-expiring"}
LIFETIME = "lictor_agent_credential_lifetime_seconds"
WARNING = "lictor_agent_credential_warning_seconds"


async def found(site):
    checks = (await site.call("GET", "/v1/lictor/doctor"))["Checks"]
    return {check["Code"]: check["Findings"] for check in checks if check["Findings"]}


async def until(site, code, *subjects):
    """Wait until the findings of ``code`` have exactly ``subjects``; return the first."""
    seen = []

    async def has_them():
        seen[:] = (await found(site)).get(code, ())
        return tuple(each["Subject"] for each in seen) == subjects

    await eventually(has_them, interval=4.0, within=300)
    return seen[0] if seen else None


def age(world, days, *names):
    for name in names:
        world.host(name).runtime.clock.wall_error += days * DAY


@simulated()
async def test_only_a_host_that_does_not_renew_is_reported(cluster, world, tmp_path):
    cluster.settings["telemetry.prometheus_retention_time"] = "60s"
    cluster.settings["telemetry.disable_hostname"] = True
    site = await Managed(cluster, tmp_path).form(1, clients=["c0"])
    await site.until_confirmed()
    await keep_scraping(cluster, "c0", token=site.token)
    world.cut("c0", "s0")
    world.cut("s0", "c0")
    for _ in range(3):  # 69 days: less is left than a configured file may have
        age(world, 23, "s0", "c0")
        await asyncio.sleep(20)
    own = await keep_scraping(cluster, "c0", token=site.token)
    assert 30 * DAY > own[LIFETIME, "host_certificate"] > own[WARNING, "host_certificate"]
    assert {key[1] for key in own if key[0] == LIFETIME} == {"host_certificate", "agent_ca"}
    assert CODES.isdisjoint({*await found(site), *(code for code, _ in findings(own))})

    age(world, 10, "s0", "c0")
    assert "host remove c0" in (await until(site, "host-renewal-overdue", "c0"))["Fix"]
    assert "host remove c0" in (await until(site, "member-failed", "c0"))["Fix"]
    own = await keep_scraping(cluster, "c0", token=site.token)
    assert findings(own)["host-renewal-overdue", "warning"] == 1
    assert own[LIFETIME, "host_certificate"] < own[WARNING, "host_certificate"]
    assert (await scrape(cluster, "s0", site.token))["consul_agent_tls_cert_expiry",] > 30 * DAY

    world.heal()
    await until(site, "host-renewal-overdue")


@simulated()
async def test_a_stuck_rotation_names_the_host_that_it_waits_for(cluster, world, tmp_path):
    site = await Managed(cluster, tmp_path).form(1, clients=["c0"])
    await site.until_confirmed()
    cluster.crash("c0")
    await site.call("PUT", "/v1/lictor/rotation", {"Secret": "gossip-key"})
    await until(site, "member-failed", "c0")
    assert "rotation-stuck" not in await found(site)
    age(world, 1, "s0")
    assert "c0 in dc1" in (await until(site, "rotation-stuck", "gossip-key"))["Cause"]
    await site.start("c0")
    await until(site, "rotation-stuck")


@simulated()
async def test_each_secret_of_a_removed_server_is_reported_until_it_is_rotated(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(1)
    await site.until_confirmed()
    site.folders.add(servers=["old"], clients=["c0"])
    await site.adopt()
    await cluster.apply(RemoveHost("dc1", "c0"))
    assert CODES.isdisjoint(await found(site))
    await cluster.apply(RemoveHost("dc1", "old"))
    left = ["management-token", "gossip-key", "agent-ca", "mesh-root"]
    assert "old" in (await until(site, "secrets-not-rotated", *left))["Cause"]

    async def has_ended():
        return (await site.call("GET", "/v1/lictor/rotation")).get("Rotation") is None

    for secret in ("agent-ca", "gossip-key"):
        await site.call("PUT", "/v1/lictor/rotation", {"Secret": secret})
        await eventually(has_ended, interval=2.0, within=300)
        left.remove(secret)
        await until(site, "secrets-not-rotated", *left)
    former = await site.call("GET", "/v1/acl/token/self")
    site.token = (await site.call("PUT", "/v1/acl/token", {"Policies": [{"ID": MANAGEMENT_ID}]}))[
        "SecretID"
    ]
    await site.call("DELETE", f"/v1/acl/token/{former['AccessorID']}")
    await until(site, "secrets-not-rotated", "mesh-root")

    server = cluster.servers["s0"]
    await server.operate(RotateMeshRoot("", SERVER))
    await asyncio.sleep(40)
    await until(site, "secrets-not-rotated", "mesh-root")  # the old root is still trusted
    await server.operate(RetireMeshRoots(force=True, origin=SERVER))
    await until(site, "secrets-not-rotated")


@simulated()
async def test_a_ca_without_its_key_and_a_member_without_a_record(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(1, adopt=False)
    assert CODES.isdisjoint(await found(site))
    await site.call("PUT", ADOPT, adoption(site.folders) | {"RootKey": ""})
    assert "rotate agent-ca" in (await until(site, "agent-ca-needs-rotation", "agent CA"))["Fix"]

    site.folders.add(clients=["c0"])
    await site.start("c0")
    fix = (await until(site, "agent-not-syncing", "c0"))["Fix"]
    assert ("host invite" in fix, "token" in fix) == (True, False)


def close_port(monkeypatch, world, name, port):
    """Let a firewall drop the connections to ``port`` of a host. Clear the result to open it."""
    closed, connect = {(world.host(name).address, port)}, SimulatedNetwork.connect_stream

    async def filtered(self, factory, host, port, *, timeout):
        if (host, port) in closed:
            await asyncio.sleep(timeout)
            raise TimeoutError
        return await connect(self, factory, host, port, timeout=timeout)

    monkeypatch.setattr(SimulatedNetwork, "connect_stream", filtered)
    return closed


@simulated()
async def test_a_new_server_with_a_closed_server_port(cluster, world, tmp_path, monkeypatch):
    site = await Managed(cluster, tmp_path).form()
    closed = close_port(monkeypatch, world, "new", 8300)
    await site.enroll("new", Server=True)
    finding = await until(site, "server-unreachable", "new")
    assert f"{world.host('new').address}:8300" in finding["Cause"]
    closed.clear()
    await until(site, "server-unreachable")


@simulated()
async def test_a_new_datacenter_behind_a_closed_wan_port(cluster, world, tmp_path, monkeypatch):
    site = await Managed(cluster, tmp_path).form()
    closed = close_port(monkeypatch, world, "s0", 8302)
    far = await site.enroll("far", Server=True, Datacenter="dc2", BootstrapExpect=1)
    assert "far" in (await until(site, "datacenter-unreachable", "dc2"))["Cause"]

    far.tokens.root = "root"
    for token in ("root", site.token, ""):
        checks = (await cluster.call("far", "GET", "/v1/lictor/doctor", token=token))["Checks"]
        errors = [it for it in checks if it["Status"] == "error"]
        errors = [it for it in errors if it["Code"] != "token-reads-nothing"]
        assert f"{world.host('s0').address}:8302" in errors[0]["Findings"][0]["Cause"], errors
        assert "acl token create" not in str(checks)
    closed.clear()
    await until(site, "datacenter-unreachable")


@simulated()
async def test_a_host_that_has_not_followed_a_rebuild(cluster, world, tmp_path):
    old = await Managed(cluster, tmp_path / "old").form()
    await old.enroll("web")
    await old.enroll("retired")
    await old.until_confirmed()
    await cluster.agents["retired"].leave()
    await cluster.stop("retired")
    await asyncio.sleep(40)
    assert "host-absent" not in await found(old)
    await cluster.apply(RemoveHost("dc1", "retired"))
    archive = await cluster.snapshot("s0", token=old.token)
    cluster.wipe("s0")
    site = Managed(cluster, tmp_path / "new")
    site.folders.add(servers=["n0"])
    await site.start("n0")
    await site.until_writable("n0")
    await site.call("PUT", "/v1/snapshot", archive, at="n0")
    await eventually(lambda: cluster.writes("n0", token=site.token))
    await site.call("PUT", ADOPT, adoption(site.folders), at="n0")
    cluster.names = ["n0"]
    await cluster.servers["n0"].write(RemoveHost("dc1", "s0"))

    address = world.host("n0").address
    assert f'retry_join = ["{address}"]' in (await until(site, "host-absent", "web"))["Fix"]
    cluster.crash("web")
    await start_enrolled(cluster, "web", retry_join=[address])
    await until(site, "host-absent")
