"""Our verdict on a configuration beside that of ``consul validate``."""

import json
import os
import re
import subprocess
import urllib.request

import pytest
from support import consul_server
from support.polling import SECONDS

from lictor.daemon.host_env import load_on_host
from lictor.registry.config import InvalidConfig, debug_config
from lictor.registry.config.agent import AgentConfig
from lictor.registry.config.keys import table
from lictor.registry.config.legacy import LEGACY
from lictor.registry.config.security import ACLTokens

pytestmark = [
    pytest.mark.acceptance,
    pytest.mark.needs_consul,
]

HCL = [
    "",
    "foo = 1",
    "bar { baz = 2 } ports { zed = 1 }",
    'node_meta { "rack" = "1" }',
    "ports { http = 0x1F90 dns = 010 }",
    "ports { http = 99999 }",
    "ports { http = -8 }",
    "ports = [{ http = 1 }]",
    "ports { http = 1 } ports { https = 2 }",
    "ports { http = 8600 }",
    "ports { server = 8301 }",
    "server = yes",
    'server = "true"',
    "datacenter = 1",
    'datacenter = "BAD_DC!"',
    'datacenter = ""',
    'recursors = "1.2.3.4"',
    'recursors = ["1.2.3.4" "x"]',
    "recursors = [1]",
    'service "web" { port = 80 }',
    'services { name = "a" foo = 1 } services { name = "b" }',
    'service { name = "a" } service { name = "b" }',
    'service { name = "a" check { interval = "xx" } }',
    'service { name = "a" meta { "a b" = "c" } }',
    'service { name = "a" weights { passing = 0 } }',
    'service { name = "a" kind = "connect-proxy" }',
    'service { name = "a" port = "x" tags = "y" }',
    'check { name = "a" ttl = "15" }',
    'check { Name = "a" HTTP = "x" DockerContainerID = "y" TLSSkipVerify = true }',
    "a = <<EOF\nfoo\nEOF\n",
    "a = <<EOF\nfoo\n",
    "} ",
    "/* x",
    "a ! b\n",
    'a = "b',
    "foo = bar\n",
    "= 1\n",
    'retry_interval = "xx"',
    'retry_interval = "15"',
    "retry_interval = 15",
    "bootstrap = true",
    "bootstrap_expect = 3",
    "server = true bootstrap = true bootstrap_expect = 3",
    "server = true bootstrap_expect = 1",
    "server = true bootstrap_expect = 2",
    "server = true bootstrap_expect = 4",
    "server = true bootstrap_expect = -1",
    "performance { raft_multiplier = 11 }",
    "dns_config { udp_answer_limit = -1 }",
    "autopilot { max_trailing_logs = -1 }",
    'node_meta { consul-x = "y" }',
    'ui = true ui_dir = "/x"',
    'ui_content_path = "/v1/"',
    'ui_content_path = "/a b/"',
    'advertise_addr = "0.0.0.0"',
    'advertise_addr_wan = "::"',
    'advertise_addr_ipv4 = "::1"',
    'bind_addr = "1.2.3.4 2.3.4.5"',
    'bind_addr = "unix:///x"',
    'client_addr = "foo"',
    'client_addr = "{{ Foo }}"',
    'client_addr = "1.2.3.4 1.2.3.4"',
    'addresses { dns = "unix:///x" }',
    'serf_wan = "x"',
    'telemetry { prefix_filter = ["x", "+y"] }',
    "server = true audit { enabled = true }",
    'dns_config { prefer_namespace = true } autopilot { redundancy_zone_tag = "a" }',
    'node_name = "a b"',
    'connect { enabled = true ca_provider = "foo" }',
    "connect { enable_mesh_gateway_wan_federation = true }",
    "auto_encrypt { allow_tls = true }",
    "server = true connect { enabled = true } auto_encrypt { allow_tls = true }",
    'encrypt = "abc"',
    'serf_lan_allowed_cidrs = ["x"]',
    'http_config { allow_write_http_from = ["x"] }',
    "cache { entry_fetch_max_burst = 0 }",
    "check_output_max_size = 0",
    "connect { enabled = true enable_mesh_gateway_wan_federation = true }",
    'server = true retry_join_wan = ["a"]'
    " connect { enabled = true enable_mesh_gateway_wan_federation = true }",
    'config_entries { bootstrap { kind = "foo" } }',
    "limits { kv_max_value_size = -1 }",
    "snapshot_agent { a = 1 }",
]

JSON = [
    '{"data_dir": "/tmp",}',
    '{"data_dir" "/tmp"}',
    '{"data_dir": "/tmp" "a": 1}',
    '{"data_dir": "/tmp"} x',
    '{"recursors": ["x" 1]}',
    '{"recursors": ["x",]}',
    "[1]",
    '"x"',
    '{"data_dir": x}',
    '{"a": tru}',
    '{"a": "b\nc"}',
    '{"data_dir": "/tmp",',
    "",
    '{"data_dir": "/tmp", "server": null, "ports": null}',
    '{"data_dir": 1, "ports": {"http": "80"}}',
    '{"data_dir": "/tmp", "foo": 1, "services": [{"a": 1}, {"name": "x", "check": {"q": 1}}]}',
]


GOSSIP_KEY = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="


def consul_validate(path):
    return subprocess.run(
        [consul_server.BINARY, "validate", path],
        env={"GOGC": "off", "GOMAXPROCS": "1", "PATH": os.environ["PATH"]},  # a cheaper start
        capture_output=True,
        text=True,
        check=False,
        timeout=30,
    )


def listed_keys(stderr):
    """The unknown settings in Consul's error."""
    return set(re.findall(r"^\t\* .* key (\S+)$", stderr, re.MULTILINE))


def consul_verdict(path):
    """Valid with a number of warnings, or invalid with the unknown settings."""
    ended = consul_validate(path)
    if ended.returncode:
        return "invalid", listed_keys(ended.stderr)
    *warnings, _success = (ended.stderr + ended.stdout).splitlines()
    # it warns twice of bootstrap_expect = 1
    return "valid", sum(not each.startswith("BootstrapExpect") for each in warnings)


def our_verdict(path):
    try:
        loaded = load_on_host(paths=[path])
    except InvalidConfig as error:
        return "invalid", set(re.findall(r'unknown setting "(.*?)"', str(error)))
    only_ours = re.compile("is deprecated|has no effect|is given twice")
    return "valid", sum(not only_ours.search(warning) for warning in loaded.warnings)


@pytest.mark.parametrize("text", HCL)
def test_hcl_is_validated_as_in_consul(text, tmp_path):
    path = tmp_path / "a.hcl"
    bind = "" if "bind_addr" in text else 'bind_addr = "127.0.0.1"'
    path.write_text(f'data_dir = "{tmp_path}" {bind} {text}\n')
    assert our_verdict(path) == consul_verdict(path)


@pytest.mark.parametrize("text", JSON)
def test_json_is_validated_as_in_consul(text, tmp_path):
    path = tmp_path / "a.json"
    path.write_text(text)
    assert our_verdict(path) == consul_verdict(path)


def test_a_directory_is_read_as_consul_reads_it(tmp_path):
    (tmp_path / "b.json").write_text('{"bind_addr": "127.0.0.1"}')
    (tmp_path / "a.hcl").write_text(f'data_dir = "{tmp_path}"\n')
    (tmp_path / "c.txt").write_text("?")
    (tmp_path / "d.hcl").mkdir()
    assert our_verdict(tmp_path) == consul_verdict(tmp_path)


def test_a_missing_config_path_is_handled_as_in_consul(tmp_path):
    assert our_verdict(tmp_path / "nosuch") == consul_verdict(tmp_path / "nosuch")


NEWER = {
    "acl.tokens.agent_recovery", "acl.tokens.config_file_service_registration", "acl.tokens.dns",
    "acl.tokens.initial_management", "addresses.grpc_tls", "advertise_addr_wan_ipv6",
    "advertise_reconnect_timeout",
    "auto_reload_config", "connect.enable_serverless_plugin", "dns_config.recursor_strategy",
    "http_config.max_header_bytes", "license_path", "limits.rpc_client_timeout", "partition",
    "performance.grpc_keepalive_interval", "performance.grpc_keepalive_timeout",
    "ports.grpc_tls", "read_replica", "server_rejoin_age_max", "telemetry.disable_compat_1_9",
    "telemetry.enable_host_metrics", "telemetry.retry_failed_connection", "use_streaming_backend",
    "reporting", "raft_prevote_disabled", "raft_boltdb", "global_registry", "cloud", "experiments",
    "license_poll_base_time", "license_poll_max_time", "license_update_base_time",
    "license_update_max_time", "federation_state_anti_entropy_sync_interval", "version_metadata",
    "build_date", "limits.grpc_max_conns_per_client", "performance.enable_xds_load_balancing",
    "telemetry.disable_per_tenancy_usage_metrics", "telemetry.certificate",
    "connect.virtual_ip_cidr_v4", "connect.virtual_ip_cidr_v6", "default_intention_policy",
    "disable_kv_key_validation", "http_config.read_timeout", "http_config.write_timeout",
    "http_config.read_header_timeout", "http_config.idle_timeout", "feature_gates", "token_dirs",
    "limits.http_max_request_body_size", "limits.rpc_max_header_bytes",
}  # fmt: skip
NEWER_GROUPS = ("limits.request_limits", "locality", "peering", "raft_logstore", "rpc.", "tls.",
                "ui_config", "xds")  # fmt: skip
OURS = (
    "api_compatibility",
    "consul_data_dir",
    "encrypt_file",
    *(row.path for row in table(ACLTokens, "acl.tokens.") if row.path.endswith("_file")),
    "enroll_file",
    "file_relative_paths",
    "import_accept_loss",
    "import_snapshot",
    "limits.http_max_conns_per_local_client",
    "limits.state_max_bytes",
    "http_config.path_prefix",
    "http_config.trusted_origins",
    "connect.flows.",
    "dns_config.udp_sockets",
    "cache.max_bytes",
    "history.",
)
VALUES = {
    "string": "", "bool": True, "int": 1, "unsigned": 1, "float": 1.0, "duration": "1s",
    "strings": [], "map": {}, "durations": {}, "any": {}, "objects": [],
}  # fmt: skip


def test_consul_accepts_our_settings_except_newer_and_lictor_only_ones(tmp_path):
    given = {}
    rows = [(row.path, row.kind) for row in table(AgentConfig)]
    for path, kind in rows + [(row.old, row.kind) for row in LEGACY]:
        inner = given
        *groups, name = path.split(".")
        for group in groups:
            inner = inner.setdefault(group, {})
        inner[name] = VALUES[kind]
    path = tmp_path / "all.json"
    path.write_text(json.dumps(given))
    unknown = listed_keys(consul_validate(path).stderr)
    foreign = (*NEWER_GROUPS, *OURS)
    later = {path for path, _ in rows if path in NEWER or path.startswith(foreign)}
    # Of a group that is unknown, Consul names the group only.
    named = {next((g for g in unknown if path.startswith(f"{g}.")), path) for path in later}
    assert unknown == named


def test_the_running_configuration_is_shown_as_consul_shows_it(tmp_path):
    with (
        consul_server.server(
            tmp_path, key=GOSSIP_KEY, more="performance { raft_multiplier = 1 }\n"
        ) as address,
        urllib.request.urlopen(f"http://{address}/v1/agent/self", timeout=SECONDS) as answer,
    ):
        theirs = json.load(answer)["DebugConfig"]
    ours = debug_config(
        load_on_host(
            paths=[tmp_path / "server.hcl"],
            flags={
                "server": True,
                "bootstrap_expect": 1,
                "data_dir": theirs["DataDir"],
                "node_id": theirs["NodeID"],
                "encrypt": GOSSIP_KEY,
            },
        ).config
    )
    # On by default since 1.9.
    assert ours.pop("EnableCentralServiceConfig") is not theirs.pop("EnableCentralServiceConfig")
    assert (ours.pop("ACLEnableTokenPersistence"), theirs.pop("ACLEnableTokenPersistence")) == (
        True,
        False,
    )
    assert (ours.pop("Version"), theirs.pop("Version")) == ("1.22.0", "1.8.7")
    assert (ours.pop("DefaultIntentionPolicy"), ours.pop("AutoReloadConfig")) == ("", False)
    assert (ours.pop("GRPCTLSAddrs"), ours.pop("GRPCTLSPort")) == ([], -1)
    assert ours.pop("TLS")["InternalRPC"]["CertFile"] == theirs["CertFile"]
    # Lictor reports its own timing, and the default that Consul shows as 0.
    theirs |= {
        "ConsulRaftElectionTimeout": "500ms",
        "ConsulRaftHeartbeatTimeout": "500ms",
        "ConsulRaftLeaderLeaseTimeout": "450ms",
        "ConsulServerHealthInterval": "1s",
        "RaftSnapshotThreshold": 16_384,
        "RaftTrailingLogs": 10_240,
        "ReconnectTimeoutLAN": "72h0m0s",
        "ReconnectTimeoutWAN": "72h0m0s",
        "SessionTTLMin": "10s",
    }
    theirs["Logging"]["LogRotateDuration"] = "24h0m0s"
    assert ours == theirs
