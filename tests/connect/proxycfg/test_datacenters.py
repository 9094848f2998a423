"""Upstreams in another datacenter: their addresses, their connections and their trust domain."""

import asyncio

import pytest
from structlog.testing import capture_logs
from support.mesh.agent import chain, in_virtual_time
from support.mesh.authority import DOMAIN
from support.mesh.watching import Following, agent_of_web, instance, registration

from lictor.connect.proxycfg.agent_api import AgentRefusal

DRAIN_TIMEOUT = 10
ROOTS = "/v1/connect/ca/roots"


def roots(domain, *pems, **more):
    return {"TrustDomain": domain, "Roots": [{"RootCert": each} for each in pems], **more}


def two_agents(mode="", failover=()):
    """``web``, whose service ``db`` and query ``near-db`` are in dc2; and what dc2 answers."""
    agent, remote = agent_of_web(), agent_of_web()
    request = agent.request

    def by_datacenter(method, path, query, **options):
        asked = remote.request if query.get("dc") == "dc2" else request
        return asked(method, path, query, **options)

    agent.request = by_datacenter
    own, far = registration(), chain("db", failover=failover)
    own["Proxy"]["MeshGateway"] = {"Mode": mode}
    own["Proxy"]["Upstreams"][1]["Datacenter"] = "dc2"
    far["Chain"]["Targets"]["db.default.dc1"]["Datacenter"] = "dc2"
    agent.set("/v1/agent/service/web-sidecar-proxy", own)
    agent.set("/v1/discovery-chain/db", far)
    remote.set(ROOTS, roots(DOMAIN, "R1"))
    return agent, remote


def upstreams_of(agent):
    async def main():
        async with Following(agent) as following:
            return following.newest.upstreams

    return in_virtual_time(main)


@pytest.mark.parametrize(
    ("node", "service", "expected"),
    [
        ({}, {}, ("10.0.0.1", 21000)),
        ({"wan": "192.0.2.1"}, {}, ("192.0.2.1", 21000)),
        ({"wan": "192.0.2.1"}, {"Address": "10.0.0.2"}, ("10.0.0.2", 21000)),
        (
            {"wan": "192.0.2.1"},
            {"TaggedAddresses": {"wan": {"Address": "192.0.2.2", "Port": 443}}},
            ("192.0.2.2", 443),
        ),
    ],
)
def test_an_instance_is_dialed_at_its_wan_address_only_from_elsewhere(node, service, expected):
    (agent, remote), local, db = two_agents(), agent_of_web(), instance("db", 21000)
    db["Node"]["TaggedAddresses"] = node
    db["Service"] |= service
    for each, datacenter in ((remote, "dc2"), (local, "dc1")):
        each.set("/v1/health/connect/db", [db])
        each.set("/v1/query/near-db/execute", {"Nodes": [db], "Datacenter": datacenter})

    def addresses(asked):
        return [(one.host, one.port) for each in upstreams_of(asked) for one in each.endpoints]

    assert addresses(agent) == [expected] * 2
    assert addresses(local) == [(service.get("Address", "10.0.0.1"), 21000)] * 2


@pytest.mark.parametrize(
    ("mode", "has_gateway", "port"),
    [("", True, 21000), ("local", False, 21000), ("local", True, 8443), ("remote", True, 443)],
)
def test_only_connections_through_a_gateway_end_within_its_drain(mode, has_gateway, port):
    agents, gateway = two_agents(mode), instance("wan", 8443)
    gateway["Service"] |= {"Kind": "mesh-gateway", "TaggedAddresses": {"wan": {"Port": 443}}}
    for each in agents:
        each.set("/v1/catalog/services", {"wan": []} if has_gateway else {})
        each.set("/v1/health/service/wan", [gateway])
    cluster = upstreams_of(agents[0])[0].serving
    assert cluster.endpoints[0].port == port
    assert (0 < cluster.max_connection_age < DRAIN_TIMEOUT) == (port != 21000)


@pytest.mark.parametrize(
    ("error", "spare", "expected"),
    [
        ("rpc error making call: No path to datacenter", "passing", "spare"),
        ("No path to datacenter", "critical", "db"),
        ("No cluster leader", "passing", "db"),
    ],
)
def test_a_caller_fails_over_from_a_lost_datacenter_unless_it_is_the_last(error, spare, expected):
    async def main():
        agent, remote = two_agents(failover=["spare"])
        agent.set("/v1/health/connect/spare", [instance("spare", 80, spare)])
        async with Following(agent) as following:

            async def serving_after(answer):
                remote.set("/v1/health/connect/db", answer)
                await asyncio.sleep(5)
                return following.newest.upstreams[0].serving.name.partition(".")[0]

            assert await serving_after(AgentRefusal(500, "connection refused")) == "db"
            assert await serving_after(AgentRefusal(500, error)) == expected
            assert await serving_after([instance("db", 21000)]) == "db"

    in_virtual_time(main)


@pytest.mark.parametrize(
    ("theirs", "named"),
    [
        (roots(DOMAIN, "R1", "R2"), ""),
        (roots(DOMAIN), ""),
        (roots("other.consul", "R2"), "other.consul"),
        (roots("other.consul", "R1", "R2", OtherTrustDomains=[DOMAIN]), "other.consul"),
        (roots(DOMAIN, "R2"), "roots"),
    ],
)
def test_a_datacenter_that_is_not_trusted_is_reported_once_and_until_it_is(theirs, named):
    async def main():
        agent, remote = two_agents()
        remote.set(ROOTS, theirs)
        async with Following(agent) as following:
            remote.set("/v1/health/connect/db", [instance("db", 21005)])
            await asyncio.sleep(0.5)
            reported = following.feed.status().rejected
            remote.set(ROOTS, roots(DOMAIN, "R1"))
            await asyncio.sleep(0.5)
            assert following.feed.status().rejected == ()
        return reported

    with capture_logs() as logs:
        reported = in_virtual_time(main)
    assert [each["problem"] for each in logs if each["log_level"] == "warning"] == list(reported)
    assert [named in each and "dc2" in each for each in reported] == [True, True] * bool(named)
