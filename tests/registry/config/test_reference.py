"""The table of settings agrees with the structs."""

import re

import pytest
from support.markdown import ROOT

from lictor.registry.config.agent import AgentConfig
from lictor.registry.config.debug import debug_config
from lictor.registry.config.keys import table
from lictor.registry.config.legacy import LEGACY, lookup

from ..config_builders import config, loaded


def test_every_setting_has_a_name_of_its_own_and_a_help_of_one_line():
    rows = list(table(AgentConfig))
    assert len({row.path for row in rows}) == len(rows) > 300
    assert all(row.key.help.endswith(".") and "\n" not in row.key.help for row in rows)


UNSEEN = {
    # read under a name that is put together
    "advertise_addr_wan_ipv4", "advertise_addr_wan_ipv6",
    "initial_management_file", "default_file", "agent_file", "agent_recovery_file", "dns_file",
    "replication_file", "config_file_service_registration_file",
}  # fmt: skip
DECLARED = {"agent.py", "sections.py", "security.py", "debug.py", "debug_groups.py"}


def test_every_implemented_setting_is_read_somewhere():
    """A setting that no code reads must be declared as ignored, so that it warns."""
    packages = [ROOT / name for name in ("registry", "cli", "connect", "dns", "src/lictor/daemon")]
    code = "\n".join(
        path.read_text()
        for package in packages
        for path in package.rglob("*.py")
        if not (path.parent.name == "config" and path.name in DECLARED)
        and path.name != "agent_flags.py"
    )
    words = set(re.findall(r"(?<=[.\"])[a-z0-9_]+", code))
    acting = [row.path for row in table(AgentConfig) if row.key.support == "implemented"]
    assert [path for path in acting if path.rpartition(".")[2] not in words | UNSEEN] == []


def test_every_moved_setting_moved_to_one_that_exists():
    assert {row.new for row in LEGACY} <= {row.path for row in table(AgentConfig)}


TEXT = {
    "string": '"127.0.0.1"',
    "bool": "true",
    "int": "7",
    "unsigned": "7",
    "float": "7.5",
    "duration": '"8s"',
    "strings": '["x"]',
    "map": '{ x = "y" }',
    "durations": '{ x = "7s" }',
    "any": "{ x = 1 }",
    "objects": "[{ x = 1 }]",
}


@pytest.mark.slow
def test_every_setting_is_read_into_the_field_of_its_name():
    # Alone, some would break a rule; together with these they do not.
    needs = {
        "autopilot": "server = true",
        "auto_encrypt": "server = true",
        "bootstrap": "server = true",
        "bootstrap_expect": "server = true",
        "connect": "server = true connect { enabled = true }",
        "history": "server = true",
        "import_accept_loss": 'server = true import_snapshot = "x"',
        "import_snapshot": "server = true",
        "gossip_lan": 'gossip_lan { probe_interval = "1m" }',
        "gossip_wan": 'gossip_wan { probe_interval = "1m" }',
    }
    own = {
        "dns_config.recursor_strategy": '"random"',
        "encrypt": '"AAAA"',
        "version": '"1.9.0"',
        "default_intention_policy": '"deny"',
        "serf_lan_allowed_cidrs": '["10.0.0.0/8"]',
        "serf_wan_allowed_cidrs": '["10.0.0.0/8"]',
        "http_config.allow_write_http_from": '["10.0.0.0/8"]',
        "http_config.path_prefix": '"/x"',
        "http_config.trusted_origins": '["https://x"]',
        "ui_config.content_path": '"/x/"',
        "ui_config.metrics_proxy.base_url": '"http://x"',
        "ui_config.metrics_proxy.path_allowlist": '["/x"]',
        "ui_config.metrics_proxy.add_headers": '[{ name = "x" value = "y" }]',
        "limits.request_limits.mode": '"enforcing"',
        "client_addr": '"127.0.0.2"',
        "datacenter": '"dc2"',
        "primary_datacenter": '"dc2"',
        "config_entries.bootstrap": '[{ kind = "mesh" }]',
        "connect.ca_provider": '"vault"',
        "advertise_addr_ipv6": '"::1"',
        "advertise_addr_wan_ipv6": '"::1"',
        "cache.max_bytes": "1048576",
        "ports.sidecar_max_port": "21001",
        "ports.expose_max_port": "21501",
    }
    for row in table(AgentConfig):
        text = own.get(row.path, TEXT[row.kind])
        if row.key.support == "refused" or row.path == "api_compatibility":  # it has one value
            continue
        if row.path.startswith(("encrypt", "acl.tokens.")) and row.path.endswith("_file"):
            continue  # tests/daemon/test_secret_files.py has the files
        if row.kind == "bool":
            text = "false" if row.default else "true"
        head, *rest = row.path.split(".")
        for name in reversed(rest):
            text = f"{{ {name} = {text} }}"
        found = config(needs.get(head, ""), f"{head} = {text}")
        value = found
        for name in row.path.split("."):
            value = getattr(value, name)
        assert value != row.default, row.path
        if row.kind == "duration":
            assert value == 8.0, row.path


def test_the_repr_of_a_configuration_has_no_secret():
    found = config('encrypt = "AAAA" acl { tokens { default = "secret" agent = "secret" } }')
    assert repr(found) == "AgentConfig(node='host', datacenter='dc1')"
    assert repr(found.acl) == repr(config().acl)


def test_whole_numbers_are_shown_without_a_point():
    shown = debug_config(loaded(dev=True, **{"limits.rpc_rate": 2.5}).config)
    assert repr(shown["RPCRateLimit"]) == "2.5"
    assert repr(shown["SyncCoordinateRateTarget"]) == "64"


def test_secrets_are_not_shown():
    shown = debug_config(
        loaded(
            dev=True,
            **{
                "encrypt": "c2VjcmV0c2VjcmV0c2VjcmV0",
                "acl.tokens.default": "secret",
                "acl.tokens.agent": "secret",
                "acl.tokens.initial_management": "secret",
                "acl.tokens.agent_recovery": "secret",
                "acl.tokens.replication": "secret",
                "tls.defaults.key_file": "secret",
                "auto_config.intro_token": "secret",
                "telemetry.circonus_api_token": "secret",
                "connect.ca_config": {"token": "secret"},
                "retry_join": ["provider=aws secret_access_key=secret"],
                "services": [{"name": "web", "token": "secret", "check": {"token": "secret"}}],
                "checks": [{"name": "x", "token": "secret"}],
            },
        ).config
    )
    assert "secret" not in str(shown).replace("c2VjcmV0", "secret")
    assert lookup(shown, "Services") == [{"Name": "web", "Token": "hidden", "Check": {}}]


def test_the_shown_configuration_hides_the_token_and_headers_of_a_watch():
    handler = 'http_handler_config { path = "http://x" header { Authorization = ["secret"] } }'
    found = config(f'watches = [{{ type = "key" key = "a" token = "secret" {handler} }}]')
    (shown,) = debug_config(found)["Watches"]
    assert (shown["key"], shown["token"]) == ("a", "hidden")
    assert "secret" not in str(shown)
