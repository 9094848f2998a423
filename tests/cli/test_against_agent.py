"""The command line and the Python client against a real agent with ACLs."""

import json

import pytest
from support.polling import wait_for

from lictor import client as lc
from lictor.cli.main import run
from lictor.testing import background_agent

pytestmark = [pytest.mark.slow, pytest.mark.acceptance]

ROOT = "11111111-0000-0000-0000-000000000000"
UNKNOWN = "22222222-0000-0000-0000-000000000000"
ENTRIES = [
    {"Kind": "service-defaults", "Name": "db", "Protocol": "http"},
    {"Kind": "service-router", "Name": "db", "Routes": [{"Match": {"HTTP": {"Methods": ["GET"]}}}]},
    {"Kind": "ingress-gateway", "Name": "in", "Defaults": {"MaxConnections": 9}},
    {"Kind": "http-route", "Name": "r", "Parents": [{"Name": "g"}]},
    {"Kind": "mesh", "HTTP": {}},
]


@pytest.fixture(scope="module")
def agent():
    settings = {
        "acl.enabled": True,
        "acl.default_policy": "deny",
        "acl.tokens.initial_management": ROOT,
        "acl.tokens.agent": ROOT,
    }
    with background_agent(settings) as running:
        yield running


@pytest.fixture
def lictor(agent, monkeypatch, capfd):
    monkeypatch.setenv("CONSUL_HTTP_ADDR", agent.address)
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", ROOT)

    def call(line, code=0):
        assert run(line.split()) == code, capfd.readouterr()
        return "".join(capfd.readouterr())

    return call


def test_commands_read_what_they_wrote(lictor, tmp_path):
    (tmp_path / "entries.json").write_text(json.dumps({"Entries": ENTRIES}))
    lictor(f"apply -name=test {tmp_path}")
    assert "No changes" in lictor(f"plan -name=test {tmp_path}")
    lictor("intention create web db")
    assert "web" in lictor("intention get web db")
    assert "web" in lictor("config read -kind=service-intentions -name=db")
    assert "LeafCertTTL" in lictor("connect ca get-config")
    assert "leader" in lictor("operator raft list-peers")
    lictor("acl policy create -name=p")
    lictor("acl policy delete -name=p")
    for what in ("policy", "token"):
        assert "ACL not found" in lictor(f"acl {what} read -id={UNKNOWN}", code=1)


@pytest.mark.usefixtures("lictor")
def test_the_client_registers_a_service_again_that_the_agent_lost():
    with lc.Client() as client, client.register("web", port=1, ttl=0.3) as registration:
        client.agent.deregister(registration.id)
        wait_for("the service", lambda: client.instances("web"))


@pytest.mark.usefixtures("lictor")
def test_the_client_deregisters_an_unknown_service_unless_it_is_denied():
    with lc.Client() as client:
        client.agent.deregister("unknown")
    with lc.Client(token=UNKNOWN) as client, pytest.raises(lc.PermissionDenied):
        client.agent.deregister("unknown")
