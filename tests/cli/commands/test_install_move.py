"""What a move from Consul, and the way back, check first. ``soak.hosts.from_consul`` runs both."""

import json
import os
import pwd
import socket
from pathlib import Path

import pytest
from msgspec.structs import replace
from support import consul_snapshots

from lictor.cli.commands.install.consul import probe, process, rehearsal, translation, way_back
from lictor.cli.commands.install.consul.failed_start import state_holders
from lictor.cli.commands.install.consul.record import Replaced
from lictor.daemon.host_env import load_on_host
from lictor.process.errors import Failure
from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.model.server_tags import CLUSTER_ID, RAFT_ID
from lictor.registry.state.store import State

CONSUL = Replaced(
    program="/usr/bin/absent",
    user="consul",
    working_directory="/",
    data_dir="/opt/consul",
    config_paths=(),
    settings={},
    unit_lines=(),
    service_lines=("User=consul",),
    own_files=(),
    is_enabled=True,
    dependents=(),
)
AGENT = 'data_dir = "/data"\nbind_addr = "127.0.0.1"\n'


@pytest.mark.parametrize(
    ("ports", "user", "first_open", "is_granted"),
    [
        ("dns = 53", "consul", 1024, True),
        ("http = 80", "consul", 1024, True),
        ("serf_lan = 301", "consul", 1024, True),
        ("dns = -1", "consul", 1024, False),
        ("dns = 53", "root", 1024, False),
        ("dns = 53", "consul", 0, False),
    ],
)
def test_the_unit_gets_low_ports_only_if_it_needs_them(
    ports, user, first_open, is_granted, tmp_path, monkeypatch
):
    (setting := tmp_path / "start").write_text(f"{first_open}\n")
    monkeypatch.setattr(rehearsal, "FIRST_OPEN_PORT", setting)
    config = load_on_host(paths=(), fragments=[f"{AGENT}ports {{ {ports} }}"]).config
    granted = rehearsal.with_low_ports(replace(CONSUL, user=user), config)
    assert (rehearsal.LOW_PORTS in granted.service_lines) == is_granted


def test_the_rehearsal_has_the_sandbox_but_runs_no_command_of_consul():
    sandbox = ("User=consul", "ExecPaths=/usr", "RuntimeDirectory=consul")
    consul = replace(CONSUL, service_lines=(*sandbox, "ExecStartPre=/bin/rm /run/consul/pid"))
    lines = translation.sections(rehearsal.probe_unit(consul, Path("/run/x")))["Service"]
    assert {*sandbox, "RuntimeDirectoryPreserve=yes"} <= set(lines)
    assert not any("/bin/rm" in line for line in lines)


@pytest.fixture
def port():
    """A port on which this process listens."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()[1]


def problems(port, settings="", *, held=True, program="true"):
    own = f"{AGENT}ports {{ dns = -1, http = -1, serf_lan = {port} }}"
    ports = process.listening_ports(os.getpid()) if held else frozenset()
    request = probe.Probe(
        program=program, paths=(), fragments=(own, settings), ports=ports, variables=frozenset()
    )
    return " ".join(probe.problems(request))


def test_only_a_port_that_consul_does_not_hold_is_in_the_way(port):
    assert not problems(port)
    assert str(port) in problems(port, held=False)


@pytest.mark.parametrize(
    "settings",
    [
        'pid_file = "/absent/pid"',
        'log_file = "/absent/"',
        'ca_file = "/absent/ca.pem"',
        'ports { http = 8500 }\naddresses { http = "unix:///absent/http" }',
    ],
)
def test_a_file_that_the_agent_cannot_use_is_named(port, settings):
    assert "/absent" in problems(port, settings)


def test_a_program_that_cannot_run_is_named(port):
    assert "/absent/lictor" in problems(port, program="/absent/lictor")


def server(name, *, lictor=True, **tags):
    tags |= {"role": "consul", "port": "8300"} | ({RAFT_ID: "7"} if lictor else {})
    return Member(name=name, address="10.0.0.1", port=8301, tags=tags, status=MemberStatus.ALIVE)


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        ([], []),
        ([server("h1"), server("h2", lictor=False)], []),
        ([server("h1", lictor=False), server("h2")], []),
        ([server("h1"), server("h2"), server("h3", lictor=False)], ["h2"]),
        ([server("h2", **{CLUSTER_ID: "5"}), server("h3")], ["h2", "h3"]),
    ],
    ids=["alone", "first", "not heard", "heard", "cluster formed"],
)
def test_before_the_import_only_servers_that_know_the_offer_hold_the_state(members, expected):
    assert state_holders("h1", State(), members) == expected


@pytest.mark.parametrize("names", [["h1"], ["h1", "h2", "h3"]])
def test_after_the_import_every_other_server_holds_the_state_even_if_it_is_down(names):
    service = consul_snapshots.SERVICE | {"ID": "consul", "Service": "consul"}
    nodes = (consul_snapshots.NODE | {"Node": name, "ID": ""} for name in names)
    records = (consul_snapshots.record(0, node | {"Service": service}) for node in nodes)
    _, imported = consul_snapshots.read(*records)
    (own := State()).replace(imported, index=5)
    assert state_holders("h1", own, []) == names[1:]


@pytest.mark.parametrize("content", ['{"last_seen_unix":1}', ""])
def test_the_time_of_a_servers_last_run_is_renewed(content, tmp_path):
    assert not list(way_back.plan_renewal(str(tmp_path)))
    (path := tmp_path / "server_metadata.json").write_text(content)
    (renewal,) = way_back.plan_renewal(str(tmp_path))
    assert path.read_text() == content
    renewal.action(0)
    assert json.loads(path.read_text())["last_seen_unix"] == pytest.approx(
        path.stat().st_mtime, abs=60
    )


@pytest.fixture
def intact(tmp_path, monkeypatch):
    """A Consul that can return."""
    for name in ("consul.service", "consul.hcl", "serf/local.snapshot", "consul"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("#!/bin/sh\n")
    (tmp_path / "consul").chmod(0o755)
    monkeypatch.setattr(way_back, "UNIT_FOLDERS", [tmp_path])
    monkeypatch.setattr(way_back, "as_user", lambda _: [])
    consul = replace(
        CONSUL,
        program=str(tmp_path / "consul"),
        user=pwd.getpwuid(os.getuid()).pw_name,
        data_dir=str(tmp_path),
        config_paths=(str(tmp_path / "consul.hcl"),),
    )
    way_back.require_return(consul, accept_loss=False)
    return consul


@pytest.mark.parametrize("name", ["consul.service", "consul.hcl", "serf/local.snapshot", "consul"])
def test_the_way_back_is_refused_without_a_file_of_consul(intact, tmp_path, name):
    (tmp_path / name).unlink()
    with pytest.raises(Failure, match="gone"):
        way_back.require_return(intact, accept_loss=False)


@pytest.mark.parametrize(
    ("change", "remedy"),
    [({"user": "no-such-user"}, "useradd"), ({"needs_setcap": True}, "setcap")],
)
def test_the_way_back_is_refused_without_the_user_or_the_capability(intact, change, remedy):
    with pytest.raises(Failure, match=remedy):
        way_back.require_return(replace(intact, **change), accept_loss=False)


def test_the_way_back_is_refused_for_a_setting_that_consul_lacks_but_not_for_a_flag(intact):
    script = "#!/bin/sh\necho '{}' >&2; exit 1\n"
    Path(intact.program).write_text(script.format("data_dir cannot be empty"))
    way_back.require_return(intact, accept_loss=False)
    Path(intact.program).write_text(script.format("Error parsing a: invalid config key history"))
    with pytest.raises(Failure, match="history"):
        way_back.require_return(intact, accept_loss=False)


@pytest.mark.parametrize(("exited_at", "error"), [(0, way_back.NoAnswer), (2e6, way_back.Exited)])
def test_a_process_that_only_lives_is_no_answer(exited_at, error, monkeypatch):
    unit = {"ActiveState": "active", "Job": "", "ExecMainExitTimestampMonotonic": int(exited_at)}
    monkeypatch.setattr(way_back, "properties", lambda *_: unit)
    monkeypatch.setattr(way_back, "consul_pid", os.getpid)
    monkeypatch.setattr(way_back.system, "run", lambda *_: "")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        flags = f"{AGENT}ports {{ http = {closed.getsockname()[1]} }}"
        consul = replace(CONSUL, settings={"01-consul-flags.hcl": flags})
        with pytest.raises(Failure) as raised:
            way_back.await_consul(consul, 1.0, 0.1)
    assert raised.type is error


@pytest.mark.parametrize(
    ("variables", "setting", "expected"),
    [
        ({"HOME": "/"}, "", {}),
        ({}, "a.hclic", {"CONSUL_LICENSE_PATH": "/etc/a.hclic"}),
        ({"CONSUL_LICENSE_PATH": "/b"}, "a.hclic", {"CONSUL_LICENSE_PATH": "/b"}),
        ({"CONSUL_LICENSE": "text", "CONSUL_LICENSE_PATH": "/b"}, "", {"CONSUL_LICENSE": "text"}),
    ],
)
def test_the_export_gets_the_licence_that_consul_uses(variables, setting, expected):
    assert translation.license_variables(variables, setting, Path("/etc")) == expected
