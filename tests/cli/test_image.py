"""The decisions of the image's entry point. tests/containers runs it in real containers."""

import errno
import json
import os
import shlex
import subprocess
import tempfile
from pathlib import Path

import pytest

from lictor.cli.commands.agent.flags import PATHS, flags
from lictor.cli.console.flags import parse
from lictor.cli.image.agent import plan_agent
from lictor.cli.image.folders import PROGRAMS, Folders
from lictor.cli.image.mounts import Mounts
from lictor.cli.image.users import (
    CONSUL,
    LICTOR,
    ROOT,
    WITHOUT_FILE_ACCESS,
    User,
    choose_user,
    switch_command,
)
from lictor.process.errors import Failure

DEFAULT = User(0, LICTOR.gid)
VOLUME = "consul/data"


@pytest.fixture(autouse=True)
def _in_an_image(tmp_path, monkeypatch):
    (tmp_path / "consul/config").mkdir(parents=True)
    (tmp_path / PROGRAMS).mkdir(parents=True)
    (tmp_path / PROGRAMS / "consul").touch()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


@pytest.fixture
def default_image(tmp_path):
    """The image that is built without ``REPLACE_CONSUL``."""
    (tmp_path / PROGRAMS / "consul").unlink()


def folders(mounted="", **env):
    sources = dict.fromkeys(("data", VOLUME), "a" * 64) | dict.fromkeys(mounted.split(), "named")
    mountinfo = "\n".join(
        f"2 1 8:1 /volumes/{name}/_data {Path.cwd() / point} rw - ext4 /dev/sda1 rw"
        for point, name in sources.items()
    )
    return Folders(Path.cwd(), env, Mounts(mountinfo))


def planned(line, mounted="", **env):
    """The flags' values for the container's command ``line``."""
    words = line.partition("agent")[2].split() if line else None
    agent = plan_agent(words, folders(mounted, **env), env, names_program=line.startswith("consul"))
    return parse(flags(), agent.flags)[0]


def use(folder):
    Path(folder).mkdir(exist_ok=True)
    Path(folder, "node-id").touch()


@pytest.mark.parametrize(
    ("line", "in_file", "mounted", "used", "variable", "expected"),
    [
        ("agent", "", "", "", "", VOLUME),
        ("consul agent", "", "", "", "", VOLUME),
        ("agent", "own", VOLUME, "", "", VOLUME),
        ("consul agent -config-dir consul/config", "own", VOLUME, "", "", VOLUME),
        ("consul agent -config-file consul/config/a.json", "own", VOLUME, "", "", "own"),
        ("agent", "own/below", f"own {VOLUME}", "", "", "own/below"),
        ("agent", "own", VOLUME, "own", "", "own"),
        ("agent", "data", VOLUME, "", "", VOLUME),
        ("agent", "data", "", "", "", "data"),
        ("agent", "own", "own", "", "other", "other"),
        ("consul agent", "own", "own", "own", "other", "own"),
        ("agent --data-dir flag", "own", "own", "own", "other", "flag"),
        ('agent -hcl data_dir="flag"', "", VOLUME, "", "", "flag"),
        ("", "", VOLUME, "", "", VOLUME),
        ("", "", "data", "", "", "data"),
        ("", "", "data", VOLUME, "", VOLUME),
        ("", "own", f"own {VOLUME}", "data", "other", "data"),
    ],
)
def test_the_data_goes_where_it_is_or_where_it_lasts(
    line, in_file, mounted, used, variable, expected
):
    Path("consul/config/a.json").write_text(json.dumps({"data_dir": in_file}))
    if used:
        use(used)
    found = planned(line, mounted, CONSUL_DATA_DIR=variable)["data_dir"]
    assert Path(found).absolute() == Path(expected).absolute()


def test_a_client_takes_over_consuls_volume_unless_lictor_has_used_it():
    volume = Path(VOLUME).absolute()
    (volume / "serf").mkdir(parents=True)
    (volume / "serf/local.snapshot").touch()
    found = planned("agent -data-dir=" + str(volume))
    assert (Path(found["data_dir"]).parent, Path(found["consul_data_dir"])) == (volume, volume)
    (volume / "checksums").mkdir()
    found = planned("agent")
    assert (Path(found["data_dir"]), found["consul_data_dir"]) == (volume, None)


@pytest.mark.parametrize(
    "line",
    [
        "",
        "agent",
        "agent -config-dir consul/config",
        "agent -config-dir .",
        "consul agent -dev",
        "consul agent --config-dir=consul/../consul/config/",
        "consul agent -config-dir .",
        "consul agent -config-file=consul/config/local.json",
    ],
)
def test_the_local_config_is_read_once(line):
    image = folders()
    image.save_local_config("{}")
    paths = [Path(path).resolve() for path in planned(line, CONSUL_LOCAL_CONFIG="{}")[PATHS]]
    assert paths.count(image.config) + paths.count(image.local_config) == 1


def test_the_local_config_is_not_written_through_a_link():
    folders().local_config.symlink_to(Path.cwd() / "other")
    folders().save_local_config("{}")
    assert not Path("other").exists()


@pytest.mark.parametrize(
    "line",
    ["agent", "agent -config-dir consul/config", "consul agent", "consul agent -config-dir ."],
)
@pytest.mark.parametrize("has_own", [False, True])
def test_the_local_config_applies_if_its_folder_is_read_only(monkeypatch, line, has_own):
    env, image, real_open = {"CONSUL_LOCAL_CONFIG": '{"datacenter": "new"}'}, folders(), os.open
    if has_own:
        image.local_config.write_text('{"datacenter": "old"}')

    def read_only(path, *rest):
        if Path(path).parent == image.config:
            raise OSError(errno.EROFS, "read-only")
        return real_open(path, *rest)

    monkeypatch.setattr(os, "open", read_only)
    image.save_local_config(env["CONSUL_LOCAL_CONFIG"])
    words = line.partition("agent")[2].split()
    agent = plan_agent(words, image, env, names_program=line.startswith("consul"))
    paths = [Path(path) for path in parse(flags(), agent.flags)[0][PATHS]]
    files = [file for path in paths for file in ([path] if path.is_file() else path.glob("lo*"))]
    assert json.loads(files[-1].read_text()) == {"datacenter": "new"}
    assert files[-1].stat().st_mode & 0o777 == 0o600


def test_a_local_config_that_cannot_be_saved_anywhere_is_refused(monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", "missing")
    with pytest.raises(Failure, match="CONSUL_LOCAL_CONFIG"):
        folders(CONSUL_CONFIG_DIR="missing").save_local_config("{}")


@pytest.mark.usefixtures("default_image")
@pytest.mark.parametrize(
    ("line", "variable", "expected"),
    [
        ("", "other", "data"),
        ("agent", "", "own"),
        ("agent", "other", "other"),
        ("consul agent -config-dir consul/config", "other", "own"),
    ],
)
def test_the_default_image_keeps_the_data_where_it_is_told_to(line, variable, expected):
    Path("consul/config/a.json").write_text('{"data_dir": "own"}')
    found = planned(line, VOLUME, CONSUL_DATA_DIR=variable)["data_dir"]
    assert Path(found).absolute() == Path(expected).absolute()


@pytest.mark.usefixtures("default_image")
def test_the_default_image_opens_no_more_ports_without_a_command():
    folders().save_local_config('{"bind_addr": "0.0.0.0"}')
    found = planned("", CONSUL_BIND_INTERFACE="lo")
    assert (found["bind"], found["hcl"], found["grpc_port"]) == ("127.0.0.1", (), None)


@pytest.mark.usefixtures("default_image")
def test_the_default_image_adds_only_the_local_config_to_a_named_program():
    found = planned("consul agent -dev", CONSUL_CLIENT_INTERFACE="lo")
    assert (list(found[PATHS]), found["client"]) == ([], None)
    folders().save_local_config("{}")
    found = planned("consul agent -dev", CONSUL_LOCAL_CONFIG="{}")
    assert [Path(path) for path in found[PATHS]] == [folders().local_config]


@pytest.mark.parametrize("value", ["10.0.0.5", "-bind=10.0.0.5", "-bind 10.0.0.5"])
def test_a_variable_overrides_the_default_address_but_no_flag(value):
    assert planned("")["bind"] == "127.0.0.1"
    assert planned("", CONSUL_BIND=value, CONSUL_BIND_INTERFACE="none")["bind"] == "10.0.0.5"
    assert planned("agent -bind=10.0.0.6", CONSUL_BIND=value)["bind"] == "10.0.0.6"


def test_a_command_for_consul_may_repeat_a_flag(capsys):
    found = planned("agent -ui -node a -node-meta=k:1 -join=x -ui --node=b -node-meta k:2 -join=y")
    assert (found["node"], found["node_meta"], found["join"]) == ("b", (("k", "2"),), ("x", "y"))
    assert "-node;" in capsys.readouterr().err


def test_a_file_turns_off_what_a_container_without_a_command_turns_on():
    folders().save_local_config(
        '{"ui": false, "connect": {"enabled": false}, "ports": {"grpc": -1}}'
    )
    assert (planned("")["hcl"], planned("")["grpc_port"]) == ((), None)


@pytest.mark.parametrize(
    ("current", "env", "owners", "expected"),
    [
        (DEFAULT, {}, {0}, LICTOR),
        (DEFAULT, {}, {0, CONSUL.uid}, CONSUL),
        (DEFAULT, {"CONSUL_UID": "5", "CONSUL_GID": "6"}, {CONSUL.uid}, User(5, 6)),
        (DEFAULT, {"CONSUL_DISABLE_PERM_MGMT": ""}, {0}, None),
        (ROOT, {}, {0}, None),
        (ROOT, {"CONSUL_UID": "100"}, {0}, CONSUL),
        (User(5, 0), {"CONSUL_UID": "100"}, {0}, None),
    ],
)
def test_root_is_dropped_unless_it_was_asked_for(current, env, owners, expected):
    assert choose_user(current, env, owners) == expected


@pytest.mark.parametrize("uid", ["-1", "4294967295", "somebody"])
def test_an_invalid_user_id_is_refused(uid):
    with pytest.raises(Failure, match="CONSUL_UID"):
        choose_user(DEFAULT, {"CONSUL_UID": uid}, ())


@pytest.mark.needs_root
def test_a_takeover_stays_within_the_agents_data():
    for folder in (VOLUME, f"{VOLUME}/raft", f"{VOLUME}/mount", "system"):
        use(folder)
    Path(VOLUME, "link").symlink_to(Path.cwd() / "system")
    for folder in (VOLUME, f"{VOLUME}/link"):
        folders(f"{VOLUME}/mount").take_over_data(Path(folder), LICTOR)
    taken = [path for path in Path().rglob("*") if path.lstat().st_uid == LICTOR.uid]
    names = {os.path.relpath(path, VOLUME) for path in taken}
    assert names == {".", "node-id", "raft", "raft/node-id", "link"}


@pytest.mark.parametrize("is_default", [False, True])
@pytest.mark.parametrize(
    ("line", "mounted", "variable", "advice"),
    [
        ("", "bitnami", "OTHER", VOLUME),
        ("agent -server", "bitnami/consul", "OTHER", VOLUME),
        ("agent -data-dir=bitnami", "bitnami opt/bitnami/consul/conf/a.json", "OTHER", "a.json"),
        ("", "", "CONSUL_RETRY_JOIN_ADDRESS", "-retry-join"),
        ("", "", "CONSUL_GOSSIP_ENCRYPTION_KEY_FILE", "-encrypt"),
        ("", "bitnami", "CONSUL_NODE_NAME", "-node"),
    ],
)
def test_a_setup_for_bitnamis_image_is_refused(
    request, is_default, line, mounted, variable, advice
):
    if is_default:
        request.getfixturevalue("default_image")
    with pytest.raises(Failure, match=advice) as refusal:
        planned(line, mounted, **{variable: "secret"})
    assert "secret" not in refusal.value.message


def test_bitnamis_folders_and_variables_may_be_used_by_a_command():
    Path("opt/bitnami").mkdir(parents=True)
    (certificate := Path("opt/bitnami/ca.pem").absolute()).touch()
    line = f'agent -data-dir=bitnami/lictor -hcl ca_file="{certificate}"'
    values = planned(line, "bitnami opt/bitnami", CONSUL_BOOTSTRAP_EXPECT="3")
    assert values["data_dir"] == "bitnami/lictor"


def test_a_variable_that_applications_use_too_only_causes_a_warning(capsys):
    assert planned("", CONSUL_DATACENTER="dc2")["server"]
    assert "-datacenter" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("command", "in_data", "expected"),
    [
        (["agent", "-config-dir=consul/config"], "", "."),
        (["agent", "-config-dir", "conf"], "", "."),
        (["./init.sh"], "", "."),
        (["sh", "-c", "sleep 1;consul kv put a @'init.sh'"], "", "."),
        (["./init.sh"], "init.sh", "data"),
        (["agent", "-config-dir=conf", "-data-dir=state"], "state", "data"),
        (["sh", "-c", "consul snapshot save new.snap"], "", "data"),
        (["agent", "-config-dir=.", "-config-dir=../conf", "-config-dir=/tmp"], "", "data"),
        (["kv", "put", "a", "x" * 5000], "", "data"),
    ],
)
def test_a_relative_path_is_also_found_from_the_root(tmp_path, command, in_data, expected):
    image = folders()
    for folder in ("data", "conf"):
        Path(folder).mkdir()
    Path("init.sh").touch()
    Path("data", in_data).touch()
    os.chdir("data")
    image.choose_working_directory(command)
    assert Path.cwd() == tmp_path / expected


@pytest.mark.parametrize(("is_default", "start"), [(True, "data"), (False, "usr")])
def test_the_default_image_and_another_directory_stay_as_they_are(request, is_default, start):
    if is_default:
        request.getfixturevalue("default_image")
    image = folders()
    Path("data").mkdir()
    os.chdir(start)
    image.choose_working_directory(["consul/config"])
    assert Path.cwd().name == start


def test_a_relative_path_in_a_setting_is_also_found_from_the_root(tmp_path):
    image = folders()
    Path("consul/config/a.json").write_text('{"tls": {"defaults": {"ca_file": "ca.pem"}}}')
    Path("ca.pem").touch()
    Path("data").mkdir()
    os.chdir("data")
    plan_agent([], image, {}, names_program=False)
    assert Path.cwd() == tmp_path
    (tmp_path / "data/state").mkdir()
    plan_agent(['-hcl=data_dir="state"'], image, {}, names_program=False)
    assert Path.cwd() == tmp_path / "data"


@pytest.mark.slow
@pytest.mark.needs_root
def test_a_script_writes_to_a_folder_of_root_and_its_agent_does_not():
    Path("shared").mkdir(mode=0o700)
    as_agent = shlex.join([*WITHOUT_FILE_ACCESS, "touch", "shared/agent"])
    script = f"echo secret >shared/token && chmod 600 shared/token && ! {as_agent}"
    subprocess.run([*switch_command(LICTOR, {}, is_script=True), "sh", "-c", script], check=True)
    assert {it.name: it.stat().st_uid for it in Path("shared").iterdir()} == {"token": LICTOR.uid}
