"""The configuration of an agent, from files, fragments and flags. Texts are Consul 1.8.7's."""

import json
from pathlib import Path
from random import Random

import pytest
from support.mentions import Mentions

from lictor.registry.config import InvalidConfig, load

from ..config_builders import ETH0, ETH1, LO, Files, config, loaded, refusal

# Sources and merging


def test_later_scalars_win_lists_append_and_maps_merge():
    found = config(
        'datacenter = "a" recursors = ["1.1.1.1"] node_meta { x = "1" y = "1" } ports { http = 1 }',
        'datacenter = "b" recursors = ["2.2.2.2"] node_meta { y = "2" } ports { dns = 2 }',
    )
    assert found.datacenter == "b"
    assert found.recursors == ("1.1.1.1", "2.2.2.2")
    assert found.node_meta == {"x": "1", "y": "2"}
    assert (found.ports.http, found.ports.dns) == (1, 2)


def test_flags_override_fragments_and_fragments_override_files():
    files = Files({"/c/a.json": '{"data_dir": "/d", "log_level": "WARN", "domain": "a"}'})
    found = load(
        files=[Path("/c/a.json")],
        fragments=['log_level = "ERR" domain = "b"'],
        flags={"log_level": "TRACE", "dns_config.node_ttl": "5s"},
        read=files.read,
        names=files.names,
        hostname="host",
        rng=Random(1),
        interfaces=lambda: [ETH0],
    ).config
    assert (found.log_level, found.domain, found.dns_config.node_ttl) == ("TRACE", "b", 5.0)


def load_paths(files, *paths, config_format=None):
    files = Files(files)
    return load(
        files=[Path(path) for path in paths],
        config_format=config_format,
        read=files.read,
        names=files.names,
        hostname="host",
        rng=Random(1),
        interfaces=lambda: [ETH0],
    )


def test_a_directory_expands_to_its_files_in_order_without_recursion():
    found = load_paths(
        {
            "/c/b.json": '{"domain": "later"}',
            "/c/a.hcl": 'data_dir = "/d" domain = "earlier"',
            "/c/notes.txt": "not configuration",
            "/c/sub/z.hcl": "nor = this",
        },
        "/c",
    )
    assert found.config.domain == "later"
    assert found.warnings == (Mentions("/c/notes.txt ... -config-format"),)


def test_the_format_can_be_set_for_all_files():
    found = load_paths({"/c/conf": 'data_dir = "/d"'}, "/c/conf", config_format="hcl")
    assert found.config.data_dir == "/d"
    with pytest.raises(InvalidConfig, match="-config-format"):
        load_paths({}, config_format="yaml")


def test_a_missing_file_is_named():
    with pytest.raises(InvalidConfig) as caught:
        load_paths({}, "nosuch")
    assert str(caught.value) == (Mentions("nosuch ... no such file"))


@pytest.mark.parametrize(
    "text",
    [
        'snapshot_agent { snapshot { interval = "30m", retain = 5, stale = true } '
        'local_storage { path = "/b" } aws_storage { s3_bucket = "x" } http_addr = "y" }',
        '{"snapshot_agent": {"snapshot": {"interval": "30m", "retain": 5}, '
        '"local_storage": {"path": "/b"}}}',
    ],
)
def test_snapshots_by_a_schedule_are_set_where_consuls_snapshot_agent_is(text):
    found = config(text).snapshot_agent
    assert (found.snapshot.interval, found.snapshot.retain) == (1800.0, 5)
    assert (found.snapshot.prefix, found.local_storage.path) == ("consul", "/b")


def test_the_snapshot_agents_section_is_left_to_it():
    assert config("snapshot_agent { anything = 1 }").data_dir == "/d"


# Types and keys


def test_unknown_keys_are_fatal_and_all_named():
    assert refusal('foo = 1 ports { zed = 1 } service { name = "a" bar = 1 }') == (
        Mentions('/c/1.hcl ... "ports.zed" ... "service.bar" ... "foo"')
    )


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("data_dir = 1", "'data_dir' must be a string"),
        ('server = "true"', "'server' must be a boolean"),
        ("server = 1", "'server' must be a boolean"),
        ('ports { http = "1" }', "'ports.http' must be a 64-bit integer"),
        ("retry_interval = 1", "'retry_interval' must be a duration such as \"10s\""),
        ('recursors = "x"', "'recursors' must be a list"),
        ("recursors = [1]", "'recursors[0]' must be a string"),
        ('node_meta = "a"', "'node_meta' must be an object"),
        ("node_meta { a = 1 }", "'node_meta[a]' must be a string"),
        ("ports { http = 1 } ports { dns = 1 }", "'ports' must be an object"),
        ("service {} service {}", "'service' must be an object"),
        ('limits { rpc_rate = "x" }', "'limits.rpc_rate' must be a number"),
        (
            "limits { kv_max_value_size = -1 }",
            "'limits.kv_max_value_size' must be a non-negative 64-bit integer",
        ),
    ],
)
def test_a_wrong_type_is_reported_with_its_path(text, error):
    assert refusal(text) == Mentions(f"/c/1.hcl ... {error}")


def test_a_list_of_one_object_is_an_object():
    assert config("ports = [{ http = 1 }]").ports.http == 1


def test_keys_ignore_case_and_integers_may_have_a_point():
    found = config("SERVER = true Ports { HTTP = 1.0 dns = 0x10 }")
    assert (found.server, found.ports.http, found.ports.dns) == (True, 1, 16)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('{"a":', "invalid JSON at line 1, column 6: expecting value"),
        ('{\n"a" 1}', "invalid JSON at line 2, column 5: expecting ':' delimiter"),
        ('{"a":1} x', "invalid JSON at line 1, column 9: extra data"),
        ('{"a": "b\nc"}', "invalid JSON at line 1, column 9: invalid control character"),
        ("[1]", "expected a JSON object"),
        ("[" * 100_000, "exceeded what can be read: too deep, or a number too long"),
        ('{"a": NaN}', "invalid JSON: NaN is not a value"),
    ],
)
def test_malformed_json_is_reported_with_its_position(text, error):
    with pytest.raises(InvalidConfig) as caught:
        load_paths({"c.json": text}, "c.json")
    assert str(caught.value) == f"c.json: {error}"


def test_json_null_is_a_key_that_is_not_set():
    found = load_paths({"c.json": '{"data_dir": "/d", "server": null, "ports": null}'}, "c.json")
    assert not found.config.server


@pytest.mark.parametrize("number", ["1e400", "1e30", "-1e30"])
def test_numbers_beyond_64_bits_are_refused(number):
    with pytest.raises(InvalidConfig, match=r"'ports.http' must be a 64-bit integer"):
        load_paths({"c.json": f'{{"ports": {{"http": {number}}}}}'}, "c.json")


def test_a_bad_duration_of_a_check_names_its_file():
    files = {
        "/c/a.hcl": 'check { name = "a" ttl = "5x" }',
        "/c/b.hcl": 'service { name = "b" check { ttl = "15" } }',
    }
    with pytest.raises(InvalidConfig) as raised:
        load_paths(files, "/c")
    assert str(raised.value) == Mentions('/c/a.hcl ... "5x" ... /c/b.hcl ... "15"')


def test_every_bad_duration_is_named():
    assert refusal('retry_interval = "xx" check { ttl = "15" }') == Mentions(
        'retry_interval ... "xx" ... check[].ttl ... "15"'
    )


# Defaults and modes


def test_a_client_and_a_server_differ_in_how_they_leave():
    client, server = config(), config(server=True)
    assert (client.leave_on_terminate, client.skip_leave_on_interrupt) == (True, False)
    assert (server.leave_on_terminate, server.skip_leave_on_interrupt) == (False, True)


def test_dev_mode_has_the_lowest_precedence():
    found = loaded(dev=True, **{"ports.grpc": 1, "server": False}).config
    assert (found.bind_addr, found.ports.grpc, found.server) == ("127.0.0.1", 1, False)
    assert (found.connect.enabled, found.ui_config.enabled, found.log_level) == (
        True,
        True,
        "DEBUG",
    )
    assert found.timings.raft_election_timeout == 0.5


def test_dev_mode_makes_up_a_node_id_from_the_rng():
    assert loaded(dev=True).config.node_id == loaded(dev=True).config.node_id != ""


def test_expecting_one_server_is_bootstrap():
    found = loaded(dev=False, data_dir="/d", server=True, bootstrap_expect=1)
    assert (found.config.bootstrap, found.config.bootstrap_expect) == (True, 0)
    assert found.warnings == (Mentions("bootstrap_expect = 1"),)


def test_bootstrap_agrees_with_expecting_one_server():
    found = loaded(dev=False, data_dir="/d", server=True, bootstrap=True, bootstrap_expect=1)
    assert (found.config.bootstrap, found.config.bootstrap_expect) == (True, 0)


def test_names_are_folded_and_defaulted():
    found = config('datacenter = "DC-1"')
    assert (found.node_name, found.datacenter, found.primary_datacenter) == ("host", "dc-1", "dc-1")


# Settings that moved


def test_deprecated_names_work_and_warn():
    found = loaded(
        'data_dir = "/d" acl_master_token = "m" verify_incoming = true tls_min_version = "tls13"'
        ' verify_incoming_https = false ca_file = "old" tls { defaults { ca_file = "new" } }'
    )
    tls = found.config.tls
    assert found.config.acl.tokens.initial_management == "m"
    assert (tls.internal_rpc.verify_incoming, tls.https.verify_incoming) == (True, False)
    assert (tls.grpc.tls_min_version, tls.https.ca_file) == ("TLSv1_3", "new")
    assert (
        '"acl_master_token" is deprecated; rename it to "acl.tokens.initial_management"'
    ) in found.warnings


def test_the_old_acl_datacenter_turns_acls_on():
    assert config('acl_datacenter = "dc1"').acl.enabled
    assert not config('acl_datacenter = "dc1" acl { enabled = false }').acl.enabled


# Addresses


def test_the_one_private_address_is_advertised():
    found = config()
    assert (found.bind_addr, found.advertise_lan, found.advertise_wan) == (
        "0.0.0.0",
        "10.1.2.3",
        "10.1.2.3",
    )
    assert found.tagged_addresses == dict.fromkeys(
        ("lan", "lan_ipv4", "wan", "wan_ipv4"), "10.1.2.3"
    )


def test_with_none_or_several_private_addresses_one_must_be_named():
    assert refusal(interfaces=(LO,)) == Mentions("no private IPv4 ... bind_addr")
    assert refusal(interfaces=(ETH0, ETH1)) == (Mentions("several private IPv4 ... bind_addr"))
    assert config('bind_addr = "10.9.9.9"', interfaces=(ETH0, ETH1)).advertise_lan == "10.9.9.9"
    assert refusal('bind_addr = "::"') == Mentions("no public IPv6")


def test_templates_are_filled_in():
    found = config(
        'bind_addr = "{{ GetInterfaceIP \\"eth0\\" }}" client_addr = "{{ GetPrivateIP }} 127.0.0.1"'
    )
    assert found.bind_addr == "10.1.2.3"
    named = config('recursors = ["{{ GetInterfaceIP \\"eth0\\" }}:5353", "::1"]').recursors
    assert named == ("10.1.2.3:5353", "::1")
    joins = ["{{ GetPrivateIP }}:8301", "provider=mdns service=x"]
    assert config(f"retry_join = {json.dumps(joins)}").retry_join == ("10.1.2.3:8301", joins[1])
    assert [address.text for address in found.listeners.http] == ["10.1.2.3:8500", "127.0.0.1:8500"]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('client_addr = "foo"', 'client_addr ... "foo"'),
        ('client_addr = "unix:///x"', "client_addr ... Unix socket"),
        (
            'client_addr = "{{ Foo }}"',
            'client_addr ... function "Foo"',
        ),
        (
            'client_addr = "{{ GetPrivateIP"',
            "client_addr ... closing braces",
        ),
        ('bind_addr = ""', "bind_addr ... no address"),
        ('bind_addr = "unix:///x"', "bind_addr ... Unix socket"),
        (
            'bind_addr = "1.2.3.4 2.3.4.5"',
            "bind_addr ... one address",
        ),
        ('advertise_addr = "0.0.0.0"', "advertise_addr is ... wildcard"),
        ('advertise_addr_wan = "::"', "advertise_addr_wan ... wildcard"),
        ('advertise_addr_ipv4 = "::1"', "advertise_addr_ipv4 ... IP version"),
        ('advertise_addr_wan = "unix:///x"', "advertise_addr_wan ... Unix socket"),
        ('addresses { dns = "unix:///x" }', "addresses.dns ... Unix socket"),
        ('serf_wan = "x"', 'serf_wan ... "x"'),
        ("ports { http = 99999 }", "ports.http ... 99999"),
        ("ports { http = 8600 }", "DNS ... HTTP ... 127.0.0.1:8600"),
        (
            "ports { server = 8301 }",
            "RPC ... LAN gossip ... 10.1.2.3:8301",
        ),
    ],
)
def test_invalid_addresses_are_rejected(text, error):
    assert refusal(text) == Mentions(error)


def test_sockets_and_ports_that_are_off():
    found = config('addresses { http = "unix:///run/http 127.0.0.1" } ports { dns = 0 https = -5 }')
    assert [address.text for address in found.listeners.http] == [
        "unix:///run/http",
        "127.0.0.1:8500",
    ]
    assert (found.listeners.dns, found.ports.dns, found.listeners.https) == ((), -1, ())


def test_addresses_are_normalized():
    found = config(
        'bind_addr = "0:0:0:0:0:0:0:1"',
        'advertise_addr = "FD00:0::1"',
        'advertise_addr_wan = "::ffff:10.0.0.1"',
    )
    assert found.listeners.serf_lan.host == "::1"
    assert (found.advertise_lan, found.advertise_wan) == ("fd00::1", "10.0.0.1")
    assert found.tagged_addresses["lan_ipv6"] == "fd00::1"
