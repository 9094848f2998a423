"""``lictor services update``, against an agent in this process."""

import json

import pytest
from structlog.testing import capture_logs
from support.mentions import Mentions

from lictor.client import Client
from lictor.testing import background_agent


@pytest.fixture(scope="module")
def running():
    with capture_logs(), background_agent() as agent, Client(agent.http_url) as client:
        yield agent.http_url, client


@pytest.fixture
def client(running):
    return running[1]


@pytest.fixture
def update(running, lictor):
    return lambda *flags: lictor("services", "update", f"-http-addr={running[0]}", *flags)


def register_external(client, node, service_id, **fields):
    service = {"ID": service_id, "Service": "ledger"}
    body = {"Node": node, "Address": "192.0.2.1", "Service": service, **fields}
    client.http.put("/v1/catalog/register", body=body)


@pytest.mark.parametrize("service_id", ["web-1", "a//b?"])
def test_it_changes_a_local_instance_and_prints_the_result(update, client, service_id):
    client.agent.register("web", service_id=service_id, tags=["old"], meta={"gone": ""})
    flags = "-add-tag=new", "-remove-tag=old", "-set-meta=k=a=b", "-remove-meta=gone"
    assert update(f"-id={service_id}", *flags).stdout == Mentions("new ... k=a=b")
    outcome = update(f"-id={service_id}", "-add-tag=more", "-format=json")
    assert json.loads(outcome.stdout) == {"Tags": ["new", "more"], "Meta": {"k": "a=b"}}


@pytest.mark.parametrize("service_id", ["ledger-1", 'led"ger \\ ü'])
def test_it_finds_an_external_instance_unless_two_nodes_have_the_id(update, client, service_id):
    register_external(client, "first", service_id)
    assert update(f"-id={service_id}", "-add-tag=a").stdout == Mentions("first")
    register_external(client, "second", service_id)
    outcome = update(f"-id={service_id}", "-add-tag=b")
    assert (outcome.code, outcome.stderr) == (1, Mentions("first, second ... -node"))
    assert update(f"-id={service_id}", "-node=second", "-add-tag=c").code == 0
    found = [each for each in client.instances("ledger") if each.id == service_id]
    assert {each.node.name: each.tags for each in found} == {"first": ("a",), "second": ("c",)}


def test_it_names_the_agent_that_has_the_instance(update, client):
    register_external(client, "db-7", "remote", Check={"CheckID": "serfHealth", "Name": "agent"})
    outcome = update("-id=remote", "-add-tag=a")
    assert (outcome.code, outcome.stderr) == (1, Mentions("db-7 ... 192.0.2.1"))


@pytest.mark.parametrize("flags", [["-add-tag=a"], ["-id=web"], ["-id=unknown", "-add-tag=a"]])
def test_it_needs_an_instance_and_a_change(update, flags):
    outcome = update(*flags)
    assert (outcome.code, outcome.stdout) == (1, "")
