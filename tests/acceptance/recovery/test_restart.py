"""A clean restart: what was registered, stored and decided is still there."""

from __future__ import annotations

import json
import signal
import stat

import pytest
from support.polling import wait_for
from support.processes import Agent

SERVICE = {
    "ID": "web-1",
    "Name": "web",
    "Port": 8080,
    "Address": "127.0.0.5",
    "Tags": ["v1"],
    "Meta": {"team": "blue"},
    "Check": {"CheckID": "web-ttl", "TTL": "120s"},
}
INTENTION = {"SourceName": "web", "DestinationName": "db", "SourceType": "consul", "Action": "deny"}


def passing(agent: Agent, service: str) -> list[str]:
    entries = agent.get(f"/v1/health/service/{service}?passing")
    return [entry["Service"]["ID"] for entry in entries]


@pytest.mark.slow
def test_everything_survives_a_clean_restart(make_agent):
    agent: Agent = make_agent()
    agent.start()
    agent.put("/v1/agent/service/register", SERVICE)
    agent.put("/v1/agent/check/register", {"Name": "disk", "TTL": "120s"})
    agent.put("/v1/agent/check/pass/disk")
    agent.put("/v1/agent/check/pass/web-ttl?note=fine")
    agent.put(
        "/v1/catalog/register",
        {"Node": "external", "Address": "192.0.2.1", "Service": {"Service": "db", "Port": 5432}},
    )
    agent.put("/v1/kv/restart/a?flags=7", "one")
    agent.put("/v1/kv/restart/b", "x" * 200_000)
    agent.put("/v1/kv/restart/deleted", "two")
    assert agent.request("DELETE", "/v1/kv/restart/deleted").status == 200
    created = agent.request("POST", "/v1/connect/intentions", json.dumps(INTENTION))
    assert created.status == 200, created.text
    wait_for("web passing", lambda: passing(agent, "web") == ["web-1"], seconds=15)
    before = {path: agent.get(path) for path in REMEMBERED}
    node_id = agent.get("/v1/agent/self")["Config"]["NodeID"]

    agent.stop()
    agent.restart()  # on the same ports

    assert agent.get("/v1/agent/self")["Config"]["NodeID"] == node_id
    wait_for(
        "web passing after the restart", lambda: passing(agent, "web") == ["web-1"], seconds=15
    )
    after = {path: agent.get(path) for path in REMEMBERED}
    assert after == before
    assert agent.request("GET", "/v1/kv/restart/deleted").status == 404
    checks = agent.get("/v1/agent/checks")
    assert {check: checks[check]["Status"] for check in ("web-ttl", "disk")} == {
        "web-ttl": "passing",
        "disk": "passing",
    }
    verdict = agent.get("/v1/connect/intentions/check?source=web&destination=db")
    assert verdict == {"Allowed": False}


REMEMBERED = (
    "/v1/kv/restart/?recurse",
    "/v1/catalog/node/external",
    "/v1/catalog/service/db",
    "/v1/connect/intentions",
    "/v1/agent/services",
)


@pytest.mark.slow
def test_state_files_are_for_their_owner_only(make_agent):
    agent: Agent = make_agent()
    agent.start()
    agent.put("/v1/agent/service/register", {"Name": "private"})
    agent.put("/v1/kv/private", "secret")
    agent.stop()
    files = [path for path in agent.data_dir.rglob("*") if path.is_file()]
    with_content = [path for path in files if words(path.read_bytes())]
    assert len(with_content) >= 2, "the log and the service file"
    for path in with_content:
        assert stat.S_IMODE(path.stat().st_mode) & 0o077 == 0, path


def words(content: bytes) -> set[bytes]:
    """Which of the two words occur in ``content``."""
    return {word for word in (b"secret", b"private") if word in content}


def test_a_pid_file_replaces_no_other_file(make_agent):
    agent: Agent = make_agent()
    agent.directory.mkdir(parents=True, exist_ok=True)
    settings = agent.directory / "agent.hcl"
    settings.write_text('datacenter = "dc1"\n')
    agent.arguments = [*agent.arguments, f"-pid-file={settings}"]
    agent.launch()
    assert agent.process.wait(30) != 0
    assert "pid_file" in agent.log()
    assert settings.read_text() == 'datacenter = "dc1"\n'


@pytest.mark.slow
def test_a_supervisors_signals_are_handled_at_any_time(make_agent):
    agent: Agent = make_agent()
    pid_file = agent.directory / "agent.pid"
    agent.arguments = [*agent.arguments, f"-pid-file={pid_file}"]
    agent.launch()
    wait_for("its first words", lambda: "Starting" in agent.log(), seconds=15)
    agent.process.send_signal(signal.SIGHUP)  # a reload before there is anything to reload
    agent.wait_until_leading()
    wait_for("its number", pid_file.exists, seconds=15)
    assert agent.request("PUT", "/v1/agent/leave", timeout=30.0).status == 200
    assert agent.stop() == 0  # a leave and then a stop, as with systemd
    assert not pid_file.exists()


@pytest.mark.slow
def test_signals_to_an_agent_that_has_left_do_not_change_its_exit_code(make_agent):
    agent: Agent = make_agent()
    pid_file = agent.directory / "agent.pid"
    agent.arguments = [*agent.arguments, f"-pid-file={pid_file}"]
    agent.start()
    wait_for("its number", pid_file.exists)
    agent.put("/v1/agent/leave")
    wait_for("the end of its shutdown", lambda: not pid_file.exists(), interval=0.001)

    def has_exited():
        agent.process.send_signal(signal.SIGHUP)
        agent.process.send_signal(signal.SIGTERM)
        return agent.process.poll() is not None

    wait_for("its exit", has_exited, interval=0.001)
    assert agent.stop() == 0
