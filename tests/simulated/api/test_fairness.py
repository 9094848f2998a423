"""One caller floods a simulated cluster, at each way in; the others are served.

Budgets are small, so that a list of a few hundred keys needs a thread. A thread takes one second.
"""

import asyncio
import json
from dataclasses import replace
from functools import partial

import pytest
from support.network_client import Exchange
from support.polling import eventually
from support.simulated_acl import READER, ROOT, WRITER, accessor, form_with_tokens, grant
from support.simulated_cluster import WRITTEN, SimulatedCluster, simulated

from lictor.registry.fsm import fsm
from lictor.registry.limits import fair_queue, workers
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.queries import answer, answer_cache, evaluator
from lictor.registry.rpc import connection

FLOOD = 30
VALUE = b"v" * 10_000
"""Four of these fit the window of large writes."""


@pytest.fixture(autouse=True)
def small_budgets(monkeypatch):
    for module in (evaluator, answer, workers):
        monkeypatch.setattr(module, "LOOP_BUDGET", 100)
    monkeypatch.setattr(answer_cache, "plan_of", lambda _: None)  # slices take no virtual time
    monkeypatch.setattr(workers, "WRITE_WINDOW", 4 * len(VALUE))


async def slowly(action):
    await asyncio.sleep(1.0)
    return action(lambda: None)


async def form(cluster, servers, *, acls=True):
    for name in (*(f"s{number}" for number in range(servers)), "c"):
        host = cluster.world.host(name)
        host._runtime = replace(host.runtime, offload=slowly)
    if acls:
        await form_with_tokens(cluster, servers)
        rules = 'key_prefix "" { policy = "write" } session_prefix "" { policy = "write" }'
        await grant(cluster, ROOT, rules + 'operator = "read"')
    else:
        await SimulatedCluster.form(cluster, servers)
        await cluster.start_client()
        await eventually(lambda: cluster.writes("c"))
    await asyncio.gather(*(cluster.apply(SetKey(f"a/{number}", b"")) for number in range(200)))


def listing(number):
    """A path whose answer is the key ``a/<number>``, found by a scan."""
    return f"/v1/kv/a/?recurse&filter=Key%3D%3D%22a/{number}%22"


def start(requests):
    return [asyncio.ensure_future(request) for request in requests]


def done(tasks):
    return sum(task.done() for task in tasks)


async def send(cluster, name, method, path, body=b""):
    """The transport and protocol of a connection on which the flooding token made a request."""
    transport, exchange = await cluster.connect(name, Exchange)
    head = f"{method} {path} HTTP/1.1\r\nHost: a\r\nX-Consul-Token: {WRITER}\r\n"
    transport.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
    return transport, exchange


@simulated(3, form=form)
async def test_writes_of_another_token_overtake_a_backlog_of_large_writes(cluster, world):
    leader = await cluster.leader()
    term = cluster.servers[leader].raft.term
    world.wire.latency = (0.01, 0.01)
    ways = [(name, name) for name in (leader, await cluster.follower(), "c")]
    for flooded, used in [*ways, ("c", leader), (leader, "c")]:
        flood = start(cluster.put(flooded, f"f/{n}", VALUE, token=WRITER) for n in range(2 * FLOOD))
        await eventually(lambda: done(flood))  # noqa: B023 - awaited in this iteration
        others = (cluster.put(used, "other", value, token=ROOT) for value in (b"small", VALUE))
        assert await asyncio.gather(*others) == [WRITTEN] * 2
        assert done(flood) < FLOOD, (flooded, used)
        assert await asyncio.gather(*flood) == [WRITTEN] * 2 * FLOOD
    assert cluster.servers[leader].raft.term == term


@simulated(1, form=form)
async def test_small_writes_that_are_costly_to_apply_wait_for_their_own_caller(
    cluster, *, monkeypatch
):
    monkeypatch.setattr(fsm, "LOOP_RECORDS", 100)  # each is applied in a thread
    cluster.servers["s0"].evaluator.workers.commands._capacity = 200
    failing = {"KV": {"Verb": "check-index", "Key": "k", "Index": 1}}
    body = [{"KV": {"Verb": "delete-tree", "Key": "a/"}}, failing]
    for name in ("s0", "c"):
        flood = start(
            cluster.status(name, "PUT", "/v1/txn", body, token=WRITER) for _ in range(FLOOD)
        )
        await asyncio.sleep(0.5)
        assert await cluster.put(name, "other", token=ROOT) == WRITTEN
        assert done(flood) < FLOOD // 4
        assert await asyncio.gather(*flood) == [409] * FLOOD


@simulated(1, form=form)
async def test_reads_of_another_token_and_the_clusters_own_work_go_on_under_a_flood(cluster):
    session = await cluster.call(
        "c", "PUT", "/v1/session/create", {"TTL": "10s", "Node": "s0"}, token=ROOT
    )
    for first, name in ((0, "s0"), (100, "c")):
        numbers = range(first, first + FLOOD)
        flood = start(cluster.get(name, listing(number), token=WRITER) for number in numbers)
        await asyncio.sleep(0.5)
        [found] = await cluster.get(name, listing(first + 99), token=READER)
        assert found["Key"] == f"a/{first + 99}"
        assert await cluster.put(name, "k", token=WRITER) == WRITTEN
        assert (await cluster.dns(name, "consul.service.consul")).header.qr
        assert done(flood) < FLOOD // 4
        while done(flood) < FLOOD:
            await cluster.call(name, "PUT", f"/v1/session/renew/{session['ID']}", token=ROOT)
            await asyncio.sleep(2.0)
        assert [task.result()[0]["Key"] for task in flood] == [f"a/{n}" for n in numbers]


@simulated(1, form=form, acls=False)
async def test_without_acls_callers_are_addresses_whatever_token_they_send(cluster):
    flood = start(cluster.get("s0", listing(n), token=f"invented-{n}") for n in range(FLOOD))
    await asyncio.sleep(0.5)
    assert len(await cluster.get("s0", listing(99), source="elsewhere")) == 1
    assert done(flood) < FLOOD // 4
    await asyncio.gather(*flood)


@simulated(1, form=form)
async def test_invented_tokens_share_one_place_in_the_queue_of_large_bodies(cluster):
    body = json.dumps([{"KV": {"Verb": "set", "Key": "k", "Value": "dnZ2" * 5000}}]).encode()
    for name in ("s0", "c"):
        await cluster.call(name, "PUT", "/v1/txn", body, token=WRITER)  # a client learns it
        flood = start(
            cluster.status(name, "PUT", "/v1/txn", body, token=f"invented-{number}")
            for number in range(FLOOD)
        )
        await asyncio.sleep(0.5)
        await cluster.call(name, "PUT", "/v1/txn", body, token=WRITER)
        assert done(flood) < FLOOD // 4
        assert set(await asyncio.gather(*flood)) == {403}


@simulated(1, form=form)
async def test_reads_of_a_closed_connection_are_dropped_and_a_half_closed_one_is_answered(cluster):
    await asyncio.sleep(10)  # the agents' own first reads are evaluations too
    answers = cluster.servers["s0"].answers
    for first, name in ((0, "s0"), (100, "c")):
        before = answers.evaluations
        sent = [await send(cluster, name, "GET", listing(first + n)) for n in range(FLOOD)]
        *gone, (waiting, exchange) = sent
        await asyncio.sleep(0.1)
        waiting.write_eof()
        for transport, _ in gone:
            transport.close()
        await exchange.closed
        assert exchange.received.startswith(b"HTTP/1.1 200 OK\r\n")
        await asyncio.sleep(FLOOD)
        assert answers.evaluations - before < FLOOD // 3, name


@simulated(3, form=form)
async def test_queued_writes_of_a_closed_connection_are_dropped_and_begun_ones_complete(
    cluster, world
):
    leader = await cluster.leader()
    world.wire.latency = (0.02, 0.02)
    for name in (leader, await cluster.follower(), "c"):
        requests = (send(cluster, name, "PUT", f"/v1/kv/{name}/{n}", VALUE) for n in range(FLOOD))
        for transport, _ in await asyncio.gather(*requests):
            transport.close()
        await asyncio.sleep(5.0)
        written = await cluster.get(leader, f"/v1/kv/{name}/?keys", token=ROOT)
        assert 4 <= len(written) <= FLOOD // 2, name


@simulated(1, form=form)
async def test_only_the_flooding_token_is_refused_and_it_is_told_when_to_retry(
    cluster, monkeypatch
):
    monkeypatch.setattr(fair_queue, "LONG_BACKLOG", 10)
    monkeypatch.setattr(fair_queue, "MAX_DELAY", 1.0)
    flood = start(cluster.status("s0", "GET", listing(n), token=WRITER) for n in range(FLOOD))
    await asyncio.sleep(2.0)
    for number, name in enumerate(("s0", "c"), 100):
        refused = await cluster.response(name, "GET", listing(number), token=WRITER)
        assert (refused.status, refused.headers["retry-after"]) == (429, "1")
        assert await cluster.status(name, "GET", listing(number), token=READER) == 200
    assert set(await asyncio.gather(*flood)) == {200}


@simulated(3, form=form)
async def test_top_names_the_costliest_token_of_each_server_at_any_agent(cluster):
    leader, follower = await cluster.leader(), await cluster.follower()
    down = next(name for name in cluster.servers if name not in {leader, follower})
    cluster.crash(down)
    await asyncio.gather(*(cluster.get(follower, listing(n), token=WRITER) for n in range(4)))
    await asyncio.gather(*(cluster.put("c", "k", VALUE * 10, token=WRITER) for _ in range(20)))
    for name in (follower, "c"):
        assert await cluster.status(name, "GET", "/v1/lictor/top", token=WRITER) == 403
        assert await cluster.status(name, "GET", "/v1/lictor/top?rows=0", token=ROOT) == 400
        found = await cluster.call(name, "GET", "/v1/lictor/top", token=ROOT)
        agents = {each["Node"]: each for each in found["Agents"]}
        assert set(agents) == {*cluster.names, name}
        assert [node for node, each in agents.items() if each["Error"]] == [down]
        reads, writes = agents[follower]["Callers"][0], agents[leader]["Callers"][0]
        assert reads["AccessorID"] == writes["AccessorID"] == accessor(WRITER)
        assert (reads["Route"], reads["Requests"]) == ("GET /v1/kv/{key}", 4)
        assert (writes["Route"], writes["Requests"]) == ("RPC SetKey", 20)
        assert WRITER not in json.dumps(found)
    metrics = await cluster.call(follower, "GET", "/v1/agent/metrics", token=READER)
    [costliest] = [each for each in metrics["Gauges"] if "caller_cost" in each["Name"]]
    assert costliest["Labels"]["accessor"] == accessor(WRITER)


@simulated(1, form=form)
async def test_a_flood_that_fills_a_client_agents_connection_is_the_one_refused(
    cluster, monkeypatch
):
    monkeypatch.setattr(connection, "MAX_CALLS", 64)
    flood = start(cluster.status("c", "GET", listing(n), token=WRITER) for n in range(90))
    await asyncio.sleep(0.5)
    assert await cluster.put("c", "k", token=ROOT) == WRITTEN
    assert await cluster.status("c", "GET", listing(99), token=READER) == 200
    assert {task.result() for task in flood if task.done()} == {200, 429}
    await asyncio.gather(*flood)


@simulated(1, form=form_with_tokens)
async def test_a_sync_takes_turns_by_token(cluster, world):
    await grant(cluster, ROOT, 'service_prefix "" { policy = "write" }')

    def register(name, token, **more):
        body = {"Name": name, **more}
        return cluster.call("c", "PUT", "/v1/agent/service/register", body, token=token)

    async def catalog(path):
        return await cluster.get("s0", f"/v1/{path}", token=READER)

    await register("web", ROOT, Check={"TTL": "1h"})
    await register("old", ROOT)
    await eventually(lambda: catalog("catalog/service/old"))
    world.wire.latency = (0.05, 0.05)
    await asyncio.gather(*(register(f"f{number}", WRITER) for number in range(2 * FLOOD)))
    await asyncio.gather(
        cluster.call("c", "PUT", "/v1/agent/check/pass/service:web", token=ROOT),
        cluster.call("c", "PUT", "/v1/agent/service/deregister/old", token=ROOT),
        register("new", ROOT),
    )
    await asyncio.sleep(0.5)
    assert [check["Status"] for check in await catalog("health/checks/web")] == ["passing"]
    names = set(await catalog("catalog/services"))
    assert names & {"old", "new"} == {"new"}
    assert len(names) < FLOOD
    await asyncio.sleep(10.0)
    assert len(await catalog("catalog/services")) == 2 * FLOOD + len({"consul", "web", "new"})


@simulated(1, form=partial(form_with_tokens, **{"connect.enabled": True}))
async def test_a_leaf_is_signed_while_another_token_exceeds_the_signing_rate(cluster):
    await grant(cluster, ROOT, 'service_prefix "" { policy = "write" } operator = "write"')
    config = {"Provider": "consul", "Config": {"CSRMaxPerSecond": 10}}
    await cluster.call("s0", "PUT", "/v1/connect/ca/configuration", config, token=ROOT)

    def leaf(agent, name, token):
        return cluster.status(agent, "GET", f"/v1/agent/connect/ca/leaf/{agent}{name}", token=token)

    for agent in ("c", "s0"):
        flood = start(leaf(agent, number, WRITER) for number in range(FLOOD))
        await asyncio.wait(flood, return_when=asyncio.FIRST_COMPLETED)
        assert await asyncio.gather(*(leaf(agent, name, ROOT) for name in "ab")) == [200, 200]
        assert set(await asyncio.gather(*flood)) == {200, 429}
