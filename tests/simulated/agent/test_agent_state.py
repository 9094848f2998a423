"""What an agent keeps through reloads and restarts, and what a changed file replaces."""

import asyncio
from base64 import b64encode
from pathlib import Path

import pytest
from support.simulated_acl import NODE_IDENTITY, with_acls
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

OLD, NEW, TYPO = (b64encode(bytes([number]) * 32).decode() for number in range(3))


def meshed(*names):
    sidecar = {"proxy": {"expose": {"checks": True}}, "check": {"ttl": "1h"}}
    check = {"http": "http://127.0.0.1:1/health", "interval": "100000h"}
    return [
        {"name": name, "port": 80, "check": check, "connect": {"sidecar_service": sidecar}}
        for name in names
    ]


@pytest.fixture(autouse=True)
def no_probes(monkeypatch):
    monkeypatch.setattr("lictor.registry.agent.checks.runner.Runner.start", lambda *_: None)


async def restart(cluster, **settings):
    cluster.crash("c")
    await cluster.start_client(**settings)
    await asyncio.sleep(10.0)


async def ports(cluster, name):
    """That of its sidecar, and that of its exposed check."""
    checks = await cluster.get("c", "/v1/agent/checks")
    sidecar = await cluster.get("c", f"/v1/agent/service/{name}-sidecar-proxy")
    await asyncio.sleep(1.0)
    return sidecar["Port"], checks[f"service:{name}"]["ExposedPort"]


async def keys(cluster):
    (pool,) = await cluster.get("s0", "/v1/operator/keyring?local-only=true")
    return pool["Keys"]


@simulated(1)
async def test_assigned_ports_stay_while_their_service_is_defined(cluster):
    await cluster.start_client(services=meshed("orders"))
    first = await ports(cluster, "orders")
    await restart(cluster, services=meshed("audit", "orders"))
    second = await ports(cluster, "audit")
    assert await ports(cluster, "orders") == first
    assert not set(first) & set(second)
    await restart(cluster, services=meshed("audit", "billing"))
    assert (await ports(cluster, "audit"), await ports(cluster, "billing")) == (second, first)


@pytest.mark.parametrize("leaves", [False, True])
@simulated(1)
async def test_a_directory_without_stored_ports_takes_them_from_the_catalog(cluster, world, leaves):
    agent = await cluster.start_client(services=meshed("orders"))
    await asyncio.sleep(60.0)
    if leaves:
        await agent.leave()
    await cluster.stop("c")
    disk = world.host("c").disk
    for name in disk.names(Path("/data/ports")):
        disk.remove(Path("/data/ports", name))
    await asyncio.sleep(20.0)
    await cluster.start_client(services=meshed("audit", "orders"))
    assert (await ports(cluster, "orders"))[0] == 21000


@simulated(
    1,
    services=[{"name": "web", "check": {"ttl": "10s", "status": "passing"}}],
    checks=[{"name": "job", "ttl": "10s", "status": "passing"}],
)
async def test_reloads_do_not_keep_a_ttl_alive(cluster):
    for _ in range(4):
        await cluster.call("s0", "PUT", "/v1/agent/reload")
        await asyncio.sleep(3.0)
    found = await cluster.get("s0", "/v1/agent/checks")
    assert [each["Status"] for each in found.values()] == ["critical"] * 2


@with_acls(1)
async def test_a_deleted_agent_token_of_an_earlier_release_yields_to_the_file(cluster, world):
    disk, token = world.host("c").disk, await cluster.create_token(NODE_IDENTITY)
    await cluster.stop("c")
    disk.remove(Path("/data/acl-tokens-history.json"))
    disk.write_atomic(Path("/data/acl-tokens.json"), b'{"agent":"deleted"}')
    await cluster.start_client(node_meta={"synced": "yes"}, **{"acl.tokens.agent": token})
    await asyncio.sleep(15.0)
    assert "synced" in (await cluster.manage("GET", "/v1/catalog/node/c"))["Node"]["Meta"]


@simulated(1, encrypt=OLD)
async def test_a_member_that_was_down_for_a_rotation_takes_the_new_key_for_good(
    cluster, monkeypatch, capfd
):
    lictor = SimulatedCLI(monkeypatch, capfd)
    await cluster.start_client()
    await asyncio.sleep(5.0)
    cluster.crash("c")
    await asyncio.sleep(30.0)
    for change in ("install", "use"):
        assert (await lictor(cluster, "keyring", f"-{change}={NEW}")).code == 0
    assert "c: failed" in (await lictor(cluster, "keyring", "-list"))[1]
    removed = await lictor(cluster, "keyring", f"-remove={OLD}")
    assert removed.code == 0
    assert "c" in removed[1].split()
    await restart(cluster, encrypt=NEW)
    assert await keys(cluster) == {NEW: 2}
    await restart(cluster, encrypt=TYPO, retry_join=["s0", "c"])
    await cluster.restart("s0")  # whose file still has the old key
    await restart(cluster, encrypt=OLD)
    assert await keys(cluster) == {NEW: 2}


@simulated(1, encrypt=NEW)
async def test_the_keyring_of_an_earlier_release_stays(cluster, world):
    world.host("c").disk.write_atomic(Path("/data/serf/local.keyring"), f'["{NEW}"]'.encode())
    await cluster.start_client(encrypt=OLD)
    await restart(cluster, encrypt=OLD)
    assert await keys(cluster) == {NEW: 2}
