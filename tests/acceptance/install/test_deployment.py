"""The systemd unit and the image's entry point, run without systemd and without an engine."""

import configparser
import json
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from support.polling import wait_for
from support.processes import REPOSITORY, Agent, Ports, lictor_command

UNIT = REPOSITORY / "deploy/lictor.service"
ENTRY = REPOSITORY / "deploy/docker-entrypoint.sh"
PRINT_CONFIGURATION = """#!/bin/sh
for word; do cat -- "${word#*=}" "${word#*=}"/*.json 2>/dev/null || true; done
"""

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
            assert str(agent.stop()) == service["SuccessExitStatus"]
            assert manager.recv(100) == b"STOPPING=1"
        finally:
            agent.kill()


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
    for folder in ("bin", "config"):
        (tmp_path / folder).mkdir()
    shutil.copy(ENTRY, tmp_path)
    defaults = (ENTRY.parent / "image-defaults.json").read_text()
    (tmp_path / "image-defaults.json").write_text(defaults.replace("/consul", str(tmp_path)))
    script = tmp_path / "bin/lictor"
    script.write_text(f'#!/bin/sh\nexec {shlex.join(lictor_command())} "$@"\n')
    script.chmod(0o755)
    (tmp_path / "bin" / ENTRY.name).symlink_to(tmp_path / ENTRY.name)
    path = os.pathsep.join([str(tmp_path / "bin"), str(Path(sys.executable).parent), os.defpath])

    def command(*words, **variables):
        variables |= {"PATH": path, "CONSUL_CONFIG_DIR": tmp_path / "config"}
        dockerfile = (REPOSITORY / "Dockerfile").read_text()
        entry = json.loads(dockerfile.partition("\nENTRYPOINT ")[2].partition("\n")[0])
        if shutil.which(entry[0], path=path) is None:  # the init is not a development dependency
            entry = entry[-1:]
        return ["env", *(f"{name}={value}" for name, value in variables.items()), *entry, *words]

    return command


@pytest.mark.parametrize("own_data", [False, True])
def test_the_agent_gets_the_folders_and_variables_of_consuls_image(tmp_path, image, own_data):
    ports = Ports.draw()
    data = tmp_path / ("own" if own_data else "data")
    mounted = {"ports": ports_of(ports), "node_meta": {"from": "a file"}}
    (tmp_path / "config/a.json").write_text(
        json.dumps(mounted | ({"data_dir": str(data)} if own_data else {}))
    )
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
        assert (tmp_path / "config/local.json").stat().st_mode & 0o777 == 0o600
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


@pytest.mark.parametrize("is_writable", [True, False])
@pytest.mark.parametrize(
    "line",
    [
        "agent",
        "agent -config-dir {}",
        "consul agent -dev -config-dir={}/",
        "consul agent --config-dir={}/../config",
        "/bin/consul agent -config-dir {}",
        "lictor agent -dev",
        "consul agent -config-file={}/local.json",
        "sh -c 'lictor agent -config-dir={}'",
    ],
)
def test_the_local_config_is_read_once_or_nothing_starts(tmp_path, image, line, is_writable):
    (tmp_path / "bin/lictor").write_text(PRINT_CONFIGURATION)
    if not is_writable:
        (tmp_path / "config").rmdir()  # root may write to every folder that exists
    words = shlex.split(line.format(tmp_path / "config"))
    command = image(*words, CONSUL_LOCAL_CONFIG='{"acl": {}}', TMPDIR=tmp_path)
    done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    expected = (1, 0) if words[0] == "sh" and not is_writable else (0, 1)
    assert (done.returncode, done.stdout.count('"acl"')) == expected, done.stderr


def test_a_server_leaves_the_volume_of_a_consul_server_unchanged(tmp_path, image):
    (tmp_path / "data/raft/wal").mkdir(parents=True)
    (tmp_path / "config/a.json").write_text(json.dumps({"ports": ports_of(Ports.draw())}))
    command = image("agent", "-server", "-bootstrap", "-bind=127.0.0.1")
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, "snapshot" in done.stderr) == (1, True)
    assert {path.name for path in (tmp_path / "data").rglob("*")} == {"raft", "wal"}
