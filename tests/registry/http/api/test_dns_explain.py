"""``/v1/lictor/dns/explain``: parameters in, an explanation out."""

from __future__ import annotations

import json

import pytest
from prometheus_client import CollectorRegistry
from support.memory_server import MemoryAgent

from lictor.dns.metrics import DNSMetrics
from lictor.dns.options import DNSOptions
from lictor.dns.server import DNSServer

PATH = "/v1/lictor/dns/explain"


@pytest.fixture
async def agent():
    agent = MemoryAgent()
    dns = DNSServer(
        DNSOptions(),
        runtime=agent.runtime,
        registry=agent.server,
        node_name="n1",
        datacenter="dc1",
        metrics=DNSMetrics(CollectorRegistry()),
    )
    async with MemoryAgent(runtime=agent.runtime, server=agent.server, names=dns) as agent:
        yield agent


async def test_a_name_is_explained(agent):
    found = json.loads((await agent.get(f"{PATH}?name=consul.service.consul&type=srv")).body)
    assert (found["Rcode"], found["Type"], found["MaxSize"]) == ("NOERROR", "SRV", 512)
    assert [one["Answered"] for one in found["Considered"]] == [True]
    assert found["Considered"][0]["Record"] == found["Answers"][0]


async def test_the_search_for_a_cause_can_be_skipped(agent):
    path = f"{PATH}?name=x.service.consul"
    assert json.loads((await agent.get(path)).body)["Cause"] == "unknown-service"
    assert "Cause" not in json.loads((await agent.get(f"{path}&diagnose=false")).body)


@pytest.mark.parametrize(
    ("parameters", "size"), [("&bufsize=1232", 1232), ("&transport=tcp&bufsize=9", 65535)]
)
async def test_parameters_are_parsed(agent, parameters, size):
    found = json.loads((await agent.get(f"{PATH}?name=x.node.consul{parameters}")).body)
    assert (found["Rcode"], found["MaxSize"]) == ("NXDOMAIN", size)


@pytest.mark.parametrize(
    "query",
    [
        "",
        "name=a..b",
        "name=consul&type=QQ",
        "name=consul&transport=pigeon",
        "name=consul&bufsize=65536",
        "name=consul&bufsize=-1",
    ],
)
async def test_invalid_parameters_are_rejected(agent, query):
    assert (await agent.get(f"{PATH}?{query}")).status == 400


async def test_an_agent_without_dns_says_so():
    async with MemoryAgent() as agent:
        received = await agent.get(f"{PATH}?name=consul")
    assert (received.status, received.text) == (404, "DNS is not enabled on this agent")
