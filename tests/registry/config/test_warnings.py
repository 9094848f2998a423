"""The warning about an open server port, and the settings of the rate limits."""

from __future__ import annotations

import pytest

from lictor.cli.daemon.host_env import load_on_host
from lictor.registry.errors import InvalidConfig

KEY = 'encrypt = "3lg9DxVfKNzI8O+IQ5Ek+Q=="'
SERVER = """
server = true
bind_addr = "0.0.0.0"
advertise_addr = "10.0.0.1"
acl { enabled = true default_policy = "deny" }
"""


def warnings(directory, *fragments):
    given = [f'data_dir = "{directory}"', SERVER, *fragments]
    return load_on_host(paths=[], fragments=given).warnings


@pytest.mark.parametrize(
    ("fragment", "has_keyring", "reason"),
    [
        ("", False, "neither a gossip key"),
        ('bind_addr = "10.0.0.1"', False, "neither a gossip key"),
        ("tls { https { verify_incoming = true } }", False, "neither a gossip key"),
        (f"{KEY} encrypt_verify_incoming = false", False, "encrypt_verify_incoming = false"),
        ("encrypt_verify_incoming = false", True, "encrypt_verify_incoming = false"),
        ("disable_keyring_file = true", True, "neither a gossip key"),
        ("", True, None),
        (KEY, False, None),
        ("tls { internal_rpc { verify_incoming = true } }", False, None),
        ("verify_incoming = true", False, None),
        ('bind_addr = "127.0.0.2"', False, None),
        ("server = false", False, None),
        ("acl { enabled = false }", False, None),
    ],
)
def test_a_server_with_acls_warns_of_an_open_server_port(tmp_path, fragment, has_keyring, reason):
    if has_keyring:
        (tmp_path / "serf").mkdir()
        (tmp_path / "serf" / "local.keyring").write_text("[]")
    found = [each for each in warnings(tmp_path, fragment) if "open to anyone" in each]
    assert [reason in each for each in found] == ([True] if reason else [])


def test_rate_limits_do_not_warn_as_unimplemented(tmp_path):
    limits = """limits { rpc_rate = 1 rpc_max_burst = 1
        request_limits { mode = "enforcing" read_rate = 5 write_rate = 5 } }"""
    assert warnings(tmp_path, KEY, limits) == ()


def test_an_unknown_rate_limit_mode_is_refused(tmp_path):
    with pytest.raises(InvalidConfig, match='mode cannot be "enforced"'):
        warnings(tmp_path, 'limits { request_limits { mode = "enforced" } }')


@pytest.mark.parametrize(
    ("fragment", "warns"),
    [
        ('primary_datacenter = "main"', True),
        ('acl_datacenter = "main"', True),
        ('primary_datacenter = "main" acl { enable_token_replication = true }', False),
        ('primary_datacenter = "main" acl { enabled = false }', False),
        ('primary_datacenter = "main" server = false', False),
        ('primary_datacenter = "main" datacenter = "Main"', False),
        ("", False),
    ],
)
def test_a_secondary_without_replication_warns(tmp_path, fragment, warns):
    assert any('"main"' in each for each in warnings(tmp_path, KEY, fragment)) is warns
