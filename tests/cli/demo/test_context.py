"""The tour's queries, against a fake agent."""

from __future__ import annotations

import msgspec
import pytest

from lictor.cli.demo.cluster import DemoCluster, choose_ports
from lictor.cli.demo.context import DemoContext
from lictor.cli.demo.topology import MEMBERS
from lictor.cli.main import run
from lictor.process.errors import Failure


@pytest.fixture
def scene(agent, tmp_path, monkeypatch):
    """A scene whose published agent is ``agent``; nothing of it is started."""
    monkeypatch.setattr("lictor.cli.demo.cluster.POLL", 0.0)
    ports = choose_ports(MEMBERS, usual=False)
    (name,) = (one.name for one in MEMBERS if one.published)
    port = int(agent.address.partition(":")[2])
    ports[name] = msgspec.structs.replace(ports[name], http=port)
    return DemoContext(DemoCluster(["true"], tmp_path, ports), {}, {}, run)


def address(scene, name: str) -> str:
    return f"127.0.0.1:{scene.cluster.ports[name].server}"


def test_the_leader_is_named_once_there_is_one(scene, agent):
    agent.answers["GET /v1/status/leader"] = ["", "10.9.9.9:8300", address(scene, "server-2")]
    assert scene.leader() == "server-2"


def test_a_killed_leader_is_not_reported_as_leader(scene, agent):
    agent.answers["GET /v1/status/leader"] = [
        address(scene, one) for one in ("server-1", "server-3")
    ]
    assert scene.leader(other_than="server-1") == "server-3"


def test_waiting_for_a_leader_times_out(scene, agent, monkeypatch):
    monkeypatch.setattr("lictor.cli.demo.context.LEADER_TIMEOUT", 0.0)
    agent.answers["GET /v1/status/leader"] = b"no JSON"
    with pytest.raises(Failure, match="No leader after 0 s"):
        scene.leader()


def test_healthy_instances_are_those_that_the_agent_lists(scene, agent):
    agent.answers["GET /v1/health/service/api?passing="] = [
        [{"Service": {"ID": "api-2", "Port": 8080}}, {"Service": {"ID": "api-1", "Port": 8081}}]
    ]
    assert scene.passing("api") == {"api-1": 8081, "api-2": 8080}


def test_an_instance_is_found_only_once_dns_has_it_too(scene, agent, monkeypatch):
    expected = [["1 1 8080 a."], ["1 1 8080 a.", "1 1 8081 a."]]
    monkeypatch.setattr("lictor.cli.demo.context.resolve_srv", lambda *_: expected.pop(0))
    agent.answers["GET /v1/health/service/api?passing="] = [
        [{"Service": {"ID": "api-2", "Port": 8080}}, {"Service": {"ID": "api-1", "Port": 8081}}]
    ]
    assert not scene.resolves_to("api", {"api-1", "api-2"})
    assert scene.resolves_to("api", {"api-1", "api-2"})


def test_commands_are_shown_as_they_are_typed(scene, agent, capsys):
    agent.answers["PUT /v1/kv/key"] = True
    scene.run("kv put", "key", "two words")
    assert "kv put key 'two words'" in capsys.readouterr().out


def test_an_unexpected_exit_code_ends_the_tour(scene, agent):
    agent.answers["GET /v1/kv/key"] = []
    with pytest.raises(Failure, match="'lictor kv get key' ended with exit code 1"):
        scene.run("kv get", "key")
    scene.run("kv get", "key", negative=True)


def test_a_timeout_is_reported_with_a_log(scene):
    scene.cluster.agents["server-1"].log.write_text("disk is full\n")
    with pytest.raises(
        Failure, match=r"(?s)Timed out waiting for rain after 0 s\..*\| disk is full"
    ):
        scene.wait_for("rain", lambda: False, 0.0)
