"""Warnings about settings that the rest of a configuration leaves without effect."""

import pytest

from ..config_builders import warned

PAIR = 'cert_file = "c" key_file = "k"'


@pytest.mark.parametrize(
    "tls",
    [
        f"tls {{ grpc {{ {PAIR} verify_incoming = true }} }}",
        f"tls {{ defaults {{ {PAIR} }} }}",
        PAIR,
        "auto_encrypt { tls = true } tls { grpc { use_auto_cert = true } }",
    ],
)
def test_a_certificate_beside_only_a_plaintext_grpc_port_is_pointed_out(tls):
    (warning,) = (each for each in warned(tls, "ports { grpc = 8502 }") if "8502" in each)
    assert "ports.grpc_tls" in warning
    assert "grpc" not in str(warned(tls, "ports { grpc = 8502 grpc_tls = 8503 }"))


@pytest.mark.parametrize(
    ("path", "value", "needed"),
    [
        ("tls.grpc.verify_incoming", True, "ports { grpc_tls = 1 }"),
        ("tls.https.verify_incoming", True, "ports { https = 1 }"),
        ("tls.https.ca_file", "c", "enable_agent_tls_for_checks = true"),
        ("tls.defaults.verify_incoming", True, "server = true"),
        ("tls.defaults.cert_file", "c", 'tls { internal_rpc { key_file = "k" } }'),
        ("addresses.https", "127.0.0.2", "ports { https = 1 }"),
        ("auto_encrypt.dns_san", ["a"], "auto_encrypt { tls = true }"),
        ("raft_trailing_logs", 5, "server = true"),
        ("log_rotate_bytes", 5, 'log_file = "l"'),
        ("limits.rpc_max_burst", 5, "limits { rpc_rate = 1 }"),
        ("dns_config.recursor_timeout", "5s", 'recursors = ["127.0.0.1"]'),
        ("dns_config.cache_max_age", "5s", "dns_config { use_cache = true }"),
    ],
)
def test_a_setting_is_named_until_something_uses_it(path, value, needed):
    assert [path in each for each in warned(**{path: value})] == [True]
    assert warned(needed, **{path: value}) == ()


@pytest.mark.parametrize(
    ("path", "other"),
    [
        ("acl.token_ttl", "acl { enabled = false }"),
        ("connect.flows.max_age", "connect { flows { max_count = 0 } }"),
        ("dns_config.cache_max_age", 'dns_config { max_stale = "4s" }'),
        ("dns_config.max_stale", "dns_config { allow_stale = false use_cache = false }"),
    ],
)
def test_a_duration_is_named_if_another_setting_overrides_it(path, other):
    base = """
    server = true primary_datacenter = "other"
    acl { enabled = true } dns_config { use_cache = true }
    """
    assert path not in str(warned(base, **{path: "5s"}))
    assert path in str(warned(base, other, **{path: "5s"}))


def test_inherited_tls_settings_are_not_named():
    assert warned(f"server = true tls {{ defaults {{ {PAIR} verify_incoming = true }} }}") == ()
