"""``lictor operator rotate mesh-root`` against simulated datacenters."""

import asyncio

import msgspec
import pytest
from support.held_formats import format_unrecorded, hold_at
from support.managed import Managed
from support.mesh.trust import LEAF, ROOTS, accepts, mutual_trust
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

from lictor.cli.commands.operator import deadline
from lictor.connect.ca import certificates
from lictor.connect.proxycfg.agent_responses import CARoots
from lictor.registry.model.agent_health import AgentHealth
from lictor.registry.model.operator.agents import AgentReport
from lictor.registry.server.operations.mesh_root import lagging_agents

pytestmark = pytest.mark.slow

PRIMARY = {"primary_datacenter": "dc1", "connect.enabled": True}
MESH_ROOT = "/v1/lictor/mesh-root"


@pytest.fixture
def rotate(monkeypatch, capfd):
    cli = SimulatedCLI(monkeypatch, capfd)
    monkeypatch.setattr(deadline, "POLL_INTERVAL", 0)

    def run(cluster, *flags, command=("operator", "rotate", "mesh-root"), **options):
        requests = iter(range(100, -1, -1))

        async def slowly(send, *_):
            await asyncio.sleep(2)
            return await send() if next(requests) else (400, b"too many requests")

        return cli(cluster, *command, *flags, through=slowly, **options)

    return run


async def root_ids(cluster, name):
    return [each["ID"] for each in (await cluster.get(name, ROOTS))["Roots"] or ()]


async def add_agents(cluster):
    await cluster.start_client()
    await cluster.add_datacenter()
    await eventually(lambda: root_ids(cluster, "far"))
    await eventually(lambda: cluster.writes("c"))


@simulated(1, **PRIMARY)
async def test_leaves_stay_trusted_and_the_old_ones_are_refused_afterwards(cluster, rotate):
    await add_agents(cluster)
    old = [await cluster.get(name, f"{LEAF}web") for name in ("c", "far")]
    settings = (await cluster.get("c", "/v1/connect/ca/configuration"))["Config"]
    async with mutual_trust((cluster, "c"), (cluster, "far")):
        done = await rotate(cluster, at="far")
    assert done.code == 0, done.text
    for name in ("c", "far"):
        roots = await cluster.get(name, ROOTS)
        assert not any(accepts(roots, leaf) for leaf in old)
    assert (await cluster.get("c", "/v1/connect/ca/configuration"))["Config"] == settings


@simulated(1, **PRIMARY)
async def test_hosts_that_are_down_stop_it_and_a_repeat_continues(cluster, rotate):
    await add_agents(cluster)
    cluster.crash("c", "far")
    done = await rotate(cluster)
    assert done.code == 1
    assert "dc1: c is down" in done.text
    assert "dc2:" in done.text
    await cluster.call("s0", "PUT", f"{MESH_ROOT}/rotate")
    assert len(await root_ids(cluster, "s0")) == 2
    new = (await cluster.get("s0", ROOTS))["ActiveRootID"]
    await cluster.restart("s0")
    assert (await rotate(cluster, "-force")).code == 0
    await cluster.restart("far")
    await asyncio.sleep(90)
    assert await root_ids(cluster, "s0") == await root_ids(cluster, "far") == [new]


@simulated(1, **PRIMARY)
async def test_a_recent_change_of_settings_is_not_taken_for_a_rotation(cluster, rotate):
    change = {"Provider": "consul", "Config": {"PrivateKeyBits": 384}}
    await cluster.call("s0", "PUT", "/v1/connect/ca/configuration", change)
    before = await root_ids(cluster, "s0")
    assert (await rotate(cluster)).code == 0
    assert set(await root_ids(cluster, "s0")).isdisjoint(before)


@simulated(1, **PRIMARY)
async def test_a_proxy_without_the_new_root_keeps_the_old_one_trusted(cluster):
    await eventually(lambda: root_ids(cluster, "s0"))
    await cluster.call("s0", "PUT", f"{MESH_ROOT}/rotate")
    await asyncio.sleep(40)
    report = {"ProxyID": "web-proxy", "Service": "web", "DataPlane": "builtin", "Trust": "old"}
    await cluster.call("s0", "PUT", "/v1/lictor/proxies", report)
    found = await cluster.call("s0", "PUT", f"{MESH_ROOT}/retire")
    assert "web-proxy" in found["Waiting"][0]
    assert len(await root_ids(cluster, "s0")) == 2


@simulated(1, **PRIMARY | MANAGED)
async def test_a_supplied_key_is_replaced_but_a_weak_token_or_supplied_root_is_refused(
    cluster, rotate
):
    await asyncio.sleep(1)
    for rules in ('operator = "write"', 'agent_prefix "" { policy = "read" }'):
        token = await cluster.create_token(rules)
        assert await cluster.status("s0", "PUT", f"{MESH_ROOT}/rotate", token=token) == 403
    path, key = "/v1/connect/ca/configuration", certificates.make_key()
    await cluster.manage("PUT", path, {"Provider": "consul", "Config": {"PrivateKey": key}})
    [own] = (it for it in (await cluster.get("s0", ROOTS))["Roots"] if it["Active"])
    assert (await rotate(cluster, token=ROOT)).code == 0
    [new] = (await cluster.get("s0", ROOTS))["Roots"]
    assert new["SigningKeyID"] != own["SigningKeyID"]
    assert not (await cluster.get("s0", path, token=ROOT))["Config"].get("PrivateKey")

    supplied = {"PrivateKey": key, "RootCert": own["RootCert"]}
    await cluster.manage("PUT", path, {"Provider": "consul", "Config": supplied})
    done = await rotate(cluster, token=ROOT)
    assert done.code == 1
    assert "RootCert" in done.text


@pytest.mark.parametrize(
    ("roots", "counts"),
    [((), [0, 0]), (("new",), [0, 0]), (("new", "old"), [1, 0]), (None, [0, 1])],
)
def test_an_agent_confirms_by_the_roots_of_its_leaves(roots, counts):
    report = AgentReport(node="c", state="reported", health=AgentHealth(leaf_roots=roots))
    assert list(map(len, lagging_agents([report], "new"))) == counts


@pytest.mark.parametrize("rotation", ["none", "unfinished", "running"])
@simulated()
async def test_it_ends_the_leaves_of_a_removed_host_that_is_out_of_reach(
    cluster, rotate, tmp_path, rotation
):
    site = await Managed(cluster, tmp_path).form(1, clients=["c"])
    await site.until_confirmed()
    if rotation == "unfinished":
        await site.call("PUT", f"{MESH_ROOT}/rotate")
    elif rotation == "running":
        running = asyncio.ensure_future(rotate(cluster, token=site.token))
        await eventually(lambda: len(site.state().ca_roots.rows) == 2)
    leaf = await site.call("GET", f"{LEAF}web", at="c")
    cluster.crash("c")

    if rotation == "running":
        await site.call("DELETE", "/v1/lictor/host/c")
    else:
        command = ("host", "remove", "-rotate-mesh-root", "c")
        running = rotate(cluster, command=command, token=site.token)
    done = await running

    assert done.code == 0, done.text
    assert not accepts(await site.call("GET", ROOTS), leaf)
    assert bool(epoch_of(await site.call("GET", ROOTS))) == (rotation != "running")
    again = await rotate(
        cluster,
        command=("host", "remove", "-rotate-mesh-root", "without-a-record"),
        token=site.token,
    )
    assert (again.code, "-close-connections" in again.text) == (1, True)


@pytest.mark.parametrize("held", ["s0", "far"])
@simulated()
async def test_a_hold_that_keeps_connections_open_is_named(cluster, rotate, held):
    with format_unrecorded():
        await cluster.form(1, **PRIMARY)
        await cluster.add_datacenter()
        await asyncio.sleep(30)
    await hold_at(cluster.servers[held], 10)
    await asyncio.sleep(60)
    done = await rotate(cluster, "-close-connections")
    assert (done.code, "operator format release" in done.text) == (1, True)
    await cluster.call(held, "PUT", "/v1/lictor/operator/format", {"Release": True})
    assert (await rotate(cluster, "-close-connections")).code == 0


def epoch_of(roots):
    return msgspec.convert(roots, CARoots).connection_epoch


@simulated(1, **PRIMARY)
async def test_connections_close_only_on_request_and_only_with_the_retirement(cluster, rotate):
    async def epochs():
        return {epoch_of(await cluster.get(name, ROOTS)) for name in ("c", "far")}

    await add_agents(cluster)
    await cluster.call("s0", "PUT", f"{MESH_ROOT}/rotate?close-connections")
    await asyncio.sleep(60)
    assert await epochs() == {0}
    for flags, epoch in (((), 1), ((), 1), (("-close-connections",), 2)):
        assert (await rotate(cluster, *flags)).code == 0
        assert await epochs() == {epoch}
    change = {"Provider": "consul", "Config": {"PrivateKeyBits": 384}}
    await cluster.call("s0", "PUT", "/v1/connect/ca/configuration", change)
    await asyncio.sleep(60)
    assert await epochs() == {2}
