"""The settings that ``lictor install -from-consul`` adds to Consul's own."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from lictor.cli.commands.install.consul import inspection
from lictor.daemon.host_env import load_on_host

BASE = 'data_dir = "/consul" bind_addr = "127.0.0.1" retry_join = ["127.0.0.1"]'
SERVER = "server = true acl { enabled = true }"


@pytest.mark.parametrize(
    ("consul_settings", "own", "added"),
    [
        (SERVER, {}, "allow"),
        ('server = true acl_datacenter = "dc1"', {}, "allow"),
        (f'{SERVER} acl_default_policy = "deny"', {}, None),
        (SERVER, {"acl": {"default_policy": "deny"}}, None),
        ("server = true", {}, None),
        ("acl { enabled = true }", {}, None),
    ],
)
def test_a_server_gets_the_default_policy_that_consul_assumed(capsys, consul_settings, own, added):
    config = load_on_host(paths=[], fragments=[BASE, consul_settings], flags={}).config
    agent = SimpleNamespace(config=config, key="", given={}, own=own)
    settings = inspection._move_settings(agent, Path("/consul"))
    assert settings.get("acl.default_policy") == added
    assert ("default_policy" in capsys.readouterr().err) == bool(added)
