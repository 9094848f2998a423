"""An address at its limit of HTTP connections is told so, and an operator still gets through."""

import asyncio

import pytest
from support.simulated_cluster import CALLER, HTTP, simulated

from lictor.registry.http.server.limits import RESERVE
from lictor.registry.http.server.over_limit import is_local, local_limit
from lictor.runtime.conditions import COLLECTOR

REMOTE, LOCAL = "limits.http_max_conns_per_client", "limits.http_max_conns_per_local_client"
NODES = "/v1/catalog/nodes"


class Silent(asyncio.Protocol):
    received, is_open = b"", True

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.received += data

    def connection_lost(self, exc):
        self.is_open = False


async def crowd(cluster, count, source=CALLER, send=b""):
    network, address = cluster.world.host(source).runtime.network, cluster.world.host("s0").address
    made = []
    for _ in range(count):
        transport, protocol = await network.connect_stream(Silent, address, HTTP, timeout=5.0)
        transport.write(send)
        made.append(protocol)
    await asyncio.sleep(0.1)
    return made


async def findings(cluster):
    checks = (await cluster.get("s0", "/v1/lictor/doctor"))["Checks"]
    return str([each for each in checks if each["Status"] == "warning"])


@simulated(1, **{REMOTE: 3})
async def test_the_caller_the_doctor_and_the_metrics_learn_of_the_limit(cluster, monkeypatch):
    monkeypatch.setattr(COLLECTOR, "of_process", cluster.agents["s0"].host.reporter.conditions)
    held = await crowd(cluster, 3)
    refused = await cluster.response("s0", "PUT", "/v1/kv/a", b"1")
    assert (refused.status, REMOTE in refused.body.decode()) == (429, True)
    assert REMOTE in await findings(cluster)
    assert "http_refused_connections" in str(await cluster.get("s0", "/v1/agent/metrics"))
    for each in held:
        each.transport.close()
    await asyncio.sleep(40)
    assert await cluster.status("s0", "GET", "/v1/kv/a") == 404
    assert REMOTE not in await findings(cluster)


@simulated(1, **{REMOTE: 3})
async def test_a_crowd_is_bounded_and_shuts_out_neither_operators_nor_renewals(cluster):
    session = (await cluster.call("s0", "PUT", "/v1/session/create", {"TTL": "60s"}))["ID"]
    await asyncio.sleep(1)
    held = await crowd(cluster, 60)
    assert sum(each.is_open for each in held) == 3 + RESERVE
    assert all(each.is_open or each.received.startswith(b"HTTP/1.1 429") for each in held)
    assert await cluster.status("s0", "GET", "/v1/agent/members") == 200
    assert await cluster.status("s0", "PUT", f"/v1/session/renew/{session}") == 200
    for endless in ("/v1/operator/usage?index=99", "/v1/agent/monitor", "/v1/agent/metrics/stream"):
        assert await cluster.status("s0", "GET", endless) == 429
    assert await cluster.status("s0", "GET", NODES, source="another") == 200
    await asyncio.sleep(20)
    assert sum(each.is_open for each in held) == 3


@simulated(1, **{REMOTE: 1})
async def test_a_connection_beyond_the_limit_gets_one_response(cluster):
    request = b"GET /v1/status/leader HTTP/1.1\r\nHost: a\r\n\r\n"
    within, beyond = await crowd(cluster, 2, send=request * 2)
    assert [each.received.count(b" 200 OK") for each in (within, beyond)] == [2, 1]


@simulated(1)
async def test_by_default_only_the_agents_own_host_gets_more_than_200(cluster):
    for source, status in (("s0", 200), (CALLER, 429)):
        await crowd(cluster, 200, source)
        assert await cluster.status("s0", "GET", NODES, source=source) == status


@simulated(1, **{REMOTE: 2})
async def test_a_configured_limit_binds_the_own_host_until_that_gets_another(cluster):
    await crowd(cluster, 2, "s0")
    assert await cluster.status("s0", "GET", NODES, source="s0") == 429
    await cluster.agents["s0"].apply_config(cluster.config("s0", **{REMOTE: 2, LOCAL: 3}))
    assert await cluster.status("s0", "GET", NODES, source="s0") == 200


@pytest.mark.parametrize(
    ("remote", "local", "open_files", "maximum"),
    [
        (200, 4096, 65536, 4096),
        (200, 4096, 1024, 512),
        (200, 4096, 256, 200),
        (900, 900, 1024, 900),
    ],
)
def test_the_own_host_leaves_descriptors_to_others(remote, local, open_files, maximum):
    assert local_limit(remote, local, open_files=open_files).maximum == maximum


def test_only_loopback_and_the_listeners_address_are_local():
    peers = ["127.0.0.9", "::1", "::ffff:127.0.0.1", "10.0.0.1", "10.0.0.2", "127::1"]
    assert [each for each in peers if is_local(each, "10.0.0.1")] == peers[:4]
