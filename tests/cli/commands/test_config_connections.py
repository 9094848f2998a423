"""``config write`` warns where Envoy closes allowed connections, or keeps denied ones."""

import json

import pytest

DENY = {"Kind": "service-intentions", "Name": "chat", "Sources": [{"Name": "a", "Action": "deny"}]}
ALLOW = DENY | {"Sources": [{"Name": "a", "Action": "allow"}]}
LOGS = {
    "Kind": "proxy-defaults",
    "Name": "global",
    "AccessLogs": {"Enabled": True, "Type": "stderr"},
}


@pytest.mark.parametrize(
    ("protocol", "entry", "warns"),
    [("http", DENY, True), ("http", ALLOW, False), ("tcp", DENY, False), ("tcp", LOGS, True)],
)
def test_write_warns_of_open_streams(lictor, agent, tmp_path, protocol, entry, warns):
    (tmp_path / "entry.json").write_text(json.dumps(entry))
    chain = {"ServiceName": "chat", "Namespace": "default", "Datacenter": "dc1"}
    chain |= {
        "Protocol": protocol,
        "StartNode": "r",
        "Nodes": {"r": {"Type": "router", "Name": "r"}},
    }
    agent.answers |= {"PUT /v1/config": True, "GET /v1/discovery-chain/chat": {"Chain": chain}}
    outcome = lictor("config", "write", str(tmp_path / "entry.json"))
    assert (outcome.code, "WebSocket" in outcome.stderr) == (0, warns)
