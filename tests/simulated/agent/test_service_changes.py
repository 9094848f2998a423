"""Tags and metadata change in place, at an agent and in the catalog."""

import asyncio

import pytest
from support.polling import eventually
from support.simulated_acl import ROOT, with_acls
from support.simulated_cluster import simulated

from lictor.connect.records import CONTAINER_NAME, OUTBOUND_ONLY, POD_NAME, READY_CHECK
from lictor.registry.model.sync_status import NAMESPACE_KEY
from lictor.sync.instances import SERVICE_KEY, SOURCE

REGISTER = "/v1/agent/service/register"
LOCAL = "/v1/lictor/agent/service/web"
EXTERNAL = "/v1/lictor/catalog/service/web?node=hosted"
WEB = {"Name": "web", "Port": 80, "Tags": ["a", "b"], "Meta": {"k": "1", "old": "x"}}
CHECK = {"CheckID": "alive", "TTL": "100s"}
CHANGE = {"AddTags": ["c", "a"], "RemoveTags": ["b"], "SetMeta": {"k": "2"}, "RemoveMeta": ["old"]}
CHANGED = {"Tags": ["a", "c"], "Meta": {"k": "2"}}
ADD = {"AddTags": ["new"]}
WRITES_WEB = 'service "web" { policy = "write" }'


def external(**fields):
    service = {"Service": "web", "Port": 80, "Tags": WEB["Tags"], "Meta": WEB["Meta"], **fields}
    check = {"CheckID": "alive", "ServiceID": "web", "Status": "warning", "Output": "slow"}
    return {"Node": "hosted", "Address": "10.9.0.1", "Service": service, "Check": check}


async def instance(cluster, name="web", **options):
    (row,) = await cluster.get("s0", f"/v1/health/service/{name}", **options)
    return row


async def listed(cluster, name="web", **options):
    service = (await instance(cluster, name, **options))["Service"]
    return {"Tags": service["Tags"] or [], "Meta": service["Meta"] or {}}


def check_of(row):
    (check,) = (each for each in row["Checks"] if each["CheckID"] == "alive")
    return check["Status"], check["Output"], check["ServiceTags"]


async def restart(cluster):
    await cluster.restart("s0")
    await cluster.until_ready()
    await asyncio.sleep(5.0)


@simulated(1)
async def test_a_change_keeps_the_checks_and_outlasts_a_reload_and_a_crash(cluster):
    await cluster.call("s0", "PUT", REGISTER, WEB | {"Check": CHECK})
    await cluster.call("s0", "PUT", "/v1/agent/check/warn/alive?note=slow")
    await asyncio.sleep(60.0)
    assert await cluster.call("s0", "PUT", LOCAL, CHANGE) == CHANGED
    assert await listed(cluster) == CHANGED
    assert check_of(await instance(cluster)) == ("warning", "slow", ["a", "c"])
    assert await cluster.call("s0", "PUT", LOCAL, CHANGE) == CHANGED
    await cluster.call("s0", "PUT", "/v1/agent/reload")
    await asyncio.sleep(41.0)
    assert check_of(await instance(cluster))[0] == "critical"  # the TTL did not start again
    await restart(cluster)
    assert await listed(cluster) == CHANGED
    assert (await cluster.get("s0", "/v1/agent/checks"))["alive"]["ServiceTags"] == ["a", "c"]


@pytest.mark.parametrize("path", [LOCAL, EXTERNAL])
@simulated(1)
async def test_concurrent_changes_all_last(cluster, path):
    await cluster.start_client()
    await cluster.until_ready()
    if path == LOCAL:
        await cluster.call("c", "PUT", REGISTER, WEB)
    else:
        await cluster.call("c", "PUT", "/v1/catalog/register", external())
    names = [f"t{number}" for number in range(16)]
    agents = ["c", "c" if path == LOCAL else "s0"] * 8
    await asyncio.gather(
        *(
            cluster.call(agent, "PUT", path, {"AddTags": [name], "SetMeta": {name: "1"}})
            for agent, name in zip(agents, names, strict=True)
        )
    )
    await asyncio.sleep(5.0)
    found = await listed(cluster)
    assert sorted(found["Tags"]) == sorted([*WEB["Tags"], *names])
    assert found["Meta"] == WEB["Meta"] | dict.fromkeys(names, "1")


@simulated(1)
async def test_an_external_instance_keeps_its_checks_and_its_other_fields(cluster):
    await cluster.call("s0", "PUT", "/v1/catalog/register", external(Address="10.9.0.2"))
    before = (await instance(cluster))["Service"]
    assert await cluster.call("s0", "PUT", EXTERNAL, CHANGE) == CHANGED
    row = await instance(cluster)
    assert row["Service"] == before | CHANGED | {"ModifyIndex": row["Service"]["ModifyIndex"]}
    assert check_of(row) == ("warning", "slow", ["a", "c"])
    await cluster.call("s0", "PUT", "/v1/catalog/deregister", {"Node": "hosted"})
    assert await cluster.status("s0", "PUT", EXTERNAL, CHANGE) == 404
    assert await cluster.status("s0", "PUT", LOCAL, CHANGE) == 404
    assert await cluster.status("s0", "PUT", EXTERNAL.partition("?")[0], CHANGE) == 400


@pytest.mark.parametrize("path", [LOCAL, EXTERNAL])
@simulated(1)
async def test_an_instance_in_maintenance_changes_and_stays_in_maintenance(cluster, path):
    if path == LOCAL:
        await cluster.call("s0", "PUT", REGISTER, WEB)
    else:
        await cluster.call("s0", "PUT", "/v1/catalog/register", external() | {"Check": None})
    await cluster.call("s0", "PUT", "/v1/lictor/maintenance", {"ServiceName": "web", "Force": True})
    assert await cluster.call("s0", "PUT", path, CHANGE) == await listed(cluster) == CHANGED
    assert await cluster.get("s0", "/v1/health/service/web?passing") == []


@simulated(1)
async def test_an_external_instance_of_another_datacenter_changes_there(cluster):
    await cluster.add_datacenter()
    await cluster.call("far", "PUT", "/v1/catalog/register", external() | {"Node": "s0"})
    await cluster.call("s0", "PUT", REGISTER, WEB)
    path = "/v1/lictor/catalog/service/web?node=s0&dc=dc2"
    assert await cluster.call("s0", "PUT", path, CHANGE) == CHANGED
    assert (await cluster.get("far", "/v1/catalog/service/web"))[0]["ServiceTags"] == ["a", "c"]
    assert (await listed(cluster))["Tags"] == WEB["Tags"]


@simulated(1)
async def test_a_sidecar_follows_in_what_it_inherited_also_after_a_restart(cluster):
    async def register(**sidecar):
        await cluster.call("s0", "PUT", REGISTER, WEB | {"Connect": {"SidecarService": sidecar}})

    await register()
    before = (await instance(cluster, "web-sidecar-proxy"))["Service"]
    await cluster.call("s0", "PUT", LOCAL, CHANGE)
    after = (await instance(cluster, "web-sidecar-proxy"))["Service"]
    assert after == before | CHANGED | {"ModifyIndex": after["ModifyIndex"]}
    await register(Tags=WEB["Tags"])  # its own, although they are equal
    await restart(cluster)
    await cluster.call("s0", "PUT", LOCAL, CHANGE)
    assert await listed(cluster, "web-sidecar-proxy") == CHANGED | {"Tags": WEB["Tags"]}


@simulated(1)
async def test_a_change_that_the_sidecar_cannot_take_changes_neither(cluster):
    await cluster.call("s0", "PUT", REGISTER, WEB | {"Connect": {"SidecarService": {}}})
    full = {"SetMeta": {f"k{number}": "" for number in range(62)}}
    await cluster.call("s0", "PUT", f"{LOCAL}-sidecar-proxy", full)
    assert await cluster.status("s0", "PUT", LOCAL, {"SetMeta": {"more": ""}}) == 400
    assert (await listed(cluster))["Meta"] == WEB["Meta"]


@simulated(1)
async def test_a_change_builds_on_the_tags_that_override_the_agents(cluster):
    await cluster.start_client()
    await cluster.until_ready()
    await cluster.call("c", "PUT", REGISTER, WEB | {"EnableTagOverride": True})
    await asyncio.sleep(5.0)
    override = external(Tags=["primary"], EnableTagOverride=True) | {"Check": None}
    override |= {"Node": "c", "SkipNodeUpdate": True}
    await cluster.call("s0", "PUT", "/v1/catalog/register", override)
    await asyncio.gather(*(cluster.call("c", "PUT", LOCAL, {"AddTags": [tag]}) for tag in "xy"))
    await asyncio.sleep(150.0)
    assert sorted((await listed(cluster))["Tags"]) == ["primary", "x", "y"]
    cluster.crash("s0")
    assert await cluster.status("c", "PUT", LOCAL, ADD) == 500
    assert "new" not in (await cluster.get("c", "/v1/agent/services"))["web"]["Tags"]


@simulated(1)
async def test_a_change_during_an_outage_reaches_the_catalog_after_it(cluster):
    await cluster.start_client()
    await cluster.until_ready()
    await cluster.call("c", "PUT", REGISTER, WEB)
    cluster.crash("s0")
    assert await cluster.call("c", "PUT", LOCAL, CHANGE) == CHANGED
    await restart(cluster)
    await asyncio.sleep(60.0)
    assert await listed(cluster) == CHANGED


@simulated(1, services=[{"name": "filed", "port": 1, "connect": {"sidecar_service": {}}}])
async def test_an_instance_that_would_be_registered_again_is_refused_with_its_origin(cluster):
    async def refusal(path):
        status, body = await cluster.request("s0", "PUT", path, ADD)
        assert status == 409
        return body.decode()

    sidecar = {"Connect": {"SidecarService": {}}}
    for query, fields, origin in [
        ("", {"Meta": {"external-source": "docker", CONTAINER_NAME: "shop-web-1"}}, "shop-web-1"),
        ("", {"Meta": SOURCE | {POD_NAME: "web-5d9"}}, "web-5d9"),
        ("", {"Meta": {"external-source": "nomad"}}, "Nomad"),
        ("", {"Check": CHECK | {"Name": READY_CHECK}}, "lictor run"),
        ("?defined-in=app.toml", {"Check": CHECK}, "app.toml"),
    ]:
        await cluster.call("s0", "PUT", REGISTER + query, WEB | sidecar | fields)
        assert origin in await refusal(LOCAL)
        assert origin in await refusal(f"{LOCAL}-sidecar-proxy")
    await restart(cluster)
    assert "app.toml" in await refusal(LOCAL)
    assert (await listed(cluster))["Tags"] == WEB["Tags"]
    await cluster.call("s0", "PUT", REGISTER, WEB)
    assert await cluster.call("s0", "PUT", LOCAL, CHANGE) == CHANGED

    assert "configuration" in await refusal("/v1/lictor/agent/service/filed-sidecar-proxy")
    await cluster.call("s0", "PUT", REGISTER, {"Name": "filed"})  # until the next reload
    assert "configuration" in await refusal("/v1/lictor/agent/service/filed")

    synced = SOURCE | {NAMESPACE_KEY: "shop", SERVICE_KEY: "front"}
    await cluster.call("s0", "PUT", "/v1/catalog/register", external(Meta=synced))
    assert "shop/front" in await refusal(EXTERNAL)


@pytest.mark.parametrize("path", [LOCAL, EXTERNAL])
@simulated(1)
async def test_a_change_has_the_limits_of_a_registration(cluster, path):
    if path == LOCAL:
        await cluster.call("s0", "PUT", REGISTER, WEB)
    else:
        await cluster.call("s0", "PUT", "/v1/catalog/register", external())
    for change, status in [
        ({}, 400),
        ({"Tags": ["a"]}, 400),
        ({"AddTags": "a"}, 400),
        ({"AddTags": ["x"], "RemoveTags": ["x"]}, 400),
        ({"AddTags": [""]}, 400),
        ({"SetMeta": {"x": ""}, "RemoveMeta": ["x"]}, 400),
        ({"SetMeta": {"no spaces": ""}}, 400),
        ({"SetMeta": {"consul-x": ""}}, 400),
        ({"SetMeta": {"x": "x" * 513}}, 400),
        ({"SetMeta": {f"k{number}": "" for number in range(63)}}, 400),
        ({"SetMeta": {OUTBOUND_ONLY: "true"}}, 400),
        ({"SetMeta": {"external-source": "nomad"}}, 400),
        ({"AddTags": [str(number) for number in range(9999)]}, 413),
    ]:
        assert await cluster.status("s0", "PUT", path, change) == status, change
    assert await listed(cluster) == {"Tags": WEB["Tags"], "Meta": WEB["Meta"]}
    await cluster.call("s0", "PUT", path, {"AddTags": ["x" * 300_000]})
    assert await cluster.status("s0", "PUT", path, {"AddTags": ["y" * 300_000]}) == 413


@with_acls(1)
async def test_a_change_needs_only_the_right_to_write_the_service(cluster):
    owner = await cluster.create_token('service_prefix "web" { policy = "write" }')
    editor = await cluster.create_token(WRITES_WEB)
    others = [
        "",
        await cluster.create_token('service "db" { policy = "write" }'),
        await cluster.create_token('service "web" { policy = "read" }'),
        await cluster.create_token('service "web-sidecar-proxy" { policy = "write" }'),
    ]
    with_sidecar = WEB | {"Check": CHECK, "Connect": {"SidecarService": {}}}
    await cluster.call("c", "PUT", REGISTER, with_sidecar, token=owner)
    await cluster.manage("PUT", "/v1/catalog/register", external(Service="web", ID="web"))
    through_catalog = "/v1/lictor/catalog/service/web?node=C"
    for path in (LOCAL, f"{LOCAL}-sidecar-proxy", EXTERNAL, through_catalog):
        for token in others:
            for change in (ADD, {"AddTags": ["a"]}):
                assert await cluster.status("c", "PUT", path, change, token=token) == 403
    for path in (LOCAL, EXTERNAL, through_catalog):
        assert await cluster.call("c", "PUT", path, CHANGE, token=editor) == CHANGED
    assert await listed(cluster, "web-sidecar-proxy", token=ROOT) == CHANGED

    status, body = await cluster.request("s0", "PUT", through_catalog, ADD, token=editor)
    assert (status, b'"C"' in body) == (409, True)  # although it may not read the node
    _, body = await cluster.request("s0", "PUT", through_catalog, ADD, token=ROOT)
    assert cluster.world.host("c").address in body.decode()

    await cluster.revoke_token(editor)
    await cluster.restart("c")
    await cluster.manage("PUT", "/v1/catalog/deregister", {"Node": "hosted"})
    await cluster.manage("PUT", "/v1/catalog/deregister", {"Node": "c", "ServiceID": "web"})
    await eventually(lambda: cluster.get("s0", "/v1/catalog/service/web", token=ROOT), within=300)
    assert await listed(cluster, token=ROOT) == CHANGED  # synced with the token of the owner
