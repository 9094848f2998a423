import json
import os
import subprocess
import sys

import pytest
import trustme
from support.mentions import Mentions
from support.processes import lictor_command

from lictor.connect.envoy.launch import packaged_binary
from lictor.connect.xds.client import LEASE_KEY, SCHEDULED_KEY

PROXY = "_nomad-task-1-group-web-web-9001-sidecar-proxy"
NOMAD = (
    *("connect", "envoy", "-grpc-addr", "unix://alloc/tmp/consul_grpc.sock"),
    *("-admin-bind", "127.0.0.2:19001", "-address", "127.0.0.1:19101"),
    *("-proxy-id", PROXY, "-bootstrap", "-token", "secret", "-namespace", "default"),
)


@pytest.fixture
def config(agent):
    """The ``Config`` of a registered sidecar of ``web``."""
    config = {}
    proxy = {"DestinationServiceName": "web", "DestinationServiceID": "web", "Config": config}
    found = {"Kind": "connect-proxy", "ID": PROXY, "Datacenter": "dc1", "Proxy": proxy}
    agent.answers[f"GET /v1/agent/service/{PROXY}"] = found
    agent.answers["GET /v1/agent/services"] = {PROXY: found}
    return config


def printed(lictor, *words):
    outcome = lictor(*words)
    assert (outcome.code, outcome.stderr) == (0, "")
    return json.loads(outcome.stdout)


def agent_address(document):
    (group,) = document["static_resources"]["clusters"][0]["load_assignment"]["endpoints"]
    return group["lb_endpoints"][0]["endpoint"]["address"]


def test_the_command_line_that_nomad_uses_is_accepted(lictor, config):
    document = printed(lictor, *NOMAD)
    assert (document["node"]["id"], document["node"]["cluster"]) == (PROXY, "web")
    assert agent_address(document)["pipe"]["path"] == "alloc/tmp/consul_grpc.sock"
    assert document["admin"]["address"]["socket_address"]["address"] == "127.0.0.2"
    (service,) = document["dynamic_resources"]["ads_config"]["grpc_services"]
    assert service["initial_metadata"] == [{"key": "x-consul-token", "value": "secret"}]


@pytest.mark.parametrize("program", ["lictor", "consul"])
def test_only_a_bootstrap_for_consul_outlasts_its_registration(
    lictor, config, monkeypatch, program
):
    monkeypatch.setattr(sys, "argv", [program])
    assert (SCHEDULED_KEY in printed(lictor, *NOMAD)["node"]["metadata"]) == (program == "consul")


def test_a_string_counts_as_a_list_of_one_stats_tag(lictor, config):
    config["envoy_stats_tags"] = "env=prod"
    tags = printed(lictor, *NOMAD)["stats_config"]["stats_tags"]
    assert {"tag_name": "env", "fixed_value": "prod"} in tags


@pytest.mark.parametrize(
    ("setting", "flags", "seconds"),
    [(None, (), 3600), ("2m", (), 120), (0, (), 0), ("2m", ("-fail-closed-after=1h",), 3600)],
)
def test_the_lease_is_from_the_flag_or_else_the_config(lictor, config, setting, flags, seconds):
    config["envoy_fail_closed_after"] = setting
    assert float(printed(lictor, *NOMAD, *flags)["node"]["metadata"][LEASE_KEY]) == seconds


def test_the_agent_is_asked_for_its_port(lictor, agent, config, reply):
    words = ("connect", "envoy", "-sidecar-for=web", "-bootstrap")
    for answer, port in (
        (
            {"xDS": {"Ports": {"Plaintext": 18502, "TLS": -1}}, "DebugConfig": {"GRPCAddrs": []}},
            18502,
        ),
        (reply(403, b"Permission denied"), 8502),
    ):
        agent.answers["GET /v1/agent/self"] = answer
        assert agent_address(printed(lictor, *words))["socket_address"]["port_value"] == port
    agent.answers["GET /v1/agent/self"] = {"Config": {}}
    assert "serves no gRPC port" in lictor(*words).stderr


@pytest.mark.parametrize(
    ("plain", "tls", "is_refused", "port"),
    [
        (18502, -1, False, 18502),
        (-1, 8503, False, 8503),
        (8502, 8503, False, 8502),
        (8502, 8503, True, 8503),
        (-1, -1, False, None),
    ],
)
def test_a_services_token_finds_the_agents_port(
    lictor, agent, config, reply, monkeypatch, *, tmp_path, plain, tls, is_refused, port
):
    monkeypatch.setattr("lictor.cli.api.grpc_address.is_refused", lambda _: is_refused)
    agent.answers["GET /v1/agent/self"] = reply(403, b"Permission denied")
    agent.answers["GET /v1/lictor/xds/ports"] = {"Plaintext": plain, "TLS": tls}
    trustme.CA().cert_pem.write_to_path(ca := tmp_path / "ca.pem")
    words = ("connect", "envoy", "-sidecar-for=web", "-bootstrap", f"-ca-file={ca}")
    if port:
        assert agent_address(printed(lictor, *words))["socket_address"]["port_value"] == port
    else:
        assert "serves no gRPC port" in lictor(*words).stderr


def test_tls_goes_to_the_tls_port_if_the_agent_cannot_be_asked(
    lictor, agent, config, reply, tmp_path
):
    agent.answers["GET /v1/agent/self"] = reply(403, b"Permission denied")
    (tmp_path / "ca.pem").write_text("a CA")
    words = ("-sidecar-for=web", "-bootstrap", f"-grpc-ca-file={tmp_path / 'ca.pem'}")
    document = printed(lictor, "connect", "envoy", *words)
    assert agent_address(document)["socket_address"]["port_value"] == 8503
    assert "transport_socket" in document["static_resources"]["clusters"][0]


@pytest.mark.parametrize("flag", ["-sidecar-for=web", "-gateway=api"])
def test_a_registration_that_is_not_found_may_be_hidden_by_acls(lictor, agent, flag):
    agent.answers["GET /v1/agent/services"] = {}
    assert "ACL" in lictor("connect", "envoy", flag, "-bootstrap", "-grpc-addr=:1").stderr


@pytest.mark.needs_envoy
@pytest.mark.acceptance
def test_envoy_accepts_a_bootstrap_with_every_setting(lictor, agent, config, tmp_path, monkeypatch):
    zipkin = {
        "@type": "type.googleapis.com/envoy.config.trace.v3.ZipkinConfig",
        "collector_cluster": "zipkin",
        "collector_endpoint": "/api/v2/spans",
        "collector_endpoint_version": "HTTP_JSON",
    }
    monkeypatch.setenv("HOST_IP", "127.0.0.9")
    agent.answers["GET /v1/config/proxy-defaults/global"] = {
        "Config": {"envoy_statsd_url": "udp://127.0.0.1:8125", "envoy_stats_tags": ["a=overridden"]}
    }
    config |= {
        "envoy_prometheus_bind_addr": "127.0.0.1:9102",
        "envoy_stats_bind_addr": "127.0.0.1:9103",
        "envoy_ready_bind_addr": "127.0.0.1:9104",
        "envoy_dogstatsd_url": "udp://${HOST_IP}:8126",
        "envoy_stats_tags": ["team=shop", "canary"],
        "envoy_stats_flush_interval": "1m",
        "envoy_tracing_json": json.dumps({"http": {"name": "zipkin", "typedConfig": zipkin}}),
        "envoy_extra_static_clusters_json": '{"name": "zipkin"}, {"name": "other"}',
    }
    trustme.CA().cert_pem.write_to_path(tmp_path / "ca.pem")
    more = (f"-grpc-ca-file={tmp_path}/ca.pem", "-prometheus-backend-port=20100")
    document = printed(lictor, *NOMAD, *more)
    assert "transport_socket" in document["static_resources"]["clusters"][0]
    assert len(document["static_resources"]["listeners"]) == 3
    sinks = [each["typed_config"]["address"]["socket_address"] for each in document["stats_sinks"]]
    assert [each["address"] for each in sinks] == ["127.0.0.1", "127.0.0.9"]
    assert {"tag_name": "team", "fixed_value": "shop"} in document["stats_config"]["stats_tags"]
    (tmp_path / "envoy.json").write_text(json.dumps(document))
    command = [packaged_binary(), "--mode", "validate", "-c", tmp_path / "envoy.json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("envoy_prometheus_bind_addr", "9102"),
        ("envoy_prometheus_bind_addr", 9102),
        ("envoy_statsd_url", "tcp://127.0.0.1:1"),
        ("envoy_statsd_url", "udp://127.0.0.1:port"),
        ("envoy_stats_tags", [1]),
        ("envoy_fail_closed_after", "1s"),
        ("envoy_fail_closed_after", "-1h"),
        ("envoy_fail_closed_after", 60),
        ("envoy_stats_flush_interval", "often"),
        ("envoy_tracing_json", "{"),
        ("envoy_extra_static_clusters_json", "1"),
        ("envoy_bootstrap_json_tpl", "{}"),
    ],
)
def test_a_bad_setting_is_refused_by_name(lictor, config, key, value):
    config[key] = value
    outcome = lictor(*NOMAD)
    assert (outcome.code, outcome.stdout) == (1, "")
    assert key in outcome.stderr


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ((), "-sidecar-for ... -proxy-id"),
        (("-sidecar-for=x",), "no sidecar for x"),
        (("-register",), "-register ... -gateway"),
        (("-gateway=side",), "-gateway ... mesh"),
        (("-gateway=mesh",), "no mesh-gateway ... -register"),
        (("-admin-bind=19000",), "-admin-bind must be host:port"),
        (("-grpc-addr=https://127.0.0.1:1",), "no CA to trust"),
    ],
)
def test_bad_flags_are_explained(lictor, config, monkeypatch, words, message):
    monkeypatch.setenv("LICTOR_GRPC_ADDR", "127.0.0.1:1")
    outcome = lictor("connect", "envoy", "-bootstrap", *words)
    assert outcome.code == 1
    assert outcome.stderr == Mentions(message)


@pytest.mark.acceptance
def test_envoy_gets_the_token_only_in_a_private_file_without_a_name(config, tmp_path):
    fake = tmp_path / "envoy"
    fake.write_text(f"""#!{sys.executable}
import json, os, sys
if sys.argv[1] == "--version":
    sys.exit(print("envoy  version: abc/1.12.0/Clean/RELEASE/BoringSSL"))
status = os.stat(sys.argv[2])
print(json.dumps([sys.argv, dict(os.environ), open(sys.argv[2]).read(), status[0], status[3]]))
""")
    fake.chmod(0o755)
    words = (
        "-sidecar-for=web",
        "-grpc-addr=127.0.0.1:1",
        f"-envoy-binary={fake}",
        "--",
        "-l",
        "off",
    )
    done = subprocess.run(
        [*lictor_command(), "connect", "envoy", *words],
        env={**os.environ, "CONSUL_HTTP_TOKEN": "s3cr3t-t0ken"},
        capture_output=True,
        text=True,
        check=True,
    )
    arguments, environment, content, mode, links = json.loads(done.stdout)
    assert "s3cr3t-t0ken" in content
    assert "s3cr3t-t0ken" not in str((arguments, environment))
    assert (mode & 0o077, links) == (0, 0)
    assert arguments[-2:] == ["-l", "off"]
    assert "--disable-hot-restart" in arguments
    assert "Envoy 1.12.0 was not tested" in done.stderr
