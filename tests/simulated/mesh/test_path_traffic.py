"""The figures by method and path: what counts, who may read them, and their limits."""

import asyncio
import json

import msgspec
import pytest
from support.proxy_reports import received
from support.simulated_acl import ROOT, form_with_acls, grant
from support.simulated_cluster import simulated

from lictor.connect.traffic.paths import MAX_PATHS, PathCounters
from lictor.connect.traffic.results import classify

TEAM = "aaaaaaaa-0000-0000-0000-00000000000e"
PATHS = "/v1/lictor/traffic/paths"


async def put(cluster, body, token=""):
    content = json.dumps(body).encode()
    return (await cluster.request("s0", "PUT", "/v1/lictor/proxies", content, token=token))[0]


async def serve(cluster, requests, service="api", token=""):
    counters = PathCounters()
    for path, status in requests:
        counters.count(("GET", path), classify(status), 0.02, status, None)
    body = received("web", service, len(requests))
    assert await put(cluster, body | {"Paths": msgspec.to_builtins(counters.drain())}, token) == 200


async def rows(cluster, service="api", token=""):
    found = await cluster.get("s0", f"{PATHS}/{service}", token=token)
    return {row["Path"]: row for row in found["Rows"]}


@simulated(1)
async def test_the_failing_one_of_many_rare_paths_is_first_until_its_minute_is_over(cluster):
    for number in range(30):
        await asyncio.sleep(5)
        await serve(cluster, [*((f"/m{number}x{it}", 200) for it in range(10)), ("/bad", 503)])
    first, *others = (await rows(cluster)).values()
    assert (first["Path"], first["SuccessRate"], first["LastFailure"]) == ("/bad", 0, "503")
    assert (first["Rate"], first["P95"]) == pytest.approx((0.2, 0.02), rel=0.08)
    assert len(others) > 100
    assert sum(row["Rate"] for row in others) == pytest.approx(2, rel=0.05)
    await asyncio.sleep(60)
    assert not await rows(cluster)


@simulated(1)
async def test_floods_of_paths_hide_no_real_or_failing_one_and_lose_no_request(cluster):
    for status, last in ((404, ("/real", 200)), (200, ("/bad", 500)), (500, ("/real", 200))):
        for prefix in "ab":
            await serve(cluster, [*((f"/{prefix}{status}x{n}", status) for n in range(499)), last])
    found = await rows(cluster)
    assert {"/real", "/bad", "*"} <= found.keys()
    assert len(found) == MAX_PATHS + 1
    for field, total in (("Requests", 3000), ("Failures", 1000), ("ClientErrors", 998)):
        assert sum(row[field] for row in found.values()) == total


@simulated()
async def test_a_full_table_costs_the_service_that_filled_it(cluster, monkeypatch):
    monkeypatch.setattr("lictor.registry.server.traffic.paths.MAX_ROWS", 10)
    await form_with_acls(cluster, 1)
    for name, paths in (("noisy", 50), ("api", 3), ("noisy", 50)):
        await serve(cluster, [(f"/p{it}", 200) for it in range(paths)], name, ROOT)
    assert list(await rows(cluster, token=ROOT)) == ["/p0", "/p1", "/p2"]
    noisy = await rows(cluster, "noisy", ROOT)
    assert (len(noisy), sum(row["Requests"] for row in noisy.values())) == (8, 100)


@simulated()
async def test_paths_need_the_permission_of_flows(cluster):
    await form_with_acls(cluster, 1)
    rules = 'service "api" { policy = "read" } service "db" { policy = "read" intentions = "deny" }'
    await grant(cluster, TEAM, rules)
    for name, status in (("api", 200), ("db", 403), ("web", 403)):
        assert await cluster.status("s0", "GET", f"{PATHS}/{name}", token=TEAM) == status
    forged = {"Edges": [], "Paths": [{"Method": "GET", "Path": "/", "Requests": 1}]}
    assert await put(cluster, received("web", "api", 1) | forged, TEAM) == 403


@simulated(1)
async def test_tcp_gets_advice(cluster):
    await put(cluster, received("web", "db", 3, Protocol="tcp"))
    found = await cluster.get("s0", f"{PATHS}/db")
    assert not found["Rows"]
    assert "-protocol" in found["Note"]


@simulated(1)
async def test_invalid_rows_are_refused(cluster):
    row, report = {"Method": "GET", "Path": "/", "Requests": 1}, received("web", "api", 1)
    for bad in ({"Path": "/\x1b[2J"}, {"Path": "/?a"}, {"Path": "/" * 300}, {"Failures": -1}):
        assert await put(cluster, report | {"Paths": [row | bad]}) == 400
    assert await put(cluster, report | {"Paths": [row] * 300}) == 400
