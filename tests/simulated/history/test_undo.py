"""The history through the API: beside busy writers, with ACLs, in an upgrade; entry rollbacks."""

from __future__ import annotations

import json

from support.simulated_acl import READER, ROOT, grant, with_acls
from support.simulated_cluster import simulated

from lictor.registry.config_entries.validation import decode_entry
from lictor.registry.model.commands.mesh import SetConfigEntry

HISTORY, ROLLBACK = "/v1/lictor/history", "/v1/lictor/rollback"
BUDGET = 256 << 10
RULE = {"SourceName": "web", "DestinationName": "db", "Action": "allow", "Meta": {"ticket": "1"}}


async def roll_back(cluster, entry, index, *, token=""):
    status, body = await cluster.request("s0", "GET", f"/v1/config/{entry}", token=token)
    cas = json.loads(body)["ModifyIndex"] if status == 200 else 0
    path = f"{ROLLBACK}/config/{entry}?to={index}&cas={cas}"
    return await cluster.request("s0", "PUT", path, token=token)


@with_acls(1, **{"history.max_bytes": BUDGET})
async def test_a_team_restores_its_revisions_after_others_filled_the_budget_a_hundred_times(
    cluster,
):
    await grant(cluster, READER, 'key_prefix "app/" { policy = "write" }')
    for number in range(5):
        await cluster.manage("PUT", "/v1/kv/app/pool", b"%d" % number)
        rule = {"Action": "allow", "Description": str(number)}
        await cluster.manage("PUT", "/v1/connect/intentions/exact?source=web&destination=db", rule)
    state = cluster.agents["s0"].server.machine.state
    for number in range(100):
        for key in ("tf/state", f"tf/jobs/{number}"):
            await cluster.manage("PUT", f"/v1/kv/{key}", str(number).encode().ljust(BUDGET // 2))
        await cluster.manage("DELETE", f"/v1/kv/tf/jobs/{number}")
        assert state.history.size_bytes <= BUDGET

    async def as_team(path):
        return await cluster.get("s0", path, token=READER)

    revisions = await as_team(f"{HISTORY}/kv/app/pool")
    first = revisions[-1]["Index"]
    assert [each["Key"] for each in await as_team(f"/v1/kv/?recurse&at={first}")] == ["app/pool"]
    assert (await cluster.request("s0", "GET", f"/v1/kv/?recurse&at={first}", token=ROOT))[0] == 410
    hidden = await cluster.request("s0", "GET", f"/v1/kv/tf/state?at={first}", token=READER)
    assert hidden[0] == 403
    folder = await as_team(f"{HISTORY}/folder/?limit=3")
    folder["Changes"] += (await as_team(f"{HISTORY}/folder/?page={folder['Next']}"))["Changes"]
    assert [each["Index"] for each in folder["Changes"]] == [each["Index"] for each in revisions]
    assert folder["CompleteAfter"] < first
    assert (await as_team(f"{HISTORY}/deleted/"))["Changes"] == []
    assert "Largest" not in await as_team(HISTORY)
    assert (await cluster.manage("GET", HISTORY))["Largest"][0]["Prefix"].startswith("tf/")

    rules = await cluster.manage("GET", f"{HISTORY}/config/service-intentions/db")
    for number, key, rule in zip(range(4, -1, -1), revisions, rules, strict=True):
        path = f"{ROLLBACK}/kv/app/pool?to={key['Index']}&cas=9999"
        assert await cluster.request("s0", "PUT", path, token=READER) == (200, b"true")
        assert await as_team("/v1/kv/app/pool?raw") == number
        done = await roll_back(cluster, "service-intentions/db", rule["Index"], token=ROOT)
        assert done == (200, b"true")
        (now,) = await cluster.manage("GET", "/v1/connect/intentions")
        assert now["Description"] == str(number)
    denied = await cluster.request(
        "s0", "PUT", f"{ROLLBACK}/config/service-intentions/db?to={first}&cas=0", token=READER
    )
    assert denied[0] == 403


@simulated(1, **{"connect.enabled": True})
async def test_a_rollback_restores_an_entry_with_its_identity(cluster):
    async def index_of(entry):
        return (await cluster.get("s0", f"/v1/config/{entry}"))["ModifyIndex"]

    async def put(**entry):
        await cluster.call("s0", "PUT", "/v1/config", entry)

    created = await cluster.call("s0", "POST", "/v1/connect/intentions", RULE)
    path, then = f"/v1/connect/intentions/{created['ID']}", await index_of("service-intentions/db")
    before = await cluster.get("s0", path)
    await cluster.call("s0", "PUT", path, RULE | {"DestinationName": "other"})
    assert (await roll_back(cluster, "service-intentions/db", then))[0] == 500
    await cluster.call("s0", "DELETE", path)
    assert await roll_back(cluster, "service-intentions/db", then) == (200, b"true")
    after = await cluster.get("s0", path)
    assert all(after[name] == before[name] for name in ("Meta", "CreatedAt", "UpdatedAt"))

    await put(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await cluster.apply(SetConfigEntry(decode_entry("service-defaults", {"Name": "a"})))
    protocols = {await index_of("service-defaults/a"): "tcp"}  # as an older release stored it
    await cluster.call("s0", "DELETE", "/v1/config/service-defaults/a")
    await put(Kind="service-defaults", Name="a")
    protocols[await index_of("service-defaults/a")] = "http"
    for index, protocol in protocols.items():
        assert await roll_back(cluster, "service-defaults/a", index) == (200, b"true")
        assert (await cluster.get("s0", "/v1/discovery-chain/a"))["Chain"]["Protocol"] == protocol

    await put(Kind="tcp-route", Name="r", Parents=[{"Name": "g"}], Services=[{"Name": "db"}])
    route = await cluster.get("s0", "/v1/config/tcp-route/r")
    await cluster.call("s0", "DELETE", "/v1/config/tcp-route/r")
    assert await roll_back(cluster, "tcp-route/r", route["ModifyIndex"]) == (200, b"true")
    assert (await cluster.get("s0", "/v1/config/tcp-route/r"))["CreateIndex"] == route[
        "CreateIndex"
    ]
    stale = f"{ROLLBACK}/config/tcp-route/r?to={then}&cas={route['ModifyIndex']}"
    assert await cluster.request("s0", "PUT", stale) == (200, b"false")
