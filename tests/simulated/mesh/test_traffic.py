"""Proxy reports: how the leader sums them, who may send and read them, and when they expire."""

from __future__ import annotations

import asyncio
import json

import pytest
from support.simulated_acl import READER, WRITER, form_with_tokens, grant, with_tokens
from support.simulated_cluster import simulated

from lictor.connect.traffic.latency import LATENCY_BOUNDS
from lictor.registry.model.operator.mesh import ListProxies, ReadTraffic

WEB_ONLY = "aaaaaaaa-0000-0000-0000-00000000000e"
PROXIES, TRAFFIC = "/v1/lictor/proxies", "/v1/lictor/traffic"


def report(service, *edges, **fields):
    body = {"ProxyID": f"{service}-proxy", "Service": service, "DataPlane": "builtin"}
    return json.dumps(body | {"Edges": edges} | fields).encode()


def edge(direction, requests, *, source="web", destination="api", **fields):
    latencies = [0] * (len(LATENCY_BOUNDS) + 1)
    latencies[LATENCY_BOUNDS.index(0.01)] = requests
    return {
        "Source": source,
        "Destination": destination,
        "Direction": direction,
        "Protocol": "http",
        "Requests": requests,
        "Latencies": latencies,
    } | fields


@simulated(3)
async def test_both_ends_of_an_edge_count_once_and_stay_out_of_the_log(cluster):
    leader, follower = await cluster.leader(), await cluster.follower()
    written = cluster.agents[leader].server.raft.last_index
    for _ in range(4):
        await asyncio.sleep(5)
        sent = report("web", edge("outbound", 100, Failures=5))
        assert await cluster.request(follower, "PUT", PROXIES, sent) == (200, b"true")
        await cluster.request(leader, "PUT", PROXIES, report("api", edge("inbound", 110, Denied=5)))
    (found,) = (await cluster.get(follower, TRAFFIC))["Edges"]
    assert [found[key] for key in ("Requests", "Total", "Failures", "Denied")] == [
        400,
        400,
        20,
        20,
    ]
    assert (found["Rate"], found["SuccessRate"]) == (pytest.approx(20, rel=0.01), 0.9)
    assert 0.005 < found["P50"] < found["P99"] <= 0.01
    assert (await cluster.get(follower, f"{TRAFFIC}?service=db"))["Edges"] == []
    listed = await cluster.get(leader, PROXIES)
    assert {(each["Node"], each["Service"]) for each in listed} == {
        (follower, "web"),
        (leader, "api"),
    }
    assert cluster.agents[leader].server.raft.last_index - written < 8  # coordinates

    await asyncio.sleep(70)
    assert (await cluster.get(follower, TRAFFIC))["Edges"] == []
    assert await cluster.get(follower, PROXIES) == []


@simulated(1)
async def test_a_blocking_query_ends_with_a_change_or_its_wait(cluster, world):
    index = (await cluster.agents["s0"].server.operate(ReadTraffic())).index
    began = world.now
    assert (await cluster.get("s0", f"{TRAFFIC}?index={index}&wait=7s"))["Edges"] == []
    assert 7 <= world.now - began < 8
    waiting = asyncio.ensure_future(cluster.get("s0", f"{TRAFFIC}?index={index}"))
    await asyncio.sleep(10)
    assert not waiting.done()
    await cluster.request("s0", "PUT", PROXIES, report("web", edge("outbound", 1)))
    assert len((await asyncio.wait_for(waiting, 4))["Edges"]) == 1


@pytest.mark.parametrize("path", [TRAFFIC, PROXIES])
@simulated(1)
async def test_blocking_queries_do_not_time_out_together(cluster, world, path):
    request = ReadTraffic() if path == TRAFFIC else ListProxies()
    index = (await cluster.agents["s0"].server.operate(request)).index
    began = world.now

    async def waited():
        await cluster.get("s0", f"{path}?index={index}&wait=32s")
        return world.now - began

    waits = await asyncio.gather(*(waited() for _ in range(8)))
    assert all(32 <= each < 34.1 for each in waits)
    assert max(waits) - min(waits) > 0.5


@with_tokens(1)
async def test_a_token_reports_and_reads_only_its_services(cluster):
    await grant(cluster, WEB_ONLY, 'service "web" { policy = "write" }')
    for body, status in (
        (report("web", edge("outbound", 1)), 200),
        (report("web", edge("inbound", 1)), 403),
        (report("api"), 403),
        (report("web", edge("outbound", -1)), 400),
        (report("web", edge("outbound", 1, Latencies=[1])), 400),
    ):
        assert await cluster.status("c", "PUT", PROXIES, body, token=WEB_ONLY) == status
    assert await cluster.status("c", "PUT", PROXIES, report("api"), token=WRITER) == 200
    impostor = report("web", ProxyID="api-proxy")
    assert await cluster.status("c", "PUT", PROXIES, impostor, token=WEB_ONLY) == 200
    assert await cluster.status("c", "PUT", PROXIES, report("api"), token=WRITER) == 200
    for secret, edges, proxies in ((READER, 1, 3), (WEB_ONLY, 0, 0), ("", 0, 0)):
        _, body = await cluster.request("c", "GET", TRAFFIC, token=secret)
        assert len(json.loads(body)["Edges"]) == edges
        assert len(await cluster.get("c", PROXIES, token=secret)) == proxies


@with_tokens(1)
async def test_a_token_sees_only_ejected_instances_of_services_that_it_may_read(cluster):
    rules = 'service "web" { policy = "read" } node_prefix "" { policy = "read" }'
    await grant(cluster, WEB_ONLY, rules)
    ejected = ["web at 10.0.0.4:21000", "api at 10.0.0.5:21000"]
    await cluster.request("c", "PUT", PROXIES, report("web", Ejected=ejected), token=WRITER)
    for secret, expected in ((READER, ejected), (WEB_ONLY, ejected[:1])):
        assert (await cluster.get("c", PROXIES, token=secret))[0]["Ejected"] == expected


@pytest.mark.parametrize("flood", ["one service", "many services", "one shared token"])
@simulated()
async def test_a_full_table_costs_the_owner_that_filled_it(cluster, flood, monkeypatch):
    monkeypatch.setattr("lictor.registry.server.traffic.table.MAX_SERIES", 10)
    monkeypatch.setattr("lictor.registry.server.traffic.proxy_reports.MAX_PROXIES", 10)
    await form_with_tokens(cluster, 1)
    await grant(cluster, WEB_ONLY, 'service_prefix "web" { policy = "write" }')

    async def send(secret, service, count):
        for number in range(count):
            name = f"web{number}" if (service, flood) == ("web", "many services") else service
            sent = edge("outbound", 1, source=name, destination=f"d{number}")
            body = report(name, sent, ProxyID=f"p{number}")
            status = await cluster.status("c", "PUT", PROXIES, body, token=secret)
        return status

    flooder = WRITER if flood == "one shared token" else WEB_ONLY
    assert await send(flooder, "web", 12) == 429
    assert await send(WRITER, "api", 4) == 200
    assert await send(flooder, "web", 12) == 429
    traffic = await cluster.get("c", f"{TRAFFIC}?token={READER}")
    proxies = await cluster.get("c", f"{PROXIES}?token={READER}")
    for names in ([e["Source"] for e in traffic["Edges"]], [p["Service"] for p in proxies]):
        assert (names.count("api"), len(names)) == (4, 10)
    assert traffic["Truncated"]
    await asyncio.sleep(90)
    assert await send(flooder, "web", 10) == 200


def pooled(source, observed, count=1):
    """The report of a caller of ``api`` that has only old connections."""
    fields = {"Protocol": "tcp", "Open": count, "ObservedOpen": {observed: count}, "SentBytes": 50}
    return report(source, edge("outbound", 0, source=source, **fields))


@simulated(3, **{"connect.enabled": True})
async def test_an_admitted_caller_s_open_connection_outlasts_the_window_and_the_leader(cluster):
    leader, at = await cluster.leader(), await cluster.follower()
    sources = [{"Name": "job", "Action": "deny"}]
    entry = {"Kind": "service-intentions", "Name": "api", "Sources": sources}
    await cluster.response(at, "PUT", "/v1/config", entry)

    async def problems(rounds=1):
        for _ in range(rounds):
            await asyncio.sleep(5)
            await cluster.request(at, "PUT", PROXIES, pooled("web", "grpc"))
            await cluster.request(at, "PUT", PROXIES, pooled("job", "other", 9))
        edges, services = [await cluster.get(at, TRAFFIC + it) for it in ("", "/services")]
        web = edges["Edges"][1]
        assert (web["Open"], web["SuccessRate"], round(web["ByteRate"])) == (1, None, 10)
        assert services["Services"][0]["Open"] == 1
        assert edges["Protocols"] == services["Protocols"]
        return [(each["Observed"], each.get("Problem")) for each in edges["Protocols"]]

    assert await problems(15) == [("grpc", "undeclared")]
    cluster.crash(leader)
    await cluster.leader()
    assert await problems() == [("grpc", "undeclared")]
    entry = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "tcp"}}
    await cluster.response(at, "PUT", "/v1/config", entry)
    assert (await cluster.get(at, TRAFFIC))["Protocols"][0]["Declared"] == "tcp"
    assert await problems() == [("grpc", None)]
    await asyncio.sleep(75)
    assert "Protocols" not in await cluster.get(at, TRAFFIC)


@simulated(1, **{"connect.enabled": True})
async def test_grpc_routes_get_a_warning_only_if_a_built_in_proxy_may_meet_them(cluster):
    async def warns():
        await asyncio.sleep(3)
        entry = {"Kind": "service-splitter", "Name": "api", "Splits": [{"Weight": 100}]}
        response = await cluster.response("s0", "PUT", "/v1/config", entry)
        return "x-lictor-warnings" in response.headers

    entry = {"Kind": "service-defaults", "Name": "api", "Protocol": "grpc"}
    await cluster.response(await cluster.leader(), "PUT", "/v1/config", entry)
    assert await warns()
    for each in (report("api", DataPlane="envoy"), report("web")):
        await cluster.request("s0", "PUT", PROXIES, each)
    assert not await warns()
    await cluster.request("s0", "PUT", PROXIES, pooled("web", "grpc"))
    assert await warns()


@with_tokens(1)
async def test_a_token_sees_only_the_protocols_of_services_that_it_may_read(cluster):
    await grant(cluster, WEB_ONLY, 'service "web" { policy = "write" }')
    entry = json.dumps({"Kind": "service-defaults", "Name": "api"}).encode()
    await cluster.request("c", "PUT", "/v1/config", entry, token=WRITER)
    await cluster.request("c", "PUT", PROXIES, pooled("api", "http"), token=WRITER)
    for path in (TRAFFIC, f"{TRAFFIC}/services"):
        assert "Protocols" in await cluster.get("c", path, token=READER)
        assert "Protocols" not in await cluster.get("c", path, token=WEB_ONLY)
