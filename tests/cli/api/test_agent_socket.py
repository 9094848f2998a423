"""When a process reaches its agent by the socket that the units name."""

import asyncio
import socket
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from lictor.cli.api.grpc_address import grpc_address
from lictor.client.errors import refusal
from lictor.client.http import agent_socket
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import DEFAULT_ADDRESS, ConnectionSettings, with_environment
from lictor.connect.proxycfg.agent_api import AgentUnreachable
from lictor.connect.sidecar import agent_client
from lictor.connect.sidecar.handover.rendezvous import prefix_of
from lictor.connect.sidecar.launch import agent_address
from lictor.daemon.unix_socket import open_like
from lictor.registry.config import Listen
from lictor.run.credentials import agent_variables
from lictor.runtime.system import system_runtime


@pytest.fixture(autouse=True)
def control(tmp_path, monkeypatch):
    """The control socket that a killed agent has left."""
    monkeypatch.chdir(tmp_path)  # a socket's path must be short
    monkeypatch.setenv(agent_socket.VARIABLE, "socket.http")
    with socket.socket(socket.AF_UNIX) as bound:
        bound.bind("socket")
    Path("socket").chmod(agent_socket.CONTROL_MODE)
    return Path("socket")


def test_a_missing_socket_stays_the_address_also_for_the_program(control):
    control.unlink()
    assert agent_variables(with_environment({}))["CONSUL_HTTP_ADDR"] == "unix://socket.http"


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ("DEFAULT_MARKER ENABLED_UNIT", "unix://INSTALLED"),
        ("DEFAULT_MARKER INSTALLED", "unix://INSTALLED"),
        ("DEFAULT_MARKER", DEFAULT_ADDRESS),  # the unit is disabled and stopped
        ("ENABLED_UNIT INSTALLED", DEFAULT_ADDRESS),  # the agent has other ports
    ],
)
def test_a_token_given_by_hand_goes_to_the_installed_socket(monkeypatch, files, expected):
    for name in ("DEFAULT_MARKER", "ENABLED_UNIT", "INSTALLED"):
        monkeypatch.setattr(agent_socket, name, name)
    for name in files.split():
        Path(name).touch()
    assert with_environment({"token": "secret"}, {}).address == expected


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [("CONSUL_HTTP_ADDR", "a:1", "a:1"), ("CONSUL_HTTP_SSL", "true", DEFAULT_ADDRESS)],
)
def test_an_environment_file_keeps_its_own_address(monkeypatch, name, value, expected):
    monkeypatch.setenv(name, value)
    assert with_environment({}).address == expected


async def test_a_proxy_never_uses_the_port_in_place_of_a_missing_socket():
    address = agent_address(HTTPClient(with_environment({})))
    agent = agent_client.HttpAgent(address, system_runtime())
    with closing(agent), pytest.raises(AgentUnreachable, match="No such file"):
        await agent.request("GET", "/", {}, timeout=30)


def test_a_proxy_on_the_socket_finds_its_predecessor_on_the_port():
    old, new = (
        agent_address(HTTPClient(it)) for it in (ConnectionSettings(), with_environment({}))
    )
    plan = SimpleNamespace(proxy="web")
    assert prefix_of(old, plan) == prefix_of(new, plan)


@pytest.mark.parametrize(("given", "target"), [("", "unix:socket.grpc"), ("a:1", "dns:///a:1")])
def test_envoy_uses_the_grpc_socket_unless_it_has_an_address(given, target):
    class Denying(HTTPClient):
        def get(self, _):
            raise refusal(403, "Permission denied", {})

    flags = {"grpc_addr": given, "grpc_ca_file": "", "grpc_ca_path": ""}
    assert grpc_address(Denying(with_environment({})), flags).target == target


@pytest.mark.parametrize(
    ("listeners", "mode"),
    [([Listen("127.0.0.1", 1)], 0o666), ([Listen("/run/own", 0)], 0o600), ([], 0o600)],
)
def test_the_socket_is_no_more_open_than_the_configured_listeners(listeners, mode):
    asyncio.run(open_like(listeners, "file", lambda path: asyncio.to_thread(Path(path).touch)))
    assert Path("file").stat().st_mode & 0o777 == mode
