"""The Python calls of the plainest requests stay within ``call_budgets.toml``.

Each is counted from its bytes to those of its response, in every agent that takes part, on an open
connection and with ACLs. An operation on many keys handles them in batches. ``pytest -s``
prints the calls by file.
"""

import asyncio
import tomllib
from base64 import b64encode
from collections import Counter
from functools import partial, reduce
from pathlib import Path

import pytest
from support.call_counts import by_file, counted_calls
from support.mesh import http_callee, http_caller
from support.simulated_acl import AGENT, READER, WRITER, form_with_tokens
from support.simulated_cluster import simulate

from lictor.registry.state.store import State
from lictor.runtime.logs.debug_log import DEBUG_LOG

BUDGETS = tomllib.loads(Path(__file__).with_name("call_budgets.toml").read_text())

SLACK = 0.15
"""The share of a budget that may be unused."""

SAMPLES = 12
"""Requests of each kind. Each function counts with its fewest calls in any of them.

Heartbeats, gossip and the start of a second add calls to some requests, depending on the seed.
"""

WARM_UP = 2
"""The first requests do not count. They fill the caches, and so call other functions."""

PAUSE = 0.007
"""Seconds between them, in which the followers finish a write.

A request also handles the Raft ticks that fell into the pause before it. The pause is so short that
some have no tick of any of the three servers.
"""

LONG_PAUSE = 0.2
"""One pause contains a heartbeat, which saves each follower a call in the next write."""

FOLDER = 1000

LATENCY = (0.0001, 0.0001)
DISK_DELAY = (0.00035, 0.00035)
"""Both are constant, so that the order of messages does not depend on the seed."""


async def cheapest(request):
    samples = []
    for number in range(SAMPLES):
        with counted_calls() as calls:
            await request(number)
        samples.append(calls)
        await asyncio.sleep(LONG_PAUSE if number == WARM_UP else PAUSE)
    return reduce(Counter.__and__, samples[WARM_UP:])


async def count_http(cluster, agent, path, *, method, expected):
    """``path`` has ``{}`` where the number of the sample goes."""
    token, body = (READER, None) if method == "GET" else (WRITER, b"value")
    async with cluster.session(agent, token) as session:

        async def request(number):
            options = {"data": body, "skip_auto_headers": ["Accept-Encoding"]}
            async with session.request(method, path.format(number), **options) as response:
                assert expected in await response.read()

        return await cheapest(request)


async def count_dns(cluster, agent, domain):
    async def request(number):
        answer = await cluster.dns(agent, domain.format(number))
        assert [str(each.rdata) for each in answer.rr] == ["10.9.0.1"]

    return await cheapest(request)


async def register(cluster, agent, service):
    body = {"Name": service, "Address": "10.9.0.1", "Check": {"TTL": "1h", "Status": "passing"}}
    await cluster.call(agent, "PUT", "/v1/agent/service/register", body, token=WRITER)


async def count_reads(cluster):
    """With one server, so that the client agent reads from the leader."""
    await form_with_tokens(cluster, 1, **{"acl.tokens.default": AGENT})
    for number in range(SAMPLES):
        for name in (f"web{number}", f"db{number}"):
            await register(cluster, "c", name)
            assert await cluster.writes("s0", f"a/{name}", b"value", token=WRITER)
    await asyncio.sleep(5.0)
    read_key = partial(count_http, cluster, method="GET", expected=b64encode(b"value"))
    read_health = partial(count_http, cluster, method="GET", expected=b"10.9.0.1")
    return {
        "key_read": await read_key("s0", "/v1/kv/a/web{}"),
        "key_read_repeated": await read_key("s0", "/v1/kv/a/web0"),
        "key_read_at_client_agent": await read_key("c", "/v1/kv/a/db{}"),
        "health_read": await read_health("s0", "/v1/health/service/web{}?passing"),
        "dns_query": await count_dns(cluster, "s0", "db{}.service.consul"),
        "dns_query_repeated": await count_dns(cluster, "s0", "db0.service.consul"),
    }


async def count_writes(cluster):
    """With three servers."""
    await form_with_tokens(cluster, 3)
    for name in cluster.names:
        cluster.world.host(name).disk.delay = DISK_DELAY
    await asyncio.sleep(5.0)
    write = partial(count_http, cluster, method="PUT", expected=b"true")
    return {
        "write": await write(await cluster.leader(), "/v1/kv/a/{}"),
        "write_at_client_agent": await write("c", "/v1/kv/b/{}"),
    }


async def count_many_keys(cluster):
    """With one server, and a folder of ``FOLDER`` keys for each sample."""
    await form_with_tokens(cluster, 1)
    cluster.world.host("s0").disk.delay = DISK_DELAY

    async def set_keys(folder, numbers):
        steps = [{"KV": {"Verb": "set", "Key": f"{folder}/{n}", "Value": "eA=="}} for n in numbers]
        await cluster.call("s0", "PUT", "/v1/txn", steps, token=WRITER)

    for number in range(SAMPLES):
        for start in range(0, FOLDER, 100):
            await set_keys(f"a/{number}", range(start, start + 100))
    frames = list(cluster.servers["s0"].machine.state.snapshot().frames())
    with counted_calls() as loading:
        State.restored(frames)
    read = partial(count_http, cluster, "s0", method="GET", expected=b"/%d" % (FOLDER - 1))
    return {
        "snapshot_load": loading,
        "transaction_of_64_keys": await cheapest(lambda n: set_keys(f"b/{n}", range(64))),
        "folder_list": await read("/v1/kv/a/{}/?keys"),
        "folder_read": await read("/v1/kv/a/{}/?recurse"),
        "folder_delete": await count_http(
            cluster, "s0", "/v1/kv/a/{}/?recurse", method="DELETE", expected=b"true"
        ),
    }


async def count_in_sidecars():
    """One HTTP request in the caller's sidecar, and one in the callee's."""
    caller, callee = http_caller.Calling(http_caller.ONE), http_callee.serving(http_callee.WEB)
    application, peer = caller.open(), callee.web()

    async def request(number):
        response, [(_, sent)] = caller.ask(application, http_caller.get(f"/{number}"))
        peer.send(sent)
        assert http_callee.forwarded_request(callee).startswith(b"GET /%d " % number)
        assert response == http_callee.answered(callee, peer) == http_callee.FINE

    calls = await cheapest(request)
    del calls["lictor.connect.proxy.ipc", "Frames.feed"]  # the harness, which polls as the parent
    return {"proxied_request": calls}


def complaint(count, budget):
    """What is wrong with ``count`` calls, if anything."""
    if count > budget:
        return "over its budget: save calls, or raise it and give the reason in the commit"
    if count < budget * (1 - SLACK):
        return "far below its budget: lower that, so that the gain is kept"
    return None


@pytest.fixture(scope="module")
def counts():
    found = {}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(DEBUG_LOG, "is_read", False)
        for scenario in (count_reads, count_writes, count_many_keys, lambda _: count_in_sidecars()):
            found |= simulate(scenario, latency=LATENCY)
    return found


def test_every_request_is_within_its_budget(counts):
    assert counts.keys() == BUDGETS.keys()
    failures = []
    for name, calls in counts.items():
        report = f"{name}: {calls.total()} calls, budget {BUDGETS[name]}\n{by_file(calls)}\n"
        print(report)
        if problem := complaint(calls.total(), BUDGETS[name]):
            failures.append(f"{name} is {problem} (tests/call_budgets.toml)\n{report}")
    if failures:
        pytest.fail("\n".join(failures), pytrace=False)


@pytest.mark.parametrize(("count", "passes"), [(101, False), (100, True), (86, True), (84, False)])
def test_a_budget_bounds_the_count_on_both_sides(count, passes):
    assert (complaint(count, 100) is None) == passes
