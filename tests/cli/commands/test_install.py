"""The decisions of ``lictor install``. No test here applies a plan: see ``tests/soak/hosts``."""

import os
import re
import socket
import subprocess
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from cryptography import x509

from lictor.cli.commands.init.inventory import HostSpec
from lictor.cli.commands.init.plan import HOST_FILES
from lictor.cli.commands.install import bootstrap, changes, command, driver, layout, survey, system
from lictor.cli.commands.install.backup import Backup, check_successor
from lictor.cli.commands.install.facts import Entry, Facts, Request, Unit
from lictor.cli.commands.install.layout import AGENT_UNIT, CONFIG, DATA, DNS_UNIT, SETTINGS, UNITS
from lictor.cli.commands.install.plan import (
    missing_settings,
    notes,
    plan_install,
    plan_uninstall,
    resolved_steps,
)
from lictor.cli.commands.install.preview import port_problems, preview
from lictor.cli.commands.install.program import obstacle
from lictor.cli.commands.install.readiness import await_member
from lictor.cli.commands.install.rules import Source, choose_source, first_server
from lictor.cli.commands.install.survey import shipped_units
from lictor.process.errors import Failure
from lictor.registry.config import AgentConfig, InterfaceAddress, Listen, Listeners
from lictor.registry.hosts.certificates import Pair
from lictor.registry.hosts.credentials import Credentials, Enrollment
from lictor.registry.hosts.invitation_text import InvitationText
from lictor.registry.hosts.messages import Grant, Placement
from lictor.registry.server.readiness import AWAITS_REMOVAL

RUNNING = Unit(is_active=True, is_enabled=True, has_process=True)
BARE = Facts(
    hostname="S1.example.com",
    addresses=[InterfaceAddress("lo", "127.0.0.1"), InterfaceAddress("eth0", "10.0.0.1")],
    program=Path("/usr/bin/lictor"),
    shipped_units=shipped_units(),
    units={layout.RESOLVED_UNIT: RUNNING},
)
NEW = Request(new_cluster=True)
INVITED = Request(invitation=InvitationText(id="1", secret="hush", servers=(), root_keys=(b"ca",)))
FOLDER = Request(folder=Path("/srv/s1"))
SERVER = HostSpec("s1", "10.0.0.1", "dc1", is_server=True)


def plan(request, facts):
    source = choose_source(request, facts)
    return plan_install(request, facts, source, preview(request, facts, source).config)


def written(planned):
    return {it.path: it.content for it in planned if isinstance(it, changes.Write)}


def installed(**credentials):
    """The host after the plan for a new cluster."""
    planned = plan(NEW, BARE)
    made = (it for it in planned if isinstance(it, changes.MakeDirectory))
    place = Placement(name="s1", datacenter="dc1", primary_datacenter="dc1", server=True)
    grant = Grant(placement=place, generation=1, issued_at=0, roots=(), signing_key_id="")
    held = Credentials(
        key="",
        key_root_id="",
        grant=grant,
        enrollment=Enrollment(address="10.0.0.1"),
        known_roots=(b"ca",),
        adopted_key_id="first",
    )
    return replace(
        BARE,
        users={"lictor", "lictor-proxy"},
        groups={"lictor", "lictor-proxy"},
        units=dict.fromkeys(
            (layout.RESOLVED_UNIT, AGENT_UNIT, DNS_UNIT, layout.NAMES_UNIT), RUNNING
        ),
        directories={it.path: Entry(it.owner, it.mode, group=it.group) for it in made},
        files=written(planned),
        given={"enroll_file": "absent"},
        has_data=True,
        credentials=msgspec.structs.replace(held, **credentials),
    )


def test_the_first_server_is_secured_and_keeps_no_bootstrap_setting():
    config = preview(NEW, BARE, choose_source(NEW, BARE)).config
    assert (config.node_name, config.bind_addr, config.server) == ("s1", "10.0.0.1", True)
    assert config.acl.default_policy == "deny"
    assert config.snapshot_agent.local_storage.path == str(layout.SNAPSHOTS)
    assert (config.bootstrap, config.bootstrap_expect) == (False, 0)
    assert config.enroll_file


def test_the_units_name_this_hosts_program():
    files = written(plan(NEW, BARE))
    for name in shipped_units():
        assert b"/usr/bin/lictor " in files[UNITS / name]
        assert b"/usr/local/bin" not in files[UNITS / name]


@pytest.mark.parametrize("request_", [NEW, INVITED, Request()])
def test_a_repeated_command_changes_nothing(request_):
    assert plan(request_, installed()) == []


@pytest.mark.parametrize("name", ["lictor", "lictor-sidecar", "lictor-node-proxy"])
@pytest.mark.parametrize(
    "found", [Entry("root", 0o755), Entry("ann", 0o700), Entry("root", 0o2750, group="users")]
)
def test_a_folder_for_tokens_is_closed_whoever_created_it(name, found):
    facts, group = installed(), "lictor" if name == "lictor" else "lictor-proxy"
    assert facts.directories[Path("/etc", name)] == Entry("root", 0o2750, group=group)
    facts.directories[Path("/etc", name)] = found
    assert plan(Request(), facts) == [
        changes.Run(("chown", f"root:{group}", f"/etc/{name}")),
        changes.Run(("chmod", "2750", f"/etc/{name}")),
    ]


def test_a_server_from_init_with_its_own_data_dir_gets_the_snapshot_schedule():
    files = {CONFIG / "agent.hcl": b"# Written by `lictor init`"}
    facts = replace(BARE, files=files, given={"data_dir": str(DATA)})
    missing = missing_settings(Request(), facts, Source.EXISTING, is_server=True)
    assert missing.keys() == {layout.DEFAULTS}


def test_the_ca_of_a_new_cluster_signs_for_no_other_site(tmp_path, monkeypatch):
    monkeypatch.setattr(bootstrap, "INIT_DIRECTORY", tmp_path)
    bootstrap.create_secrets(SERVER)
    root = x509.load_pem_x509_certificate((tmp_path / "ca.pem").read_bytes())
    limits = root.extensions.get_extension_for_class(x509.NameConstraints).value
    assert limits.permitted_subtrees == [x509.DNSName("consul"), x509.DNSName("localhost")]


BACKUP = Backup(b"data", "dc1", Pair(b"", b""), clients=frozenset({"app"}), servers=())
REBUILD = Request(new_cluster=True, backup=BACKUP)


@pytest.mark.parametrize("unfinished", [None, SERVER])
@pytest.mark.parametrize("files", [{}, {layout.RESTORED: b"of another file"}])
def test_a_snapshot_is_refused_where_another_cluster_has_begun(unfinished, files):
    facts = replace(installed(), unfinished=unfinished)
    facts.files.update(files)
    with pytest.raises(Failure, match="this file"):
        plan(REBUILD, facts)


def test_a_server_without_data_is_rebuilt_once():
    facts = installed()
    lost = replace(facts, has_data=False, credentials=None)
    assert changes.CreateSecrets(SERVER, backup=BACKUP) in plan(REBUILD, lost)
    facts.files[layout.RESTORED] = BACKUP.digest
    assert plan(REBUILD, facts) == []


@pytest.mark.parametrize("other", [{"name": "app"}, {"datacenter": "dc2"}])
def test_a_rebuilt_server_must_fit_the_snapshot(other):
    check_successor(BACKUP, SERVER)
    with pytest.raises(Failure):
        check_successor(BACKUP, msgspec.structs.replace(SERVER, **other))


def test_a_new_version_replaces_units_but_restarts_nothing():
    planned = plan(Request(), replace(installed(), shipped_units={AGENT_UNIT: "[Unit]"}))
    assert list(written(planned)) == [UNITS / AGENT_UNIT]
    assert planned[1:] == [changes.Run(("systemctl", "daemon-reload"))]


def test_an_upgrade_writes_the_unit_of_the_proxy_and_restarts_a_running_docker_sync():
    facts, sync, proxy = installed(), layout.SYNC_UNIT, layout.SYNC_PROXY_UNIT
    del facts.files[UNITS / proxy]
    facts.files[UNITS / sync] += b"# of a former release"
    assert changes.Start(sync) not in plan(Request(), facts)
    facts.units[sync] = RUNNING
    planned = plan(Request(), facts)
    assert written(planned).keys() == {UNITS / sync, UNITS / proxy}
    assert planned[2:] == [changes.systemctl("daemon-reload"), changes.Start(sync)]
    assert changes.Remove(UNITS / proxy) in plan_uninstall(installed().files)


def test_a_changed_unit_of_the_containers_proxy_asks_for_a_restart_since_it_has_no_reload():
    facts, proxy = installed(), layout.SYNC_PROXY_UNIT
    facts.files[UNITS / proxy] += b"# of a former release"
    facts.units[proxy] = RUNNING
    planned = plan(Request(), facts)
    assert changes.Start(proxy) not in planned
    advice = "\n".join(notes(facts, preview(Request(), facts, Source.EXISTING).config, planned))
    assert "systemctl restart lictor-sync-proxy" in advice
    assert "reload" not in advice


def test_systemd_leaves_the_children_of_the_containers_proxy_to_their_parent():
    settings = shipped_units()[layout.SYNC_PROXY_UNIT].splitlines()
    assert {"KillMode=mixed", "OOMPolicy=continue"} <= set(settings)


@pytest.mark.parametrize(
    ("options", "has_mesh"),
    [
        *((it, True) for it in ("-mesh", "-all --mesh -listen=:1", "-mesh=true")),
        *((it, False) for it in ("", "-all", "-mesh=false", "-project=my-mesh")),
    ],
)
def test_the_proxy_of_the_docker_sync_runs_only_with_the_mesh(options, has_mesh):
    unit = shipped_units()[layout.SYNC_PROXY_UNIT]
    script = re.search(r"ExecCondition=/bin/sh -c '(.*)'", unit)[1].replace("$$", "$")
    environment = {"OPTIONS": options, "PATH": os.defpath}
    condition = subprocess.run(["/bin/sh", "-c", script], env=environment, check=False)
    assert condition.returncode == (0 if has_mesh else 1)
    facts = installed()
    facts.units[layout.SYNC_UNIT] = RUNNING
    facts.files[layout.SYNC_SETTINGS] = f'# OPTIONS=-mesh\nOPTIONS="{options}"\n'.encode()
    assert plan(Request(), facts) == [changes.Start(layout.SYNC_UNIT)] * has_mesh
    facts.units[layout.SYNC_PROXY_UNIT] = RUNNING
    assert plan(Request(), facts) == []


@pytest.mark.parametrize("request_", [NEW, Request()])
def test_an_interrupted_new_cluster_continues(request_, lictor, tmp_path):
    lictor("init", str(tmp_path), "-server=s1=10.0.0.1")
    facts = replace(installed(), unfinished=SERVER, config_paths=[tmp_path / "s1/agent.hcl"])
    first, *rest = plan(request_, facts)
    assert first.server == SERVER
    assert changes.describe(first) not in map(changes.describe, plan(NEW, BARE))
    assert rest == [changes.Bootstrap(DATA), changes.Start(AGENT_UNIT)]


def test_an_interrupted_new_cluster_keeps_its_snapshot_directory(tmp_path):
    own, first = tmp_path / "backup.hcl", tmp_path / layout.FIRST_START.name
    own.write_text('snapshot_agent { local_storage { path = "/srv/backup" } }')
    first.write_bytes(bootstrap.FIRST_SETTINGS)
    facts = replace(installed(), unfinished=SERVER, config_paths=[own, first])
    assert b"/srv/backup" in written(plan(NEW, facts))[layout.DROP_IN]


def test_a_file_of_the_operator_overrides_the_default_snapshots(tmp_path):
    for path, content in installed().files.items():
        if path.parent == CONFIG:
            (tmp_path / path.name).write_bytes(content)
    (tmp_path / "backup.hcl").write_text(
        'snapshot_agent { local_storage { path = "/srv/backup" } }'
    )
    facts = replace(installed(), config_paths=sorted(tmp_path.iterdir()))
    assert b"/srv/backup" in written(plan(Request(), facts))[layout.DROP_IN]


def test_a_host_that_has_lost_its_data_can_only_enroll():
    facts = replace(installed(), has_data=False, credentials=None, units={})
    for request in (NEW, Request()):
        with pytest.raises(Failure, match="host invite"):
            plan(request, facts)
    assert plan(INVITED, facts)[-1] == changes.Start(AGENT_UNIT)


def test_a_former_client_that_enrolls_as_a_server_gets_the_snapshot_schedule():
    facts = installed()
    del facts.files[layout.DEFAULTS]
    assert written(plan(Request(), facts)).keys() == {layout.DEFAULTS}


def test_a_host_does_not_enroll_while_its_former_agent_runs():
    with pytest.raises(Failure, match="systemctl stop"):
        plan(INVITED, replace(installed(), has_data=False, credentials=None))


@pytest.mark.parametrize("request_", [NEW, INVITED, Request()])
def test_a_refused_copy_is_no_member(request_):
    with pytest.raises(Failure, match="a copy of s1"):
        plan(request_, replace(installed(), copy_refusal="It is a copy of s1."))


def test_the_wait_ends_when_the_agent_turns_out_to_be_a_copy(tmp_path, monkeypatch):
    monkeypatch.setattr(system, "unit_state", lambda _: RUNNING)
    (tmp_path / "host").mkdir()
    (tmp_path / "host/refused-copy").write_text("It is a copy of s1.")
    off = Listen("127.0.0.1", -1)
    listeners = Listeners(rpc=off, serf_lan=off, serf_wan=off, http=())
    config = AgentConfig(data_dir=str(tmp_path), listeners=listeners)
    with pytest.raises(Failure, match="a copy of s1"):
        await_member(config, resolves=False, timeout=1)


@pytest.mark.parametrize(
    ("status", "body", "datacenters", "complaint"),
    [
        (200, "ready", ["dc1", "dc2"], None),
        (503, f"not ready: {AWAITS_REMOVAL}", ["dc1", "dc2"], None),
        (503, "not ready: nobody reaches it", ["dc1", "dc2"], "nobody reaches it"),
        (200, "ready", ["dc2"], "primary dc1"),
    ],
)
def test_a_leader_alone_makes_no_member_ready(
    agent, reply, tmp_path, monkeypatch, status, body, datacenters, complaint
):
    monkeypatch.setattr(system, "unit_state", lambda _: RUNNING)
    monkeypatch.setattr(system, "run", lambda *_: "")
    agent.answers["GET /v1/lictor/ready"] = reply(status, body.encode())
    agent.answers["GET /v1/status/leader"] = "10.0.0.1:8300"
    agent.answers["GET /v1/catalog/datacenters"] = [datacenters]
    off, http = Listen("127.0.0.1", -1), Listen("127.0.0.1", int(agent.address.split(":")[1]))
    config = AgentConfig(
        data_dir=str(tmp_path),
        listeners=Listeners(rpc=off, serf_lan=off, serf_wan=off, http=(http,)),
        server=True,
        advertise_lan="10.0.0.1",
        datacenter="dc2",
        primary_datacenter="dc1",
    )
    with pytest.raises(Failure, match=complaint) if complaint else nullcontext():
        await_member(config, resolves=False, timeout=0, is_new=True)
    assert "GET /v1/lictor/ready" in agent.requests


@pytest.mark.parametrize(
    ("request_", "credentials", "cause"),
    [
        (NEW, {"adopted_key_id": ""}, "data of"),
        (INVITED, {"known_roots": (b"other",)}, "data of"),
        (FOLDER, {}, "data of"),
        (INVITED, {"is_removed": True}, "removed"),
    ],
)
def test_a_member_does_not_become_another_host(request_, credentials, cause):
    with pytest.raises(Failure, match=cause):
        plan(request_, installed(**credentials))


@pytest.mark.parametrize(
    ("request_", "facts", "cause"),
    [
        *((it, {"has_data": True}, "data of") for it in (NEW, INVITED, FOLDER)),
        (Request(), {}, "no configuration"),
        (INVITED, {"unfinished": SERVER}, "-new-cluster"),
        (INVITED, {"given": {"bootstrap_expect": 1}}, "bootstrap"),
        (NEW, {"given": {"retry_join": ["a"]}}, "retry_join"),
        (NEW, {"given": {"acl": {"enabled": False}}}, "acl.enabled"),
        (NEW, {"files": {CONFIG / "agent.hcl": b""}}, "agent.hcl"),
        (NEW, {"files": {UNITS / AGENT_UNIT: b"[Unit]"}}, "did not write"),
        (NEW, {"hostname": "a b"}, "-node"),
        (NEW, {"data_dir": Path("/home/me/data")}, "/home/me/data"),
        (replace(NEW, settings={"bind_addr": "10.0.0.2"}), {}, "10.0.0.1"),
        (Request(), {"has_data": True, "folder_data": CONFIG / "data"}, "both"),
    ],
)
def test_an_unfit_host_is_refused(request_, facts, cause):
    with pytest.raises(Failure, match=cause):
        plan(request_, replace(BARE, **facts))


@pytest.mark.skipif(CONFIG.exists() or DATA.exists(), reason="this machine has an installed agent")
def test_a_folder_from_init_is_copied_and_its_data_moved(lictor, tmp_path, monkeypatch):
    lictor("init", str(tmp_path), "-server=s1=10.0.0.1")
    folder = tmp_path / "s1"
    (folder / "data").mkdir()
    (folder / "data/node-id").touch()
    monkeypatch.setattr(survey, "stable_program", lambda: BARE.program)
    monkeypatch.setattr(system, "unit_state", lambda _: Unit())
    planned = plan(Request(folder=folder), survey.survey(folder))
    copied = {it for it in written(planned) if it.is_relative_to(CONFIG)}
    assert copied == {SETTINGS, layout.DEFAULTS, *(CONFIG / name for name in HOST_FILES)}
    assert f'data_dir = "{DATA}"'.encode() in written(planned)[SETTINGS]
    assert changes.MoveData(folder / "data", DATA) in planned


def test_data_moves_into_a_mounted_disk(tmp_path):
    (tmp_path / "old/raft").mkdir(parents=True)
    (tmp_path / "old/raft/log").write_text("entries")
    (tmp_path / "new/lost+found").mkdir(parents=True)
    system.move_tree(tmp_path / "old", tmp_path / "new")
    assert (tmp_path / "new/raft/log").read_text() == "entries"
    assert list(tmp_path.iterdir()) == [tmp_path / "new"]


def test_several_addresses_need_a_choice():
    facts = replace(BARE, addresses=[*BARE.addresses, InterfaceAddress("docker0", "172.17.0.1")])
    with pytest.raises(Failure, match=r"(?s)-bind=10\.0\.0\.1.*-bind=172\.17\.0\.1"):
        plan(NEW, facts)
    assert first_server(replace(NEW, settings={"bind_addr": "10.0.0.1"}), facts) == SERVER


def test_another_data_directory_becomes_writable_unless_it_is_shared():
    facts = replace(installed(), data_dir=Path("/srv/lictor"))
    assert b'ReadWritePaths="/srv/lictor"' in written(plan(Request(), facts))[layout.DROP_IN]
    shared = {facts.data_dir: Entry("root", 0o755, frozenset({"www"}))}
    with pytest.raises(Failure, match="other files"):
        plan(Request(), replace(facts, directories=shared))


def test_the_resolver_is_set_up_only_where_resolved_runs():
    assert changes.Start(DNS_UNIT) in plan(NEW, BARE)
    assert DNS_UNIT not in str(plan(NEW, replace(BARE, units={})))


def test_the_boot_waits_for_names_only_where_they_are_set_up_and_the_wait_is_wanted():
    enable = changes.Run(("systemctl", "enable", layout.NAMES_UNIT))
    assert enable in plan(NEW, BARE)
    for units in ({}, BARE.units | {layout.NAMES_UNIT: Unit(is_masked=True)}):
        assert enable not in plan(NEW, replace(BARE, units=units))


def test_the_units_for_names_do_not_depend_on_the_final_dot_of_the_domain():
    """A new cluster is planned with ``consul``, and its agent then stores ``consul.``."""
    facts = installed()
    assert plan(Request(), facts) == []
    place = msgspec.structs.replace(facts.credentials.grant.placement, domain="consul.")
    grant = msgspec.structs.replace(facts.credentials.grant, placement=place)
    held = msgspec.structs.replace(facts.credentials, grant=grant)
    assert plan(Request(), replace(facts, credentials=held)) == []


def test_the_steps_to_resolved_keep_the_name_servers_and_spare_a_local_resolver():
    given = "domain a\nsearch b c # d\n;nameserver 10.0.0.1\nnameserver 10.0.0.2\nnameserver fd::3"
    steps = " ".join(resolved_steps(given))
    assert "'DNS=10.0.0.2 fd::3'" in steps
    assert "'Domains=b c'" in steps
    assert not list(resolved_steps("nameserver 127.0.0.1"))


def test_uninstall_removes_only_generated_files():
    files = installed().files
    planned = plan_uninstall(files | {UNITS / "lictor-backup.service": b"[Unit]"})
    assert {it.path for it in planned if isinstance(it, changes.Remove)} == files.keys() - {
        SETTINGS,
        layout.DEFAULTS,
    }
    assert "backup" not in str(planned)
    assert plan_uninstall({}) == []


@pytest.mark.parametrize(
    ("folder", "mode", "uid", "is_usable"),
    [
        ("/opt/x", 0o755, 0, True),
        ("/root/x", 0o755, 0, False),
        ("/opt/x", 0o750, 0, False),
        ("/opt/x", 0o777, 0, False),
        ("/opt/x", 0o755, 1000, False),
    ],
)
def test_the_program_must_be_public_and_roots(folder, mode, uid, is_usable):
    def status(path):
        is_folder = path == Path(folder)
        return SimpleNamespace(st_mode=mode if is_folder else 0o755, st_uid=uid, st_gid=0)

    assert (obstacle(Path(folder, "bin/lictor"), status) == "") == is_usable


def test_a_taken_server_port_matters_only_to_a_server():
    with socket.create_server(("127.0.0.1", 0)) as other:
        off, taken = Listen("127.0.0.1", -1), Listen(*other.getsockname())
        config = AgentConfig(listeners=Listeners(rpc=taken, serf_lan=off, serf_wan=off))
        assert port_problems(config, as_server=False) == []
        assert taken.text in port_problems(config, as_server=True)[0]


@pytest.mark.parametrize(("uid", "cause"), [(1000, "root"), (0, "systemd")])
def test_it_needs_root_and_systemd(lictor, monkeypatch, tmp_path, uid, cause):
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    monkeypatch.setattr(command, "SYSTEMD_RUNTIME", tmp_path / "absent")
    outcome = lictor("install", "-new-cluster", "-dry-run")
    assert (outcome.code, outcome.stdout, cause in outcome.stderr) == (1, "", True)


def test_an_enrolled_server_of_a_secondary_needs_no_replication_token_in_a_file():
    place = Placement(name="s1", datacenter="dc2", server=True, primary_datacenter="dc1")
    grant = Grant(placement=place, generation=1, issued_at=0, roots=(), signing_key_id="")
    held = Credentials(
        key="", key_root_id="", grant=grant, enrollment=Enrollment(address="10.0.0.1")
    )
    _, warnings = preview(Request(), replace(BARE, credentials=held), Source.EXISTING)
    assert [each for each in warnings if "retry_join_wan" in each]
    assert not [each for each in warnings if "tokens.replication" in each]


@pytest.mark.parametrize("settings", [{}, {"retry_join": ("s1",), "server": True}])
def test_a_host_without_credentials_is_not_passed_off_as_ready(
    agent, reply, tmp_path, monkeypatch, capsys, settings
):
    monkeypatch.setattr(system, "unit_state", lambda _: RUNNING)
    monkeypatch.setattr(system, "run", lambda *_: "")
    agent.answers["GET /v1/lictor/ready"] = reply(503, b"not ready: it has no vote yet")
    off, http = Listen("127.0.0.1", -1), Listen("127.0.0.1", int(agent.address.split(":")[1]))
    listeners = Listeners(rpc=off, serf_lan=off, serf_wan=off, http=(http,))
    config = AgentConfig(data_dir=str(tmp_path), listeners=listeners, **settings)
    driver._conclude(Request(), BARE, Source.EXISTING, config, 0)
    assert "no vote yet" in capsys.readouterr().out


@pytest.mark.parametrize("is_managed", [False, True])
def test_only_a_managed_host_is_retired_with_host_remove(monkeypatch, capsys, is_managed):
    monkeypatch.setattr(driver, "exclusive_run", nullcontext)
    monkeypatch.setattr(driver, "removal", lambda: [changes.Call("Remove", lambda _: None)])
    monkeypatch.setattr(driver, "survey", lambda _: installed() if is_managed else BARE)
    monkeypatch.setattr(system, "remove", lambda _: None)
    driver.uninstall(dry_run=False)
    assert ("lictor host remove" in capsys.readouterr().out) == is_managed
