"""The steps of a live move wait for an agent that starts, and for an election."""

import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from lictor.cli.commands.install import changes, system
from lictor.cli.commands.install.consul import inspection, live, move
from lictor.cli.commands.install.consul.record import UNIT, Split
from lictor.client.errors import ClientError
from lictor.process.errors import Failure

STARTING = ["closed", "closed", "no servers", "ready"]


@pytest.fixture
def consul(tmp_path, monkeypatch):
    """Consul's agent on a split host. Each pause of the command takes it to its next stage."""
    agent = SimpleNamespace(stages=["ready"], checks=[], voters=[], deleted=[], has_left=False)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            if agent.stages[0] in {"closed", "stopped"}:
                return
            answers = {
                "/v1/status/leader": "10.0.0.2:8300",
                "/v1/health/state/any": agent.checks,
                "/v1/operator/raft/configuration": {"Servers": agent.voters},
                "/v1/agent/leave": None,
                "/v1/acl/token/self": {"AccessorID": "a"},
            }
            self.send_response(200 if agent.stages[0] == "ready" else 500)
            if agent.stages[0] == "electing":
                pause(0)
            self.end_headers()
            self.wfile.write(json.dumps(answers[self.path.partition("?")[0]]).encode())

        def do_PUT(self):
            agent.has_left = agent.stages[0] == "ready"
            self.do_GET()

        def do_DELETE(self):
            agent.deleted.append(self.path)
            self.send_response(200)
            self.end_headers()

    def systemctl(_, verb, *__):
        if verb == "stop":
            agent.stages = ["stopped"]
        return f"Id={UNIT}\nMainPID={0 if agent.stages[0] == 'stopped' else 7}\n"

    def pause(_):
        agent.stages = agent.stages[1:] or agent.stages

    (tmp_path / "drop-in").touch()
    monkeypatch.setattr(live, "CLIENT_DROP_IN", tmp_path / "drop-in")
    monkeypatch.setattr(live, "UNITS", tmp_path)
    monkeypatch.setattr(system, "run", systemctl)
    monkeypatch.setattr(inspection, "sleep", pause)
    agent.split = Split(
        node="h1",
        gossip_address="10.0.0.1:8301",
        words=(),
        group="consul",
        data_dir=str(tmp_path),
        dependents=(),
        token="",
        files={"consul.json": ""},
        drop_in="",
        start_flags=(),
    )
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        monkeypatch.setenv("CONSUL_HTTP_ADDR", f"127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield agent
        server.shutdown()


def stop_steps(plan):
    text = move.stop_consul(leaves=True).text
    return [it for it in plan if isinstance(it, changes.Call) and it.text == text]


@pytest.mark.parametrize(("is_voter", "stops"), [(False, 1), (True, 0)])
def test_undoing_a_split_waits_for_an_agent_that_starts(consul, is_voter, stops):
    consul.stages, consul.voters = STARTING, [{"Node": "h1", "Voter": is_voter}]
    assert len(stop_steps(live.plan_unsplit(consul.split))) == stops


def test_an_agent_that_starts_still_reports_a_running_migration(consul):
    consul.stages, consul.checks = STARTING, [{"Node": "h4"}]
    with pytest.raises(Failure, match="migrate abort"):
        list(live.plan_unsplit(consul.split))


def test_an_agent_that_never_answers_is_an_error(consul):
    consul.stages = ["closed"]
    with pytest.raises(ClientError):
        list(live.plan_unsplit(consul.split))


@pytest.mark.parametrize("before", [["stopped"], ["closed", "stopped"]])
def test_a_client_that_starts_after_the_plan_leaves(consul, before):
    consul.stages = before
    [stop] = stop_steps(live.plan_unsplit(consul.split))
    consul.stages = STARTING
    stop.action(5)
    assert consul.has_left
    assert consul.stages == ["stopped"]


@pytest.mark.parametrize("plan", [live.plan_unsplit, live.plan_merge])
@pytest.mark.parametrize("token", ["", "secret"])
def test_a_split_ends_only_after_the_election_that_a_leaving_server_causes(consul, plan, token):
    steps = list(plan(replace(consul.split, token=token)))
    last_reload = max(at for at, it in enumerate(steps) if it == changes.systemctl("daemon-reload"))
    consul.stages = ["electing", "ready"]
    for step in steps[last_reload:]:
        if isinstance(step, changes.Call):
            step.action(5)
    assert consul.stages == ["ready"]
    assert consul.deleted == (["/v1/acl/token/a"] if token else [])
