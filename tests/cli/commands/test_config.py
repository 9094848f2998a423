import json

import pytest
from support.mentions import Mentions

ROUTER = """
Kind = "service-router"
Name = "web"
Routes {
  Match { HTTP { PathPrefix = "/a"  Header { Name = "x"  Present = true } } }
  Destination { Service = "other" }
}
"""


def test_blocks_become_objects_and_lists_where_they_belong(lictor, agent, tmp_path):
    (tmp_path / "r.hcl").write_text(ROUTER)
    agent.answers["PUT /v1/config"] = True
    output = lictor("config", "write", str(tmp_path / "r.hcl")).stdout
    assert output == "Config entry written: service-router/web\n"
    assert json.loads(agent.bodies["PUT /v1/config"]) == {
        "Kind": "service-router",
        "Name": "web",
        "Routes": [
            {
                "Match": {"HTTP": {"PathPrefix": "/a", "Header": [{"Name": "x", "Present": True}]}},
                "Destination": {"Service": "other"},
            }
        ],
    }


def test_a_server_decode_failure_is_reported_as_a_decoding_error(lictor, agent, reply, tmp_path):
    (tmp_path / "x.json").write_text('{"kind":"service-defaults","Bad":1}')
    body = b'Bad request: Request decoding failed: unknown field "Bad"'
    agent.answers["PUT /v1/config"] = reply(400, body)
    outcome = lictor("config", "write", str(tmp_path / "x.json"))
    assert outcome.code == 1
    assert outcome.stderr == Mentions('x.json ... "Bad"')


def test_a_cas_failure_is_reported(lictor, agent, tmp_path):
    (tmp_path / "x.json").write_text('{"Kind":"service-defaults","Name":"a"}')
    agent.answers |= {"PUT /v1/config": False, "DELETE /v1/config/k/a": [False, {}]}
    outcome = lictor("config", "write", "-cas", "-modify-index=3", str(tmp_path / "x.json"))
    assert (outcome.code, outcome.stderr) == (1, Mentions("service-defaults/a ... -modify-index"))
    assert agent.requests[-1] == "PUT /v1/config?cas=3"
    words = ["config", "delete", "-kind=k", "-name=a", "-cas", "-modify-index=3"]
    assert lictor(*words).stderr == Mentions("k/a ... -modify-index")
    assert lictor(*words).stdout == "Config entry deleted: k/a\n"


def test_read_leaves_out_what_is_empty(lictor, agent):
    agent.answers["GET /v1/config/k/a"] = {
        "Kind": "k",
        "Name": "a",
        "Protocol": "",
        "Expose": {},
        "ModifyIndex": 3,
    }
    assert json.loads(lictor("config", "read", "-kind=k", "-name=a").stdout) == {
        "Kind": "k",
        "Name": "a",
        "Expose": {},
        "ModifyIndex": 3,
    }


def test_list(lictor, agent):
    agent.answers["GET /v1/config/k"] = [[{"Kind": "k", "Name": "a"}, {"Kind": "k", "Name": "b"}]]
    assert lictor("config", "list", "-kind=k").stdout == "a\nb\n"
    assert json.loads(lictor("config", "list", "-kind=k", "-format=json").stdout)[1]["Name"] == "b"


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("{", "JSON ends"),
        ("kind\n", "line 1, column 1"),
        ('name = "x"', "needs a Kind"),
    ],
)
def test_an_unusable_file_is_refused(lictor, agent, tmp_path, text, complaint):
    (tmp_path / "x").write_text(text)
    outcome = lictor("config", "write", str(tmp_path / "x"))
    assert outcome.code == 1
    assert complaint in outcome.stderr
    assert agent.requests == []


@pytest.mark.parametrize(
    ("entry", "warning"),
    [
        ({"Kind": "service-defaults", "Protocol": "http"}, ""),
        (
            {"Kind": "service-defaults", "envoy_extensions": [{"name": "a", "required": True}]},
            'the required extension "a" in EnvoyExtensions is not supported by the built-in proxy',
        ),
        (
            {"Kind": "proxy-defaults", "Config": {"envoy_tracing_json": "{}"}},
            "Config.envoy_tracing_json has no effect with the built-in proxy",
        ),
        ({"Kind": "service-defaults", "Protocol": "htpp"}, 'Protocol "htpp" has no effect'),
        ({"Kind": "service-resolver", "Redirect": {"Namespace": "x"}}, 'Namespace "x" has no'),
        (
            {
                "Kind": "service-defaults",
                "Protocol": "grpc",
                "Destination": {"Addresses": ["a.test"], "Port": 80},
            },
            "the Destination a.test for the protocol grpc has no effect with the built-in proxy",
        ),
    ],
)
def test_write_warns_of_what_a_data_plane_lacks(lictor, agent, tmp_path, entry, warning):
    (tmp_path / "entry.json").write_text(json.dumps({"Name": "a", **entry}))
    agent.answers["PUT /v1/config"] = True
    outcome = lictor("config", "write", str(tmp_path / "entry.json"))
    assert outcome.stdout == f"Config entry written: {entry['Kind']}/a\n"
    assert warning in outcome.stderr if warning else not outcome.stderr


@pytest.mark.parametrize(
    ("config", "warns"),
    [
        ({"envoy_fail_closed_after": "1d"}, True),
        ({"envoy_prometheus_bind_addr": "9102"}, True),
        ({"envoy_stats_tags": 5}, True),
        ({"envoy_tracing_json": {"http": {}}}, True),
        ({"envoy_fail_closed_after": "24h", "envoy_prometheus_bind_addr": "0.0.0.0:9102"}, False),
        ({"envoy_statsd_url": "$SINK", "envoy_dogstatsd_url": "udp://${HOST_IP}:8125"}, False),
    ],
)
def test_write_warns_if_envoy_could_not_start(lictor, agent, tmp_path, config, warns):
    entry = {"Kind": "proxy-defaults", "Name": "global", "Config": config}
    (tmp_path / "entry.json").write_text(json.dumps(entry))
    agent.answers["PUT /v1/config"] = True
    outcome = lictor("config", "write", str(tmp_path / "entry.json"))
    assert (outcome.code, "cannot start" in outcome.stderr) == (0, warns)


def test_write_warns_of_a_router_for_grpc(lictor, agent, tmp_path):
    (tmp_path / "entry.json").write_text('{"Kind": "service-router", "Name": "a"}')
    agent.answers["PUT /v1/config"] = True
    agent.answers["GET /v1/discovery-chain/a"] = {
        "Chain": {
            "ServiceName": "a",
            "Namespace": "default",
            "Datacenter": "dc1",
            "Protocol": "grpc",
            "StartNode": "r",
            "Nodes": {"r": {"Type": "router", "Name": "a.default"}},
        }
    }
    stderr = lictor("config", "write", str(tmp_path / "entry.json")).stderr
    assert stderr.startswith("Warning: service-router/a for the protocol grpc has no effect")


def test_delete_takes_kind_and_name_from_a_file(lictor, agent, tmp_path):
    (tmp_path / "r.hcl").write_text(ROUTER)
    agent.answers["DELETE /v1/config/service-router/web"] = {}
    words = ("config", "delete", f"-filename={tmp_path}/r.hcl")
    assert lictor(*words).stdout == "Config entry deleted: service-router/web\n"
    agent.requests.clear()
    assert (lictor(*words, "-name=other").code, agent.requests) == (1, [])


def test_write_names_the_route_that_it_breaks(lictor, agent, tmp_path):
    (tmp_path / "entry.json").write_text('{"Kind": "service-defaults", "Name": "a"}')
    broken = {"Type": "Accepted", "Status": "False", "Reason": "Invalid", "Message": "not HTTP"}
    shared = {"Kind": "http-route", "Parents": [], "CreateIndex": 1, "ModifyIndex": 1}
    shared["Status"] = {"Conditions": [broken]}
    agent.answers["PUT /v1/config"] = True
    routes = [
        shared | {"Name": f"to-{name}", "Rules": [{"Services": [{"Name": name, "Weight": 1}]}]}
        for name in "ab"
    ]
    agent.answers["GET /v1/config/http-route"] = [routes]
    (warning,) = lictor("config", "write", str(tmp_path / "entry.json")).stderr.splitlines()
    assert "http-route/to-a" in warning


@pytest.mark.parametrize("written", ["service-resolver", "terminating-gateway"])
@pytest.mark.parametrize(("linked", "warns"), [("a", True), ("*", True), ("b", False)])
def test_write_warns_of_a_source_hash_behind_a_terminating_gateway(
    lictor, agent, tmp_path, written, linked, warns
):
    balancer = {"Policy": "maglev", "HashPolicies": [{"SourceIP": True}]}
    entries = {
        "service-resolver": {"Name": "a", "LoadBalancer": balancer},
        "terminating-gateway": {"Name": "exit", "Services": [{"Name": linked}]},
    }
    agent.answers["PUT /v1/config"] = True
    for kind, entry in entries.items():
        entry["Kind"] = kind
        agent.answers[f"GET /v1/config/{kind}"] = [[entry | {"CreateIndex": 1, "ModifyIndex": 1}]]
    (tmp_path / "e.json").write_text(json.dumps(entries[written]))
    assert ("SourceIP" in lictor("config", "write", str(tmp_path / "e.json")).stderr) == warns


@pytest.mark.parametrize(("local", "warns"), [(0, True), (30_000, True), (60_000, False)])
def test_write_warns_of_a_timeout_that_the_service_cuts_short(
    lictor, agent, tmp_path, local, warns
):
    rule = {"Filters": {"TimeoutFilter": {"RequestTimeout": "60s"}}, "Services": [{"Name": "a"}]}
    (tmp_path / "e.json").write_text(
        json.dumps({"Kind": "http-route", "Name": "r", "Rules": [rule]})
    )
    agent.answers["PUT /v1/config"] = True
    agent.answers["GET /v1/config/service-defaults/a"] = {"LocalRequestTimeoutMs": local}
    stderr = lictor("config", "write", str(tmp_path / "e.json")).stderr
    assert ("LocalRequestTimeoutMs" in stderr) == warns


def test_write_names_the_mesh_entry(lictor, agent, tmp_path):
    (tmp_path / "m.hcl").write_text('Kind = "mesh"')
    agent.answers["PUT /v1/config"] = True
    assert lictor("config", "write", str(tmp_path / "m.hcl")).stdout.endswith(" mesh/mesh\n")


@pytest.mark.parametrize("protocol", ["tcp", "http"])
@pytest.mark.parametrize(
    ("verb", "kind", "name"),
    [
        ("write", "service-defaults", "api"),
        ("write", "proxy-defaults", "global"),
        ("write", "service-intentions", "api"),
        ("delete", "service-defaults", "api"),
        ("delete", "proxy-defaults", "global"),
    ],
)
def test_a_change_names_the_callers_whose_permissions_need_http(
    lictor, agent, tmp_path, verb, kind, name, protocol
):
    path = tmp_path / "e.json"
    path.write_text(json.dumps({"Kind": kind, "Name": name}))
    usual = {"Precedence": 9, "Type": "consul", "LegacyCreateTime": "2020-01-01T00:00:00Z"}
    sources = [
        {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"PathExact": "/"}}], **usual},
        {"Name": "cron", "Action": "allow", **usual},
    ]
    intentions = {"Name": "api", "Sources": sources, "CreateIndex": 1, "ModifyIndex": 1}
    chain = {"ServiceName": "api", "Namespace": "default", "Datacenter": "dc1", "StartNode": "r"}
    chain |= {"Protocol": protocol, "Nodes": {"r": {"Type": "router", "Name": "r"}}}
    agent.answers |= {
        "PUT /v1/config": True,
        f"DELETE /v1/config/{kind}/{name}": {},
        "GET /v1/config/service-intentions": [[intentions]],
        "GET /v1/config/service-intentions/api": intentions,
        "GET /v1/discovery-chain/api": {"Chain": chain},
    }
    outcome = lictor("config", verb, str(path) if verb == "write" else f"-filename={path}")
    assert outcome.code == 0
    assert outcome.stderr == (Mentions("api ... web ... lictor.port") if protocol == "tcp" else "")
    assert "cron" not in outcome.stderr


@pytest.mark.parametrize(("name", "warns"), [("web", False), ("wbe", True)])
def test_set_protocol_names_a_service_that_is_not_registered(lictor, agent, name, warns):
    agent.answers["GET /v1/catalog/services"] = {"Web": []}
    agent.answers["PUT /v1/config"] = True
    assert (name in lictor("connect", "set-protocol", name, "http").stderr) == warns
    assert json.loads(agent.bodies["PUT /v1/config?cas=0"])["Protocol"] == "http"
