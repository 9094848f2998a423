"""Taps from the proxy's buffer to the client: permissions, counts of drops, faults and limits."""

from __future__ import annotations

import asyncio
import json

import pytest
from support.polling import eventually
from support.simulated_acl import READER, accessor, grant, with_tokens
from support.simulated_cluster import simulated
from support.simulated_taps import Proxy, Reader

from lictor.connect.discovery.release import VERSION_PREFIX
from lictor.connect.records import OUTBOUND_ONLY
from lictor.connect.traffic.tap import FEED_PATH, LEASE
from lictor.registry.model.commands.acl import DeleteToken
from lictor.registry.server.traffic.taps import MAX_OWNER_TAPS

ADMIN, TEAM, OTHER, WHOLE, PART = (f"aaaaaaaa-0000-0000-0000-0000000000a{n}" for n in range(1, 6))
SIDECAR = {"Connect": {"SidecarService": {}}}


def is_in_catalog(cluster, instance):
    """A client that has just started may need several attempts to sync."""
    states = (server.machine.state for server in cluster.servers.values())
    return any(("c", instance) in state.services.rows for state in states)


async def register(cluster, name, token="", **fields):
    body = json.dumps({"Name": name, "Port": 80} | fields).encode()
    assert await cluster.status("c", "PUT", "/v1/agent/service/register", body, token=token) == 200
    await asyncio.sleep(1)
    await eventually(lambda: is_in_catalog(cluster, fields.get("ID", name)))


async def sidecar(cluster, instance="api", token=""):
    if "c" not in cluster.agents:
        await cluster.start_client()
    await register(cluster, "api", token, ID=instance, **SIDECAR)
    return Proxy(cluster, f"{instance}-sidecar-proxy", "api", token)


async def teams(cluster):
    write = '{ policy = "write" }\n'
    everything = f'service_prefix "" {write}node_prefix "" {write}operator = "write"\nacl = "write"'
    await grant(cluster, ADMIN, everything)
    await grant(cluster, TEAM, f'service "api" {write}')
    await grant(cluster, OTHER, f'service "web" {write}service "API" {write}')


@simulated(1)
async def test_each_tap_gets_its_matches_and_an_untapped_proxy_sends_nothing(cluster):
    one, two = await sidecar(cluster, "one"), await sidecar(cluster, "two")
    await asyncio.sleep(20)
    assert one.sent == 0
    errors = await (await Reader.open(cluster, "api?status=5xx")).attached()
    second = await (await Reader.open(cluster, "api?instance=two")).attached()
    one.serve(status=503, path="/a;jsessionid=secret?key=secret")
    two.serve(status=200, path="/b")
    await asyncio.sleep(2)
    assert [(it["Node"], it["Instance"], it["Path"]) for it in errors.requests] == [
        ("c", "one", "/a")
    ]
    assert [it["Path"] for it in second.requests] == ["/b"]
    errors.transport.abort()
    await asyncio.sleep(4)
    assert (len(one.buffer.taps), len(two.buffer.taps)) == (0, 1)
    sent = one.sent
    await asyncio.sleep(20)
    assert one.sent == sent


@simulated(1)
async def test_shown_and_dropped_add_up_with_a_rate_limit_and_lost_and_repeated_reports(cluster):
    proxies = [await sidecar(cluster, "one"), await sidecar(cluster, "two")]
    reader = await (await Reader.open(cluster, "api?rate=20")).attached()
    for number in range(1000):
        proxies[0].copies = number // 100 % 3
        proxies[number % 2].serve(path=f"/{number}")
        await asyncio.sleep(0.01)
    proxies[0].copies = 1
    await asyncio.sleep(4)
    assert 150 < len({it["Path"] for it in reader.requests}) == len(reader.requests) <= 230
    assert len(reader.requests) + reader.dropped == 1000
    assert sum(it["Instance"] == "one" for it in reader.requests) > 50


@simulated(1)
async def test_a_slow_client_loses_counted_records_and_one_that_stops_reading_is_closed(cluster):
    proxy = await sidecar(cluster)
    reader = await (await Reader.open(cluster, "api?rate=500")).attached()

    async def flood(seconds):
        reader.transport.pause_reading()
        for _ in range(2 * seconds):
            proxy.serve(200, path="/" * 250, route="r" * 250)
            await asyncio.sleep(0.5)

    await flood(12)
    reader.transport.resume_reading()
    await asyncio.sleep(3)
    assert 0 < reader.dropped == 4800 - len(reader.requests)
    await flood(45)
    assert not proxy.buffer.taps


@pytest.mark.parametrize("fault", ["crash", "transfer"])
@simulated(3)
async def test_a_tap_and_its_count_survive_an_election(cluster, fault):
    proxy = await sidecar(cluster)
    reader = await (await Reader.open(cluster, "api")).attached()
    leader = await cluster.leader()
    for number in range(300):
        if number == 50 and fault == "crash":
            cluster.crash(leader)
        elif number == 50:
            await cluster.agents[leader].server.hand_over()
        proxy.serve(path=f"/{number}")
        await asyncio.sleep(0.1)
    await asyncio.sleep(3)
    assert reader.requests[-1]["Path"] == "/299"
    assert 300 - len(reader.requests) == reader.dropped < 100
    assert "Interrupted" not in reader.updates[-1]


@simulated(1)
async def test_a_long_outage_stops_the_proxies_and_is_reported_when_the_tap_resumes(cluster):
    proxy = await sidecar(cluster)
    reader = await (await Reader.open(cluster, "api")).attached()
    cluster.crash("s0")
    await asyncio.sleep(2 * LEASE)
    assert not proxy.buffer.taps
    assert reader.updates[-1]["Warning"]
    await cluster.start("s0")
    await asyncio.sleep(90)
    proxy.serve()
    await asyncio.sleep(2)
    assert len(reader.requests) == 1
    assert reader.updates[-1] == {"Interrupted": True}


@with_tokens(1)
async def test_a_tap_needs_write_is_audited_and_ends_with_its_token(cluster):
    await teams(cluster)
    proxy = await sidecar(cluster, token=ADMIN)
    for token in ("", READER, OTHER):
        assert await cluster.status("c", "GET", "/v1/lictor/tap/api", token=token) == 403
    assert await cluster.status("c", "GET", "/v1/lictor/tap/API", token=OTHER) == 404
    reader = await (await Reader.open(cluster, "api", TEAM)).attached()
    proxy.serve()
    await eventually(lambda: reader.requests)
    assert b"Node" not in reader.received
    _, log = await cluster.request("c", "GET", "/v1/lictor/audit?limit=1000", token=ADMIN)
    events = [it for it in json.loads(log) if "/tap/" in it["Operation"] and "api" in it["Objects"]]
    assert [it["Accessor"] for it in events if it["Outcome"] != "denied"] == [accessor(TEAM)]
    assert accessor(OTHER) in {it["Accessor"] for it in events}
    await cluster.apply(DeleteToken(accessor(TEAM)))
    proxy.serve()
    await asyncio.wait_for(reader.closed, 2)
    assert len(reader.requests) == 1
    assert "ACL not found" in reader.updates[-1]["Error"]
    await asyncio.sleep(LEASE + 4)
    assert not proxy.buffer.taps


@with_tokens(1)
async def test_only_the_proxies_of_a_service_can_feed_its_tap(cluster):
    await teams(cluster)
    proxy = await sidecar(cluster, token=ADMIN)
    reader = await (await Reader.open(cluster, "api", TEAM)).attached()
    record = {"Time": "", "Protocol": "http", "Outcome": "ok", "Path": "/a?b", "Instance": "other"}

    async def feed(token, reporter, service, matched=1):
        delivery = {"ID": proxy.buffer.taps[0].id, "Service": service, "Session": "s"}
        delivery |= {"Matched": matched, "Requests": [record]}
        report = {"ProxyID": "api-sidecar-proxy", "Service": reporter, "Deliveries": [delivery]}
        body = json.dumps(report).encode()
        status, reply = await cluster.request("c", "PUT", FEED_PATH, body, token=token)
        await asyncio.sleep(1)
        return status, b"Taps" in reply

    assert await feed(OTHER, "api", "web") == await feed(OTHER, "web", "api") == (403, False)
    assert await feed(OTHER, "web", "web") == await feed(OTHER, "API", "API") == (200, False)
    assert await feed(TEAM, "api", "api", matched=2**70) == (400, False)
    assert (reader.requests, reader.dropped) == ([], 0)
    assert await feed(TEAM, "api", "api") == (200, True)
    assert reader.requests == [record | {"Path": "/a", "Instance": "api"}]


@with_tokens(1)
async def test_a_terminating_gateway_shows_only_the_linked_service_that_is_tapped(cluster):
    await teams(cluster)
    await register(cluster, "out", ADMIN, Kind="terminating-gateway")
    await register(cluster, "api", ADMIN)
    entry = {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "*"}]}
    await cluster.request("c", "PUT", "/v1/config", json.dumps(entry).encode(), token=ADMIN)
    gateway = Proxy(cluster, "out", "out", ADMIN)
    reader = await (await Reader.open(cluster, "api", TEAM)).attached()
    gateway.serve(destination="api")
    gateway.serve(destination="web")
    await asyncio.sleep(2)
    assert [it["Destination"] for it in reader.requests] == ["api"]
    assert await cluster.status("c", "GET", "/v1/lictor/tap/api?destination=web", token=TEAM) == 400


GATEWAYS = {
    "api-gateway": {"Listeners": [{"Name": "a", "Port": 80, "Protocol": "http"}]},
    "ingress-gateway": {"Listeners": [{"Port": 80, "Services": [{"Name": "db"}]}]},
    "terminating-gateway": {"Services": [{"Name": "*"}]},
}


@pytest.mark.parametrize("kind", GATEWAYS)
@with_tokens(1)
async def test_a_gateway_shows_no_request_that_the_token_could_not_carry(cluster, kind):
    enough, too_little = ("write", "read") if kind == "terminating-gateway" else ("read", "deny")
    await teams(cluster)
    await register(cluster, "edge", ADMIN, Kind=kind)
    rules = f'service "edge" {{ policy = "write" }}\nservice_prefix "" {{ policy = "{enough}" }}\n'
    await grant(cluster, WHOLE, rules)
    await grant(cluster, PART, rules + f'service "db" {{ policy = "{too_little}" }}')
    gateway = Proxy(cluster, "edge", "edge", ADMIN)
    early = await (await Reader.open(cluster, "edge", PART)).attached()
    entry = json.dumps({"Kind": kind, "Name": "edge"} | GATEWAYS[kind]).encode()
    assert await cluster.status("c", "PUT", "/v1/config", entry, token=ADMIN) == 200
    gateway.serve(destination="db")
    await eventually(early.closed.done)
    assert (early.requests, "Permission denied" in early.updates[-1]["Error"]) == ([], True)
    for target in ("edge", "edge?destination=db"):
        assert await cluster.status("c", "GET", f"/v1/lictor/tap/{target}", token=PART) == 403
    part = await (await Reader.open(cluster, "edge?destination=api", PART)).attached()
    whole = await (await Reader.open(cluster, "edge", WHOLE)).attached()
    for destination in ("api", "db"):
        gateway.serve(destination=destination)
    await asyncio.sleep(2)
    assert ([it["Destination"] for it in part.requests], part.dropped) == (["api"], 0)
    assert len(whole.requests) == 2


@simulated(1)
async def test_the_stream_names_instances_that_cannot_attach_and_follows_new_ones(cluster):
    first = await sidecar(cluster)
    await register(cluster, "api", ID="old", **SIDECAR)
    await register(cluster, "api", ID="native", Connect={"Native": True})
    await register(cluster, "api", ID="plain")
    reader = await Reader.open(cluster, "api")
    await sidecar(cluster, "new")
    await asyncio.sleep(15)
    assert reader.states == {
        "api": "attached",
        "new": "attached",
        "old": "silent",
        "native": "unsupported",
        "plain": "unsupported",
    }
    await cluster.request("c", "PUT", "/v1/agent/service/deregister/api")
    await eventually(lambda: "api" not in reader.states)
    first.serve()  # while it drains
    await eventually(lambda: reader.requests)


@simulated(1)
async def test_bad_input_and_one_tap_too_many_are_refused(cluster):
    await sidecar(cluster)
    bad = "status=6 rate=0 rate=501 rate=x outcome=bad path=a path=/a%3Fb min-duration=1 source=%ff"
    for query in (*bad.split(), "min-duration=-1s", "method=GET&method=PUT"):
        assert await cluster.status("c", "GET", f"/v1/lictor/tap/api?{query}") == 400, query
    for target, status in {
        "": 400,
        "none": 404,
        "api?instance=x": 404,
        "api-sidecar-proxy": 400,
    }.items():
        assert await cluster.status("c", "GET", f"/v1/lictor/tap/{target}") == status, target
    readers = [await Reader.open(cluster, "api") for _ in range(MAX_OWNER_TAPS)]
    assert await cluster.status("c", "GET", "/v1/lictor/tap/api") == 429
    readers[0].transport.abort()
    await asyncio.sleep(1)
    assert (await Reader.open(cluster, "api")).updates


@simulated(1)
async def test_a_loss_that_a_proxy_cannot_count_marks_only_the_taps_of_that_time(cluster):
    proxy = await sidecar(cluster)
    reader = await (await Reader.open(cluster, "api")).attached()
    proxy.copies = 0
    proxy.buffer.note_loss()
    await asyncio.sleep(3)
    proxy.copies = 1
    later = await (await Reader.open(cluster, "api")).attached()
    assert reader.updates[-1].get("Incomplete")
    assert not later.updates[-1].get("Incomplete")


@pytest.mark.parametrize("downtime", [0, 3 * LEASE])
@simulated(1)
async def test_a_tap_is_incomplete_after_a_proxy_attaches_again(cluster, downtime):
    proxy = await sidecar(cluster)
    reader = await (await Reader.open(cluster, "api")).attached()
    for task in proxy.tasks:
        task.cancel()
    await asyncio.sleep(downtime)
    Proxy(cluster, "api-sidecar-proxy", "api")
    await eventually(lambda: reader.updates[-1].get("Incomplete"))


@simulated(1)
async def test_a_tap_and_the_figures_are_those_of_the_named_datacenter(cluster):
    proxy = await sidecar(cluster)
    await cluster.add_datacenter()
    await asyncio.sleep(10)
    assert b" 404 " in (await Reader.open(cluster, "api?dc=dc2")).received
    reader = await (await Reader.open(cluster, "api?dc=dc1", agent="far")).attached()
    proxy.serve()
    await eventually(lambda: reader.requests)
    assert await cluster.get("far", "/v1/lictor/proxies?dc=dc1")
    assert not await cluster.get("c", "/v1/lictor/proxies?dc=dc2")
    for path in ("proxies", "traffic", "traffic/subsets", "traffic/routes"):
        assert await cluster.status("c", "GET", f"/v1/lictor/{path}?dc=dc2") == 200
        assert await cluster.status("c", "GET", f"/v1/lictor/{path}?dc=dc9") == 500
    assert await cluster.status("c", "GET", "/v1/lictor/tap/api?dc=dc9") == 500


@with_tokens(1)
async def test_a_team_taps_its_job_and_sees_no_routing_that_it_cannot_read(cluster):
    await teams(cluster)
    if "c" not in cluster.agents:
        await cluster.start_client()
    fields = {"Meta": {OUTBOUND_ONLY: "true"}, "Proxy": {"DestinationServiceName": "api"}}
    await register(cluster, "job", ADMIN, Kind="connect-proxy", **fields)
    resolver = {"Kind": "service-resolver", "Name": "db", "Subsets": {"1-2": {}}}
    resolver["Meta"] = {f"{VERSION_PREFIX}1-2": "1.2"}
    await cluster.call("c", "PUT", "/v1/config", resolver, token=ADMIN)
    job = Proxy(cluster, "job", "api", TEAM)
    for query, token in (("", OTHER), ("&route=r", TEAM), ("&route=r&destination=db", TEAM)):
        path = f"/v1/lictor/tap/api?outgoing{query}"
        assert await cluster.status("c", "GET", path, token=token) == 403
    readers = [
        await (await Reader.open(cluster, "api?outgoing", it)).attached() for it in (ADMIN, TEAM)
    ]
    job.serve(outgoing=True, destination="db", subset="1-2", route="r", reason="timeout")
    await asyncio.sleep(2)
    (whole,), (own,) = (each.requests for each in readers)
    assert (whole["Version"], own["Destination"], own["Reason"]) == ("1.2", "db", "timeout")
    assert whole.keys() - own.keys() >= {"Route", "Subset", "Version"}


@simulated(1)
async def test_a_request_has_the_version_of_its_instance(cluster):
    proxy = await sidecar(cluster)
    await register(cluster, "api", Meta={"version": "1.2.0"}, **SIDECAR)
    reader = await (await Reader.open(cluster, "api")).attached()
    proxy.serve(version="forged")
    proxy.serve(outgoing=True)
    await asyncio.sleep(2)
    assert [each["Version"] for each in reader.requests] == ["1.2.0"]
