"""Clusters of real servers: they form, lose members, and lose nothing else."""

from __future__ import annotations

import base64
import time
from collections.abc import Iterator
from functools import partial

import pytest
from support.background_clients import BackgroundClients
from support.polling import wait_for, wait_for_more
from support.process_cluster import FAST, ProcessCluster, named, put
from support.processes import Agent
from support.soak import SOAK


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """Three servers that the tests of this file share; to start them takes longer than most."""
    with ProcessCluster(tmp_path_factory.mktemp("cluster"), 3, timing=FAST) as cluster:
        yield cluster


@pytest.fixture
def cluster(three: ProcessCluster) -> ProcessCluster:
    """Three servers that lead and vote, whatever the test before has done to them."""
    three.start()
    assert three.leader().request("DELETE", "/v1/kv/w/?recurse").status == 200  # of `Writers`
    return three


class Writers(BackgroundClients):
    """Clients that write through every server, and remember what they were promised."""

    def __init__(self, cluster: ProcessCluster) -> None:
        super().__init__()
        self.acknowledged: dict[str, str] = {}
        self.add_threads(partial(self._write, server) for server in cluster.servers)

    def _write(self, server: Agent) -> None:
        number = 0
        while not self.is_over and number < 20_000:
            number += 1
            key = f"w/{server.name}/{number}"
            if put(server, key, f"value of {key}"):
                self.acknowledged[key] = f"value of {key}"
            else:
                time.sleep(0.02)


def assert_writes_survived(server: Agent, promised: dict[str, str]) -> None:
    """Every acknowledged write is on ``server``, byte for byte."""
    found = {entry["Key"]: entry["Value"] for entry in server.get("/v1/kv/w/?recurse&consistent")}
    missing = [key for key in promised if key not in found]
    assert missing == []
    assert all(base64.b64decode(found[key]).decode() == value for key, value in promised.items())


@pytest.mark.slow
def test_every_server_takes_writes_and_knows_the_others(cluster: ProcessCluster) -> None:
    for server in cluster.servers:
        assert put(server, f"all/{server.name}", server.name)
    for server in cluster.servers:
        assert len(server.get("/v1/kv/all/?keys")) == 3
        assert len(server.get("/v1/status/peers")) == 3
    wait_for(
        "three healthy servers in the catalog",
        lambda: len(cluster.servers[0].get("/v1/health/service/consul?passing")) == 3,
    )
    session = (
        cluster.servers[1].put("/v1/session/create", {"TTL": "10s", "Node": "s0"}).json()["ID"]
    )
    for server in cluster.servers:
        assert server.put(f"/v1/session/renew/{session}").json()[0]["ID"] == session


@pytest.mark.slow
def test_killed_leaders_cost_no_acknowledged_write(cluster: ProcessCluster) -> None:
    with Writers(cluster) as writers:
        for _ in range(3 if SOAK else 1):
            cluster.wait_for_voters()
            wait_for_more("writes", writers.acknowledged, 50)
            leader = cluster.leader()
            leader.kill()
            cluster.leader()
            leader.launch()
            wait_for("its return", lambda leader=leader: named(leader) != "")
    assert len(writers.acknowledged) > 50
    cluster.leader()
    for server in cluster.servers:
        wait_for("a leader", lambda server=server: named(server) != "")
        assert_writes_survived(server, writers.acknowledged)


@pytest.mark.slow
def test_a_cluster_recovers_after_all_servers_are_killed(cluster: ProcessCluster) -> None:
    with Writers(cluster) as writers:
        wait_for_more("writes", writers.acknowledged, 200)
        cluster.kill()
    cluster.launch()
    cluster.leader()
    for server in cluster.servers:
        assert_writes_survived(server, writers.acknowledged)


@pytest.mark.slow
def test_a_cluster_that_comes_back_at_other_addresses_heals(cluster: ProcessCluster) -> None:
    assert put(cluster.servers[0], "w/a", "value of w/a")
    cluster.kill()
    cluster.change_ports()
    cluster.launch()
    cluster.leader()
    assert_writes_survived(cluster.servers[2], {"w/a": "value of w/a"})
    addresses = sorted(f"127.0.0.1:{server.ports.server}" for server in cluster.servers)
    wait_for(
        "the new addresses in Raft",
        lambda: sorted(cluster.servers[0].get("/v1/status/peers")) == addresses,
    )


@pytest.mark.slow
def test_servers_join_and_leave(cluster: ProcessCluster) -> None:
    fourth = cluster.add_server("s3")
    fourth.launch()
    wait_for("four peers", lambda: len(cluster.servers[0].get("/v1/status/peers")) == 4)
    fourth.wait_until_leading()  # the others may know of it before it answers HTTP
    assert put(fourth, "from/s3", "hello")
    wait_for(
        "four servers in the catalog",
        lambda: len(cluster.servers[0].get("/v1/catalog/service/consul")) == 4,
    )
    assert fourth.request("PUT", "/v1/agent/leave", timeout=30.0).status == 200
    fourth.kill()
    wait_for("three peers", lambda: len(cluster.servers[0].get("/v1/status/peers")) == 3)
    wait_for(
        "three servers in the catalog",
        lambda: len(cluster.servers[0].get("/v1/catalog/service/consul")) == 3,
    )
    assert put(cluster.servers[0], "after", "still here")


def health(agent: Agent, service: str) -> list[str]:
    """The nodes on which ``service`` passes, according to ``agent``; empty on an error."""
    answer = agent.request("GET", f"/v1/health/service/{service}?passing")
    return [row["Node"]["Node"] for row in answer.json()] if answer.status == 200 else []


@pytest.mark.slow
def test_client_agents_serve_the_servers_data(cluster: ProcessCluster) -> None:
    client = cluster.add_client("c0")
    client.start()
    client.put("/v1/agent/service/register", {"Name": "web", "Port": 80, "Check": {"TTL": "90s"}})
    client.put("/v1/agent/check/pass/service:web")
    for agent in (client, *cluster.servers):
        wait_for("web passing", lambda agent=agent: health(agent, "web") == ["c0"])
    assert put(client, "from/client", "hello")
    assert client.request("GET", "/v1/kv/from/client?raw").text == "hello"
    assert client.get("/v1/status/leader") == named(cluster.servers[0])
    assert len(client.get("/v1/status/peers")) == 3
    assert client.get("/v1/agent/self")["Stats"]["consul"]["known_servers"] == "3"
    missing = client.request("PUT", "/v1/kv/x?acquire=11111111-2222-3333-4444-555555555555", "x")
    assert missing.status == 500
    assert missing.text.startswith("rpc error making call: invalid session")

    leader = cluster.leader()
    leader.kill()
    assert put(client, "after", "the leader's death")
    leader.launch()
    wait_for("its return", lambda: named(leader) != "")

    client.kill()
    wait_for("the dead client's service to fail", lambda: health(cluster.servers[0], "web") == [])
    client.launch()
    wait_for("its return", lambda: health(cluster.servers[0], "web") == ["c0"])
    assert client.stop() == 0  # a client leaves on SIGTERM
    wait_for("its departure", lambda: not in_catalog(cluster, "c0"))


def in_catalog(cluster: ProcessCluster, name: str) -> bool:
    answer = cluster.servers[0].request("GET", "/v1/catalog/nodes?stale")
    return answer.status == 200 and name in {node["Node"] for node in answer.json()}
