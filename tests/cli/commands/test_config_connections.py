"""A write warns where Envoy closes allowed connections, or keeps denied ones."""

import json

import pytest

DENY = {"Kind": "service-intentions", "Name": "chat", "Sources": [{"Name": "a", "Action": "deny"}]}
ALLOW = DENY | {"Sources": [{"Name": "a", "Action": "allow"}]}
LOGS = {
    "Kind": "proxy-defaults",
    "Name": "global",
    "AccessLogs": {"Enabled": True, "Type": "stderr"},
}


def proxies(service, plane):
    proxy = {"Node": "n", "ProxyID": "p", "Service": service, "DataPlane": plane, "Version": ""}
    proxy |= {"Unsupported": [], "Rejected": [], "CertificateExpiry": 0}
    return {"GET /v1/lictor/proxies": [[proxy]]}


@pytest.mark.parametrize("plane", ["envoy", "builtin"])
@pytest.mark.parametrize(
    ("protocol", "entry", "warns"),
    [("http", DENY, True), ("http", ALLOW, False), ("tcp", DENY, True), ("tcp", LOGS, True)],
)
def test_write_warns_of_open_streams(lictor, agent, tmp_path, protocol, entry, warns, plane):
    agent.answers |= proxies("chat", plane)
    warns = warns and (plane == "envoy" or entry is LOGS)
    (tmp_path / "entry.json").write_text(json.dumps(entry))
    chain = {"ServiceName": "chat", "Namespace": "default", "Datacenter": "dc1"}
    chain |= {
        "Protocol": protocol,
        "StartNode": "r",
        "Nodes": {"r": {"Type": "router", "Name": "r"}},
    }
    agent.answers |= {"PUT /v1/config": True, "GET /v1/discovery-chain/chat": {"Chain": chain}}
    outcome = lictor("config", "write", str(tmp_path / "entry.json"))
    assert (outcome.code, "--drain-time-s" in outcome.stderr) == (0, warns)


@pytest.mark.parametrize("field", ["Tracing", "AccessLogs"])
@pytest.mark.parametrize(
    ("change", "warns"), [("same", False), ("without", True), ("delete", True)]
)
def test_only_a_change_of_a_setting_warns_also_its_removal(
    lictor, agent, tmp_path, field, change, warns
):
    bare = {"Kind": "proxy-defaults", "Name": "global"}
    stored = LOGS if field == "AccessLogs" else bare | {"Tracing": {"Endpoint": "http://a"}}
    path = "/v1/config/proxy-defaults/global"
    agent.answers |= {"PUT /v1/config": True, f"GET {path}": stored, f"DELETE {path}": {}}
    (file := tmp_path / "entry.json").write_text(json.dumps(stored if change == "same" else bare))
    words = ("delete", f"-filename={file}") if change == "delete" else ("write", str(file))
    outcome = lictor("config", *words)
    assert (outcome.code, field in outcome.stderr) == (0, warns)


def resolved(protocol, target, *failover):
    resolver = {"Target": target, "ConnectTimeout": "5s"}
    resolver |= {"Failover": {"Targets": failover}} if failover else {}
    chain = {"ServiceName": "db", "Namespace": "default", "Datacenter": "dc1", "StartNode": "r"}
    nodes = {"r": {"Type": "resolver", "Name": "r", "Resolver": resolver}}
    return {"Chain": chain | {"Protocol": protocol, "Nodes": nodes}}


@pytest.mark.parametrize(
    ("protocol", "before", "after", "warns"),
    [
        ("tcp", "a", "ab", False),
        ("tcp", "ab", "a", False),
        ("tcp", "a", "b", True),
        ("tcp", "ab", "acb", False),
        ("http", "a", "ab", False),
    ],
)
def test_write_warns_of_a_new_tcp_target(lictor, agent, tmp_path, protocol, before, after, warns):
    (tmp_path / "entry.json").write_text('{"Kind": "service-resolver", "Name": "db"}')
    chains = [resolved(protocol, *before), resolved(protocol, *after)]
    agent.answers |= {"PUT /v1/config": True, "GET /v1/discovery-chain/db": chains}
    outcome = lictor("config", "write", str(tmp_path / "entry.json"))
    assert (outcome.code, "--drain-time-s" in outcome.stderr) == (0, warns)


@pytest.mark.parametrize(
    ("words", "service", "plane", "warns"),
    [
        ("-deny web db", "db", "envoy", True),
        ("-allow web db", "db", "envoy", False),
        ("-deny web db", "db", "builtin", False),
        ("-deny web db", "other", "envoy", False),
        ("-deny web db", "terminating", "envoy", True),
        ("-deny web *", "other", "envoy", True),
    ],
)
def test_a_new_deny_warns_if_its_service_has_an_envoy(lictor, agent, words, service, plane, warns):
    agent.answers |= {"GET /v1/connect/intentions": [[]], "PUT /v1/connect/intentions/exact": True}
    agent.answers |= proxies(service, plane)
    agent.answers["GET /v1/catalog/connect/db"] = [[{"ServiceName": "terminating"}]]
    outcome = lictor("intention", "create", *words.split())
    assert (outcome.code, "--drain-time-s" in outcome.stderr) == (0, warns)


@pytest.mark.parametrize("identity", ["", "1234"])
def test_a_duplicate_intention_is_named_by_its_id_only_if_it_has_one(lictor, agent, identity):
    existing = {"ID": identity, "SourceName": "web", "DestinationName": "db", "Action": "allow"}
    agent.answers["GET /v1/connect/intentions"] = [[existing]]
    outcome = lictor("intention", "create", "-deny", "web", "db")
    assert (outcome.code, "-replace" in outcome.stderr) == (1, True)
    assert (f"ID {identity}" in outcome.stderr) == bool(identity)
