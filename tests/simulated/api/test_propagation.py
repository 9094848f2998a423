"""How soon a change reaches another agent. Tests with processes assert only that it does."""

import asyncio

from support.polling import eventually
from support.simulated_cluster import simulated

PASSING = "/v1/health/service/web?passing"
MATCH = "/v1/connect/intentions/match?by=destination&name=web"
INTENTION = "/v1/connect/intentions/exact?source=shop&destination=web"
WEB = {"Name": "web", "Check": {"TTL": "1h", "Status": "passing"}}
CHANGES = [
    ("/v1/kv/k?raw", "/v1/kv/k", b"2"),
    ("/v1/event/list?name=deploy", "/v1/event/fire/deploy", b""),
    (MATCH, INTENTION, {"Action": "deny"}),
    (PASSING, "/v1/agent/service/register", WEB),
    (PASSING, "/v1/agent/check/fail/service:web", b""),
    (PASSING, "/v1/agent/check/pass/service:web", b""),
    (PASSING, "/v1/agent/service/maintenance/web?enable=true", b""),
    (PASSING, "/v1/agent/service/maintenance/web?enable=false", b""),
    (PASSING, "/v1/agent/maintenance?enable=true", b""),
    (PASSING, "/v1/agent/maintenance?enable=false", b""),
    (PASSING, "/v1/agent/service/deregister/web", b""),
]
"""In order: what is watched, and the path and body of the request that changes it."""


@simulated(1, **{"connect.enabled": True})
async def test_a_change_ends_a_blocking_query_at_another_agent_within_a_second(cluster, world):
    for name in ("writer", "reader"):
        await cluster.start_client(name)
        await eventually(lambda name=name: cluster.writes(name))
    await cluster.call("writer", "PUT", INTENTION, {"Action": "allow"})
    await asyncio.sleep(10)  # past the first full syncs
    for watched, path, body in CHANGES:
        before = await cluster.response("reader", "GET", f"{watched}&index=0")
        query = f"{watched}&index={before.headers['x-consul-index']}&wait=20s"
        waiting = asyncio.ensure_future(cluster.response("reader", "GET", query))
        await asyncio.sleep(1)
        began = world.now
        assert await cluster.status("writer", "PUT", path, body) == 200
        after = await waiting
        assert (after.status, after.body != before.body) == (200, True), path
        assert world.now - began < 1, path


@simulated(1)
async def test_a_blocking_query_without_a_change_ends_after_its_wait(cluster, world):
    await cluster.start_client()
    await eventually(lambda: cluster.writes("c"))
    for name in ("s0", "c"):
        began = world.now
        (entry,) = await cluster.get(name, "/v1/kv/k")
        assert await cluster.get(name, f"/v1/kv/k?index={entry['ModifyIndex']}&wait=1s") == [entry]
        assert 1 <= world.now - began < 1.5
