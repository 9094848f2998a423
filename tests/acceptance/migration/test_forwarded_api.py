"""A moved host uses the keys, sessions, ACLs and mesh configuration of a real Consul."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.migration import MANAGEMENT, SECONDS, Pair
from support.polling import attempts
from support.processes import lictor_command

pytestmark = pytest.mark.needs_consul


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    default_token = f'-hcl=acl {{ tokens {{ default = "{MANAGEMENT}" }} }}'
    directory = tmp_path_factory.mktemp("pair")
    with Pair(directory, lictor_clients=1, consul_arguments=[default_token]) as running:
        running.start().migrate("start")
        yield running


@pytest.fixture
def moved(pair):
    return pair.lictor_clients[0]


def call(agent, method, path, body=None):
    response = agent.request(method, path, None if body is None else json.dumps(body))
    assert response.status == 200, response.body
    return response.json()


def run(agent, command, *arguments):
    flags = [f"-http-addr={agent.url}", f"-token={MANAGEMENT}"]
    line = [*lictor_command(), *command.split(), *flags, *arguments]
    done = subprocess.run(line, capture_output=True, text=True, timeout=SECONDS, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_keys_are_consuls_with_their_indexes(pair, moved):
    path = "/v1/kv/a%20b/%C3%A9%3F%252e"
    assert call(moved, "PUT", f"{path}?cas=0&flags=7", 1)
    [entry] = moved.get(path)
    assert [entry] == pair.consul.get(path)
    assert (entry["Key"], entry["Flags"]) == ("a b/é?%2e", 7)
    with ThreadPoolExecutor() as threads:
        watch = threads.submit(moved.get, f"{path}?raw&index={entry['ModifyIndex']}")
        assert call(pair.consul, "PUT", path, 2)
        assert watch.result() == 2
    stale = [{"KV": {"Verb": "cas", "Key": entry["Key"], "Index": entry["ModifyIndex"]}}]
    assert moved.request("PUT", "/v1/txn", json.dumps(stale)).status == 409
    assert call(moved, "PUT", "/v1/txn", [{"KV": {"Verb": "get", "Key": entry["Key"]}}])["Results"]


def test_a_caller_without_a_token_does_not_get_the_default_of_consuls_server(pair, moved):
    assert pair.consul.request("PUT", "/v1/kv/x", "1", {"X-Consul-Token": ""}).status == 200
    for path in ("/v1/kv/x", "/v1/kv/x?token=%20", "/v1/session/create", "/v1/acl/token"):
        assert moved.request("PUT", path, "{}", {"X-Consul-Token": ""}).status == 403


@pytest.mark.parametrize(
    "body",
    [None, {"Checks": []}, {"Checks": ["serfHealth"], "TTL": "1h", "LockDelay": 0, "Name": "n"}],
)
def test_a_session_looks_as_one_of_consuls_own_and_excludes_it(pair, moved, body):
    agents = (moved, pair.consul)
    ours, theirs = (call(each, "PUT", "/v1/session/create", body)["ID"] for each in agents)
    [renewed] = call(moved, "PUT", f"/v1/session/renew/{ours}")
    [expected] = pair.consul.get(f"/v1/session/info/{theirs}")
    indexes = {name: renewed[name] for name in ("CreateIndex", "ModifyIndex")}
    assert renewed == expected | indexes | {"ID": ours, "Node": moved.name}
    assert call(moved, "PUT", f"/v1/kv/{ours}?acquire={ours}")
    assert not call(pair.consul, "PUT", f"/v1/kv/{ours}?acquire={theirs}")
    assert call(moved, "PUT", f"/v1/session/destroy/{ours}")
    assert moved.request("PUT", f"/v1/session/renew/{ours}").status == 404


def test_a_token_works_and_ends_on_both_sides_with_the_response(pair, moved):
    call(moved, "PUT", "/v1/acl/policy", {"Name": "operator", "Rules": 'operator = "read"'})
    token = call(moved, "PUT", "/v1/acl/token", {"Policies": [{"Name": "operator"}]})

    def statuses():
        path = f"/v1/operator/raft/configuration?token={token['SecretID']}"
        return [each.request("GET", path).status for each in (moved, pair.consul)]

    assert statuses() == [200, 200]
    call(moved, "DELETE", f"/v1/acl/token/{token['AccessorID']}")
    assert statuses() == [403, 403]


def test_an_entry_is_compared_by_the_index_that_lictor_showed(pair, moved):
    entry, path = {"Kind": "service-defaults", "Name": "web"}, "/v1/config/service-defaults/web"
    assert call(moved, "PUT", "/v1/config?cas=0", entry)
    first = moved.get(path)["ModifyIndex"]
    assert call(moved, "PUT", f"/v1/config?cas={first}", entry | {"Protocol": "http"})
    second = moved.get(path)["ModifyIndex"]
    call(pair.consul, "PUT", "/v1/config", entry | {"Protocol": "grpc"})
    for index in (0, first, second):
        assert not call(moved, "PUT", f"/v1/config?cas={index}", entry)
    assert moved.request("DELETE", f"{path}?cas={first}").status == 500  # 1.8 ignores ?cas
    assert pair.consul.get(path)["Protocol"] == "grpc"


def test_a_query_and_a_service_of_consuls_external_node_are_read_back(pair, moved):
    node = {"Node": "external", "Address": "127.0.0.9"}
    call(pair.consul, "PUT", "/v1/catalog/register", node)
    for _ in attempts("the mirrored node", seconds=SECONDS):
        if moved.get("/v1/catalog/node/external"):
            break
    call(moved, "PUT", "/v1/catalog/register", node | {"Service": {"Service": "db"}})
    both_sides = (node, node | {"Node": moved.name})
    removal = [{"Node": {"Verb": "delete", "Node": each}} for each in both_sides]
    assert moved.request("PUT", "/v1/txn", json.dumps(removal)).status == 500
    call(moved, "POST", "/v1/query", {"Name": "db", "Service": {"Service": "db"}})
    for agent in (moved, pair.consul):
        assert len(agent.get("/v1/query/db/execute")["Nodes"]) == 1


def test_the_commands_for_locks_and_intentions_work(pair, moved):
    assert "held" in run(moved, "lock", "jobs/a", "echo held")
    run(moved, "intention create", "-deny", "web", "db")
    assert [each["Action"] for each in pair.consul.get("/v1/connect/intentions")] == ["deny"]
    run(moved, "intention delete", "web", "db")
    assert not moved.get("/v1/connect/intentions")
