"""py-consul for the mesh and for operators, on servers that no other test shares."""

from __future__ import annotations

import json
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor

import consul
import pytest
from consul.exceptions import ConsulException
from support import processes
from support.polling import wait_for
from support.processes import MESH
from support.py_consul import client_of

OLD, NEW = (b64encode(bytes([number]) * 32).decode() for number in (1, 2))
COORDINATE = {"Vec": [0.25] * 8, "Error": 1.5, "Adjustment": 0, "Height": 0.5}
SETTINGS = [
    f"-encrypt={OLD}",
    '-hcl=autopilot { server_stabilization_time = "1ms" }',
    MESH,
    "-enable-script-checks",
    processes.METRICS,
]


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    directory = tmp_path_factory.mktemp("operated")
    (directory / "more.json").write_text("{}")
    arguments = [*SETTINGS, f"-config-file={directory / 'more.json'}"]
    agent = processes.lictor(directory, name="one", arguments=arguments)
    agent.start()
    yield agent
    agent.kill()


@pytest.fixture(scope="module", autouse=True)
def placed(agent):
    """Coordinates are written every five seconds; the other tests run meanwhile."""
    with client_of(agent) as client:
        client.catalog.register("far", "192.0.2.9")
        assert client.coordinate.update("far", COORDINATE)


@pytest.fixture
def client(agent):
    with client_of(agent) as client:
        yield client


def test_a_reload_reads_the_configuration_again(agent, client):
    (agent.directory / "more.json").write_text('{"service": {"name": "late", "port": 7}}')
    assert client.agent.service_definition("late") is None
    assert client.agent.reload()
    assert client.agent.service_definition("late")["Port"] == 7


def test_maintenance_takes_the_whole_node_out_of_passing(client):
    assert client.agent.maintenance(True, reason="new disk")
    assert client.agent.checks()["_node_maintenance"]["Notes"] == "new disk"
    wait_for("out", lambda: not client.health.service("consul", passing=True)[1])
    assert client.agent.maintenance(False)
    wait_for("back", lambda: client.health.service("consul", passing=True)[1])


def test_each_kind_of_check_is_run(agent, client):
    closed = agent.ports.serf_wan  # that port does not speak gRPC
    checks = {
        "http": consul.Check.http(f"{agent.url}/v1/status/leader", "1s", header={"A": ["b"]}),
        "tcp": consul.Check.tcp("127.0.0.1", agent.ports.http, "1s", timeout="1s"),
        "script": consul.Check.script(["sh", "-c", "echo so so; exit 1"], "1s"),
        "grpc": consul.Check.grpc(f"127.0.0.1:{closed}", "1s", use_tls=False, timeout="100ms"),
    }
    for name, check in checks.items():
        assert client.agent.check.register(name, check=check)
    wait_for("run", lambda: all(client.agent.checks()[name]["Output"] for name in checks))
    found = [client.agent.checks()[name]["Status"] for name in checks]
    assert found == ["passing", "passing", "warning", "critical"]
    assert all(client.agent.check.deregister(name) for name in checks)


def test_a_docker_check_requires_arguments_that_py_consul_omits(client):
    check = consul.Check.docker("f972c95ebf0e", "/bin/sh", "true", "1h")
    with pytest.raises(ConsulException, match='unknown field "script"'):  # as Consul says
        client.agent.check.register("docker", check=check)
    check["args"] = [check.pop("script")]
    assert client.agent.check.register("docker", check=check)
    assert client.agent.checks()["docker"]["Type"] == "docker"
    assert client.agent.check.deregister("docker")


def test_metrics_come_in_both_forms(client):
    assert "lictor_raft_term" in [gauge["Name"] for gauge in client.agent.metrics()["Gauges"]]
    assert "\nlictor_raft_is_leader 1.0\n" in client.agent.metrics(format_prometheus=True)


def test_usage_counts_nodes_and_services(client):
    before = client.operator.usage()["Usage"]["dc1"]
    client.catalog.register("used", "192.0.2.8", service={"Service": "used"})
    after = client.operator.usage()["Usage"]["dc1"]
    assert [after[name] - before[name] for name in ("Nodes", "Services")] == [1, 1]


def test_a_key_is_installed_used_and_the_old_one_removed(client):
    def keys():
        return {key for keyring in client.operator.keyring_list() for key in keyring["Keys"]}

    assert client.operator.keyring_install(NEW)
    assert keys() == {OLD, NEW}
    for used, removed in ((NEW, OLD), (OLD, NEW)):
        assert client.operator.keyring_install(used)
        assert client.operator.keyring_use(used)
        assert client.operator.keyring_remove(removed)
        assert keys() == {used}


def test_a_config_entry_shapes_the_chain_until_it_is_deleted(client):
    assert client.config.set("service-defaults", "api", {"Protocol": "http"}) is True
    entry = client.config.get("service-defaults", "api")
    assert client.config.list("service-defaults") == [entry]
    assert client.config.set("service-defaults", "api", {}, cas=entry["ModifyIndex"] + 1) is False
    assert client.discovery_chain.get("api")["Chain"]["Protocol"] == "http"
    assert client.discovery_chain.get("api", override_protocol="tcp")["Chain"]["Protocol"] == "tcp"
    assert client.config.delete("service-defaults", "api")
    assert client.config.get("service-defaults", "api") is None
    assert client.discovery_chain.get("api")["Chain"]["Protocol"] == "tcp"


def test_an_intention_decides_for_the_identity_in_a_leaf(agent, client):
    roots = client.connect.ca.roots()
    assert client.agent.connect.ca.roots()["ActiveRootID"] == roots["ActiveRootID"]
    leaf = client.agent.connect.ca.leaf("web")
    assert leaf["ServiceURI"] == f"spiffe://{roots['TrustDomain']}/ns/default/dc/dc1/svc/web"

    with pytest.raises(ConsulException, match="405"):  # the library PUTs; Consul refuses that, too
        client.agent.connect.authorize("db", leaf["ServiceURI"], leaf["SerialNumber"])

    def verdicts():
        asked = json.dumps({"Target": "db", "ClientCertURI": leaf["ServiceURI"]})
        decision = agent.request("POST", "/v1/agent/connect/authorize", asked).json()
        return [decision["Authorized"], client.connect.intentions.check("web", "db")]

    assert client.connect.intentions.upsert("web", "db", action="deny", description="no")
    intention = client.connect.intentions.read("web", "db")
    assert (intention["Action"], intention["Description"]) == ("deny", "no")
    assert client.connect.intentions.list() == [intention]
    assert client.connect.intentions.match("destination", "db") == {"db": [intention]}
    assert verdicts() == [False, False]
    assert client.connect.intentions.delete("web", "db")
    assert verdicts() == [True, True]


def test_sidecars_and_gateways_are_found_by_the_service_behind_them(client):
    listeners = [{"Port": 8888, "Protocol": "tcp", "Services": [{"Name": "cart"}]}]
    client.config.set("ingress-gateway", "gate", {"Listeners": listeners})
    client.agent.service.register("gate", port=8443, kind="ingress-gateway")
    client.agent.service.register("cart", port=80, connect={"sidecar_service": {}})
    wait_for("both", lambda: client.health.connect("cart")[1] and client.health.ingress("cart")[1])
    assert [row["ServiceID"] for row in client.catalog.connect("cart")[1]] == ["cart-sidecar-proxy"]
    assert client.health.connect("cart")[1][0]["Service"]["Kind"] == "connect-proxy"
    assert [row["Service"]["ID"] for row in client.health.ingress("cart")[1]] == ["gate"]
    (link,) = client.catalog.gateway_services("gate")
    assert (link["Service"]["Name"], link["Port"]) == ("cart", 8888)


def test_the_ca_configuration_is_updated(client):
    settings = client.connect.ca.configuration()
    assert client.connect.ca.update_configuration(
        settings["Provider"], {**settings["Config"], "LeafCertTTL": "48h"}
    )
    assert client.connect.ca.configuration()["Config"]["LeafCertTTL"].startswith("48h")


def test_autopilot_configuration_is_updated_with_cas(client):
    index = client.operator.autopilot_configuration()["ModifyIndex"]
    change = {"max_trailing_logs": 99, "last_contact_threshold": "1s"}
    assert client.operator.update_autopilot_configuration(cas=index + 1, **change) is False
    assert client.operator.update_autopilot_configuration(cas=index, **change) is True
    assert client.operator.autopilot_configuration()["MaxTrailingLogs"] == 99
    wait_for("healthy", lambda: client.operator.autopilot_health()["Healthy"])


def test_a_coordinate_is_read_back(client):
    wait_for("written", lambda: client.coordinate.node("far")[1])
    (row,) = client.coordinate.node("far")[1]
    assert row["Coord"] == COORDINATE
    assert row in client.coordinate.nodes()[1]
    assert [each["Datacenter"] for each in client.coordinate.datacenters()] == ["dc1"]


def test_a_server_joins_becomes_leader_leaves_and_is_removed(agent, client, tmp_path):
    def servers():
        return {each["Node"]: each for each in client.operator.raft_config()["Servers"]}

    def members():
        return {each["Name"]: each["Status"] for each in client.agent.members()}

    other = processes.lictor(
        tmp_path, name="two", arguments=[*SETTINGS, "-bootstrap-expect=0", "-serf-wan-port=-1"]
    )
    there = f"127.0.0.1:{other.ports.serf_lan}"
    other.launch()
    try:
        wait_for("joined", lambda: done(lambda: client.agent.join(there)), seconds=40.0)
        assert members() == {"one": 1, "two": 1}
        wait_for("a voter", lambda: servers().get("two", {}).get("Voter"), seconds=30.0)
        two = servers()["two"]
        wait_for(
            "handed over", lambda: done(lambda: client.operator.raft_transfer_leader(two["ID"]))
        )
        wait_for("the other leads", lambda: client.status.leader() == two["Address"])
        with client_of(other) as its:
            assert its.agent.leave()
        wait_for("left", lambda: members()["two"] == 3)
    finally:
        other.kill()
    assert client.agent.force_leave("two", prune=True)
    wait_for("forgotten", lambda: members() == {"one": 1})
    wait_for("alone", lambda: list(servers()) == ["one"])
    with pytest.raises(ConsulException, match="not found in the Raft configuration"):
        client.operator.raft_remove_peer(peer_id=two["ID"])


def done(call) -> bool:
    """Whether it worked; a server that has just been started may not be ready for it."""
    try:
        return call()
    except ConsulException:
        return False


def test_the_log_is_followed(agent, client):
    def first_line(response, **_):  # the library would wait for the end of what has none
        response._content = next(response.iter_lines())
        response.raw.close()

    with ThreadPoolExecutor() as pool, client_of(agent) as reader:
        reader.http.session.hooks["response"].append(first_line)
        log = pool.submit(lambda: reader.agent.monitor("debug", logjson=True))
        wait_for("a line", lambda: client.agent.reload() and log.done())
    assert json.loads(log.result())["@message"]


def test_a_snapshot_restores_the_saved_state(client):
    client.kv.put("kept", "then")
    saved = client.snapshot.save()
    client.kv.put("kept", "now")
    assert client.snapshot.restore(saved)
    assert client.kv.get("kept")[1]["Value"] == b"then"
