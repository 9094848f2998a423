"""Writes that must be denied, and reports that must be kept, with real processes."""

import json
import subprocess

import pytest
from support import processes
from support.polling import SECONDS, attempts
from support.process_cluster import ProcessCluster

pytestmark = pytest.mark.slow

ROOT = "aaaaaaaa-0000-0000-0000-000000000001"
ACLS = '-hcl=acl { enabled = true, default_policy = "deny" }'
MANAGED = f'-hcl=acl {{ tokens {{ initial_management = "{ROOT}" }} }}'
AGENT, CATALOG = "/v1/agent/service/register", "/v1/catalog/register"
LUA = [{"Name": "builtin/lua", "Arguments": {"Listener": "inbound", "Script": "-- a"}}]


def call(agent, secret, path, body=None, *, method="PUT"):
    payload = None if body is None else json.dumps(body)
    return agent.request(method, path, payload, {"X-Consul-Token": secret}, timeout=SECONDS)


def read(agent, path, secret=ROOT):
    response = call(agent, secret, path, method="GET")
    return response.json() if response.status == 200 else None


def until(agent, condition):
    for _ in attempts(f"a condition at {agent.name}", seconds=60.0):
        agent.check_running()
        try:
            if condition():
                return
        except OSError:
            continue


def token(agent, name, rules="", **identities):
    assert call(agent, ROOT, "/v1/acl/policy", {"Name": name, "Rules": rules}).status == 200
    made = call(agent, ROOT, "/v1/acl/token", {"Policies": [{"Name": name}], **identities})
    return made.json()["SecretID"]


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    """The client agent ``c`` of the server ``s0``, with a node identity."""
    with ProcessCluster(tmp_path_factory.mktemp("cluster"), 1, ACLS, MANAGED) as cluster:
        agent = cluster.add_client("c")
        for each in cluster.agents:
            each.launch()
            until(each, lambda each=each: read(each, f"/v1/catalog/node/{each.name}"))
        own = token(agent, "agent", NodeIdentities=[{"NodeName": "c", "Datacenter": "dc1"}])
        assert call(agent, ROOT, "/v1/agent/token/agent", {"Token": own}).status == 200
        yield agent


def test_the_servers_node_id_cannot_be_taken(client):
    secret = token(client, "one-node", 'node "mine" { policy = "write" }')
    id_ = read(client, "/v1/catalog/node/s0")["Node"]["ID"]
    node = {"Node": "mine", "Address": "10.9.0.1", "ID": id_}
    assert call(client, secret, CATALOG, node).status == 403
    assert call(client, secret, "/v1/txn", [{"Node": {"Verb": "set", "Node": node}}]).status == 409
    assert read(client, "/v1/catalog/node/s0")["Node"]["ID"] == id_


def test_a_service_identity_registers_a_sidecar_but_no_code_or_path(client):
    secret = token(client, "web", ServiceIdentities=[{"ServiceName": "web"}])
    logs = {"Enabled": True, "Type": "file", "Path": str(client.directory / "log")}
    for proxy, status in (({"EnvoyExtensions": LUA}, 403), ({"AccessLogs": logs}, 403), ({}, 200)):
        body = {"Name": "web", "Port": 80, "Connect": {"SidecarService": {"Proxy": proxy}}}
        assert call(client, secret, AGENT, body).status == status
    until(client, lambda: read(client, "/v1/catalog/service/web-sidecar-proxy"))
    entry = {"Kind": "service-defaults", "Name": "web", "EnvoyExtensions": LUA}
    assert call(client, secret, "/v1/config", entry).status == 403


def test_a_deny_covers_every_letter_case(client):
    rules = """node_prefix "" { policy = "write" } node "safe" { policy = "deny" }
        service_prefix "" { policy = "write" intentions = "write" }
        service "db" { policy = "deny" }"""
    secret = token(client, "but-db", rules)
    assert call(client, ROOT, CATALOG, {"Node": "safe", "Address": "10.9.0.1"}).status == 200
    for path, body in (
        ("/v1/connect/intentions/exact?source=web&destination=DB", {"Action": "allow"}),
        (CATALOG, {"Node": "n", "Address": "10.9.0.2", "Service": {"Service": "DB"}}),
        ("/v1/catalog/deregister", {"Node": "SAFE"}),
    ):
        assert call(client, secret, path, body).status == 403


def test_a_team_token_can_list_its_folder_from_the_root(client):
    secret = token(client, "pay", 'key_prefix "teams/pay/" { policy = "write" }')
    assert call(client, secret, "/v1/kv/teams/pay/x", 1).status == 200
    assert read(client, "/v1/kv/?keys&separator=/", secret) == ["teams/"]


def test_a_service_cannot_take_the_proxy_id_or_quota_of_another(client):
    def report(service, secret, destinations):
        edges = [
            {"Source": service, "Destination": each, "Direction": "outbound", "Protocol": "tcp"}
            for each in destinations
        ]
        body = {"ProxyID": "b-proxy", "Service": service, "DataPlane": "builtin", "Edges": edges}
        assert call(client, secret, "/v1/lictor/proxies", body).status == 200

    a, b = (token(client, name, f'service "{name}" {{ policy = "write" }}') for name in "ab")
    for batch in range(20):
        report("a", a, (f"d{batch}-{number}" for number in range(1024)))
    report("b", b, ["api"])
    assert len(read(client, "/v1/lictor/traffic?service=b")["Edges"]) == 1


def test_an_anonymous_denial_is_audited_only_while_the_agent_has_its_token(client):
    def objects():
        return {
            name for each in read(client, "/v1/lictor/audit?limit=1000") for name in each["Objects"]
        }

    assert call(client, "", "/v1/kv/verified").status == 403
    until(client, lambda: "verified" in objects())
    assert call(client, ROOT, "/v1/agent/token/agent", {"Token": ""}).status == 200
    assert call(client, "", "/v1/kv/unverified").status == 403
    assert call(client, token(client, "none"), "/v1/kv/known-token").status == 403
    until(client, lambda: "known-token" in objects())
    assert "unverified" not in objects()


def test_a_secondary_warns_and_refuses_the_bootstrap(tmp_path):
    settings = ["-datacenter=dc2", '-hcl=primary_datacenter = "dc1"', ACLS]
    server = processes.lictor(tmp_path, arguments=settings)
    server.launch()
    try:
        until(server, lambda: read(server, "/v1/status/leader", ""))
        response = call(server, "", "/v1/acl/bootstrap")
    finally:
        server.kill()
    assert (response.status, '"dc1"' in response.text) == (403, True)
    assert "retry_join_wan" in server.log()
    file = tmp_path / "agent.hcl"
    file.write_text(
        f'server = true data_dir = "{tmp_path}" bind_addr = "127.0.0.1" '
        'datacenter = "dc2" acl_datacenter = "dc1" acl_default_policy = "deny"'
    )
    command = [*processes.lictor_command(), "validate", str(file)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert "retry_join_wan" in done.stdout + done.stderr
