"""Our agents in a real Consul's pool, and a real Consul in ours: they see and hear each other."""

from __future__ import annotations

import base64
from pathlib import Path

import pytest
from support.polling import wait_for
from support.process_cluster import ProcessCluster

from acceptance import processes
from acceptance.gossip_cases import KEY
from acceptance.processes import Agent

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_consul,
]


def listening(agent: Agent) -> bool:
    try:
        return agent.request("GET", "/v1/agent/members").status == 200
    except OSError:
        return False


def statuses(agent: Agent) -> dict[str, int]:
    return {each["Name"]: each["Status"] for each in agent.get("/v1/agent/members")}


@pytest.mark.parametrize(
    "consul_is_server", [True, False], ids=["ours in theirs", "theirs in ours"]
)
@pytest.mark.parametrize(
    "key", [pytest.param("", marks=pytest.mark.soak), KEY], ids=["plain", "encrypted"]
)
def test_lictor_and_consul_clients_join_each_others_pool(
    tmp_path: Path, consul_is_server, key: str
) -> None:
    secret = [f"-encrypt={key}"] if key else []
    with ProcessCluster(tmp_path, 1, *secret, clients=1, timing=()) as cluster:
        server, client = cluster.agents
        (server if consul_is_server else client).command = [processes.consul_binary()]
        server.start()
        client.launch()
        wait_for("the client's answer", lambda: listening(client))
        for agent in (server, client):
            wait_for("both", lambda agent=agent: statuses(agent) == {"s0": 1, "c0": 1})
        server.put("/v1/event/fire/for-all", b"hello")
        server.put("/v1/event/fire/for-one?node=%5Es0%24", b"hello")
        server.put("/v1/event/fire/last")
        wait_for("the last event", lambda: client.get("/v1/event/list?name=last"))
        wait_for("the first event", lambda: client.get("/v1/event/list?name=for-all"))
        (event,) = client.get("/v1/event/list?name=for-all")
        assert base64.b64decode(event["Payload"]) == b"hello"
        assert client.get("/v1/event/list?name=for-one") == []
        if key:
            (keyring,) = server.get("/v1/operator/keyring?local-only=true")
            assert (keyring["NumNodes"], keyring["Keys"]) == (2, {KEY: 2})
        if not consul_is_server:
            # After SIGTERM it takes the SIGPIPE of a refused RPC for a second signal, and aborts.
            client.put("/v1/agent/leave")
            assert client.process.wait(timeout=20) == 0
        else:
            assert client.stop() == 0
        wait_for("its leave", lambda: statuses(server)["c0"] == 3)
