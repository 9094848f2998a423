"""``/v1/query``: failover and distance sorting, which need several datacenters or coordinates."""

from __future__ import annotations

import json
from itertools import pairwise

import pytest
from support.memory_server import MemoryAgent

from lictor.registry.errors import Unavailable
from lictor.registry.rpc.protocol import Area


class FakeDatacenters:
    """Fake remote datacenters with fixed results."""

    def __init__(self, agent, **others):
        self.others = others
        agent.server.areas = self.areas
        agent.server.for_datacenter = self.others.get

    async def areas(self):
        return [Area("dc1"), *map(Area, self.others)]


class FakeDatacenter:
    def __init__(self, agent):
        self.agent = agent

    async def read(self, question, *, mode="default"):
        return self.agent.server.machine.answers.get(question)


class Unreachable:
    async def read(self, question, *, mode="default"):
        raise Unavailable("nobody there")


async def make(agent, **criteria):
    body = {"Name": "q", "Service": {"Service": "web", **criteria}}
    assert (await agent.request("POST", "/v1/query", json.dumps(body).encode())).status == 200


async def register(agent, *numbers):
    for number in numbers:
        body = {
            "Node": f"m{number}",
            "Address": f"10.0.0.{number}",
            "Service": {"Service": "web", "Port": 80},
        }
        assert (await agent.put("/v1/catalog/register", json.dumps(body).encode())).status == 200


async def execute(agent, query="", **headers):
    reply = await agent.request("GET", f"/v1/query/q/execute{query}", headers=headers)
    assert reply.status == 200
    found = json.loads(reply.body)
    return [row["Node"]["Node"] for row in found["Nodes"]], found


async def test_an_empty_result_fails_over_to_other_datacenters(agent):
    async with MemoryAgent() as other:
        await register(other, 1, 2)
        FakeDatacenters(agent, dc2=Unreachable(), dc3=FakeDatacenter(other))
        await make(agent, Failover={"NearestN": 1, "Datacenters": ["dc9", "dc3"]})
        nodes, found = await execute(agent)
        assert (sorted(nodes), found["Datacenter"], found["Failovers"]) == (["m1", "m2"], "dc3", 2)
        assert found["Service"] == "web"
        nodes, found = await execute(agent, "?limit=1")
        assert len(nodes) == 1
        await register(agent, 3)
        nodes, found = await execute(agent)
        assert (nodes, found["Datacenter"], found["Failovers"]) == (["m3"], "dc1", 0)


@pytest.mark.parametrize(
    ("query", "headers", "first"),
    [
        ("?near=m2", {}, "m2"),
        ("?near=_ip", {"X-Forwarded-For": "10.0.0.3, 10.0.0.1"}, "m3"),
        ("?near=_ip&stale", {"X-Forwarded-For": "10.0.0.3"}, "m3"),
        ("?near=_ip&consistent", {"X-Forwarded-For": " 10.0.0.2"}, "m2"),
        ("", {}, "m1"),
        ("?near=_agent", {}, "n1"),
    ],
)
async def test_the_nearest_come_first(agent, query, headers, first):
    await register(agent, 1, 2, 3)
    await make(agent, Near="m1")
    if query == "?near=_agent":
        await agent.put(
            "/v1/catalog/register",
            json.dumps(
                {"Node": "n1", "Address": "10.0.0.9", "Service": {"Service": "web"}}
            ).encode(),
        )
    for _ in range(5):
        nodes, _ = await execute(agent, query, **headers)
        assert nodes[0] == first


async def test_an_invalid_forwarded_address_is_ignored(agent):
    await register(agent, 1, 2, 3)
    await make(agent, Near="_ip")
    orders = [tuple((await execute(agent, **{"X-Forwarded-For": "x"}))[0]) for _ in range(30)]
    assert any(a != b for a, b in pairwise(orders))


async def test_headers_report_staleness(agent):
    await make(agent)
    agent.server.contact = 0.5
    for query, expected in (("", "leader"), ("?stale", "stale"), ("?consistent", "consistent")):
        reply = await agent.get(f"/v1/query/q/execute{query}")
        assert json.loads(reply.body)["LastContact"] == (5 * 10**8 if expected == "stale" else 0)
        assert reply.headers["X-Consul-Effective-Consistency"] == expected
        assert json.loads(reply.body)["ConsistencyLevel"] == expected
        assert reply.headers["X-Consul-Index"] == "1"
