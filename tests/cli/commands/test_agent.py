"""``lictor agent`` up to the point where the agent runs."""

import sys
from types import ModuleType

import pytest
from support.mentions import Mentions

from lictor.cli.commands.agent.flags import SETTINGS, flags, settings
from lictor.registry.config.agent import AgentConfig
from lictor.registry.config.keys import table


@pytest.fixture
def started(monkeypatch):
    """What the agent was started with: one (config, warnings) for each start."""
    starts = []
    module = ModuleType("lictor.daemon.main")

    def run_agent(config, warnings, read_config, paths):
        starts.append((config, warnings))
        return 7

    module.run_agent = run_agent
    monkeypatch.setitem(sys.modules, "lictor.daemon.main", module)
    return starts


def test_called_as_consul_a_join_is_retried(lictor, started, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["consul"])
    lictor("agent", "-dev", "-join=a", "-retry-join=b", "-join-wan=c")
    [(config, _)] = started
    assert (config.retry_join, config.retry_join_wan) == (("a", "b"), ("c",))
    assert config.start_join == config.start_join_wan == ()


@pytest.mark.parametrize("name", ["lictor", "consul"])
def test_a_named_file_is_never_skipped(lictor, started, monkeypatch, tmp_path, name):
    monkeypatch.setattr(sys, "argv", [name])
    file = tmp_path / "acl.conf"
    file.write_text('acl { enabled = true default_policy = "deny" }')
    (tmp_path / "a.hcl").write_text(f'data_dir = "{tmp_path}" bind_addr = "127.0.0.1"')
    assert lictor("validate", "-skip-host-checks", str(tmp_path)).code == 0
    assert lictor("validate", "-skip-host-checks", str(tmp_path), str(file)).code == 1
    assert lictor("agent", "-dev", f"-config-file={file}").code == 1
    lictor("agent", "-dev", f"-config-file={file}", "-config-format=hcl")
    assert [config.acl.enabled for config, _ in started] == [True]


def test_flags_set_the_configuration_and_the_exit_code_is_the_agents(lictor, started):
    outcome = lictor(
        *(
            "agent",
            "-dev",
            "--http-port=0",
            "-node",
            "n1",
            "-server=false",
            "-retry-interval",
            "5s",
        ),
        *("-retry-join", "a", "-retry-join=b", "-node-meta", "k:v:w", "-node-meta", "alone"),
        *("-ui-content-path", "/x/", "-bind", "127.0.0.2"),
    )
    assert (outcome.code, outcome.stderr) == (7, "")
    [(config, warnings)] = started
    assert warnings == ()
    assert (config.dev, config.ports.http, config.node_name, config.server) == (
        True,
        -1,
        "n1",
        False,
    )
    assert (config.retry_join, config.retry_interval) == (("a", "b"), 5.0)
    assert config.node_meta == {"k": "v:w", "alone": ""}
    assert (config.ui_config.content_path, config.bind_addr) == ("/x/", "127.0.0.2")


def test_files_and_directories_are_read_in_the_order_given(lictor, started, tmp_path):
    directory = tmp_path / "d"
    directory.mkdir()
    (directory / "a.json").write_text('{"domain": "from-directory", "datacenter": "d"}')
    (tmp_path / "first.hcl").write_text('domain = "from-first" log_level = "WARN"')
    (tmp_path / "last.hcl").write_text('datacenter = "last"')
    lictor(
        *("agent", "-dev", "-config-file", str(tmp_path / "first.hcl")),
        *("-config-dir", str(directory), "-config-file", str(tmp_path / "last.hcl")),
        *("-hcl", 'log_level = "ERR"', "-hcl", "enable_debug = false"),
    )
    [(config, _)] = started
    assert (config.domain, config.datacenter, config.log_level, config.enable_debug) == (
        "from-directory",
        "last",
        "ERR",
        False,
    )


def test_a_flag_has_the_support_level_of_its_setting_in_its_help(lictor):
    support_levels = {row.path: row.key.support for row in table(AgentConfig)}
    prefixes = {"Refused": "refused", "No effect": "ignored"}
    for name, path, _, text in SETTINGS:
        assert prefixes.get(text.partition(":")[0], "implemented") == support_levels[path], name
    assert '"segment" is not supported' in lictor("agent", "-dev", "-segment=a").stderr


@pytest.mark.parametrize("level", ["warn", "err"])
def test_warnings_go_to_the_log_and_are_printed_if_it_hides_them(lictor, started, level):
    outcome = lictor("agent", "-dev", f"-log-level={level}", "-hcl", "peering { enabled = true }")
    text = (
        '"peering.enabled" has no effect. '
        "Cluster peering is not built; requests for it are refused."
    )
    assert outcome.stderr == (f"==> {text}\n" if level == "err" else "")
    assert started[0][1] == (text,)


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["x", "y"], "no arguments"),
        (["-dev", "x", "-server"], "no arguments"),
        (
            ["-server"],
            "data_dir ... -data-dir ... -dev",
        ),
        (
            ["-dev", "-log-level", "zzz"],
            "log_level ... zzz ... TRACE",
        ),
        (
            ["-config-file", "nosuch.hcl"],
            "nosuch.hcl ... no such file",
        ),
        (
            ["-dev", "-config-format", "yaml"],
            "-config-format",
        ),
        (
            ["-dev", "-hcl", "foo = 1"],
            'flags-0.hcl ... "foo"',
        ),
        (
            ["-dev", "-default-query-time", "xx"],
            'default_query_time ... "xx"',
        ),
    ],
)
def test_an_invalid_invocation_is_reported_and_exits_1(lictor, started, words, error):
    outcome = lictor("agent", *words)
    assert (outcome.code, outcome.stdout, outcome.stderr) == (1, "", Mentions(error))
    assert started == []


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["-foo"], "no flag -foo"),
        (["-data-dir"], "-data-dir ... value"),
        (
            ["-http-port", "abc"],
            "-http-port ... abc ... number",
        ),
        (
            ["-dev=xx"],
            "-dev ... xx ... true",
        ),
        (
            ["-retry-max", "9" * 19],
            "-retry-max ... 18 digits",
        ),
    ],
)
def test_flag_errors_use_gos_wording(lictor, started, words, error):
    outcome = lictor("agent", *words)
    assert outcome.code == 1
    assert outcome.stderr == Mentions(error)
    assert started == []


def test_help_names_every_flag(lictor):
    outcome = lictor("agent", "-h")
    assert outcome.code == 0
    assert all(f"\n  -{one.word}" in outcome.stdout for one in flags())


def test_every_flag_stands_for_a_setting_of_its_type():
    kinds = {row.path: row.kind for row in table(AgentConfig)}
    allowed = {
        "text": {"string", "duration"},
        "switch": {"bool"},
        "number": {"int"},
        "list": {"strings"},
        "pairs": {"map"},
    }
    assert all(kinds[path] in allowed[kind] for _, path, kind, _ in SETTINGS)


def test_omitted_flags_set_nothing():
    assert settings({one.variable: one.fallback for one in flags()}) == {}


def test_validate_warns_of_a_grpc_port_that_this_host_cannot_serve(lictor, tmp_path, monkeypatch):
    monkeypatch.setattr("lictor.daemon.preflight.find_spec", lambda _: None)
    path = tmp_path / "a.hcl"
    path.write_text(f'data_dir = "{tmp_path}" bind_addr = "127.0.0.1" ports {{ grpc = 1234 }}')
    outcome = lictor("validate", str(path))
    assert (outcome.code, "ports.grpc" in outcome.stderr) == (0, True)
    assert not lictor("validate", "-skip-host-checks", str(path)).stderr
