"""What stops an agent at its start, and what a running one takes over."""

import msgspec
import pytest
from support.mentions import Mentions

from lictor.registry.config import InvalidConfig
from lictor.registry.config.reload import reload
from lictor.registry.config.startup_checks import check_start

from ..config_builders import config, loaded


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (
            'log_level = "zzz"',
            "log_level ... zzz ... TRACE",
        ),
        (
            'retry_join = ["provider=gce tag_key=a secret_access_key=b"]',
            "retry_join: cloud auto-join (provider=gce) is not built; only aws and k8s are. "
            "List the addresses, or a DNS name that resolves to them.",
        ),
        (
            'encrypt = "MTIzNA=="',
            "encrypt ... 32 bytes",
        ),
        (
            "verify_incoming = true",
            "verify_incoming ... ca_file",
        ),
        (
            "auto_encrypt { tls = true }",
            "auto_encrypt.tls needs ca_file or ca_path, to verify the servers.",
        ),
        (
            "server = true auto_encrypt { tls = true }",
            "auto_encrypt.tls ... client",
        ),
        ('auto_encrypt { ip_san = ["a"] }', 'auto_encrypt.ip_san: "a" is not an IP address'),
        ("verify_outgoing = true", "verify_outgoing ... ca_file"),
        ("verify_server_hostname = true", "verify_outgoing ... ca_file"),
        (
            'verify_incoming = true ca_file = "ca.pem"',
            "verify_incoming ... cert_file",
        ),
        (
            'tls_min_version = "x"',
            'tls_min_version ... "x"',
        ),
        (
            'node_id = "zz"',
            "node_id ... UUID",
        ),
        (
            'acl { enabled = true default_policy = "foo" }',
            "acl.default_policy ... foo",
        ),
        ('acl { enabled = true down_policy = "foo" }', "acl.down_policy ... foo"),
        ("server = true acl { enabled = true }", "acl.default_policy ... deny ... allow"),
        ('server = true acl_datacenter = "dc1"', "acl.default_policy ... deny ... allow"),
        ('server = true acl { enabled = true default_policy = "" }', "acl.default_policy"),
        ("protocol = 9", "protocol ... 9 ... 2 to 3"),
        (
            "raft_protocol = 9",
            "raft_protocol ... 9 ... 1 to 3",
        ),
    ],
)
def test_invalid_startup_settings_are_rejected(text, error):
    found = config(text)
    with pytest.raises(InvalidConfig) as caught:
        check_start(found)
    assert str(caught.value) == Mentions(error)


@pytest.mark.parametrize(
    "text",
    [
        "acl { enabled = true }",
        'server = true acl { enabled = true default_policy = "allow" }',
        'server = true acl_datacenter = "dc1" acl_default_policy = "deny"',
    ],
)
def test_only_a_server_with_acls_must_name_its_default_policy(text):
    check_start(config(text))


def test_valid_startup_settings_are_accepted():
    check_start(config())
    check_start(loaded(dev=True).config)
    check_start(
        config(
            'verify_incoming = true verify_outgoing = true ca_file = "ca.pem" cert_file = "c.pem"'
            ' key_file = "k.pem" tls_min_version ='
            ' "tls13" encrypt = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=" log_level = "err"'
            ' node_id = "76b5e6a2-9739-0db7-67f7-51f904628fea"'
        )
    )


def test_a_reload_applies_reloadable_settings_and_names_the_rest():
    running = config('log_level = "INFO" recursors = ["1.1.1.1"] ports { http = 1 }')
    again = config(
        'log_level = "WARN" ports { http = 2 } dns_config { node_ttl = "9s" }'
        ' acl { enabled = true tokens { agent = "t" } } service { name = "web" }'
    )
    found = reload(running, again)
    assert found.applied == (
        "dns_config.node_ttl",
        "recursors",
        "acl.tokens.agent",
        "log_level",
        "services",
    )
    assert found.ignored == ("ports.http", "acl.enabled")
    assert (found.config.log_level, found.config.ports.http) == ("WARN", 1)
    assert (found.config.acl.tokens.agent, found.config.acl.enabled) == ("t", False)
    assert found.config.dns_config.node_ttl == 9.0
    assert found.config.services == ({"Name": "web"},)
    assert found.config.listeners == running.listeners


def test_a_generated_node_id_survives_a_reload():
    running = loaded(dev=True).config
    again = msgspec.structs.replace(running, node_id="another")
    assert reload(running, again) == (running, (), ())


def test_a_reload_without_a_change_changes_nothing():
    running = config('node_meta { a = "b" }')
    assert reload(running, config('node_meta { a = "b" }')) == (running, (), ())
