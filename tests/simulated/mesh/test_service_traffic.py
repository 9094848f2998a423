"""Each service's figures and their history: what counts, who may read them, and their limits."""

from __future__ import annotations

import asyncio
import json

import pytest
from support.proxy_reports import received, sent
from support.simulated_acl import ROOT, form_with_acls, grant
from support.simulated_cluster import simulated

TEAM = "aaaaaaaa-0000-0000-0000-00000000000e"
SERVICES, HISTORY = "/v1/lictor/traffic/services", "/v1/lictor/traffic/history"


async def put(cluster, path, *bodies, at="s0", token=""):
    for body in bodies:
        reply = await cluster.request(
            at, "PUT", f"/v1/{path}", json.dumps(body).encode(), token=token
        )
        assert reply[0] == 200, reply


async def report(cluster, *bodies, **options):
    await put(cluster, "lictor/proxies", *bodies, **options)


async def register(cluster, *names, **options):
    bodies = ({"Node": it, "Address": "192.0.2.1", "Service": {"Service": it}} for it in names)
    await put(cluster, "catalog/register", *bodies, **options)


async def intend(cluster, source, destination, action, **options):
    path = f"connect/intentions/exact?source={source}&destination={destination}"
    await put(cluster, path, {"Action": action}, **options)


async def figures(cluster, service, token=""):
    (found,) = (await cluster.get("s0", f"{SERVICES}?service={service}", token=token))["Services"]
    return found


def counts(part):
    return part["Requests"], part["Failures"], part["Denied"]


@simulated(1)
async def test_the_history_has_15_minutes_by_subset_and_a_steady_rate_stays_steady(cluster):
    await register(cluster, "web", "api")
    for number in range(240):
        await asyncio.sleep(4)
        await report(cluster, sent("web", "api", 40, subset="v1") | {"Seconds": 4})
        if number >= 210:
            slow = sent("web", "api", 8, subset="v2", seconds=0.5, Failures=2)
            await report(cluster, slow | {"Seconds": 4})
    history = await cluster.get("s0", f"{HISTORY}/api")
    old, new = history["Subsets"]
    assert old["Rate"] == pytest.approx([10] * 90, rel=0.01)
    assert old["P95"] == pytest.approx([0.01] * 90, rel=0.08)
    assert (new["Subset"], new["Rate"][70], new["SuccessRate"][70]) == ("v2", 0, None)
    assert new["SuccessRate"][-9:] == pytest.approx([0.75] * 9)
    total = (await figures(cluster, "api"))["Inbound"]
    assert (total["Rate"], total["SuccessRate"]) == pytest.approx((12, 46 / 48), rel=0.01)
    assert (total["P95"], total["UsualP95"]) == pytest.approx((0.5, 0.01), rel=0.08)
    assert (await figures(cluster, "web"))["Outbound"] == total


@simulated(1)
async def test_a_call_counts_once_and_a_denied_caller_is_not_believed(cluster):
    await register(cluster, "web", "api", "rogue")
    await intend(cluster, "rogue", "api", "deny")
    await report(cluster, sent("web", "other", 0))
    await report(cluster, received("web", "api", 9, Denied=2), sent("web", "api", 10, Failures=1))
    await report(cluster, received("native", "api", 100))
    await report(cluster, sent("rogue", "api", 5000, Failures=4000))
    await report(cluster, received("rogue", "api", 1000, Denied=1000))
    assert counts((await figures(cluster, "api"))["Inbound"]) == (1110, 1, 1002)
    assert counts((await figures(cluster, "rogue"))["Outbound"]) == (5000, 4000, 1000)


@simulated(1)
async def test_a_redirected_call_counts_for_the_service_that_got_it(cluster):
    await register(cluster, "old", "new")
    for _ in range(4):
        await report(cluster, sent("web", "old", 10, to="new"), received("web", "new", 10))
        await asyncio.sleep(5)
    assert counts((await figures(cluster, "new"))["Inbound"]) == (40, 0, 0)
    old = await figures(cluster, "old")
    assert "Inbound" not in old
    assert [(it["Service"], it["Requests"]) for it in old["Forwarded"]] == [("new", 40)]
    edges = (await cluster.get("s0", "/v1/lictor/traffic"))["Edges"]
    assert [(it["Destination"], it["Requests"]) for it in edges] == [("new", 40)]


@simulated(1)
async def test_a_split_with_another_service_counts_each_request_once(cluster):
    await register(cluster, "web", "api", "canary")
    here, there = sent("web", "api", 20), sent("web", "api", 20, to="canary", seconds=1, Failures=5)
    whole = sent("web", "api", 40, Failures=5) | {"Routes": here["Routes"] + there["Routes"]}
    for _ in range(20):
        await asyncio.sleep(5)
        await report(cluster, received("web", "api", 20), received("web", "canary", 20), whole)
    edges = (await cluster.get("s0", "/v1/lictor/traffic"))["Edges"]
    found = [(it["Destination"], round(it["Rate"], 1), it["SuccessRate"]) for it in edges]
    assert found == [("api", 4, 1), ("canary", 4, 0.75)]
    rates = [(await figures(cluster, name))["Inbound"]["Rate"] for name in ("api", "canary")]
    assert rates == pytest.approx([4, 4], rel=0.02)
    assert (await figures(cluster, "web"))["Outbound"]["Rate"] == pytest.approx(8, rel=0.02)
    history = await cluster.get("s0", f"{HISTORY}/api")
    (line,) = history["Forwarded"]
    assert line["Service"] == "canary"
    assert (history["Inbound"]["Rate"][-1], line["Rate"][-1]) == pytest.approx((4, 4), rel=0.02)


@simulated(1)
async def test_denials_are_over_once_calls_have_succeeded_since(cluster):
    async def recovered():
        (edge,) = (await cluster.get("s0", "/v1/lictor/traffic"))["Edges"]
        parts = (edge, (await figures(cluster, "api"))["Inbound"])
        assert all(part["Denied"] for part in parts)
        return [part.get("Recovered", False) for part in parts]

    await register(cluster, "web", "api")
    for denied, reports, expected in ((10, 4, False), (0, 6, True), (1, 1, False)):
        for _ in range(reports):
            await report(cluster, sent("web", "api", 10), received("web", "api", 10, Denied=denied))
            await asyncio.sleep(5)
        assert await recovered() == [expected, expected]


@simulated(1)
async def test_tcp_counts_open_connections_and_those_that_miss_the_application(cluster):
    await register(cluster, "web", "db")
    await report(cluster, sent("web", "db", 10, Protocol="tcp", Open=3))
    await report(cluster, received("web", "db", 10, Protocol="tcp", Failures=7, Open=3))
    db, web = await figures(cluster, "db"), await figures(cluster, "web")
    assert (db["Inbound"]["Protocol"], db["Open"]) == ("tcp", 3)
    assert counts(db["Inbound"]) == counts(web["Outbound"]) == (10, 7, 0)


@simulated(1)
async def test_series_end_with_their_service_or_their_traffic(cluster):
    async def charted():
        names = ("quiet", "gone", "unknown")
        return [it for it in names if "Inbound" in await cluster.get("s0", f"{HISTORY}/{it}")]

    await register(cluster, "quiet", "gone")
    await report(cluster, *(sent("web", name, 1) for name in ("quiet", "gone", "unknown")))
    assert await charted() == ["quiet", "gone"]
    await put(cluster, "catalog/deregister", {"Node": "gone"})
    await asyncio.sleep(70)
    assert (await cluster.get("s0", SERVICES))["Services"] == []
    assert await charted() == ["quiet"]
    await asyncio.sleep(870)
    assert await charted() == []


@pytest.mark.parametrize("known_by", ["its series", "an intention"])
@simulated(1)
async def test_calls_to_a_service_that_has_stopped_count_as_its_failures(cluster, known_by):
    await intend(cluster, "rogue", "*", "deny")
    if known_by == "an intention":
        await intend(cluster, "web", "db", "allow")
    else:
        await register(cluster, "db")
        await report(cluster, sent("web", "db", 1, Protocol="tcp"))
        await put(cluster, "catalog/deregister", {"Node": "db"})
    for _ in range(20):
        await asyncio.sleep(5)
        for ends in (("web", "db"), ("web", "unknown"), ("web", "*")):
            await report(cluster, sent(*ends, 1, Protocol="tcp", Failures=1))
        await report(cluster, sent("rogue", "db", 9, Protocol="tcp"))
    found = (await cluster.get("s0", SERVICES))["Services"]
    assert [(it["Service"], it["Inbound"]["SuccessRate"]) for it in found] == [("db", 0)]


@simulated(3)
async def test_a_new_leader_starts_again_and_still_lists_the_changes(cluster):
    at = await cluster.follower()
    await asyncio.sleep(60)
    defaults = {"Kind": "service-defaults", "Name": "api", "Protocol": "http"}
    splitter = {"Kind": "service-splitter", "Name": "api", "Splits": [{"Weight": 100}]}
    await put(cluster, "config", defaults, splitter, splitter | {"Meta": {"a": "b"}}, at=at)
    await report(cluster, sent("web", "api", 100))
    cluster.crash(await cluster.leader())
    await cluster.leader()
    await report(cluster, sent("web", "api", 1), at=at)
    found, history = await cluster.get(at, SERVICES), await cluster.get(at, f"{HISTORY}/api")
    assert found["Window"] < 10
    assert [each["Inbound"]["Requests"] for each in found["Services"]] == [1]
    assert (history["Steps"], history["Inbound"]["Rate"]) == (0, [])
    assert [each.get("Weights") for each in history["Changes"]] == [None, {"api": 100}]


@simulated()
async def test_a_token_reads_only_its_services_and_intentions(cluster):
    await form_with_acls(cluster, 1)
    await grant(cluster, TEAM, 'service "api" { policy = "read" intentions = "deny" }')
    await register(cluster, "web", "api", token=ROOT)
    await intend(cluster, "web", "api", "allow", token=ROOT)
    await report(cluster, sent("web", "api", 1), token=ROOT)
    for token, names in ((ROOT, ["api", "web"]), (TEAM, ["api"]), ("", [])):
        found = await cluster.get("s0", SERVICES, token=token)
        assert [each["Service"] for each in found["Services"]] == names
    for path in (f"{SERVICES}?service=web", f"{HISTORY}/web"):
        assert await cluster.status("s0", "GET", path, token=TEAM) == 403
    assert "Changes" in await cluster.get("s0", f"{HISTORY}/api", token=ROOT)
    assert "Changes" not in await cluster.get("s0", f"{HISTORY}/api", token=TEAM)


@simulated()
async def test_a_full_table_costs_the_token_that_filled_it(cluster, monkeypatch):
    monkeypatch.setattr("lictor.registry.server.traffic.service_table.MAX_SERIES", 10)
    await form_with_acls(cluster, 1)
    await grant(cluster, TEAM, 'service "noisy" { policy = "write" }')
    await register(cluster, "web", "api", "noisy", token=ROOT)
    await intend(cluster, "web", "api", "allow", token=ROOT)
    flood = [sent("noisy", "noisy", 1, subset=f"v{number}") for number in range(20)]
    for _ in range(2):
        await report(cluster, *flood, token=TEAM)
        await report(cluster, sent("web", "api", 1), token=ROOT)
    assert (await figures(cluster, "api", ROOT))["Inbound"]["Requests"] == 2
    assert len((await figures(cluster, "noisy", TEAM))["Subsets"]) == 5
    assert (await cluster.get("s0", SERVICES, token=TEAM))["Truncated"]
