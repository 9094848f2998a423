"""An agent starts with a key that is given twice, unless the last value drops a restriction."""

import json
import re

import pytest

from lictor.registry.config import AgentConfig, InvalidConfig, repeats, sources
from lictor.registry.config.keys import table


def read(text):
    warnings = []
    return sources.parse(text, source="a", kind="hcl", warn=warnings.append), warnings


def files(path, first, last):
    """The repeat in HCL, and at each level of JSON."""
    *groups, key = names = path.split(".")
    lines = f"{key} = {json.dumps(first)}\n{key} = {json.dumps(last)}"
    yield "".join(f"{each} {{ " for each in groups) + lines + " }" * len(groups)

    def nested(keys, text):
        return "".join(f'{{"{each}": ' for each in keys) + text + "}" * len(keys)

    for at in range(len(names)):
        one, other = (nested(names[at:], json.dumps(each))[1:-1] for each in (first, last))
        yield nested(names[:at], f"{{{one}, {other}}}")


@pytest.mark.parametrize(
    ("path", "narrow", "wide"),
    [
        ("acl.enabled", True, False),
        ("ACL.Default_Policy", "deny", "allow"),
        ("acl_default_policy", "deny", "allow"),
        ("acl.down_policy", "extend-cache", "allow"),
        ("verify_incoming", True, False),
        ("tls.https.verify_incoming", True, False),
        ("tls_min_version", "tls13", "tls12"),
        ("encrypt", "key", ""),
        ("enable_script_checks", False, True),
        ("http_config.block_endpoints", ["/v1/kv", "/v1/acl"], ["/v1/acl/token"]),
        ("http_config.allow_write_http_from", ["10.1.0.0/16"], ["10.0.0.0/8", "::1/128"]),
        ("serf_lan_allowed_cidrs", ["10.0.0.0/8"], []),
        ("client_addr", "127.0.0.1", "0.0.0.0"),
        ("ports.http", -1, 8500),
        ("unix_sockets.mode", "0600", "666"),
    ],
)
def test_only_the_order_that_drops_a_restriction_is_refused(path, narrow, wide):
    for text in files(path, narrow, wide):
        with pytest.raises(InvalidConfig, match="twice"):
            read(text)
    for text in files(path, wide, narrow):
        [warning] = read(text)[1]
        assert "twice" in warning


def entry(text):
    return f'config_entries {{ bootstrap {{ Kind = "service-intentions" Name = "a" {text} }} }}'


@pytest.mark.parametrize(
    "text",
    [
        '{"acl": {"enabled": true}, "acl": {"tokens": {"agent": "t"}}}',
        '{"ports": {"http": -1}, "ports": {"https": 8501}}',
        'acl { default_policy = "allow" default_policy = "deny" default_policy = "allow" }',
        "acl = [{ enabled = true }] acl { tokens {} }",
        entry('Sources { Name = "b" Action = "deny" Action = "allow" }'),
        entry('Sources { Name = "b" Name = "c" Action = "deny" }'),
        entry('Sources = [{ Name = "b" Action = "deny" }] Sources { Name = "c" Action = "deny" }'),
        entry('JWT { Providers { VerifyClaims { Value = "a" Value = "b" } } }'),
        'config_entries { bootstrap { MutualTLSMode = "strict" } bootstrap = [] }',
    ],
)
def test_a_restriction_inside_a_lost_value_is_found(text):
    with pytest.raises(InvalidConfig, match="twice"):
        read(text)


@pytest.mark.parametrize(
    "text",
    [
        'retry_join = ["a"] retry_join = ["b"]',
        'log_level = 1 log_level = "info"',
        'acl = "on" acl { enabled = true }',
        '{"ports": {"dns": 53}, "ports": {"https": 8501}}',
        '{"node_meta": {"a": "1", "a": "2"}, "watches": [{"type": "key"}]}',
        "snapshot_agent { snapshot { retain = 1 } snapshot { retain = 2 } }",
        entry('Sources { Name = "b" Action = "allow" Action = "deny" }'),
        entry('Sources { Name = "b" Action = "deny" Description = "1" Description = "2" }'),
        entry('Sources = [{ Name = "b" Action = "allow" }] Sources { Name = "c" Action = "deny" }'),
    ],
)
def test_any_other_loss_gets_a_warning(text):
    assert len(read(text)[1]) == 1


@pytest.mark.parametrize(
    "text",
    [
        'node_name = "a" encrypt =',
        'acl { enabled = true default_policy = "deny" tokens = } }',
        "tls { defaults { verify_incoming = true ca_file = } } }",
    ],
)
def test_malformed_text_is_refused_and_not_dropped(text):
    with pytest.raises(InvalidConfig, match="line 1"):
        read(text)


def test_free_form_blocks_of_a_bootstrap_entry_stay_a_list():
    text = entry("Config { a { b = 1 } a { b = 2 } }").replace(
        "service-intentions", "proxy-defaults"
    )
    [found] = read(text)[0]["config_entries"]["bootstrap"]
    assert found["Config"] == {"a": [{"b": 1}, {"b": 2}]}


def test_every_pattern_of_restrictions_names_a_setting():
    for pattern in repeats._WIDENS:
        assert any(re.fullmatch(pattern, each.path) for each in table(AgentConfig)), pattern
