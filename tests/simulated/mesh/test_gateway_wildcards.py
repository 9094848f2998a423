"""What ``*`` stands for in ingress and terminating gateways, also after a move from Consul."""

import asyncio

import pytest
from support import consul_snapshots as saved
from support import scripted_migration as migration
from support.held_formats import form_held
from support.simulated_cluster import simulated

from lictor.registry.model.commands.mesh import NarrowWildcards
from lictor.registry.model.migration.record import NARROW_WILDCARDS
from lictor.registry.state import mesh_config
from lictor.registry.state.view import View

ANY = {"Services": [{"Name": "*"}]}
LISTENER = {"Port": 80, "Protocol": "http"} | ANY
ENTRIES = (
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
    {"Kind": "ingress-gateway", "Name": "in", "Listeners": [LISTENER]},
    {"Kind": "terminating-gateway", "Name": "out"} | ANY,
)
NATIVE = {"Connect": {"Native": True}}
ALL = ["mixed", "native", "plain", "web"]
LINKS = [["mixed", "native", "web"], ["mixed", "plain", "web"]]


def sidecar(name):
    proxy = {"DestinationServiceName": name}
    return {"Service": f"{name}-proxy", "Kind": "connect-proxy", "Proxy": proxy}


SERVICES = (
    *({"Service": name} for name in ("web", "plain", "mixed")),
    sidecar("web"),
    {"Service": "native"} | NATIVE,
    {"Service": "mixed", "ID": "mixed2"} | NATIVE,
    {"Service": "in", "Kind": "ingress-gateway"},
    {"Service": "out", "Kind": "terminating-gateway"},
)


async def register(cluster, service):
    body = {"Node": "n", "Address": "10.9.9.9", "Service": {"Port": 1} | service}
    await cluster.call("s0", "PUT", "/v1/catalog/register", body)


async def deploy(cluster, *, held_at=0):
    await (form_held(cluster, held_at) if held_at else cluster.form(1))
    await cluster.start_client()
    for entry in ENTRIES:
        await cluster.call("s0", "PUT", "/v1/config", entry)
    for service in SERVICES:
        await register(cluster, service)
    await asyncio.sleep(5)


async def links(cluster):
    paths = (f"/v1/catalog/gateway-services/{name}" for name in ("in", "out"))
    found = [await cluster.call("c", "GET", path) for path in paths]
    return [[row["Service"]["Name"] for row in rows] for rows in found]


async def watch(cluster, path):
    index = (await cluster.response("c", "GET", path)).headers["x-consul-index"]
    task = asyncio.ensure_future(cluster.get("c", f"{path}?index={index}"))
    await asyncio.sleep(1)
    return task


@simulated()
async def test_every_read_takes_account_of_the_mesh(cluster):
    await deploy(cluster)
    published, terminated = LINKS
    assert await links(cluster) == LINKS
    topology = await cluster.get("c", "/v1/internal/ui/service-topology/in?kind=ingress-gateway")
    assert [each["Name"] for each in topology["Upstreams"]] == published
    for name in ALL:
        assert bool(await cluster.get("c", f"/v1/health/ingress/{name}")) == (name in published)
        answer = await cluster.dns("c", f"{name}.ingress.consul")
        assert bool(answer.rr) == (name in published)
        rows = await cluster.get("c", f"/v1/health/connect/{name}")
        assert any(row["Service"]["ID"] == "out" for row in rows) == (name in terminated)


@simulated()
async def test_named_services_and_destinations_are_linked(cluster):
    await deploy(cluster)
    destination = {"Addresses": ["x.test"], "Port": 80}
    for entry in (
        {"Kind": "service-defaults", "Name": "x", "Destination": destination},
        ENTRIES[1] | {"Listeners": [LISTENER | {"Services": [{"Name": "*"}, {"Name": "plain"}]}]},
        ENTRIES[2] | {"Services": [{"Name": "*"}, {"Name": "native"}]},
    ):
        await cluster.call("s0", "PUT", "/v1/config", entry)
    assert await links(cluster) == [[*ALL, "x"]] * 2


@simulated()
async def test_watches_follow_a_sidecar_and_a_native_instance(cluster):
    await deploy(cluster)
    for service, path, count in (
        (sidecar("plain"), "health/ingress/plain", 1),
        ({"Service": "plain-proxy"}, "health/ingress/plain", 0),
        (sidecar("plain"), "catalog/gateway-services/in", 4),
        ({"Service": "native", "ID": "2"}, "health/connect/native", 2),
        ({"Service": "other", "ID": "2"}, "health/connect/native", 1),
    ):
        task = await watch(cluster, f"/v1/{path}")
        await register(cluster, service)
        assert len(await asyncio.wait_for(task, 2)) == count


def consul_records(version):
    yield from map(saved.entry, ENTRIES)
    yield saved.record(0, saved.NODE)
    for each in (*SERVICES, {"Service": "consul", "Meta": {"version": version}}):
        service = saved.SERVICE | {"ID": each["Service"]} | each
        service["Proxy"] = saved.SERVICE["Proxy"] | each.get("Proxy", {})
        yield saved.record(0, saved.NODE | {"Service": service})


@simulated()
async def test_an_older_format_has_the_same_rule(cluster):
    await deploy(cluster, held_at=11)
    assert await links(cluster) == LINKS


@simulated()
async def test_a_client_drops_the_wider_answer_of_a_server_of_the_last_release(
    cluster, monkeypatch
):
    def every_service(view, _kind, only):
        return mesh_config.typical_services(view, only)

    with monkeypatch.context() as last_release:
        last_release.setattr(mesh_config, "_wildcard_services", every_service)
        await deploy(cluster)
        assert await links(cluster) == [ALL, ALL]
        paths = ("catalog/gateway-services/in", "health/ingress/plain")
        tasks = [await watch(cluster, f"/v1/{path}") for path in paths]
        cluster.crash("s0")
    await cluster.start("s0")
    assert [len(await asyncio.wait_for(task, 60)) for task in tasks] == [3, 0]


def features(cluster):
    return set(cluster.servers["s0"].machine.state.features.rows)


@simulated()
async def test_the_logged_rule_of_the_last_release_survives_a_restore(cluster):
    await deploy(cluster)
    archive = await cluster.snapshot("s0")
    assert NARROW_WILDCARDS not in features(cluster)
    await cluster.apply(NarrowWildcards())
    assert await cluster.status("s0", "PUT", "/v1/snapshot", archive) == 200
    assert NARROW_WILDCARDS in features(cluster)
    assert await links(cluster) == LINKS


@pytest.mark.parametrize(
    ("version", "named", "stored"),
    [
        ("1.14.0", [], {NARROW_WILDCARDS, "imported-from-1.14"}),
        ("1.12.0", ["native", "plain"], {NARROW_WILDCARDS, "imported-from-1.12"}),
        ("", ["native", "plain"], {NARROW_WILDCARDS}),
        ("1.8.7", ["native", "plain"], set()),
    ],
)
@simulated(1)
async def test_an_import_names_each_service_that_changes(cluster, version, named, stored):
    await cluster.start_client()
    await asyncio.sleep(5)
    archive = saved.archive(*consul_records(version))
    report = await cluster.call("c", "PUT", "/v1/lictor/snapshot/dry-run", archive)
    found = [(it["Name"], it["WidensAccess"]) for it in report["Differences"] if it["Name"] in ALL]
    assert found == [(name, False) for name in named]
    assert await cluster.status("c", "PUT", "/v1/snapshot", archive) == 200
    assert await links(cluster) == LINKS
    # a server of the last release acts on these
    assert {name for name in features(cluster) if "virtual" not in name} == stored


@pytest.mark.parametrize(("version", "is_narrow"), [("1.14.0", True), ("1.8.7", False)])
@migration.beside_consul(1)
async def test_a_live_migration_links_no_more_than_consul(cluster, monkeypatch, version, is_narrow):
    migration.replace_parts(monkeypatch)
    cluster.consul.records += consul_records(version)
    plan = (await migration.step(cluster, "plan", token=migration.ROOT)).json()
    assert not plan["Refusals"]
    assert ("plain" not in str(plan["Differences"])) == is_narrow
    assert (await migration.step(cluster, "start", token=migration.ROOT)).status == 200
    await migration.until_phase(cluster, "mirroring")
    view = View(cluster.servers["s0"].machine.state)
    found = [
        [each.service.name for each in mesh_config.gateway_services(view, name)]
        for name in ("in", "out")
    ]
    assert [[name for name in each if name in ALL] for each in found] == LINKS
    assert (NARROW_WILDCARDS in features(cluster)) == is_narrow
