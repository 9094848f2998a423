"""The ``/v1/operator`` handlers: their requests to the leader, and their responses."""

from __future__ import annotations

import json

import pytest

from lictor.registry.errors import Refused
from lictor.registry.model.operator.cluster import (
    HealthReport,
    ListPeers,
    Peer,
    Peers,
    ReadHealth,
    RemovePeer,
    TransferLeader,
)

CONFIGURATION = "/v1/operator/autopilot/configuration"
PEER = Peer(id="i1", node="n1", address="a:1", leader=True, protocol_version="3", voter=True)


async def test_autopilot_defaults_apply_before_any_are_stored(agent):
    shown = json.loads((await agent.get(CONFIGURATION)).body)
    assert (shown["CleanupDeadServers"], shown["ServerStabilizationTime"]) == (True, "10s")
    assert (shown["CreateIndex"], shown["ModifyIndex"]) == (0, 0)
    assert (await agent.put(f"{CONFIGURATION}?cas=0", b'{"MinQuorum":3}')).text == "true"
    assert (await agent.put(f"{CONFIGURATION}?cas=0", b'{"MinQuorum":5}')).text == "false"
    shown = json.loads((await agent.get(CONFIGURATION)).body)
    assert (shown["MinQuorum"], shown["CleanupDeadServers"]) == (3, False)


@pytest.mark.parametrize(
    ("healthy", "status", "kind"),
    [(True, 200, "application/json"), (False, 429, "text/plain; charset=utf-8")],
)
async def test_the_status_code_reports_server_health(agent, healthy, status, kind):
    agent.server.results[ReadHealth] = HealthReport(
        healthy=healthy, failure_tolerance=0, servers=None
    )
    found = await agent.get("/v1/operator/autopilot/health")
    assert (found.status, found.headers["Content-Type"]) == (status, kind)
    decoded = json.loads(found.body)
    assert decoded == {"Healthy": healthy, "FailureTolerance": 0, "Servers": None}


async def test_peers_come_from_the_leader_unless_stale_is_set(agent):
    agent.server.results[ListPeers] = Peers(servers=(PEER,), index=0)
    for query in ("", "?stale", "?consistent"):
        found = await agent.get(f"/v1/operator/raft/configuration{query}")
        assert json.loads(found.body)["Servers"][0]["ID"] == "i1"
    at_leader = [ListPeers(), ReadHealth()]
    assert agent.server.operator_requests == [*at_leader, ListPeers(stale=True), *at_leader]


async def test_a_peer_is_removed_by_one_name(agent):
    agent.server.results[RemovePeer] = True
    path = "/v1/operator/raft/peer"
    for query, status in (("?id=x", 200), ("?address=a:1", 200), ("", 400), ("?id&address", 400)):
        assert (await agent.request("DELETE", path + query)).status == status
    assert agent.server.operator_requests == [RemovePeer(id="x"), RemovePeer(address="a:1")]


@pytest.mark.parametrize("method", ["POST", "PUT"])
async def test_leadership_is_moved(agent, method):
    path = "/v1/operator/raft/transfer-leader"
    refused = await agent.request(method, path, b"")
    assert (refused.status, refused.text) == (500, "No cluster leader")
    agent.server.results[TransferLeader] = True
    assert (await agent.request(method, f"{path}?id=x", b"")).text == '{"Success":true}'
    assert agent.server.operator_requests == [TransferLeader(), TransferLeader("x")]
    agent.server.results[TransferLeader] = Refused("too late")
    assert (await agent.request(method, path, b"")).text == "too late"
