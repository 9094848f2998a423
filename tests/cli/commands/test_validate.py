import os
import socket
from pathlib import Path
from shutil import copy
from tempfile import TemporaryDirectory

import pytest
from support.mentions import Mentions

from lictor.registry.config import InterfaceAddress


def test_a_complete_configuration_is_valid(lictor, tmp_path):
    (tmp_path / "a.hcl").write_text(f'data_dir = "{tmp_path}/data"')
    (tmp_path / "b.json").write_text('{"server": true, "bootstrap": true}')
    outcome = lictor("validate", str(tmp_path))
    assert (outcome.code, outcome.stdout) == (0, "Configuration is valid!\n")
    assert outcome.stderr == Mentions("bootstrap = true")
    outcome = lictor("validate", "-quiet", str(tmp_path))
    assert (outcome.code, outcome.stdout, outcome.stderr) == (0, "", "")


def test_invalid_input_is_reported(lictor, tmp_path):
    (tmp_path / "a.hcl").write_text("bogus = 1")
    outcome = lictor("validate", str(tmp_path / "a.hcl"))
    assert (outcome.code, outcome.stdout) == (1, "")
    assert outcome.stderr == Mentions("invalid")
    assert lictor("validate").stderr == Mentions("files or directories")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('log_level = "loud"', "log_level"),
        ('recursors = ["1.2.3.4:x"]', "recursors"),
        ('telemetry { statsd_address = "h:x" }', "telemetry"),
        ('enable_syslog = true syslog_facility = "x"', "syslog_facility"),
        ('check { name = "a" http = "http://h" }', "positive Interval"),
        ('check { name = "a" args = ["true"] interval = "1s" }', "enable_local_script_checks"),
        ("service { port = 1 }", "needs a Name"),
        ('watches = [{ type = "key" args = ["true"] }]', 'needs "key"'),
        (
            'watches = [{ type = "nodes" handler_type = "http" token = "hunter2"'
            ' http_handler_config { path = "http://h" metod = "PUT" } }]',
            "unknown settings: metod",
        ),
        ('ca_file = "/nonexistent/ca.pem"', "/nonexistent/ca.pem"),
        ('addresses { http = "unix:///s" } unix_sockets { mode = "rw" }', "unix_sockets.mode"),
        ("auto_config { enabled = true }", '"auto_config.enabled" is not supported'),
    ],
)
def test_a_configuration_that_fails_at_startup_is_rejected(lictor, tmp_path, text, reason):
    (tmp_path / "a.hcl").write_text(f'data_dir = "{tmp_path}" bind_addr = "127.0.0.1" {text}')
    outcome = lictor("validate", str(tmp_path))
    assert outcome.code == 1
    assert reason in outcome.stderr
    assert "hunter2" not in outcome.stderr


def test_the_files_of_another_host_need_not_exist(lictor, tmp_path):
    text = 'data_dir = "/d" bind_addr = "127.0.0.1" ca_file = "/nonexistent/ca.pem"'
    (tmp_path / "a.hcl").write_text(text)
    assert lictor("validate", "-skip-host-checks", str(tmp_path)).code == 0


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        (
            'connect { enabled = true ca_config { leaf_ttl = "1h" } }',
            '"connect.ca_config.leaf_ttl"',
        ),
        ("connect { enabled = true ca_config { private_key_bits = 1 } }", "cannot create its CA"),
        ('check { name = "a" ttl = "1s" service_id = "web" }', 'no service "web" is defined'),
    ],
)
def test_checks_that_depend_on_stored_data_only_warn(lictor, tmp_path, text, warning):
    (tmp_path / "a.hcl").write_text(f'data_dir = "/d" bind_addr = "::1" server = true {text}')
    outcome = lictor("validate", str(tmp_path))
    assert outcome.code == 0
    assert warning in outcome.stderr


def test_consuls_data_directory_is_checked_while_its_agent_runs(lictor, tmp_path):
    old, new, config = tmp_path / "old", tmp_path / "new", tmp_path / "a.hcl"
    config.write_text(f'node_name = "c" data_dir = "{new}" consul_data_dir = "{old}"')
    for folder in ("serf", "services", "checks"):
        (old / folder).mkdir(parents=True)
    (old / "node-id").write_text("e38d8f2c-3dfe-50cf-69da-f557a4eb1043")
    with socket.create_server(("127.0.0.1", 0)) as gossip:
        (old / "serf/local.snapshot").write_text(f"alive: c 127.0.0.1:{gossip.getsockname()[1]}\n")
        assert lictor("validate", str(config)).code == 0
    for folder in ("services", "checks"):
        (old / folder / ("0" * 32)).touch()  # as after a loss of power
    outcome = lictor("validate", str(config))
    assert (outcome.code, sum("0" * 32 in line for line in outcome.stderr.splitlines())) == (1, 2)
    assert lictor("validate", "-skip-host-checks", str(config)).code == 0
    assert not new.exists()


@pytest.mark.parametrize(
    ("files", "code"),
    [
        ({"wal/wal-meta.db": b""}, 1),
        ({"raft.db": bytes(16) + bytes.fromhex("edda0ced 02000000")}, 1),
        ({"wal/wal-meta.db": b"", "raft.db": b"SQLite format 3\0" + bytes(8)}, 0),
    ],
    ids=["WAL", "BoltDB", "used by an earlier release"],
)
def test_a_server_refuses_consuls_raft_log(lictor, tmp_path, files, code):
    config, raft = tmp_path / "a.hcl", tmp_path / "data/raft"
    config.write_text(f'server = true bind_addr = "127.0.0.1" data_dir = "{raft.parent}"')
    for name, content in files.items():
        (raft / name).parent.mkdir(parents=True, exist_ok=True)
        (raft / name).write_bytes(content)
    assert lictor("validate", str(config)).code == code


@pytest.mark.parametrize("addresses", [[], ["10.0.0.1", "172.17.0.1"]])
@pytest.mark.parametrize(
    "text",
    [
        "",
        'bind_addr = "::"',
        'bind_addr = "{{ GetInterfaceIP `ens5` }}" client_addr = "127.0.0.1 {{ GetPrivateIP }}"',
        'advertise_addr = "{{ GetPrivateIPs }}" advertise_addr_ipv6 = "{{ GetPublicIP }}"',
        'recursors = ["{{ GetPrivateIP }}:53", "[{{ GetPublicIP }}]:53"]',
        'encrypt_file = "/none" service { name = "a" token_file = "/none" }',
        'retry_join = ["provider=aws tag_key=a tag_value=b"]',
    ],
)
def test_another_host_is_not_judged_by_this_one(lictor, tmp_path, monkeypatch, addresses, text):
    found = [InterfaceAddress("eth0", address) for address in addresses]
    monkeypatch.setattr("lictor.daemon.host_env.interface_addresses", lambda: found)
    monkeypatch.setattr("lictor.daemon.preflight.find_spec", lambda _: None)
    monkeypatch.setattr(socket, "gethostname", lambda: "not_a_label")
    (tmp_path / "a.hcl").write_text(f'data_dir = "{tmp_path}/a.hcl" {text}')
    outcome = lictor("validate", "-skip-host-checks", str(tmp_path))
    assert (outcome.code, outcome.stderr) == (0, "")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('bind_addr = "{{ GetPrivateIp }}"', "GetPrivateIp"),
        ('bind_addr = "{{ GetPublicInterfaces | attr `adress` }}"', "adress"),
        ('client_addr = "{{ GetPrivateIP }}" ports { dns = 8500 }', "both use"),
        ('encrypt_file = "/none" encrypt = "AAAA"', "both set"),
    ],
)
def test_a_mistake_on_any_host_is_found_for_another(lictor, tmp_path, text, reason):
    (tmp_path / "a.hcl").write_text(f'data_dir = "/d" {text}')
    outcome = lictor("validate", "-skip-host-checks", str(tmp_path))
    assert (outcome.code, outcome.stderr) == (1, Mentions(reason))


@pytest.fixture
def installed(tmp_path, monkeypatch):
    """The configuration directory of a unit whose user is ``nobody``, with a secret beside it."""
    with TemporaryDirectory() as name:  # only its owner can enter tmp_path
        (root := Path(name)).chmod(0o755)
        (folder := root / "etc").mkdir()
        (root / "token").write_text("hunter2")
        (folder / "a.hcl").write_text(
            f'data_dir = "/d" bind_addr = "127.0.0.1" encrypt_file = "/run/credentials/u/key"'
            f' acl {{ tokens {{ agent_file = "{root}/token" }} }}'
        )
        for path in root.rglob("*"):
            path.chmod(0o755)
        unit = f"User=root\nUser=nobody\nExecStart=lictor agent -config-dir={folder}\n"
        (tmp_path / "lictor.service").write_text(unit)
        monkeypatch.setattr("lictor.cli.commands.install.layout.UNITS", tmp_path)
        yield folder


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
@pytest.mark.parametrize("name", ["etc", "etc/a.hcl", "token"])
def test_a_file_that_the_installed_agent_cannot_read_is_named(lictor, installed, name):
    outcome = lictor("validate", str(installed))
    assert (outcome.code, outcome.stderr) == (0, Mentions("/run/credentials/u/key"))
    (installed.parent / name).chmod(0o700)
    outcome = lictor("validate", str(installed))
    assert (outcome.code, outcome.stderr) == (1, Mentions(str(installed.parent / name)))
    assert lictor("validate", "-skip-host-checks", str(installed)).code == 0
    draft = copy(installed / "a.hcl", installed.parent)
    assert lictor("validate", draft).code == 0


def test_a_file_that_the_sandbox_hides_is_named(lictor, installed, tmp_path, monkeypatch):
    monkeypatch.setattr("lictor.cli.commands.install.layout._HIDDEN", [installed.parent / "token"])
    (drop_ins := tmp_path / "lictor.service.d").mkdir()
    (drop_ins / "a.conf").write_text(f"User={os.geteuid()}\nProtectHome=yes\nPrivateTmp=yes\n")
    outcome = lictor("validate", str(installed))
    assert (outcome.code, outcome.stderr) == (1, Mentions(f"{installed.parent}/token"))
