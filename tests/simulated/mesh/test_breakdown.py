"""The traffic by subset and by route: its sums, who may add to it and read it, and its limits."""

from __future__ import annotations

import asyncio
import json
from bisect import bisect_left

import pytest
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families
from support.simulated_acl import ROOT, form_with_acls, grant
from support.simulated_cluster import simulated

from lictor.cli.commands.init.grants import POLICIES
from lictor.connect.traffic.latency import FINE_BOUNDS
from lictor.registry.limits.budget import is_offloaded
from lictor.registry.model.acl import METRICS_POLICY

TEAM = "aaaaaaaa-0000-0000-0000-00000000000e"
TRAFFIC = "/v1/lictor/traffic"


def count(subset="v1", requests=1, *, seconds=0.01, **fields):
    return {
        "Destination": "api",
        "Route": "default",
        "Service": "api",
        "Subset": subset,
        "Protocol": "http",
        "Requests": requests,
        "FineLatencies": {"First": bisect_left(FINE_BOUNDS, seconds), "Counts": [requests]},
    } | fields


def edge(source, direction, **fields):
    ends = {"Source": source, "Destination": "api"}
    return ends | {"Direction": direction, "Protocol": "tcp"} | fields


async def report(cluster, service, *routes, at="s0", token="", status=200, **fields):
    body = {"ProxyID": "p", "Service": service, "DataPlane": "envoy", "Routes": routes} | fields
    sent = json.dumps(body).encode()
    assert await cluster.status(at, "PUT", "/v1/lictor/proxies", sent, token=token) == status


async def read(cluster, by="subsets", service="api", *, at="s0", token=""):
    return await cluster.get(at, f"{TRAFFIC}/{by}?service={service}", token=token)


def cells(found, *names):
    return [tuple(row[name] for name in names) for row in found["Rows"]]


async def write(cluster, kind, name, *, token="", **fields):
    body = json.dumps({"Kind": kind, "Name": name} | fields).encode()
    assert await cluster.request("s0", "PUT", "/v1/config", body, token=token) == (200, b"true")


async def intend(cluster, destination, *, token="", **sources):
    listed = [
        {"Name": name, "Action" if isinstance(rule, str) else "Permissions": rule}
        for name, rule in sources.items()
    ]
    await write(cluster, "service-intentions", destination, Sources=listed, token=token)


@simulated(3)
async def test_rows_sum_over_callers_and_start_again_with_a_new_leader(cluster):
    at = await cluster.follower()
    for _ in range(30):
        await asyncio.sleep(5)
        slow = count("v2", 10, seconds=0.5, Failures=10, Route="/new*")
        await report(cluster, "web", count("v1", 60, ClientErrors=6, Retried=3), slow, at=at)
        await report(cluster, "job", count("v1", 30, Datacenter="dc1"), at=at)
    found = await read(cluster, at=at)
    assert cells(found, "Subset", "SuccessRate") == [("v1", 1), ("v2", 0)]
    old, new = found["Rows"]
    assert (old["Rate"], new["P50"]) == (pytest.approx(18, rel=0.01), pytest.approx(0.5, rel=0.08))
    assert 11 * 90 <= old["Requests"] == 15 * old["ClientErrors"] <= 12 * 90
    assert old["Total"]["Requests"] == sum(old["Total"]["FineLatencies"]["Counts"]) == 2700
    assert (30 * old["Retried"], old["Total"]["Retried"]) == (old["Requests"], 90)
    routes = await read(cluster, "routes", at=at)
    assert cells(routes, "Route", "SuccessRate") == [("/new*", 0), ("default", 1)]

    cluster.crash(await cluster.leader())
    await cluster.leader()
    await report(cluster, "web", count(), at=at)
    later = await read(cluster, at=at)
    ((total,),) = cells(later, "Total")
    assert total["Requests"] == 1
    assert later["Epoch"] != found["Epoch"]
    assert total["Epoch"] != old["Total"]["Epoch"]


@simulated(1)
async def test_an_idle_row_expires_and_returns_with_another_epoch(cluster):
    await report(cluster, "web", count())
    ((first,),) = cells(await read(cluster), "Total")
    await asyncio.sleep(61)
    assert (await read(cluster))["Rows"] == []
    await report(cluster, "web", count())
    ((second,),) = cells(await read(cluster), "Total")
    assert (second["Requests"], second["Epoch"] == first["Epoch"]) == (1, False)


@simulated(1)
async def test_failover_does_not_count_for_the_local_subset(cluster):
    await report(cluster, "web", count(), count("v1", 2, Datacenter="dc2"), count(Service="spare"))
    assert cells(await read(cluster), "Datacenter", "Requests") == [("", 1), ("dc2", 2)]
    assert cells(await read(cluster, service="spare"), "Requests") == [(1,)]
    assert cells(await read(cluster, "routes"), "Requests") == [(4,)]


@simulated(1)
async def test_connections_count_until_they_close_or_their_proxy_is_gone(cluster):
    async def hold(proxy, number, **fields):
        held, edges = count(requests=0, Open=number), [edge("web", "outbound", Open=number)]
        await report(cluster, "web", held, ProxyID=proxy, Edges=edges, **fields)

    async def still_open():
        await asyncio.sleep(2)
        (found,) = (await cluster.get("s0", TRAFFIC))["Edges"]
        assert cells(await read(cluster), "Open") == [(found.get("Open", 0),)]
        return found.get("Open", 0)

    for _ in range(30):
        for proxy, number in (("closes", 1), ("stops", 2), ("dies", 4), ("stays", 8)):
            await hold(proxy, number)
        await asyncio.sleep(5)
    assert await still_open() == 15
    await report(cluster, "web", ProxyID="closes")
    await hold("stops", 2, Stopped=True)
    assert await still_open() == 12
    for _ in range(11):
        await asyncio.sleep(5)
        await hold("stays", 8)
    assert await still_open() == 8


@simulated(1, default_intention_policy="deny")
async def test_only_callers_that_intentions_admit_are_counted(cluster):
    await write(cluster, "proxy-defaults", "global", Config={"protocol": "http"})
    some, none = ([{"Action": it, "HTTP": {"PathPrefix": "/a"}}] for it in ("allow", "deny"))
    await intend(cluster, "*", admin="allow", banned="allow")
    await intend(cluster, "api", web="allow", banned="deny", some=some, none=none)
    for name in ("banned", "none", "unlisted"):
        disguised, edges = count(Service=name), [edge(name, "outbound", Requests=1)]
        await report(cluster, name, count(name), disguised, RoutesTruncated=True, Edges=edges)
    for name in ("admin", "some", "web"):
        await report(cluster, name, count(name))
    await intend(cluster, "api", web="deny")
    await report(cluster, "web", count("revoked"))
    found = await read(cluster)
    assert cells(found, "Subset") == [("admin",), ("some",), ("web",)]
    assert (found["Truncated"], found["Uncounted"]) == (False, 0)
    assert cells(await read(cluster, "routes"), "Requests") == [(3,)]


@simulated(1, default_intention_policy="deny")
async def test_a_virtual_service_has_routes_without_intentions(cluster):
    await write(cluster, "service-resolver", "front", Redirect={"Service": "api"})
    await intend(cluster, "api", web="allow")
    await report(cluster, "web", count(Destination="front"), count(Destination="unrelated"))
    assert cells(await read(cluster, "routes", ""), "Service") == [("front",)]


@simulated(1, default_intention_policy="deny")
async def test_a_route_counts_even_if_its_target_does_not_admit_the_caller(cluster):
    await intend(cluster, "api", web="allow")
    await report(cluster, "web", count(Route="/orders*", Service="orders", Failures=1))
    assert cells(await read(cluster, "routes"), "Route", "SuccessRate") == [("/orders*", 0)]
    assert (await read(cluster, service=""))["Rows"] == []


@simulated()
async def test_a_team_reads_its_rows_without_rights_on_the_callers(cluster):
    await form_with_acls(cluster, 1)
    await grant(cluster, TEAM, 'service "api" { policy = "read" }')
    await intend(cluster, "*", web="allow", token=ROOT)
    await report(cluster, "web", count(), count(Service="db"), token=ROOT)
    await report(cluster, "web", count(), token=TEAM, status=403)
    for service in ("api", ""):
        found = await read(cluster, service=service, at="c", token=TEAM)
        assert cells(found, "Service", "Requests") == [("api", 1)]
    assert await cluster.status("c", "GET", f"{TRAFFIC}/routes?service=db", token=TEAM) == 403
    assert (await read(cluster, service="", at="c"))["Rows"] == []


@pytest.mark.parametrize(
    ("rules", "labels"),
    [
        ('service "api" { policy = "read" }', ["hidden #1", "hidden #2"]),
        ('service "api" { policy = "write" }', ["shop: /a*", "shop: /b*"]),
        ('service "api" { policy = "read" }\nmesh = "read"', ["shop: /a*", "shop: /b*"]),
    ],
)
@simulated()
async def test_a_gateways_rules_are_named_only_to_the_owner_and_to_readers_of_routes(
    cluster, rules, labels
):
    await form_with_acls(cluster, 1)
    await grant(cluster, TEAM, rules)
    await intend(cluster, "api", gateway="allow", token=ROOT)
    routes = (count("v1", n, Route=it) for n, it in enumerate(("/c", "shop: /a*", "shop: /b*"), 1))
    await report(cluster, "gateway", *routes, token=ROOT)
    for service in ("api", ""):
        found = await read(cluster, "routes", service, token=TEAM)
        assert cells(found, "Route", "Requests") == list(
            zip(["/c", *labels], [1, 2, 3], strict=True)
        )


@simulated(1)
async def test_missing_callers_and_lost_counts_are_stated_for_a_minute(cluster):
    seen = [edge(name, "inbound", Requests=1) for name in ("web", "older", "native")]
    await report(cluster, "api", Edges=[*seen, edge("denied", "inbound", Requests=1, Denied=1)])
    await report(cluster, "web", count(), RoutesTruncated=True)
    await report(cluster, "older", Routes=None)
    await report(cluster, "older", ProxyID="upgraded")
    for wait, service, expected in ((0, "api", 2), (0, "", 2), (0, "db", 0), (61, "api", 0)):
        await asyncio.sleep(wait)
        found = await read(cluster, service=service)
        assert (found["Uncounted"], found["Truncated"]) == (expected, bool(expected))


@simulated(1)
async def test_a_caller_that_stopped_before_the_callee_reported_is_never_uncounted(cluster):
    await report(cluster, "job", count(), Stopped=True)
    await asyncio.sleep(5)
    await report(cluster, "api", Edges=[edge("job", "inbound", Requests=1)])
    for _ in range(40):
        assert (await read(cluster))["Uncounted"] == 0
        await asyncio.sleep(2)


@simulated()
async def test_a_full_table_costs_the_caller_that_filled_it(cluster, monkeypatch):
    monkeypatch.setattr("lictor.registry.server.traffic.breakdown.MAX_ROWS", 10)
    await form_with_acls(cluster, 1)
    await grant(cluster, TEAM, 'service "noisy" { policy = "write" }')
    await intend(cluster, "api", web="allow", token=ROOT)
    flood = [count(f"v{n}", Service="noisy", Destination="noisy") for n in range(50)]
    for _ in range(2):
        await report(cluster, "noisy", *flood, token=TEAM)
        await report(cluster, "web", count("v1"), count("v2"), token=ROOT)
    found = await read(cluster, token=ROOT)
    assert (cells(found, "Requests"), found["Truncated"]) == ([(2,), (2,)], False)
    assert (await read(cluster, service="noisy", token=TEAM))["Truncated"]


@simulated(1)
async def test_invalid_counts_are_refused(cluster):
    for fields in (
        {"Route": "\x1b[2J"},
        {"Route": "x" * 129},
        {"Destination": ""},
        {"Subset": "x" * 257},
        {"Open": -1},
        {"FineLatencies": {"First": 500, "Counts": [1]}},
    ):
        await report(cluster, "web", count(**fields), status=400)
    await report(cluster, "web", *[count()] * 1025, status=400)


@simulated()
async def test_only_a_large_scrape_is_encoded_off_the_event_loop(cluster, monkeypatch):
    def encode(metrics):
        offloaded.append(is_offloaded())
        return generate_latest(metrics)

    offloaded = []
    monkeypatch.setattr("lictor.registry.telemetry.prometheus.generate_latest", encode)
    await cluster.form(1, **{"telemetry.prometheus_retention_time": "60s"})
    for series in (1, 500):
        await report(cluster, "web", *(count(f"v{number}") for number in range(series)))
        _, text = await cluster.request("s0", "GET", "/v1/agent/metrics?format=prometheus")
        assert text.count(b"lictor_mesh_route_requests_total{") == series
    assert offloaded == [False, True]


@simulated()
async def test_the_agent_exports_a_fair_share_of_series_and_forgets_idle_ones(cluster, monkeypatch):
    async def scraped(source):
        _, text = await cluster.request("s0", "GET", "/v1/agent/metrics?format=prometheus")
        return {
            name.removeprefix("lictor_mesh_route_") + labels.get("le", ""): value
            for family in text_string_to_metric_families(text.decode())
            for name, labels, value, *_ in family.samples
            if name.startswith("lictor_mesh_route_") and labels.get("source") == source
        }

    monkeypatch.setattr("lictor.registry.agent.mesh.route_metrics.MAX_SERIES", 4)
    await cluster.form(1, **{"telemetry.prometheus_retention_time": "60s"})
    await report(cluster, "noisy", *(count(f"v{number}") for number in range(10)))
    for _ in range(2):
        await report(cluster, "web", count("v1", 50, Failures=5, Open=3, Retried=2, Route='/"a\\'))
    found = await scraped("web")
    assert (found["requests_total"], found["failures_total"], found["open"]) == (100, 10, 3)
    assert (found["request_seconds_bucket0.005"], found["request_seconds_bucket0.01"]) == (0, 100)
    assert found["retried_total"] == 4
    assert found["request_seconds_sum"] == pytest.approx(1, rel=0.08)
    assert await scraped(None) == {"dropped_total": 6}
    await asyncio.sleep(50)
    assert (await scraped("web"))["open"] == 0
    await asyncio.sleep(600)
    assert await scraped("web") == {}


@pytest.mark.parametrize("query", ["", "?format=prometheus"])
@simulated()
async def test_metrics_name_only_the_routes_that_the_token_may_read(cluster, query):
    async def sees(rules):
        token = await cluster.create_token(rules)
        status, text = await cluster.request("s0", "GET", f"/v1/agent/metrics{query}", token=token)
        assert status == 200
        return text.count(b"/hidden")

    await form_with_acls(cluster, 1, **{"telemetry.prometheus_retention_time": "60s"})
    await report(cluster, "web", count(Route="/hidden*", Service="db"), token=ROOT)
    await asyncio.sleep(10)
    assert not await sees('agent_prefix "" { policy = "read" }')
    assert await sees(POLICIES[METRICS_POLICY]) > 1
    for name in ("web", "api", "db"):
        assert not await sees(f'{POLICIES[METRICS_POLICY]} service "{name}" {{ policy = "deny" }}')
