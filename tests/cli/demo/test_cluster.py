"""What the demo starts: a cluster of processes that are always ended."""

from __future__ import annotations

import signal
import socket
import sys
from pathlib import Path

import pytest
from support.polling import attempts, wait_for

from lictor.cli.demo.cluster import (
    DEFAULT_HTTP,
    DemoProcess,
    PortTaken,
    choose_ports,
    choose_sidecars,
    cluster_of,
    free_ports,
    is_free,
    wait_until,
)
from lictor.cli.demo.topology import APPS, MEMBERS, SERVERS
from lictor.process.errors import Failure

pytestmark = pytest.mark.acceptance


def agent_saying(tmp_path, words: str, *, code: int = 0) -> DemoProcess:
    program = f"import sys; print({words!r}); sys.exit({code})"
    agent = DemoProcess("server-1", [sys.executable, "-S", "-c", program], [], tmp_path)
    agent.start()
    agent._process.wait()
    return agent


@pytest.fixture
def sleeper(tmp_path):
    agent = DemoProcess("server-1", ["sleep"], ["60"], tmp_path)
    agent.start()
    yield agent
    agent.kill()


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_a_port_in_use_is_not_free(kind):
    released = []
    for _ in range(10):  # others may take one of them at once
        with socket.socket(type=kind) as held:
            held.bind(("127.0.0.1", 0))
            released.append(held.getsockname()[1])
            assert not is_free(released[-1])
    assert any(map(is_free, released))


def test_free_ports_are_different_and_given_once():
    assert len({*free_ports(25), *free_ports(25)}) == 50


def test_every_member_gets_ports_of_its_own():
    chosen = choose_ports(MEMBERS, usual=False)
    every = [getattr(ports, name) for ports in chosen.values() for name in ports.__struct_fields__]
    assert len(set(every)) == len(every) == 5 * len(MEMBERS)


def test_the_published_member_gets_the_usual_port_unless_it_is_taken(monkeypatch):
    (name,) = (one.name for one in MEMBERS if one.published)
    monkeypatch.setattr("lictor.cli.demo.cluster.is_free", lambda port: port == DEFAULT_HTTP)
    chosen = choose_ports(MEMBERS)
    assert chosen[name].http == DEFAULT_HTTP
    assert chosen[name].dns != 8600
    assert all(chosen[one].http != DEFAULT_HTTP for one in SERVERS)


def test_wait_until_returns_on_success_and_fails_on_timeout():
    ticks = []
    assert wait_until(lambda: len(ticks) == 0, timeout=0.0, tick=lambda: ticks.append(1))
    assert ticks == []
    assert not wait_until(lambda: False, timeout=-1.0, tick=lambda: ticks.append(1))


def test_an_unexpected_exit_is_reported_with_the_log(tmp_path):
    agent = agent_saying(tmp_path, "no such luck")
    assert not agent.was_killed()
    with pytest.raises(
        Failure, match=r"(?s)server-1 exited unexpectedly \(exit code 0\).*\| no such"
    ):
        agent.check()


def test_an_exit_on_a_port_in_use_raises_port_taken(tmp_path):
    agent = agent_saying(tmp_path, "listen tcp: bind: Address already in use", code=1)
    with pytest.raises(PortTaken):
        agent.check()


def test_a_missing_program_is_reported(tmp_path):
    agent = DemoProcess("server-1", [str(tmp_path / "nothing")], [], tmp_path)
    with pytest.raises(Failure, match="cannot be started"):
        agent.start()


def test_an_agent_is_killed_and_started_again(sleeper):
    first = sleeper.number
    sleeper.check()
    sleeper.kill()
    sleeper.check()
    assert sleeper.number == 0
    sleeper.start()
    assert sleeper.number not in {0, first}


def test_a_killed_agent_is_detected(sleeper):
    assert not sleeper.was_killed()
    sleeper._process.send_signal(signal.SIGKILL)
    sleeper._process.wait()
    assert sleeper.was_killed()


def test_the_servers_are_started_first_and_all_end_with_the_block(tmp_path):
    # `sh -c ... agent -server ...`: an agent that only waits, whatever its arguments
    waiting = ["sh", "-c", "exec sleep 60"]
    with cluster_of(waiting, tmp_path, choose_ports(MEMBERS, usual=False)) as cluster:
        cluster.start(servers=True)
        assert {name for name, agent in cluster.agents.items() if agent.number} == set(SERVERS)
        cluster.start(servers=False)
        processes = [agent._process for agent in cluster.agents.values()]
        cluster.check()
        assert all(sidecar.number == 0 for sidecar in cluster.sidecars.values())
        assert cluster.published in cluster.ports.values()
    assert all(process.returncode == -signal.SIGKILL for process in processes)


def test_a_killed_process_is_restarted_and_reported(tmp_path, monkeypatch):
    monkeypatch.setattr("lictor.cli.demo.cluster.RESTART_DELAY", 0.0)
    report = []

    def on_line(line: str) -> None:
        report.append(line)
        if "restarted as" in line:
            raise KeyboardInterrupt

    waiting = ["sh", "-c", "exec sleep 60"]
    with cluster_of(waiting, tmp_path, choose_ports(MEMBERS, usual=False)) as cluster:
        cluster.start(servers=True)
        victim = cluster.agents["server-2"]
        victim._process.kill()
        victim._process.wait()
        with pytest.raises(KeyboardInterrupt):
            cluster.supervise(on_line)
        victim.check()
    assert report[0] == "server-2 was killed; restarting it in 0 s."


def test_descendants_end_with_their_process(tmp_path):
    parent = DemoProcess("web-1-sidecar", ["sh", "-c", "sleep 60 & echo $!; wait"], [], tmp_path)
    parent.start()
    for _ in attempts("the child's number"):
        if tail := parent.log.read_text():
            break
    parent.kill()
    child = Path(f"/proc/{int(tail)}/status")
    wait_for("the child's end", lambda: not child.exists() or "(zombie)" in child.read_text())


def test_every_sidecar_gets_ports_of_its_own():
    chosen = choose_sidecars()
    assert chosen.keys() == {one.identity for one in APPS}
    ports = [port for one in chosen.values() for port in (one.port, one.upstream_port)]
    assert len(set(ports)) == len(ports)


def test_temporary_files_of_a_process_go_with_the_demos_directory(tmp_path):
    agent = DemoProcess("server-1", ["mktemp"], [], tmp_path)
    agent.start()
    agent._process.wait()
    agent.kill()
    assert Path(agent.log.read_text().strip()).parent == tmp_path
