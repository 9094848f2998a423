"""The catalog mirror between a real Consul and Lictor: what Consul stores, refuses and reaps."""

import json

import pytest
from support.migration import SECONDS, Pair
from support.polling import wait_for

pytestmark = [pytest.mark.needs_consul, pytest.mark.timeout(600)]

SIDECAR = {
    "Kind": "connect-proxy",
    "ID": "web-proxy",
    "Service": "web-proxy",
    "Tags": ["a", "b"],
    "Port": 21000,
    "Weights": {"Passing": 7, "Warning": 2},
    "TaggedAddresses": {"wan": {"Address": "127.0.0.8", "Port": 443}},
    "Proxy": {
        "DestinationServiceName": "web",
        "Config": {"protocol": "http", "limits": {"max": 3}},
        "MeshGateway": {"Mode": "local"},
        "Expose": {"Paths": [{"Path": "/m", "ListenerPort": 21500, "LocalPathPort": 80}]},
        "Upstreams": [{"DestinationName": "db", "LocalBindPort": 9191}],
    },
}


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    directory = tmp_path_factory.mktemp("mirror")
    with Pair(directory) as pair:
        pair.start().migrate("start")
        yield pair


def register(agent, node, service, checks=()):
    body = {"Node": node, "Address": "127.0.0.7", "Service": service, "Checks": list(checks)}
    agent.put("/v1/catalog/register", body)


def services(agent, node):
    return (agent.get(f"/v1/catalog/node/{node}") or {}).get("Services") or {}


def statuses(agent, node):
    return {check["CheckID"]: check["Status"] for check in agent.get(f"/v1/health/node/{node}")}


def members(agent):
    return {member["Name"] for member in agent.get("/v1/agent/members")}


def until(what, condition):
    return wait_for(what, condition, seconds=SECONDS)


@pytest.mark.parametrize(("owner", "other"), [("consul", "lictor"), ("lictor", "consul")])
def test_a_sidecar_crosses_with_its_fields_and_all_its_checks(pair, owner, other):
    source, copy, node = getattr(pair, owner), getattr(pair, other), f"Of-{owner}"
    checks = [
        {"CheckID": f"c{n}", "Name": "c", "ServiceID": "web-proxy", "Status": "passing"}
        for n in range(70)
    ]
    register(source, node, SIDECAR, checks)
    found = until("the copy", lambda: services(copy, node))["web-proxy"]
    assert len(statuses(copy, node)) == 70
    original = services(source, node)["web-proxy"]
    assert {name: found[name] for name in SIDECAR} == {name: original[name] for name in SIDECAR}

    register(source, node, None, [checks[0] | {"Status": "critical"}])
    until("the failure", lambda: statuses(copy, node)["c0"] == "critical")
    source.put("/v1/catalog/deregister", {"Node": node, "CheckID": "c1"})
    until("the check's removal", lambda: "c1" not in statuses(copy, node))
    source.put("/v1/catalog/deregister", {"Node": node, "ServiceID": "web-proxy"})
    until("the instance's removal", lambda: not services(copy, node))
    source.put("/v1/catalog/deregister", {"Node": node})
    until("the node's removal", lambda: copy.get(f"/v1/catalog/node/{node}") is None)


def test_each_side_lists_only_its_own_servers(pair):
    for agent in (pair.consul, pair.lictor):
        assert [each["Node"] for each in agent.get("/v1/catalog/service/consul")] == [agent.name]
    alive = {"lictorHealth": "passing"}
    until("the copy", lambda: statuses(pair.consul, pair.lictor.name) == alive)


def test_fields_that_consul_lacks_are_left_out_and_are_no_difference(pair):
    upstreams = [{"DestinationName": "db", "LocalBindSocketPath": "/run/db"}]
    proxy = {"Mode": "direct", "LocalServiceSocketPath": "/run/web", "Upstreams": upstreams}
    newer = SIDECAR | {"Locality": {"Region": "r"}, "Proxy": SIDECAR["Proxy"] | proxy}
    definition = {"UDP": "127.0.0.7:53", "Interval": "90s", "TTL": "1m", "OutputMaxSize": 9}
    check = {"CheckID": "c", "Name": "c", "ServiceID": "web-proxy", "Definition": definition}
    register(pair.lictor, "newer", newer, [check])
    ports = [{"Name": "http", "Port": 80, "Default": True}]
    register(pair.lictor, "newer", {"Service": "named", "Ports": ports})
    register(pair.lictor, "newer", {"Service": "edge", "Kind": "api-gateway"})
    until("the copies", lambda: len(services(pair.consul, "newer")) == 3)
    found = services(pair.consul, "newer")
    assert found["named"]["Port"] == 80
    assert found["web-proxy"]["Proxy"]["MeshGateway"] == {"Mode": "local"}
    until(
        "no difference", lambda: "newer" not in json.dumps(pair.lictor.get("/v1/lictor/migration"))
    )


def test_a_transaction_on_consuls_node_compares_the_indexes_of_the_copy(pair):
    register(pair.consul, "Probed", {"Service": "db"}, [{"CheckID": "c", "Name": "c"}])
    [check] = until("the copy", lambda: pair.lictor.get("/v1/health/node/probed"))
    listing = pair.lictor.get("/v1/catalog/node/probed")
    result = {name: check[name] for name in ("Node", "CheckID", "Name", "ModifyIndex")}
    instance = {name: listing["Services"]["db"][name] for name in ("ID", "Service", "ModifyIndex")}
    operations = [
        {"Check": {"Verb": "cas", "Check": result | {"Status": "passing"}}},
        {"Service": {"Verb": "cas", "Node": "Probed", "Service": instance | {"Port": 5}}},
        {"Node": {"Verb": "cas", "Node": listing["Node"] | {"Meta": {"a": "b"}}}},
    ]
    pair.lictor.put("/v1/txn", operations)
    assert statuses(pair.consul, "probed") == {"c": "passing"}
    until("the result", lambda: services(pair.lictor, "probed")["db"]["Port"] == 5)
    assert pair.lictor.request("PUT", "/v1/txn", json.dumps(operations[:1])).status == 409


def test_a_node_whose_name_is_no_path_crosses(pair):
    name = "a//b `c?%"
    register(pair.consul, name, {"Service": "odd"})
    [found] = until("the copy", lambda: pair.lictor.get("/v1/catalog/service/odd"))
    assert found["Node"] == name


@pytest.mark.parametrize("ending", [pytest.param("leave", marks=pytest.mark.release), "kill"])
def test_a_swapped_host_changes_sides_and_back(pair, ending):
    old = pair.add_consul_client(f"host-{ending}")
    name = old.name
    old.launch()
    old.wait_until_ready()
    old.put("/v1/agent/service/register", {"Name": "api", "Check": {"TTL": "1h"}})
    until("the copy", lambda: "api" in services(pair.lictor, name))
    pair.consul.put("/v1/catalog/deregister", {"Node": name, "CheckID": "serfHealth"})
    until("its liveness", lambda: "serfHealth" in statuses(pair.consul, name))

    getattr(old, ending)()
    new = pair.swap(old)
    new.put("/v1/agent/check/pass/service:api")
    new.put("/v1/agent/service/register", {"Name": "later"})
    new.put("/v1/agent/maintenance?enable=true")
    expected = {
        "lictorHealth": "passing",
        "service:api": "passing",
        "_node_maintenance": "critical",
    }
    until("the move", lambda: statuses(pair.consul, name) == expected)
    assert name not in members(pair.consul)

    getattr(new, ending)()
    if ending == "leave":
        until("the removal", lambda: not statuses(pair.consul, name))
    pair.swap_back(new, old)
    old.put("/v1/agent/check/warn/service:api")
    expected = {"serfHealth": "passing", "service:api": "warning"}
    for side in (pair.consul, pair.lictor):
        until("the return", lambda side=side: statuses(side, name) == expected)
        until("the cleanup", lambda side=side: set(services(side, name)) == {"api"})
    until("the prune", lambda: name not in members(pair.lictor))
    old.kill()
