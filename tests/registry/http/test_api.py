"""The HTTP server as a client sees it: bytes over loopback, with an in-memory state."""

from __future__ import annotations

import asyncio
import gzip
import json
import socket
import struct
from collections.abc import Awaitable
from types import SimpleNamespace

import pytest
from support import manual_clock
from support.memory_server import MemoryAgent, head
from support.mentions import Mentions
from support.polling import until

from lictor.raft.errors import NotLeader
from lictor.registry.errors import Overloaded
from lictor.registry.http.api.table import GROUPS
from lictor.registry.http.routing import response
from lictor.registry.http.routing.outcomes import Ask, Empty, Reply
from lictor.registry.http.routing.response import GzipCache
from lictor.registry.http.routing.routes import Router, RouteTable
from lictor.registry.model.questions.base import Question
from lictor.registry.telemetry.collector import MetricNames

clock, runtime = manual_clock.clock, manual_clock.runtime  # fixtures


@pytest.fixture
async def agent(runtime):
    async with MemoryAgent(runtime=runtime) as agent:
        yield agent


# -- the answer's form ----------------------------------------------------------------------------


async def test_headers_come_in_gos_order_and_spelling(agent):
    await agent.put("/v1/kv/a", b"x")
    received = await agent.get("/v1/kv/a")
    assert received.lines == [
        "Content-Type: application/json",
        "Vary: Accept-Encoding",
        "X-Consul-Index: 3",
        "X-Consul-Knownleader: true",
        "X-Consul-Lastcontact: 0",
        "X-Consul-Query-Backend: blocking-query",
        "Date: Tue, 14 Nov 2023 22:30:00 GMT",
        "Content-Length: 84",
    ]


async def test_an_index_is_never_zero(agent):
    received = await agent.get("/v1/kv/none")
    assert (received.status, received.headers["X-Consul-Index"]) == (404, "1")


async def test_pretty_indents_by_four_and_ends_the_line(agent):
    assert (await agent.get("/v1/status/peers?pretty")).text == '[\n    "127.0.0.1:8300"\n]\n'
    assert (await agent.get("/v1/status/peers")).text == '["127.0.0.1:8300"]'


async def test_a_development_agent_always_indents(runtime):
    async with MemoryAgent(runtime=runtime, pretty=True) as agent:
        assert (await agent.get("/v1/status/peers")).text == '[\n    "127.0.0.1:8300"\n]\n'
        assert (await agent.put("/v1/kv/a", b"x")).text == "true\n"


@pytest.mark.parametrize(
    ("accepted", "zipped"),
    [("gzip", True), ("deflate, gzip;q=0.5", True), ("deflate", False), ("gzip;q=0", False)],
)
async def test_responses_are_gzipped_if_accepted(agent, accepted, zipped):
    received = await agent.request("GET", "/v1/status/peers", headers={"Accept-Encoding": accepted})
    assert ("Content-Encoding" in received.headers) is zipped
    body = gzip.decompress(received.body) if zipped else received.body
    assert body == b'["127.0.0.1:8300"]'


async def test_an_http_1_0_client_gets_a_keep_alive_header(agent):
    client = await agent.connect()
    for _ in range(2):
        client.send(b"GET /v1/status/leader HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
        assert (await client.receive()).headers["Connection"] == "keep-alive"
    client.send(b"GET /v1/status/leader HTTP/1.0\r\n\r\n")
    assert (await client.receive()).headers["Connection"] == "close"
    assert await client.reader.read() == b""
    await client.close()


def test_a_compressed_body_is_cached_within_bounds(monkeypatch):
    made = []
    compress = response.compressed
    monkeypatch.setattr(response, "compressed", lambda body: made.append(body) or compress(body))
    zipper = GzipCache(max_bytes=5000)
    for name in (b"a", b"b", b"a", b"c", b"d", b"e", b"a"):
        assert gzip.decompress(zipper.zipped(name * 1000)) == name * 1000
    assert [body[:1] for body in made] == [b"a", b"b", b"c", b"d", b"e", b"a"]


async def test_an_empty_success_has_no_content_type(agent):
    received = await agent.request("OPTIONS", "/v1/kv/x")
    assert "Content-Type" not in received.headers
    assert received.headers["Content-Length"] == "0"


async def test_configured_headers_are_on_every_answer_in_canonical_spelling(runtime):
    async with MemoryAgent(runtime=runtime, response_headers={"x-foo-BAR": "1"}) as agent:
        assert (await agent.get("/v1/status/peers")).headers["X-Foo-Bar"] == "1"


async def test_a_header_cannot_be_split_by_what_a_client_sent(agent):
    received = await agent.get("/v1/kv//a%0d%0aX-Evil:%201")
    assert received.status == 400
    assert "X-Evil" not in received.headers


# -- refusals -------------------------------------------------------------------------------------


async def test_a_blocked_health_path_is_also_blocked_in_its_form_with_changes(runtime):
    async with MemoryAgent(runtime=runtime, blocked_prefixes=("/v1/health/service/db",)) as agent:
        assert (await agent.get("/v1/lictor/health/service/db")).status == 403
        assert (await agent.get("/v1/lictor/health/service/web")).status == 200


async def test_blocked_endpoints_are_refused_before_their_method(runtime):
    async with MemoryAgent(runtime=runtime, blocked_prefixes=("/v1/kv",)) as agent:
        received = await agent.request("POST", "/v1/kv/x")
        assert received.status == 403
        assert "Endpoint is blocked" in received.text
        assert (await agent.get("/v1/status/peers")).status == 200


@pytest.mark.parametrize(
    ("path", "setting", "more"),
    [
        ("/v1/session/create", "max_body_size", "limits.http_max_request_body_size"),
        ("/v1/txn", "txn_max_req_len",
         "limits.txn_max_req_len"),
    ],
)  # fmt: skip
async def test_a_body_of_unknown_length_is_bounded(runtime, path, setting, more):
    async with MemoryAgent(runtime=runtime, **{setting: 1000}) as agent:
        client = await agent.connect()
        client.send(
            head("PUT", path, headers={"Transfer-Encoding": "chunked"})
            + b"3e9\r\n" + b" " * 1001 + b"\r\n0\r\n\r\n"
        )  # fmt: skip
        received = await client.receive()
        await client.close()
    assert received.status == 413
    assert received.text == Mentions(f"1000 bytes ... {more}")


async def test_conflicting_parameters_are_named_without_the_token(runtime):
    async with MemoryAgent(runtime=runtime) as agent:
        received = await agent.put("/v1/kv/a?cas=1&acquire=x&token=s3cret", b"")
    assert received.status == 400
    assert received.text == Mentions("?cas ... ?acquire")
    assert "s3cret" not in received.text


async def test_a_value_is_bounded_by_its_setting(runtime):
    async with MemoryAgent(runtime=runtime, kv_max_value_size=4) as agent:
        received = await agent.put("/v1/kv/a", b"12345")
        assert received.status == 413
        assert received.text == Mentions("5 bytes ... 4 bytes ... limits.kv_max_value_size")
        assert (await agent.put("/v1/kv/a", b"1234")).text == "true"


async def test_malformed_http_gets_a_400_and_a_close(agent):
    client = await agent.connect()
    client.send(b"\x16\x03\x01 hello\r\n\r\n")
    assert (await client.reader.read()).startswith(b"HTTP/1.1 400 Bad Request\r\n")
    await client.close()


async def test_an_unexpected_error_is_500_without_details(runtime):
    group = RouteTable("test")

    @group("GET", "/v1/broken", acl="public", namespaced=False)
    def broken(_) -> Reply[bool]:
        """Break."""
        raise ZeroDivisionError("a secret")

    async with MemoryAgent(runtime=runtime, groups=[group]) as agent:
        received = await agent.get("/v1/broken")
    assert (received.status, received.text) == (500, "internal error")


async def test_without_a_leader_default_reads_fail_and_stale_ones_do_not(agent):
    await agent.put("/v1/kv/a", b"x")
    agent.server.leads = False
    failed = await agent.get("/v1/catalog/nodes")
    assert (failed.status, failed.text) == (500, "No cluster leader")
    assert failed.headers["X-Consul-Knownleader"] == "false"
    assert (await agent.put("/v1/kv/a", b"y")).text == "No cluster leader"
    stale = await agent.get("/v1/kv/a?stale")
    assert (stale.status, stale.headers["X-Consul-Knownleader"]) == (200, "false")


async def test_an_overloaded_cluster_asks_the_client_to_slow_down(agent, monkeypatch):
    def refuse(*_):
        raise Overloaded("too many proposals")

    monkeypatch.setattr(agent.server, "propose", refuse)
    received = await agent.put("/v1/kv/a", b"x")
    assert (received.status, received.text) == (429, "too many proposals")


async def test_writes_can_be_restricted_to_networks(runtime):
    async with MemoryAgent(runtime=runtime, allow_write_from=("10.0.0.0/8",)) as agent:
        received = await agent.put("/v1/kv/a", b"x")
        assert (received.status, received.text) == (403, "Access is restricted")
        assert (await agent.get("/v1/kv/a")).status == 404
    async with MemoryAgent(runtime=runtime, allow_write_from=("127.0.0.0/8",)) as agent:
        assert (await agent.put("/v1/kv/a", b"x")).text == "true"


# -- freshness ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("query", "mode"),
    [
        ("", "stale"),
        ("?leader", "leader"),
        ("?consistent", "consistent"),
        ("?cached", "leader"),
        ("?max_stale=1s", "stale"),
    ],
)
async def test_discovery_may_be_stale_by_configuration(runtime, query, mode):
    async with MemoryAgent(runtime=runtime, discovery_max_stale=5.0) as agent:
        received = await agent.get(f"/v1/catalog/nodes{query}")
        assert received.headers["X-Consul-Effective-Consistency"] == mode


@pytest.mark.parametrize(("age", "mode"), [(0.5, "stale"), (2.0, "leader")])
async def test_an_answer_that_would_be_too_stale_comes_from_the_leader(
    agent, monkeypatch, age, mode
):
    monkeypatch.setattr(type(agent.server), "last_contact", age)
    received = await agent.get("/v1/catalog/nodes?max_stale=1s")
    assert received.headers["X-Consul-Effective-Consistency"] == mode


# -- changes --------------------------------------------------------------------------------------


async def test_a_change_is_attributed_to_where_it_came_from(agent):
    await agent.put("/v1/kv/a", b"x")
    origin = agent.server.origins[-1]
    assert origin.address == "127.0.0.1"
    assert len(origin.request_id) == 16


def break_off(client):
    """Reset a connection: after a plain close, the client could still be reading."""
    connected = client.writer.get_extra_info("socket")
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.writer.transport.abort()


async def test_a_write_completes_after_its_client_disconnects(agent, monkeypatch):
    entered, leave = asyncio.Event(), asyncio.Event()
    write = agent.server.write

    async def slow(command, origin):
        entered.set()
        await leave.wait()
        return await write(command, origin)

    monkeypatch.setattr(agent.server, "write", slow)
    monkeypatch.setattr(agent.server, "propose", lambda *_: None)  # it must ask the leader
    client = await agent.connect()
    client.send(head("PUT", "/v1/kv/a", b"x") + b"x")
    await entered.wait()
    break_off(client)
    await until(lambda: not len(agent.http.connection_limiter))
    leave.set()
    await until(lambda: "a" in agent.server.machine.state.kv.rows)


async def test_a_proposal_that_surely_failed_is_made_again_by_the_leader(agent, monkeypatch):
    def refused(*_):
        future = asyncio.get_running_loop().create_future()
        future.set_exception(NotLeader(7))
        return future

    monkeypatch.setattr(agent.server, "propose", refused)
    assert (await agent.put("/v1/kv/a", b"x")).text == "true"
    assert (await agent.get("/v1/kv/a?raw")).text == "x"


async def test_a_proposal_outlives_the_client_that_made_it(agent, monkeypatch):
    made = []

    def wait(command, origin):
        made.append(asyncio.get_running_loop().create_future())
        return made[0]

    monkeypatch.setattr(agent.server, "propose", wait)
    client = await agent.connect()
    client.send(head("PUT", "/v1/kv/a", b"x") + b"x")
    await until(lambda: bool(made))
    break_off(client)
    await until(lambda: not len(agent.http.connection_limiter))
    assert not made[0].cancelled()
    made[0].set_result(True)


# -- blocking -------------------------------------------------------------------------------------


async def blocked_on(agent, path):
    client = await agent.connect()
    client.send(head("GET", path))
    await until(lambda: any(a.watchers for a in agent.server.machine.answers._answers.values()))
    return client


async def test_a_blocking_query_wakes_for_its_own_data_only(agent):
    await agent.put("/v1/kv/a", b"x")
    index = (await agent.get("/v1/kv/a")).headers["X-Consul-Index"]
    client = await blocked_on(agent, f"/v1/kv/a?index={index}")
    await agent.put("/v1/kv/b", b"x")
    answer = asyncio.ensure_future(client.receive())
    for _ in range(20):
        await asyncio.sleep(0)
    assert not answer.done()
    await agent.put("/v1/kv/a", b"y")
    received = await answer
    assert int(received.headers["X-Consul-Index"]) > int(index)
    assert json.loads(received.body)[0]["Value"] == "eQ=="
    await client.close()


async def test_a_timed_out_blocking_query_returns_the_current_value(agent, clock):
    await agent.put("/v1/kv/a", b"x")
    client = await blocked_on(agent, "/v1/kv/a?index=999&wait=10s")
    clock.advance(11)
    received = await client.receive()
    assert (received.status, received.headers["X-Consul-Index"]) == (200, "3")
    await client.close()


@pytest.mark.parametrize(
    ("settings", "wait", "lasts"),
    [
        ({"default_query_time": 20.0}, "", 20),
        ({"default_query_time": 20.0}, "&wait=40s", 40),
        ({"max_query_time": 30.0}, "", 30),
        ({"max_query_time": 30.0}, "&wait=5m", 30),
        ({}, "", 300),
    ],
)
async def test_the_blocking_query_wait_is_configurable(runtime, clock, settings, wait, lasts):
    async with MemoryAgent(runtime=runtime, **settings) as agent:
        client = await blocked_on(agent, f"/v1/kv/a?index=999{wait}")
        answer = asyncio.ensure_future(client.receive())
        clock.advance(lasts - 1)
        for _ in range(20):
            await asyncio.sleep(0)
        assert not answer.done()
        clock.advance(lasts / 16 + 2)
        assert (await answer).status == 404
        await client.close()


async def test_a_blocking_query_is_released_when_its_client_disconnects(agent):
    client = await blocked_on(agent, "/v1/kv/a?index=999")
    await client.close()
    await until(lambda: not any(a.watchers for a in agent.server.machine.answers._answers.values()))


# -- connections ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "request_",
    [
        head("PUT", "/v1/kv/a", b"x") + b"x",
        head("PUT", "/v1/kv/a?flags=1", b"x") + b"x",
        head("PUT", "/v1/kv/a", None, {"Transfer-Encoding": "chunked"}) + b"1\r\nx\r\n0\r\n\r\n",
        head("GET", "/v1/status/leader"),
        b"GET /v1/status/leader HTTP/1.0\r\n\r\n",
        b"nonsense\r\n\r\n",
    ],
)
async def test_half_close_after_the_last_request_is_answered(agent, request_):
    client = await agent.connect()
    client.send(request_)
    client.writer.write_eof()
    received = await client.receive()
    assert received.status == (400 if request_.startswith(b"nonsense") else 200)
    assert await client.reader.read() == b""
    await client.close()


async def test_a_truncated_body_is_not_handled(agent):
    client = await agent.connect()
    client.send(head("PUT", "/v1/kv/a", b"xyz") + b"x")
    client.writer.write_eof()
    assert await client.reader.read() == b""
    assert "a" not in agent.server.machine.state.kv.rows
    await client.close()


@pytest.mark.parametrize("target", ["//[foo://bar", "//a://b/v1/status/leader"])
async def test_a_path_may_look_like_an_address(agent, target):
    received = await agent.get(target)
    assert (received.status, received.headers["Location"][:4]) == (
        301,
        "/%5B" if "[" in target else "/a:/",
    )


async def test_one_client_has_a_bounded_number_of_connections(runtime):
    async with MemoryAgent(runtime=runtime, max_connections_per_client=2) as agent:
        first, second = await agent.connect(), await agent.connect()
        assert (await first.request("GET", "/v1/status/peers")).status == 200
        assert (await second.request("GET", "/v1/status/peers")).status == 200
        third = await agent.connect()
        assert (await third.request("GET", "/v1/catalog/nodes")).status == 429
        await first.close()
        await until(lambda: len(agent.http.connection_limiter) < 2)
        assert (await agent.get("/v1/catalog/nodes")).status == 200
        await second.close()
        await third.close()


async def test_an_idle_connection_is_ended_in_the_end_but_not_while_it_waits(runtime, clock):
    async with MemoryAgent(runtime=runtime, idle_timeout=100.0) as agent:
        waiting = await blocked_on(agent, "/v1/kv/a?index=999&wait=10m")
        simple, library = await agent.connect(), await agent.connect()
        await simple.request("GET", "/v1/status/peers")
        library.send(b"GET /v1/status/peers HTTP/1.1\r\nHost: a\r\nTE: x\r\n\r\n")
        assert (await library.receive()).status == 200
        for _ in range(4):
            assert len(agent.http.connection_limiter) == 3
            await until(lambda: len(clock._moved._waiters) > 0)
            clock.advance(24)
            await asyncio.sleep(0)
        await until(lambda: len(clock._moved._waiters) > 0)
        clock.advance(10)
        await until(lambda: len(agent.http.connection_limiter) == 1)
        for client in (waiting, simple, library):
            await client.close()


async def test_a_head_that_comes_too_slowly_ends_its_connection(agent, clock):
    client = await agent.connect()
    client.send(b"GET /v1/kv/a HTTP/1.1\r\nHost:")
    await until(lambda: any(c.head_since for c in agent.http.connection_limiter._connections))
    clock.advance(6)
    await until(lambda: len(clock._moved._waiters) > 0)
    assert len(agent.http.connection_limiter) == 1
    clock.advance(6)
    await until(lambda: not len(agent.http.connection_limiter))
    await client.close()


async def test_a_body_that_comes_too_slowly_ends_its_connection(agent, clock):
    client = await agent.connect()
    client.send(b"PUT /v1/kv/a HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\nabc")
    await until(lambda: any(c.body_since for c in agent.http.connection_limiter._connections))
    clock.advance(100)
    await until(lambda: not len(agent.http.connection_limiter))
    assert "a" not in agent.server.machine.state.kv.rows
    await client.close()


async def test_a_body_is_accepted_after_100_continue(agent):
    client = await agent.connect()
    client.send(head("PUT", "/v1/kv/a", b"xyz", {"Expect": "100-continue"}))
    assert await client.reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.send(b"xyz")
    assert (await client.receive()).text == "true"
    await client.close()


async def test_a_body_rejected_unread_closes_the_connection(agent):
    client = await agent.connect()
    client.send(
        head("PUT", "/v1/kv/a", None, {"Expect": "100-continue", "Content-Length": "999999"})
    )
    refused = await client.receive()
    assert (refused.status, refused.headers["Connection"]) == (413, "close")
    await client.close()


@pytest.mark.parametrize(("method", "path"), [("PUT", "/v1/nothing"), ("POST", "/v1/kv/a")])
async def test_a_rejection_before_100_continue_closes_the_connection(agent, method, path):
    client = await agent.connect()
    client.send(head(method, path, b"xyz", {"Expect": "100-continue"}))
    refused = await client.receive()
    assert refused.status in {404, 405}
    assert refused.headers["Connection"] == "close"
    await client.close()


async def test_an_http_1_0_client_gets_no_100_continue(agent):
    client = await agent.connect()
    payload = head("PUT", "/v1/kv/a", b"xyz", {"Expect": "100-continue"})
    client.send(payload.replace(b"HTTP/1.1", b"HTTP/1.0") + b"xyz")
    assert (await client.receive()).text == "true"
    await client.close()


async def test_closing_ends_blocked_queries(runtime):
    agent = await MemoryAgent(runtime=runtime).__aenter__()
    client = await blocked_on(agent, "/v1/kv/a?index=999")
    await agent.http.close(grace=0.01)
    assert await client.reader.read() == b""
    await client.close()


# -- metrics --------------------------------------------------------------------------------------


@pytest.fixture
async def measured(runtime):
    async with MemoryAgent(runtime=runtime, prometheus_retention=60.0) as agent:
        yield agent


async def test_prometheus_metrics_need_a_retention_time(agent):
    refused = await agent.get("/v1/agent/metrics?format=prometheus")
    assert refused.status == 415
    assert "prometheus_retention_time" in refused.text


async def test_responses_are_counted(measured):
    client = await measured.connect()
    for path in ("/v1/kv/a", "/v1/kv/a", "/v1/kv/a", "/v1/kv/", "/v1/status/leader"):
        await client.request("GET", path)
    received = await client.request("GET", "/v1/agent/metrics?format=prometheus")
    await client.close()
    assert received.headers["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"
    for line in (
        'lictor_http_answers_total{group="kv",status="4xx"} 3.0',
        'lictor_http_answers_total{group="status",status="2xx"} 1.0',
        "lictor_http_fast_lane_hits_total 1.0",
        "lictor_http_connections 1.0",
    ):
        assert line in received.text.splitlines()


async def test_metrics_are_json_unless_asked_otherwise(agent):
    shown = json.loads((await agent.get("/v1/agent/metrics")).body)
    assert list(shown) == ["Timestamp", "Gauges", "Points", "Counters", "Samples"]
    assert shown["Timestamp"] == "2023-11-14 22:30:00 +0000 UTC"
    assert {"Name": "lictor_http_connections", "Value": 1.0, "Labels": {}} in shown["Gauges"]


async def test_counters_appear_in_consuls_format(agent):
    for _ in range(2):
        await agent.put("/v1/kv/", b"")
    shown = json.loads((await agent.get("/v1/agent/metrics")).body)
    assert not [gauge for gauge in shown["Gauges"] if gauge["Name"].endswith("_total")]
    assert [
        ("Name", "lictor_http_answers_total"), ("Count", 2), ("Rate", 0.2), ("Sum", 2), ("Min", 1),
        ("Max", 1), ("Mean", 1), ("Stddev", 0), ("Labels", {"group": "kv", "status": "4xx"}),
    ] in [list(counter.items()) for counter in shown["Counters"]]  # fmt: skip


async def test_metrics_shared_with_consul_have_its_names_and_the_prefix(runtime):
    process = SimpleNamespace(runtime_facts=lambda: {"alloc_bytes": 5.0})
    settings = {"prometheus_retention": 60.0, "metrics": MetricNames(prefix="own", host="h")}
    async with MemoryAgent(runtime=runtime, process=process, **settings) as agent:
        gauges = json.loads((await agent.get("/v1/agent/metrics")).body)["Gauges"]
        text = (await agent.get("/v1/agent/metrics?format=prometheus")).text
    assert {"Name": "own.h.runtime.alloc_bytes", "Value": 5.0, "Labels": {}} in gauges
    assert "# TYPE own_h_runtime_alloc_bytes gauge\nown_h_runtime_alloc_bytes 5.0\n" in text


# -- the table ------------------------------------------------------------------------------------


ROWS = Router(GROUPS).rows

ASKS_BY_POST = {
    "/v1/discovery-chain/{service}", "/v1/internal/acl/authorize",
    "/v1/acl/templated-policy/preview/{name}",
}  # fmt: skip
"""What is read with a body."""

FOR_ANYBODY = {"/v1/acl/bootstrap", "/v1/acl/login", "/v1/acl/logout"}
"""The routes that obtain a token or give one up."""


@pytest.mark.parametrize("row", ROWS, ids=lambda row: f"{row.method} {row.path}")
def test_every_route_has_a_summary_and_a_permission(row):
    assert row.summary.endswith(".")
    changes = row.method != "GET" and row.path not in ASKS_BY_POST | FOR_ANYBODY
    assert row.acl.endswith(":write") or not changes or row.path.startswith("/v1/lictor/")
    assert not (changes and row.reads.blocking)


@pytest.mark.parametrize("acl", ["", "key", "key:list", "keys:read", "key:read,public"])
def test_a_route_without_a_valid_acl_rule_does_not_load(acl):
    with pytest.raises(TypeError, match="acl"):
        RouteTable("test")("GET", "/v1/a")
    with pytest.raises(ValueError, match="GET /v1/a: acl"):
        RouteTable("test")("GET", "/v1/a", acl=acl)


def test_a_route_with_an_undescribed_parameter_does_not_load():
    with pytest.raises(ValueError, match="depth"):
        RouteTable("test")("GET", "/v1/a", acl="public", query=("recurse", "depth"))


def succeed(_) -> Reply[Empty]:
    return Reply()


@pytest.mark.parametrize("outcome", [None, Reply, Question, Ask[bool] | Reply, Awaitable[Reply]])
def test_a_route_without_a_response_type_does_not_load(outcome):
    def read_thing(_): ...

    read_thing.__annotations__ = {"return": outcome} if outcome else {}
    with pytest.raises(TypeError, match="read_thing"):
        RouteTable("test")("GET", "/v1/a", acl="public")(read_thing)


def test_a_route_may_end_in_a_fixed_segment():
    group = RouteTable("test")
    for path in ("/v1/q/{name}", "/v1/q/{name}/run"):
        group("GET", path, acl="public")(succeed)
    router = Router([group])
    found = {path: router.find(path) for path in ("/v1/q/a", "/v1/q/a/b/run", "/v1/q/run")}
    assert {path: (match.endpoint.suffix, match.rest) for path, match in found.items()} == {
        "/v1/q/a": ("", "a"),
        "/v1/q/a/b/run": ("/run", "a/b"),
        "/v1/q/run": ("/run", "run"),
    }


def test_every_subtree_of_the_api_is_found_by_its_longest_prefix():
    router = Router(GROUPS)
    bases = {row.path.partition("{")[0] for row in router.rows if row.path.endswith("}")}
    for path in (f"{start}~" for base in bases for start in (base, base[:-1])):
        match = router.find(path)
        expected = max(filter(path.startswith, bases), key=len, default=None)
        assert (match and match.endpoint.path) == expected
    assert Router([]).find("/") is None


def test_the_longest_route_wins():
    group = RouteTable("test")
    for path in ("/v1/a/{x}", "/v1/a/b/{y}", "/v1/a/exact"):
        group("GET", path, acl="public")(succeed)
    router = Router([group])
    found = [router.find(path) for path in ("/v1/a/b/c/d", "/v1/a/bc", "/v1/a/exact", "/v1/a/")]
    assert [(match.endpoint.path, match.rest) for match in found] == [
        ("/v1/a/b/", "c/d"),
        ("/v1/a/", "bc"),
        ("/v1/a/exact", ""),
        ("/v1/a/", ""),
    ]
    assert router.find("/v1") is None
    assert "/v1/a" in router.lacking_slash


def test_duplicate_routes_are_an_error():
    group = RouteTable("test")
    group("GET", "/v1/a", acl="public")(succeed)
    group("GET", "/v1/a", acl="public")(succeed)
    with pytest.raises(AssertionError, match="two rows"):
        Router([group])


async def test_a_name_that_is_not_utf8_gets_a_clear_error(agent):
    for path in ("/v1/kv/a%ff", "/v1/kv/a%ff?cas=0"):
        received = await agent.put(path, b"x")
        assert (received.status, received.body) == (400, b"names must be valid UTF-8")
    received = await agent.put("/v1/session/create", b'{"Name": "a"}')
    assert received.status == 200
