"""The response cache on a connection: identical responses, never out of order, never stale."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

import pytest
from support.memory_server import MemoryAgent, head
from support.polling import until

from lictor.registry.errors import Unavailable
from lictor.registry.http import api
from lictor.registry.http.api.table import GROUPS
from lictor.registry.http.server import server
from lictor.registry.http.server.connection import MAX_BUFFERED
from lictor.registry.http.server.headers import VARY


async def warm(client, path):
    """Read ``path`` until its response is cached: what is asked once is not."""
    await client.request("GET", path)
    return await client.request("GET", path)


async def test_a_repeated_read_is_served_from_the_cache_with_the_same_bytes(agent, client):
    await agent.put("/v1/kv/a", b"x")
    first = await warm(client, "/v1/kv/a")
    second = await client.request("GET", "/v1/kv/a")
    assert agent.http.response_cache.hits == 1
    assert [line for line in first.lines if not line.startswith("Date")] == [
        line for line in second.lines if not line.startswith("Date")
    ]
    assert first.body == second.body


@pytest.mark.parametrize(
    "path",
    [
        "/v1/kv/a",
        "/v1/kv/a?raw",
        "/v1/kv/none",
        "/v1/kv/a?stale",
        "/v1/kv/?keys",
        "/v1/catalog/nodes?filter=Node==n1",
        "/v1/health/service/consul?passing&pretty",
        "/v1/connect/intentions",
    ],
)
async def test_plain_reads_are_cached(agent, client, path):
    await agent.put("/v1/kv/a", b"x")
    answers = [await client.request("GET", path) for _ in range(4)]
    assert agent.http.response_cache.hits == 2
    assert len({(answer.status, answer.body) for answer in answers}) == 1


@pytest.mark.parametrize(
    "path",
    [
        "/v1/kv/a?consistent",
        "/v1/kv/a?index=1",
        "/v1/catalog/datacenters?cached",
        "/v1/status/leader",
        "/v1/kv/a?index=x",
        "/v1/nope",
        "/v1/catalog/nodes?max_stale=1s",
    ],
)
async def test_responses_that_depend_on_more_than_the_state_are_not_cached(agent, client, path):
    await agent.put("/v1/kv/a", b"x")
    for _ in range(3):
        await client.request("GET", path)
    assert (agent.http.response_cache.hits, len(agent.http.response_cache)) == (0, 0)


async def test_a_change_is_seen_by_the_very_next_request(agent, client):
    for number in range(5):
        value = f"value {number}".encode()
        await client.request("PUT", "/v1/kv/a", value)
        for _ in range(3):
            assert (await client.request("GET", "/v1/kv/a?raw")).body == value
    assert agent.http.response_cache.hits == 5  # the third read of each value


async def test_writes_on_the_same_connection_leave_other_responses_cached(agent, client):
    await warm(client, "/v1/kv/a")
    await client.request("PUT", "/v1/kv/b", b"x" * 3000)
    await client.request("GET", "/v1/kv/a")
    await client.request("GET", "/v1/kv/a")
    assert agent.http.response_cache.hits == 2


async def test_a_deposed_leader_does_not_serve_from_the_cache(agent, client):
    await warm(client, "/v1/kv/a")
    agent.server.leads = False
    received = await client.request("GET", "/v1/kv/a")
    assert (received.status, received.text) == (500, "No cluster leader")
    assert agent.http.response_cache.hits == 0


async def test_pipelined_requests_are_answered_in_their_order(agent, client):
    await agent.put("/v1/kv/a", b"a")
    await warm(client, "/v1/kv/a?raw")
    client.send(head("PUT", "/v1/kv/a", b"b") + b"b" + head("GET", "/v1/kv/a?raw"))
    assert (await client.receive()).body == b"true"
    assert (await client.receive()).body == b"b"


@pytest.mark.parametrize(
    ("last", "statuses"),
    [
        (head("GET", "/v1/status/leader"), [200, 200, 200]),
        (head("PUT", "/v1/kv/b", b"xyz") + b"x", [200, 200]),
        (head("GET", "/v1/kv/a?index=999"), [200, 200]),
    ],
    ids=["whole", "half a body", "waits for news"],
)
async def test_half_close_after_pipelined_requests_answers_all(client, last, statuses):
    client.send(head("PUT", "/v1/kv/a", b"a") + b"a" + head("GET", "/v1/kv/a?raw") + last)
    client.writer.write_eof()
    assert [(await client.receive()).status for _ in statuses] == statuses
    assert await client.reader.read() == b""


async def test_a_cached_read_waits_for_an_earlier_pipelined_request(agent, client):
    await agent.put("/v1/kv/a", b"a")
    await warm(client, "/v1/kv/a?raw")
    client.send(head("GET", "/v1/kv/b?index=999"))
    await asyncio.sleep(0)
    client.send(head("GET", "/v1/kv/a?raw"))
    for _ in range(50):
        await asyncio.sleep(0)
    assert agent.http.response_cache.hits == 0
    await agent.put("/v1/kv/b", b"b")
    agent.server.index = 1000
    await agent.put("/v1/kv/b", b"c")
    assert (await client.receive()).headers["X-Consul-Index"] == "1001"
    assert (await client.receive()).body == b"a"


async def test_a_body_that_looks_like_a_known_read_is_a_body(agent, client):
    await agent.put("/v1/kv/a", b"a")
    await warm(client, "/v1/kv/a?raw")
    trap = head("GET", "/v1/kv/a?raw")
    client.send(head("PUT", "/v1/kv/b", trap))
    for _ in range(20):
        await asyncio.sleep(0)
    client.send(trap)
    assert (await client.receive()).body == b"true"
    assert (await client.request("GET", "/v1/kv/b?raw")).body == trap
    assert agent.http.response_cache.hits == 0


async def test_a_fragmented_head_is_reassembled(agent, client):
    await agent.put("/v1/kv/a", b"a")
    whole = head("GET", "/v1/kv/a?raw")
    await warm(client, "/v1/kv/a?raw")
    for at in (1, 20, len(whole) - 3, len(whole) - 1):
        client.send(whole[:at])
        for _ in range(20):
            await asyncio.sleep(0)
        client.send(whole[at:])
        assert (await client.receive()).body == b"a"
    assert agent.http.response_cache.hits == 4


async def test_a_client_that_does_not_read_is_not_served_ahead(agent):
    await agent.put("/v1/kv/a", b"x" * 400_000)
    client = await agent.connect()
    await warm(client, "/v1/kv/a?raw")
    (connection,) = agent.http.connection_limiter._connections
    for _ in range(200):
        client.send(head("GET", "/v1/kv/a?raw"))
        await client.writer.drain()
        await asyncio.sleep(0)
    assert agent.http.response_cache.hits < 50
    assert connection._transport.get_write_buffer_size() < 20_000_000
    client.writer.transport.abort()


async def test_the_response_cache_can_be_disabled():
    async with MemoryAgent(answer_lane=False) as agent:
        for _ in range(3):
            assert (await agent.get("/v1/kv/a")).status == 404
        assert agent.http.response_cache.hits == 0


async def test_without_a_lease_concurrent_reads_share_one_confirmation(agent):
    await agent.put("/v1/kv/a", b"x")
    first = await agent.get("/v1/kv/a")
    agent.server.leases = False
    clients = [await agent.connect() for _ in range(20)]
    early = [await client.request("GET", "/v1/kv/a") for client in clients[:2]]
    agent.server.confirmations, hits, reads = 0, agent.http.response_cache.hits, agent.server.reads
    answers = await asyncio.gather(*(client.request("GET", "/v1/kv/a") for client in clients))
    assert {answer.body for answer in [*early, *answers]} == {first.body}
    assert agent.http.response_cache.hits - hits == 20
    assert agent.server.reads == reads  # no request took the general path
    assert 1 <= agent.server.confirmations < 20
    for client in clients:
        await client.close()


async def test_an_unconfirmed_entry_is_not_served(agent, client):
    await agent.put("/v1/kv/a", b"x")
    assert (await warm(client, "/v1/kv/a")).status == 200
    agent.server.leads = False
    assert (await client.request("GET", "/v1/kv/a")).status == 500
    agent.server.leads = True
    assert (await client.request("GET", "/v1/kv/a")).status == 200


async def test_half_close_after_a_read_of_a_key_named_stream_is_answered(client):
    client.send(head("GET", "/v1/kv/app/stream?consistent"))
    client.writer.write_eof()
    assert (await client.receive()).status == 404


async def test_half_close_during_a_failed_confirmation_is_answered(agent, client):
    request = head("GET", "/v1/kv/a")
    assert (await warm(client, "/v1/kv/a")).status == 404
    agent.server.leads = False
    client.send(request)
    client.writer.write_eof()
    assert (await client.receive()).status == 500
    async with asyncio.timeout(10):
        assert await client.reader.read() == b""


async def test_requests_behind_one_that_is_being_confirmed_wait_for_their_turn(agent, client):
    await agent.put("/v1/kv/a", b"x")
    await agent.put("/v1/kv/b", b"y")
    await warm(client, "/v1/kv/a")
    agent.server.leases = False
    client.send(head("GET", "/v1/kv/a"))
    await asyncio.sleep(0)
    client.send(head("GET", "/v1/kv/b"))
    assert b'"Key":"a"' in (await client.receive()).body
    assert b'"Key":"b"' in (await client.receive()).body


async def test_a_cached_stale_read_has_current_staleness_headers(agent, client):
    await agent.put("/v1/kv/a", b"x")
    agent.server.leads = False
    await client.request("GET", "/v1/kv/a?stale")
    seen = []
    for contact in (0.0, 0.25, 1.5):
        agent.server.contact = contact
        answer = await client.request("GET", "/v1/kv/a?stale")
        seen.append(answer.headers["X-Consul-Lastcontact"])
        assert answer.headers["X-Consul-Knownleader"] == "false"
    assert seen == ["0", "250", "1500"]
    assert agent.http.response_cache.hits == 2


async def test_a_one_off_read_is_neither_cached_nor_watched(agent, client):
    before = len(agent.server.machine.answers)
    for number in range(50):
        assert (await client.request("GET", f"/v1/kv/{number}")).status == 404
    assert (len(agent.http.response_cache), len(agent.server.machine.answers)) == (0, before)


async def test_a_trace_header_or_a_new_connection_is_still_a_hit(agent, client):
    await warm(client, "/v1/kv/a")
    await client.request("GET", "/v1/kv/a", headers={"X-Request-Id": "1"})
    closing = await agent.get("/v1/kv/a", Connection="close")
    assert (agent.http.response_cache.hits, closing.headers["Connection"]) == (2, "close")


@pytest.mark.parametrize(
    ("name", "value", "status"),
    [
        ("Accept-Encoding", "gzip", 200),
        ("Cache-Control", "max-age=x", 400),
        ("X-Consul-Namespace", "other", 400),
        ("X-Consul-Partition", "other", 400),
    ],
)
async def test_a_header_that_affects_the_response_is_in_the_key(agent, client, name, value, status):
    await agent.put("/v1/kv/a", b"x")
    await warm(client, "/v1/kv/a")
    received = await client.request("GET", "/v1/kv/a", headers={name: value})
    assert (received.status, agent.http.response_cache.hits) == (status, 0)


def test_every_header_that_a_handler_reads_is_in_the_key_or_not_for_a_cached_read():
    sources = Path(api.__file__).parent.parent.rglob("*.py")
    text = "".join(path.read_text() for path in sources)
    read = set(re.findall(r'headers\.get\(\s*"([\w-]+)"', text))
    tokens = {"X-Consul-Token", "Authorization"}
    uncached = {
        "Accept",
        "Expect",
        "Host",
        "Last-Event-ID",
        "Origin",
        "Sec-Fetch-Site",
        "User-Agent",
        "X-Forwarded-For",
        "X-Forwarded-Proto",
    }
    assert tokens <= read <= {*VARY, *tokens, *uncached}


async def test_the_oldest_responses_are_evicted(monkeypatch):
    monkeypatch.setattr(server, "MAX_ENTRIES", 3)
    async with MemoryAgent() as agent:
        client, cache = await agent.connect(), agent.http.response_cache
        for name in "abcd":
            await warm(client, f"/v1/kv/{name}")
        size = cache.size_bytes
        for name in "dcba":
            await client.request("GET", f"/v1/kv/{name}")
        assert (len(cache), cache.hits, cache.size_bytes) == (3, 3, size)
        await client.close()


async def test_input_behind_an_unanswered_request_is_bounded(agent, client):
    client.send(head("GET", "/v1/kv/a?index=999") + b"GET / HTTP/1.1\r\nX: " + b"a" * 20_000_000)
    await until(lambda: any(not c._reading for c in agent.http.connection_limiter._connections))
    for _ in range(50):
        await asyncio.sleep(0)
    (connection,) = agent.http.connection_limiter._connections
    assert len(connection._parser.buffer) < MAX_BUFFERED + 512 * 1024
    client.writer.transport.abort()


@pytest.mark.parametrize("rest", [(b"o", b"n", b"e"), (b"one" + head("GET", "/v1/kv/c"),)])
async def test_a_body_may_arrive_in_chunks_or_with_the_next_request(agent, client, rest):
    for chunk in (head("PUT", "/v1/kv/a", b"one"), *rest):
        client.send(chunk)
        for _ in range(10):
            await asyncio.sleep(0)
    assert (await client.receive()).body == b"true"
    assert agent.server.machine.state.kv.rows["a"].value == b"one"


@pytest.mark.parametrize(("method", "status"), [("GET", 200), ("PUT", 405)])
async def test_an_unread_body_is_skipped(client, method, status):
    body = head("DELETE", "/v1/kv/a") * 20_000
    assert (await client.request(method, "/v1/status/leader", body)).status == status
    assert (await client.request("GET", "/v1/kv/a")).status == 404


async def test_a_client_that_sends_all_of_a_refused_body_reads_the_refusal(client):
    client.send(head("PUT", "/v1/kv/a", bytes(9_000_000)) + bytes(9_000_000))
    await client.writer.drain()
    assert (await client.receive()).status == 413


async def test_a_malformed_chunk_is_refused_and_nothing_is_written(agent, client):
    client.send(head("PUT", "/v1/kv/a", None, {"Transfer-Encoding": "chunked"}) + b"1\r\na\r\n")
    await until(lambda: any(c.body_since for c in agent.http.connection_limiter._connections))
    client.send(b"x\r\n")
    assert (await client.receive()).status == 400
    assert "a" not in agent.server.machine.state.kv.rows


async def test_a_write_whose_outcome_is_unknown_is_not_repeated(agent, client, monkeypatch):
    proposed = []

    def propose(command, _):
        proposed.append(command)
        future = asyncio.get_running_loop().create_future()
        future.set_exception(Unavailable("the server is stopping"))
        return future

    monkeypatch.setattr(agent.server, "propose", propose)
    received = await client.request("PUT", "/v1/kv/a", b"x")
    assert (received.status, received.text, len(proposed)) == (500, "the server is stopping", 1)


async def test_a_client_that_leaves_a_response_unread_is_disconnected():
    async with MemoryAgent(write_timeout=0.05) as agent:
        await agent.put("/v1/kv/a", b"x" * 400_000)
        await until(lambda: not len(agent.http.connection_limiter))
        waiting, client = await agent.connect(), await agent.connect()
        waiting.send(head("GET", "/v1/kv/b?index=999"))
        await client.request("GET", "/v1/kv/b")
        client.send(head("GET", "/v1/kv/a?raw") * 200)
        await until(lambda: len(agent.http.connection_limiter) == 1)
        client.writer.transport.abort()
        await waiting.close()


async def test_the_size_of_a_head_is_a_setting():
    async with MemoryAgent(max_header_bytes=200) as agent:
        assert (await agent.get("/v1/status/leader", Cookie="a" * 100)).status == 200
        assert (await agent.get("/v1/status/leader", Cookie="a" * 200)).status == 431


async def test_requests_that_arrive_together_each_get_their_own_response(agent):
    await agent.put("/v1/kv/a", b"x")
    statuses = {"a?raw": 200, "a?ns=other": 400, "none": 404, "a?stale&consistent": 400, "a": 200}
    clients = [await agent.connect() for _ in statuses]
    sent = (
        each.request("GET", f"/v1/kv/{rest}") for each, rest in zip(clients, statuses, strict=True)
    )
    responses = await asyncio.gather(*sent)
    assert [each.status for each in responses] == list(statuses.values())
    assert responses[0].body == b"x"
    for each in clients:
        await each.close()


def test_no_route_takes_an_option_of_the_pipeline_for_its_own_argument():
    arguments = {name for group in GROUPS for route in group.rows for name in route.arguments}
    assert "passing" in arguments
    assert arguments.isdisjoint({"token", "ns", "dc", "index", "hash", "stale", "filter", "limit"})


async def test_equal_requests_that_arrive_together_share_one_response(agent):
    await agent.put("/v1/kv/a", b"x")
    clients = [await agent.connect() for _ in range(8)]
    responses = await asyncio.gather(*(each.request("GET", "/v1/kv/?recurse") for each in clients))
    assert agent.http.response_cache.hits == 6  # what is asked once is not cached
    assert {each.body for each in responses} == {(await agent.get("/v1/kv/?recurse")).body}
    for each in clients:
        await each.close()
