"""The search of the audit log, at a client agent."""

from __future__ import annotations

import asyncio

import pytest
from support.simulated_acl import ROOT, with_acls
from support.simulated_cluster import simulated

pytestmark = pytest.mark.slow

SEARCH = "/v1/lictor/audit/search"


@with_acls(1)
async def test_the_whole_log_is_searched_by_object_token_and_time(cluster):
    made = await cluster.manage(
        "PUT",
        "/v1/acl/token",
        {"Description": "Deploy bot", "Policies": [{"Name": "global-management"}]},
    )
    for method, path in (("PUT", "App/pool"), ("PUT", "other"), ("DELETE", "App/?recurse")):
        await cluster.request("c", method, f"/v1/kv/{path}", token=made["SecretID"])
        await asyncio.sleep(1)
    for _ in range(5):
        await cluster.request("c", "DELETE", "/v1/kv/noise", token=ROOT)

    async def search(query):
        return await cluster.get("c", f"{SEARCH}?limit=3&{query}", token=ROOT)

    put, other, tree = found = await search("accessor=deploy")
    assert {(each["Accessor"], each["TokenDescription"]) for each in found} == {
        (made["AccessorID"], "Deploy bot")
    }
    for query, expected in (
        (f"accessor={made['AccessorID'][:8]}", found),
        ("object=app/pool", [put, tree]),
        ("object=kv/app/pool&operation=set", [put]),
        (f"since={other['Time']}&until={tree['Time']}", [other, tree]),
        (f"object=kv/&before={tree['Seq']}", [put, other]),
        (f"after={put['Seq'] - 1}", found),
        ("object=app/pool&outcome=denied", []),
    ):
        assert await search(query) == expected, query
    assert await cluster.status("c", "GET", SEARCH) == 403


@with_acls(1)
async def test_a_deleted_or_expired_token_keeps_its_last_description(cluster):
    policies = {"Policies": [{"Name": "global-management"}]}
    deleted = await cluster.manage("PUT", "/v1/acl/token", policies | {"Description": "Draft"})
    path = f"/v1/acl/token/{deleted['AccessorID']}"
    await cluster.manage("PUT", path, policies | {"Description": "Deploy bot"})
    brief = policies | {"Description": "Night job " + "x" * 200, "ExpirationTTL": "1m"}
    expired = await cluster.manage("PUT", "/v1/acl/token", brief)
    for token in (deleted, expired):
        await cluster.request("c", "PUT", "/v1/kv/note", token=token["SecretID"])
    await cluster.manage("DELETE", path)
    await asyncio.sleep(120)

    found = await cluster.get("c", f"{SEARCH}?object=kv/note", token=ROOT)
    assert [each["TokenDescription"] for each in found] == [
        "Deploy bot",
        brief["Description"][:128],
    ]
    assert await cluster.get("c", f"{SEARCH}?accessor=deploy", token=ROOT) == found[:1]


@simulated(1)
async def test_a_search_with_a_bad_parameter_is_refused(cluster):
    for query in ("since=5", "until=noon", "outcome=x", "before=x", f"object={'x' * 2000}"):
        assert await cluster.status("s0", "GET", f"{SEARCH}?{query}") == 400, query
