"""A caller fails over when the hop behind a healthy gateway has no healthy instance."""

import asyncio

import pytest
from support.mesh.agent import chain, in_virtual_time
from support.mesh.watching import Following, agent_of_web, instance, registration

DESTINATION = {"Destination": {"Addresses": ["192.0.2.1"], "Port": 443}}


def gateway(kind, port, status="passing"):
    found = instance(kind, port, status)
    found["Service"] |= {"Kind": kind, "Proxy": {}}
    return found


def serving(following):
    clusters = following.newest.upstreams[0].clusters
    return sorted(name.partition(".")[0] for name, each in clusters.items() if each.endpoints)


@pytest.mark.parametrize(
    ("db", "defaults", "spare", "expected"),
    [
        (["passing", "critical"], {}, "passing", ["db", "spare"]),
        (["critical"], {}, "passing", ["spare"]),
        ([], {}, "passing", ["spare"]),
        ([], DESTINATION, "passing", ["db", "spare"]),
        (["critical"], DESTINATION, "passing", ["spare"]),
        (["critical"], {}, "critical", ["db", "spare"]),
    ],
)
def test_behind_a_terminating_gateway(db, defaults, spare, expected):
    async def main():
        agent = agent_of_web()
        agent.set("/v1/discovery-chain/db", chain("db", failover=["spare"]))
        agent.set("/v1/config/service-defaults/db", defaults)
        for name in ("db", "spare"):
            agent.set(f"/v1/health/connect/{name}", [gateway("terminating-gateway", 8443)])
            agent.set(f"/v1/health/service/{name}", [instance(name, 80)])
        async with Following(agent) as following:
            assert serving(following) == ["db", "spare"]
            agent.set(
                "/v1/health/service/db", [instance("db", 80 + n, s) for n, s in enumerate(db)]
            )
            agent.set("/v1/health/service/spare", [instance("spare", 80, spare)])
            await asyncio.sleep(0.5)
            assert serving(following) == expected
            agent.set("/v1/health/service/db", [instance("db", 80)])
            await asyncio.sleep(0.5)
            assert "db" in serving(following)

    in_virtual_time(main)


def test_behind_a_local_mesh_gateway():
    async def main():
        agent, remote = agent_of_web(), agent_of_web()
        request = agent.request

        def by_datacenter(method, path, query, **options):
            asked = remote.request if query.get("dc") == "dc2" else request
            return asked(method, path, query, **options)

        agent.request = by_datacenter
        own, far = registration(), chain("db", failover=["spare"])
        own["Proxy"]["MeshGateway"] = {"Mode": "local"}
        far["Chain"]["Targets"]["db.default.dc1"]["Datacenter"] = "dc2"
        agent.set("/v1/agent/service/web-sidecar-proxy", own)
        agent.set("/v1/discovery-chain/db", far)
        agent.set("/v1/health/connect/spare", [instance("spare", 80)])
        for each in (agent, remote):
            each.set("/v1/catalog/services", {"wan": []})
            each.set("/v1/health/service/wan", [gateway("mesh-gateway", 8443)])
        async with Following(agent) as following:
            assert serving(following) == ["db", "spare"]
            remote.set("/v1/health/service/wan", [gateway("mesh-gateway", 8443, "critical")])
            await asyncio.sleep(0.5)
            assert serving(following) == ["spare"]

    in_virtual_time(main)
