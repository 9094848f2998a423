"""Rules between settings, and warnings."""

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.mentions import Mentions

from lictor.registry.config.validation import base64_error

from ..config_builders import config, loaded, refusal, warned


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('data_dir = ""', "data_dir"),
        ('datacenter = ""', "datacenter ... empty"),
        ('datacenter = "BAD_DC!"', 'datacenter ... "bad_dc!"'),
        (
            'primary_datacenter = "x y"',
            'primary_datacenter ... "x y"',
        ),
        ("bootstrap = true", "bootstrap is ... server = true"),
        ("bootstrap_expect = 3", "bootstrap_expect ... server = true"),
        (
            "server = true bootstrap = true bootstrap_expect = 3",
            "bootstrap and bootstrap_expect",
        ),
        (
            "server = true bootstrap_expect = -1",
            "bootstrap_expect ... -1",
        ),
        (
            "performance { raft_multiplier = 11 }",
            "performance.raft_multiplier ... 11",
        ),
        (
            "dns_config { udp_answer_limit = -1 }",
            "dns_config.udp_answer_limit ... -1",
        ),
        ("cache { max_bytes = 64 }", "cache.max_bytes ... 64 ... 1 MiB"),
        (
            "dns_config { udp_sockets = 17 }",
            "dns_config.udp_sockets ... 17 ... 16",
        ),
        (
            "dns_config { a_record_limit = -1 }",
            "dns_config.a_record_limit ... -1",
        ),
        (
            "autopilot { max_trailing_logs = -1 }",
            "autopilot.max_trailing_logs ... -1",
        ),
        (
            "check_output_max_size = 0",
            "check_output_max_size ... discard_check_output",
        ),
        (
            "cache { entry_fetch_max_burst = 0 }",
            "cache.entry_fetch_max_burst ... 0",
        ),
        (
            'node_meta { consul-x = "y" }',
            'node_meta ... "consul-x" ... "consul-"',
        ),
        (
            'node_meta { "a b" = "y" }',
            'node_meta ... "a b" ... letters',
        ),
        (
            'ui = true ui_dir = "/x"',
            "ui and ui_dir",
        ),
        ('ui_content_path = "/v1/"', "content_path ... /v1/ ... API"),
        (
            'ui_content_path = "/a b/"',
            "content_path ... /a b/ ... letters",
        ),
        (
            "ports { sidecar_min_port = 5 sidecar_max_port = 4 }",
            "sidecar_min_port ... sidecar_max_port",
        ),
        ('connect { enabled = true ca_provider = "foo" }', "ca_provider ... foo"),
        (
            'connect { enabled = true ca_provider = "consul" ca_config { leaf_cert_ttl = "1s" } }',
            "leaf_cert_ttl ... 1s ... 1h",
        ),
        (
            "connect { enable_mesh_gateway_wan_federation = true }",
            "wan_federation ... connect.enabled",
        ),
        (
            "connect { enabled = true enable_mesh_gateway_wan_federation = true }",
            "wan_federation ... servers",
        ),
        (
            'server = true retry_join_wan = ["a"]'
            " connect { enabled = true enable_mesh_gateway_wan_federation = true }",
            "wan_federation ... retry_join_wan",
        ),
        (
            "auto_encrypt { allow_tls = true }",
            "auto_encrypt.allow_tls ... servers",
        ),
        ('encrypt = "abc"', "encrypt ... base64"),
        (
            'config_entries { bootstrap { kind = "foo" } }',
            "config_entries.bootstrap[0]: invalid config entry kind: foo",
        ),
        (
            'serf_lan_allowed_cidrs = ["x"]',
            'serf_lan_allowed_cidrs ... "x"',
        ),
        (
            'http_config { allow_write_http_from = ["x"] }',
            'allow_write_http_from ... "x"',
        ),
        (
            'service { name = "a" meta { "b c" = "d" } }',
            '"a" ... meta ... "b c"',
        ),
        (
            'service { name = "a" weights { passing = 0 } }',
            '"a" ... weights.passing',
        ),
        (
            'service { name = "a" kind = "connect-proxy" }',
            '"a" ... destination_service_name ... port',
        ),
    ],
)
def test_invalid_settings_are_reported(text, error):
    assert refusal(text) == Mentions(error)


def test_dev_mode_needs_no_data_directory():
    assert loaded(dev=True).config.dev


@pytest.mark.parametrize(
    ("text", "warnings"),
    [
        ("", ()),
        (
            "server = true bootstrap_expect = 2",
            (
                Mentions("bootstrap_expect = 2 ... either"),
                Mentions("2 servers"),
            ),
        ),
        (
            "server = true bootstrap_expect = 4",
            (
                Mentions("bootstrap_expect = 4 ... odd"),
                Mentions("4 servers"),
            ),
        ),
        (
            'telemetry { prefix_filter = ["x", "+y"] }',
            (Mentions('prefix_filter ... "x"'),),
        ),
        (
            'node_name = "a_b"',
            (Mentions('"a_b" ... DNS ... letters'),),
        ),
        (
            f'node_name = "{"a" * 64}"',
            (Mentions("node_name ... DNS ... 63"),),
        ),
        (
            "server = true audit { enabled = true }",
            (Mentions('"audit" ... Enterprise'),),
        ),
        ("server = true non_voting_server = true", ()),
        (
            'acl_datacenter = "dc1"',
            (Mentions("acl_datacenter ... primary_datacenter"),),
        ),
    ],
)
def test_warnings(text, warnings):
    assert warned(text) == warnings


@given(st.binary(max_size=40))
def test_valid_base64_is_accepted(content):
    assert base64_error(base64.b64encode(content).decode()) is None


@pytest.mark.parametrize(("text", "at"), [("abc", 0), ("zz", 0), ("MTIz!A==", 4), ("AAAAA===", 5)])
def test_invalid_base64_is_detected(text, at):
    assert base64_error(text) == at


def test_leaving_ui_files_to_the_operator_serves_them():
    assert config('ui_dir = "/x"').ui_config.enabled


def test_a_file_may_name_the_only_api():
    assert config('api_compatibility = "1.22"') == config("")


@pytest.mark.parametrize("version", ["1.8", "1.15", ""])
def test_another_api_is_refused_with_the_upgrade_step(version):
    assert refusal(f'api_compatibility = "{version}"') == Mentions(
        'api_compatibility ... "1.22" ... 0.6.0'
    )
