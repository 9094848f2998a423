"""``?cached``: responses from the agent's cache, and their headers."""

from __future__ import annotations

import asyncio
import json
from random import Random

import pytest
from support.catalog import check, node, service
from support.manual_clock import ManualClock
from support.memory_server import MemoryAgent
from support.polling import until

from lictor.registry.agent import cached_results
from lictor.registry.agent.cache import ENTRY_BYTES, MAX_BYTES, MAX_RETRY, TTL
from lictor.registry.errors import NoLeader
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.runtime.interfaces import Runtime
from lictor.runtime.system import system_runtime

WEB = "/v1/health/service/web?cached"
DATACENTERS = "/v1/catalog/datacenters?cached"


@pytest.fixture
def clock():
    return ManualClock()


@pytest.fixture
async def agent(clock):
    real = system_runtime()
    runtime = Runtime(clock=clock, rng=real.rng, disk=real.disk, network=real.network)
    async with MemoryAgent(runtime=runtime) as agent:
        await register(agent, 80)
        yield agent


async def register(agent, port, status="passing"):
    service = {"Service": "web", "Port": port}
    check = {"Name": "c", "Status": status, "ServiceID": "web"}
    body = {"Node": "w", "Address": "10.0.0.1", "Service": service, "Check": check}
    assert (await agent.put("/v1/catalog/register", json.dumps(body).encode())).status == 200


def cache_headers(received):
    return received.headers.get("X-Cache"), received.headers.get("Age")


@pytest.mark.parametrize(
    "path",
    [
        "/v1/catalog/services?cached",
        "/v1/catalog/service/web?cached",
        "/v1/catalog/connect/web?cached",
        WEB,
        "/v1/health/connect/web?cached=false",
        DATACENTERS,
    ],
)
async def test_the_first_time_misses_and_the_next_hits(agent, path):
    answers = [await agent.get(path) for _ in range(3)]
    assert [cache_headers(each) for each in answers] == [("MISS", None), ("HIT", "0"), ("HIT", "0")]
    assert len({each.body for each in answers}) == 1


@pytest.mark.parametrize(
    "path", ["/v1/catalog/nodes?cached", "/v1/health/node/w?cached", "/v1/kv/a?cached"]
)
async def test_cached_is_ignored_on_other_routes(agent, path):
    assert cache_headers(await agent.get(path)) == (None, None)


async def test_cached_is_ignored_when_the_cache_is_disabled():
    async with MemoryAgent(use_cache=False) as agent:
        assert cache_headers(await agent.get(WEB)) == (None, None)
        assert cache_headers(await agent.get(DATACENTERS)) == (None, None)


@pytest.mark.parametrize(
    ("path", "hit"),
    [
        (f"{WEB}&stale", True),
        (f"{WEB}&passing", True),
        (f"{WEB}&dc=dc1", True),
        (f"{WEB}&token=abc", False),
        (f"{WEB}&node-meta=a:b", False),
        (f"{WEB}&filter=Service.Port==80", False),
    ],
)
async def test_distinct_requests_have_separate_cache_entries(agent, path, hit):
    await agent.get(WEB)
    assert cache_headers(await agent.get(path))[0] == ("HIT" if hit else "MISS")


async def test_a_background_refresh_picks_up_a_change(agent):
    assert b'"Port":80' in (await agent.get(WEB)).body
    await register(agent, 81)
    received = await agent.get(WEB)
    assert cache_headers(received) == ("HIT", "0")
    assert b'"Port":81' in received.body


async def test_passing_filters_the_cached_result(agent):
    for status, count in (("passing", 1), ("critical", 0), ("warning", 0), ("passing", 1)):
        await register(agent, 80, status)
        assert len(json.loads((await agent.get(f"{WEB}&passing")).body)) == count
        assert len(json.loads((await agent.get(WEB)).body)) == 1
    assert len(agent.http.cache) == 1


async def test_a_blocking_query_waits_on_the_cached_result(agent, clock):
    index = (await agent.get(WEB)).headers["X-Consul-Index"]
    assert cache_headers(await agent.get(f"{WEB}&index=1")) == ("HIT", "0")
    waiting = asyncio.ensure_future(agent.get(f"{WEB}&index={index}"))
    await until(lambda: agent.http.connection_limiter.__len__() > 0)
    await asyncio.sleep(0)
    await register(agent, 81)
    received = await waiting
    assert cache_headers(received) == ("MISS", None)
    assert int(received.headers["X-Consul-Index"]) > int(index)
    waiting = asyncio.ensure_future(agent.get(f"{WEB}&index=9999&wait=5s"))
    while not waiting.done():
        clock.advance(1.0)
        await asyncio.sleep(0.001)
    assert cache_headers(await waiting) == ("MISS", None)


async def test_without_servers_the_last_answer_is_given_with_its_age(agent, clock):
    before = await agent.get(WEB)
    for age in ("0", "4", "7"):
        agent.server.missing = float(age) + 0.5
        received = await agent.get(WEB)
        assert cache_headers(received) == ("HIT", age)
        assert received.body == before.body
        assert received.headers["X-Consul-Knownleader"] == "true"


async def test_a_refresh_that_fails_ages_the_answer_until_one_succeeds(agent, clock, monkeypatch):
    read, broken, failures, successes = agent.server.read, asyncio.Event(), [], []

    async def brittle(question, *, mode="default", index=0, wait=0.0):
        answer = await read(question, mode=mode, index=index, wait=wait)
        if broken.is_set():
            failures.append(index)
            raise NoLeader("No cluster leader")
        successes.append(index)
        return answer

    monkeypatch.setattr(agent.server, "read", brittle)
    await agent.get(WEB)
    broken.set()
    await register(agent, 81)
    await until(lambda: failures)
    clock.advance(3.0)
    received = await agent.get(WEB)
    assert cache_headers(received) == ("HIT", "3")
    assert b'"Port":80' in received.body
    broken.clear()
    successes.clear()
    clock.advance(2 * MAX_RETRY)
    await until(lambda: successes)
    received = await agent.get(WEB)
    assert cache_headers(received) == ("HIT", "0")
    assert b'"Port":81' in received.body


async def test_a_failed_first_fetch_is_reported_and_retried(agent, monkeypatch):
    read = agent.server.read
    agent.server.leads = False

    async def strict(question, *, mode="default", index=0, wait=0.0):
        return await read(question, mode="default", index=index, wait=wait)

    monkeypatch.setattr(agent.server, "read", strict)
    failed = await agent.get(WEB)
    assert (failed.status, failed.text) == (500, "No cluster leader")
    agent.server.leads = True
    assert cache_headers(await agent.get(WEB)) == ("MISS", None)


@pytest.mark.parametrize("header", ["max-age=0", "must-revalidate", "max-age=1", "no-cache"])
async def test_a_background_refreshed_entry_never_expires(agent, clock, header):
    await agent.get(WEB)
    clock.advance(5.0)
    assert cache_headers(await agent.get(WEB, **{"Cache-Control": header})) == ("HIT", "0")


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        ("", ("HIT", "5")),
        ("no-cache", ("HIT", "5")),
        ("max-age=60", ("HIT", "5")),
        ("max-age=1", ("MISS", None)),
        ("max-age=0", ("MISS", None)),
        ("must-revalidate", ("MISS", None)),
        ("max-age=60, must-revalidate", ("MISS", None)),
    ],
)
async def test_a_fetched_entry_can_expire(agent, clock, header, expected):
    await agent.get(DATACENTERS)
    clock.advance(5.0)
    headers = {"Cache-Control": header} if header else {}
    assert cache_headers(await agent.get(DATACENTERS, **headers)) == expected


@pytest.mark.parametrize(
    ("header", "status", "expected"),
    [
        ("", 200, ("HIT", "5")),
        ("max-age=1", 500, (None, None)),
        ("must-revalidate, stale-if-error=300", 200, ("MISS", None)),
        ("max-age=1, stale-if-error=300", 200, ("MISS", None)),
        ("max-age=1, stale-if-error=2", 500, (None, None)),
    ],
)
async def test_stale_if_error_serves_an_old_result(
    agent, clock, monkeypatch, header, status, expected
):
    await agent.get(DATACENTERS)
    clock.advance(5.0)

    async def gone():
        raise NoLeader("No known Consul servers")

    monkeypatch.setattr(agent.server, "areas", gone)
    headers = {"Cache-Control": header} if header else {}
    received = await agent.get(DATACENTERS, **headers)
    assert (received.status, cache_headers(received)) == (status, expected)


async def test_repeated_hits_are_served_from_the_response_cache_while_valid(agent):
    client = await agent.connect()
    for _ in range(2):
        await client.request("GET", WEB)
    hits = agent.http.response_cache.hits
    assert cache_headers(await client.request("GET", WEB)) == ("HIT", "0")
    assert agent.http.response_cache.hits == hits + 1
    agent.server.missing = 3.0
    assert cache_headers(await client.request("GET", WEB)) == ("HIT", "3")
    agent.server.missing = 0.0
    await register(agent, 81)
    assert b'"Port":81' in (await client.request("GET", WEB)).body
    await client.close()


async def test_unused_and_oldest_entries_are_evicted(agent, clock):
    cache = agent.http.cache
    await agent.get(WEB)
    clock.advance(TTL + 1.0)
    await register(agent, 81)
    await until(lambda: not len(cache))
    assert not cache.size_bytes
    cache._max_bytes = 4 * ENTRY_BYTES  # three with their questions and results
    for number in range(5):
        await agent.get(f"/v1/health/service/s{number}?cached")
    assert len(cache) == 3
    assert cache_headers(await agent.get("/v1/health/service/s0?cached"))[0] == "MISS"
    assert cache_headers(await agent.get("/v1/health/service/s4?cached"))[0] == "HIT"


async def test_thousands_of_entries_stay_while_they_fit(agent):
    cache, questions = agent.http.cache, [ServiceHealth(f"s{number}") for number in range(1500)]
    await asyncio.gather(*map(cache.get, questions))
    assert (await cache.get(questions[0])).hit
    assert 20_000 * cache.size_bytes / len(questions) < MAX_BYTES / 2


async def test_passing_instances_are_selected_again_only_where_they_changed(agent, monkeypatch):
    def put(number, status):
        name = f"p{number}"
        checks = (check(name, "c", status=status),)
        agent.server.apply(RegisterEntity(node=node(name), service=service("web"), checks=checks))

    for number in range(100):
        put(number, "passing")
    rng, read, is_passing = Random(1), [], cached_results.is_passing
    index = (await agent.get(f"{WEB}&passing")).headers["X-Consul-Index"]
    monkeypatch.setattr(cached_results, "is_passing", lambda it: read.append(it) or is_passing(it))
    for step, number in enumerate(rng.sample(range(100), 10), 1):
        put(number, rng.choice(("warning", "critical")))
        cached = await agent.get(f"{WEB}&passing&index={index}")
        index = cached.headers["X-Consul-Index"]
        assert cached.body == (await agent.get("/v1/health/service/web?passing")).body
        assert len(read) == step
