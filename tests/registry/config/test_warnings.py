"""What the doctor learns of an open server port, and the settings of the rate limits."""

from __future__ import annotations

import os

import pytest

from lictor.daemon.host_env import load_on_host
from lictor.registry.config.exposure import open_port_reason
from lictor.registry.errors import InvalidConfig

KEY = 'encrypt = "3lg9DxVfKNzI8O+IQ5Ek+Q=="'
SERVER = """
server = true
bind_addr = "0.0.0.0"
advertise_addr = "10.0.0.1"
acl { enabled = true default_policy = "deny" }
"""


def load(directory, *fragments):
    given = [f'data_dir = "{directory}"', SERVER, *fragments]
    return load_on_host(paths=[], fragments=given)


def warnings(directory, *fragments):
    return load(directory, *fragments).warnings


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
        ("acl { enabled = true }", False, None),
    ],
)
def test_a_server_port_is_open_without_acls_a_key_or_tls(tmp_path, fragment, has_keyring, reason):
    if has_keyring:
        (tmp_path / "serf").mkdir()
        (tmp_path / "serf" / "local.keyring").write_text("[]")
    found = open_port_reason(load(tmp_path, "acl { enabled = false }", fragment).config, os.listdir)
    assert reason in found if reason else not found


def test_rate_limits_do_not_warn_as_unimplemented(tmp_path):
    limits = 'limits { request_limits { mode = "enforcing" read_rate = 5 write_rate = 5 } }'
    assert warnings(tmp_path, "server = false limits { rpc_rate = 1 rpc_max_burst = 1 }") == ()
    assert warnings(tmp_path, KEY, limits) == ()


def test_an_unknown_rate_limit_mode_is_refused(tmp_path):
    with pytest.raises(InvalidConfig, match=r'mode.*"enforced"'):
        warnings(tmp_path, 'limits { request_limits { mode = "enforced" } }')


SECONDARY = 'primary_datacenter = "main" '
WAN = 'retry_join_wan = ["10.1.0.1"] '
TOKEN = 'acl { tokens { replication = "r" } } '


@pytest.mark.parametrize(
    ("fragments", "settings"),
    [
        ([SECONDARY, WAN, TOKEN], []),
        ([SECONDARY, WAN], ["acl.tokens.replication"]),
        (['acl_datacenter = "main"'], ["retry_join_wan", "acl.tokens.replication"]),
        ([SECONDARY, TOKEN, "ports { serf_wan = -1 }"], ["ports.serf_wan"]),
        ([SECONDARY, WAN, TOKEN, 'acl_master_token = "m"'], ["acl.tokens.initial_management"]),
        ([SECONDARY, WAN, TOKEN, "acl { enabled = false }"], ["acl.enabled"]),
        ([SECONDARY, WAN, "acl { enabled = false }"], []),
        ([SECONDARY, WAN, TOKEN, 'acl_down_policy = "allow"'], ["acl.enable_token_replication"]),
        ([SECONDARY, "server = false"], []),
        ([SECONDARY, 'datacenter = "Main"'], []),
        ([], []),
    ],
)
def test_a_secondary_warns_of_settings_that_keep_it_from_federating(tmp_path, fragments, settings):
    found = [each for each in warnings(tmp_path, KEY, *fragments) if '"main"' in each]
    assert [each.split(", but ")[1].split()[0] for each in found] == settings
