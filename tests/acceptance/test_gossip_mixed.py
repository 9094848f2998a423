"""Our agents in a real Consul's pool, and a real Consul in ours: they see and hear each other."""

from __future__ import annotations

import base64
from pathlib import Path

import pytest
from support.polling import wait_for

from acceptance import processes
from acceptance.gossip_cases import KEY
from acceptance.processes import Agent

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_consul,
]

CLIENT = ("-server=false", "-bootstrap-expect=0")


def listening(agent: Agent) -> bool:
    try:
        return agent.request("GET", "/v1/agent/members").status == 200
    except OSError:
        return False


def statuses(agent: Agent) -> dict[str, int]:
    return {each["Name"]: each["Status"] for each in agent.get("/v1/agent/members")}


@pytest.mark.parametrize(
    ("make_server", "make_client"),
    [(processes.consul, processes.lictor), (processes.lictor, processes.consul)],
    ids=["ours in theirs", "theirs in ours"],
)
@pytest.mark.parametrize("key", ["", KEY], ids=["plain", "encrypted"])
def test_a_client_of_one_kind_in_the_pool_of_the_other(
    tmp_path: Path, make_server, make_client, key: str
) -> None:
    secret = [f"-encrypt={key}"] if key else []
    server = make_server(tmp_path / "server", name="server")
    server.arguments = [*server.arguments, *secret]
    server.start()
    client = make_client(tmp_path / "client", name="client")
    join = f"-retry-join=127.0.0.1:{server.ports.serf_lan}"
    client.arguments = [*client.arguments, *secret, *CLIENT, join]
    client.launch()
    try:
        wait_for("the client's answer", lambda: listening(client))
        for agent in (server, client):
            wait_for("both", lambda agent=agent: statuses(agent) == {"server": 1, "client": 1})
        server.put("/v1/event/fire/for-all", b"hello")
        server.put("/v1/event/fire/for-one?node=%5Eserver%24", b"hello")
        server.put("/v1/event/fire/last")
        wait_for("the last event", lambda: client.get("/v1/event/list?name=last"))
        wait_for("the first event", lambda: client.get("/v1/event/list?name=for-all"))
        (event,) = client.get("/v1/event/list?name=for-all")
        assert base64.b64decode(event["Payload"]) == b"hello"
        assert client.get("/v1/event/list?name=for-one") == []
        if key:
            (ring,) = server.get("/v1/operator/keyring?local-only=true")
            assert (ring["NumNodes"], ring["Keys"]) == (2, {KEY: 2})
        if make_client is processes.consul:
            # After SIGTERM it takes the SIGPIPE of a refused RPC for a second signal, and aborts.
            client.put("/v1/agent/leave")
            assert client.process.wait(timeout=20) == 0
        else:
            assert client.stop() == 0
        wait_for("its leave", lambda: statuses(server)["client"] == 3)
    finally:
        client.kill()
        server.kill()
