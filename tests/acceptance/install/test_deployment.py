"""The systemd unit and the image's entry point, run without systemd and without an engine."""

import configparser
import json
import os
import shlex
import signal
import socket
import subprocess
import sys

import pytest
from support import markdown, processes
from support.polling import wait_for
from support.processes import REPOSITORY, Agent, Ports, lictor_command

from lictor import phrases
from lictor.cli.image.folders import PROGRAMS
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings

UNIT = REPOSITORY / "deploy/lictor.service"

pytestmark = pytest.mark.needs_linux


def ports_of(ports):
    return {"http": ports.http, "dns": ports.dns, "server": ports.server, "grpc": -1,
            "serf_lan": ports.serf_lan, "serf_wan": ports.serf_wan}  # fmt: skip


class Launched(Agent):
    """An agent whose ``command`` is its whole command line."""

    def command_line(self):
        return list(self.command)


@pytest.mark.parametrize("abstract", [False, True])
def test_systemd_is_notified_of_start_reload_and_stop(tmp_path, abstract):
    unit = configparser.ConfigParser(interpolation=None)
    unit.read(UNIT)
    service = unit["Service"]
    assert service["Type"] == "notify"
    words = shlex.split(service["ExecStart"].replace("/etc/lictor", str(tmp_path)))[1:]
    name = f"@{tmp_path}.notify" if abstract else f"{tmp_path}.notify"
    agent = Launched("n", ["env", f"NOTIFY_SOCKET={name}", *lictor_command(), *words], tmp_path)
    settings = {"server": True, "bootstrap": True, "bind_addr": "127.0.0.1"}
    settings |= {"data_dir": str(agent.data_dir), "ports": ports_of(agent.ports)}
    (tmp_path / "agent.json").write_text(json.dumps(settings))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(name.replace("@", "\0"))
        manager.settimeout(40)
        agent.launch()
        try:
            assert manager.recv(100) == b"READY=1"
            assert agent.request("GET", "/v1/agent/self").status == 200
            for content in ("{}", "{"):  # a refused reload leaves the agent ready too
                (tmp_path / "more.json").write_text(content)
                agent.process.send_signal(signal.SIGHUP)
                assert manager.recv(100).startswith(b"RELOADING=1\nMONOTONIC_USEC=")
                assert manager.recv(100) == b"READY=1"
            assert agent.stop() == 1, "released units expect this code"
            assert manager.recv(100) == b"STOPPING=1"
        finally:
            agent.kill()


def test_the_units_commands_reload_the_agent_and_announce_a_restart(tmp_path, monkeypatch, request):
    unit = configparser.ConfigParser(interpolation=None)
    unit.read(UNIT)
    service = unit["Service"]
    for pair in service["Environment"].replace("/run/lictor-control/", f"{tmp_path}.").split():
        monkeypatch.setenv(*pair.split("="))
    (tmp_path / "systemctl").write_text("#!/bin/sh\necho 7 %n restart running")
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    config = tmp_path / "agent.hcl"
    config.write_text(
        'leave_on_terminate = true\nhttp_config { allow_write_http_from = ["127.0.0.0/8"] }'
    )
    agent = Agent("n", lictor_command(), tmp_path / "n", [f"-config-file={config}"])
    request.addfinalizer(agent.kill)
    agent.start()
    wait_for("the end of the start", lambda: phrases.LOG_FOLLOWS in agent.log())

    def run(step):
        command = [*lictor_command(), *shlex.split(service[step])[1:]]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    by_socket = HTTPClient(ConnectionSettings(address=f"unix://{tmp_path}.socket.http"))
    by_socket.put("/v1/agent/service/register", body={"Name": "db"})
    assert "db" in agent.get("/v1/agent/services")
    config.write_text('log_levle = "info"')
    refused = run("ExecReload")
    assert (refused.returncode, "log_levle" in refused.stderr) == (1, True)
    config.write_text('service { name = "web" }')
    assert run("ExecReload").returncode == 0
    assert "web" in agent.get("/v1/agent/services")
    assert run("ExecStop").returncode == 0
    assert str(agent.stop()) == service["SuccessExitStatus"], "it has not left"


@pytest.mark.needs_systemd
@pytest.mark.parametrize("unit", sorted(UNIT.parent.glob("*.service")), ids=lambda it: it.stem)
def test_systemd_accepts_the_unit(tmp_path, unit):
    copy = tmp_path / unit.name
    copy.write_text(unit.read_text().replace("/usr/local/bin/lictor", sys.executable))
    done = subprocess.run(
        ["systemd-analyze", "verify", copy], capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.returncode, unit.name in done.stderr) == (0, False), done.stderr


@pytest.fixture
def image(tmp_path):
    """The command prefix that runs the entry point with the image's folders below ``tmp_path``."""
    programs = tmp_path / PROGRAMS
    for folder in (programs, tmp_path / "consul/config"):
        folder.mkdir(parents=True)
    for name in ("lictor", "consul"):
        (programs / name).write_text(f'#!/bin/sh\nexec {shlex.join(lictor_command())} "$@"\n')
        (programs / name).chmod(0o755)
    entry = f"import pathlib, lictor.cli.image.main as it; it.main(pathlib.Path('{tmp_path}'))"

    def command(*words, **variables):
        pairs = (f"{name}={value}" for name, value in variables.items())
        return ["env", *pairs, sys.executable, "-P", "-c", entry, *words]

    return command


def test_the_agent_gets_the_folders_and_variables_of_consuls_image(tmp_path, image):
    ports = Ports.draw()
    data = tmp_path / "consul/data"
    mounted = {"ports": ports_of(ports), "node_meta": {"from": "a file"}}
    (tmp_path / "consul/config/a.json").write_text(json.dumps(mounted))
    command = image(
        *("agent", "-server", "-ui", "-bootstrap-expect=1"),
        CONSUL_LOCAL_CONFIG='{"datacenter": "bakery"}',
        CONSUL_BIND_INTERFACE="lo",
        CONSUL_CLIENT_INTERFACE="lo",
    )
    agent = Launched("first", command, tmp_path, ports=ports)
    agent.launch()
    try:
        found = wait_for("the agent", lambda: answer(agent), seconds=40)
        assert (found["Config"]["Datacenter"], found["Member"]["Addr"]) == ("bakery", "127.0.0.1")
        assert found["Meta"]["from"] == "a file"
        assert (data / "node-id").exists()
        assert (tmp_path / "consul/config/local.json").stat().st_mode & 0o777 == 0o600
    finally:
        assert agent.stop() == 1  # the signal reached the agent, a server that does not leave


def answer(agent):
    agent.check_running()
    try:
        return agent.get("/v1/agent/self")
    except OSError:
        return None


@pytest.mark.parametrize(
    ("words", "variables", "code", "expected"),
    [
        (["consul", "version"], {}, 0, "v"),
        (["-version"], {}, 0, "v"),
        (["watch", "-h"], {}, 0, "lictor watch"),
        (["sh", "-c", "echo $0", "a b"], {}, 0, "a b"),
        (["nonsense"], {}, 127, "unknown command"),
        (["agent"], {"CONSUL_BIND_INTERFACE": "nosuch0"}, 1, "nosuch0"),
        (["agent"], {"CONSUL_LOCAL_CONFIG": "{"}, 1, "local.json"),
    ],
)
def test_other_commands_of_the_image(image, words, variables, code, expected):
    done = subprocess.run(
        image(*words, **variables), capture_output=True, text=True, timeout=30, check=False
    )
    assert (done.returncode, expected in done.stdout + done.stderr) == (code, True), done.stderr


@pytest.mark.parametrize(
    ("line", "name"),
    [("agent -join=server", "consul"), ("lictor agent", "lictor"), ("acl token list", "lictor")],
)
def test_only_the_agent_runs_as_consul_by_default(tmp_path, image, line, name):
    for program in (tmp_path / PROGRAMS).iterdir():
        program.write_text('#!/bin/sh\nbasename "$0"\n')
    assert subprocess.check_output(image(*line.split()), text=True, timeout=30).strip() == name


@pytest.mark.parametrize("line", ["agent -join=server", "consul agent", "consul acl token list"])
def test_the_default_image_runs_everything_as_lictor_and_keeps_its_user(tmp_path, image, line):
    (tmp_path / PROGRAMS / "consul").unlink()
    (tmp_path / PROGRAMS / "lictor").write_text('#!/bin/sh\nbasename "$0"; id -u\n')
    output = subprocess.check_output(image(*line.split(), CONSUL_UID="5"), text=True, timeout=30)
    assert output.split() == ["lictor", str(os.geteuid())]


@pytest.mark.needs_consul
def test_a_server_on_consuls_volume_keeps_its_services_and_imports_a_snapshot(tmp_path, image):
    ((_, line),) = markdown.blocks(REPOSITORY / "docs/guides/containers.md", "sh")
    *words, file = line.rpartition(" consul ")[2].replace("/consul/data/", "").split()
    consul = processes.consul(tmp_path / "consul", name="old-host-name")
    try:
        consul.start()
        consul.put("/v1/agent/service/register", {"Name": "pg"})
        consul.put("/v1/kv/kept", "1")
        save = [*words, f"-http-addr={consul.address}", tmp_path / "saved"]
        subprocess.run([*consul.command, *save], check=True, timeout=60)
    finally:
        consul.kill()
    ports = Ports.draw()
    (tmp_path / "consul/config/a.json").write_text(json.dumps({"ports": ports_of(ports)}))
    command = image("agent", "-server", "-bootstrap", "-bind=127.0.0.1", CONSUL_UID="0")
    refused = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (refused.returncode, file in refused.stderr) == (1, True)

    (tmp_path / "saved").rename(consul.data_dir / file)
    agent = Launched("new", command, tmp_path, ports=ports)
    for expected in ("1", "2"):  # a restart imports nothing
        agent.launch()
        try:
            wait_for("the agent", lambda: answer(agent), seconds=40)
            assert len(agent.get("/v1/catalog/service/pg")) == 1
            assert agent.request("GET", "/v1/kv/kept?raw").text == expected
            agent.put("/v1/kv/kept", "2")
        finally:
            agent.kill()


def test_a_server_leaves_the_volume_of_a_consul_server_unchanged(tmp_path, image):
    (tmp_path / "consul/data/raft/wal").mkdir(parents=True)
    (tmp_path / "consul/config/a.json").write_text(json.dumps({"ports": ports_of(Ports.draw())}))
    command = image("agent", "-server", "-bootstrap", "-bind=127.0.0.1")
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, "snapshot" in done.stderr) == (1, True)
    assert {path.name for path in (tmp_path / "consul/data").rglob("*")} == {"raft", "wal"}
