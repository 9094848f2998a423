"""When a command uses the management token of a host from ``lictor install``."""

import os

import pytest

from lictor.cli import main
from lictor.cli.api import operator_access
from lictor.cli.api.operator_access import default_flags
from lictor.client.http.host_tokens import HostTokens
from lictor.process.errors import Failure


@pytest.fixture
def flags_of(tmp_path, monkeypatch):
    monkeypatch.setattr(operator_access, "AGENT_UNIT", str(tmp_path / "unit"))
    monkeypatch.setattr(operator_access, "AGENT_SOCKET", str(tmp_path / "socket.http"))
    tmp_path.chmod(0o700)
    (tmp_path / "unit").touch()
    (tmp_path / "management.token").write_text("secret")
    return lambda command, environment=(), **flags: default_flags(
        command.split(), flags, dict(environment), str(tmp_path)
    )


@pytest.mark.parametrize(
    "command", ["kv get", "doctor", "host invite", "connect ca get-config", "connect set-protocol"]
)
def test_the_token_goes_to_the_socket_of_the_local_agent(flags_of, tmp_path, command):
    assert flags_of(command, datacenter="dc2", stale=False, token=None) == {
        "http_addr": f"unix://{tmp_path}/socket.http",
        "token_file": str(tmp_path / "management.token"),
    }


@pytest.mark.parametrize("value", ["x", ""])
def test_a_flag_or_variable_turns_it_off(flags_of, value):
    for flag in ("http_addr", "token", "token_file", "ca_file", "ca_path", "tls_server_name"):
        assert flags_of("kv get", **{flag: value}) == {}
    for name in ("HTTP_ADDR", "HTTP_TOKEN", "HTTP_TOKEN_FILE", "HTTP_SSL_VERIFY", "SERVER_ADDRS"):
        for prefix in ("CONSUL_", "LICTOR_"):
            assert flags_of("doctor", {prefix + name: value}) == {}


def test_no_workload_gets_it(flags_of):
    proxies = (f"connect {it}" for it in ("proxy", "envoy", "node-proxy", "grpc-bootstrap"))
    syncs = "sync docker", "sync kubernetes"
    for command in (*proxies, *syncs, "run", "example", "logout", "host adopt"):
        assert flags_of(command) == {}
    assert flags_of("kv get", {"LICTOR_SERVICE_ID": "web-1"}) == {}


def test_the_listed_commands_exist():
    for name, *inner in map(str.split, operator_access._COMMANDS):
        assert name in main.COMMANDS
        assert not inner or inner[0] in main.load(name).commands


@pytest.mark.parametrize("name", ["unit", "management.token"])
def test_it_needs_both_files(flags_of, tmp_path, name):
    (tmp_path / name).unlink()
    assert flags_of("kv get") == {}


def test_the_directory_must_be_private_and_the_callers(flags_of, tmp_path, monkeypatch):
    tmp_path.chmod(0o755)
    with pytest.raises(Failure, match="chmod"):
        flags_of("kv get")
    monkeypatch.setattr(os, "geteuid", lambda: tmp_path.stat().st_uid + 1)
    assert flags_of("kv get") == {}


def test_without_it_only_commands_for_the_agent_get_roots_secret(flags_of, tmp_path, monkeypatch):
    monkeypatch.setenv("LICTOR_AGENT_SOCKET", operator_access.AGENT_SOCKET)
    (tmp_path / "management.token").unlink()
    assert flags_of("reload") == {}  # the agent is down
    monkeypatch.setattr(operator_access, "fetch_tokens", lambda _: HostTokens("own"))
    assert flags_of("reload") == {"http_addr": f"unix://{tmp_path}/socket.http", "token": "own"}
    assert flags_of("reload", http_addr="other:8500") == flags_of("kv get") == {}
