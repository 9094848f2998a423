"""A command that writes a file which the user names destroys nothing else under that name."""

import os
from pathlib import Path

import pytest
from support import consul_snapshots

WRITERS = {
    "snapshot": "snapshot save {}",
    "login": "login -method=m -bearer-token-file=jwt -token-sink-file={}",
    "bootstrap": "connect grpc-bootstrap -grpc-addr=127.0.0.1:1 -out={}",
}
"""The commands that replace their file by a rename."""

SETTINGS = b'datacenter = "dc1"\n'


@pytest.fixture
def write(lictor, agent, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("jwt").write_text("header.claims.signature\n")
    agent.answers["GET /v1/snapshot"] = consul_snapshots.archive()
    agent.answers["POST /v1/acl/login"] = {"SecretID": "s3cret"}
    agent.answers["GET /v1/agent/self"] = {"Config": {"Datacenter": "dc1", "NodeName": "n"}}
    return lambda command, name: lictor(*command.format(name).split())


each_writer = pytest.mark.parametrize("command", WRITERS.values(), ids=WRITERS)


@each_writer
def test_an_empty_file_and_the_commands_own_output_are_replaced(write, command):
    Path("out").touch()
    assert [write(command, "out").code for _ in range(2)] == [0, 0]
    assert Path("out").stat().st_size


@pytest.mark.parametrize("command", [*WRITERS.values(), "plan -out={} folder"])
@pytest.mark.parametrize("name", ["agent.hcl", "link", "jwt", "-"])
def test_another_file_is_kept(write, agent, command, name):
    Path("agent.hcl").write_bytes(SETTINGS)
    Path("link").symlink_to("agent.hcl")
    before = {path: path.read_bytes() for path in Path().iterdir()}
    outcome = write(command, name)
    assert outcome.code == 1
    assert (name if name != "-" else "standard output") in outcome.stderr
    assert {path: path.read_bytes() for path in Path().iterdir()} == before
    assert "POST /v1/acl/login" not in agent.bodies


@each_writer
def test_a_link_is_written_through(write, command):
    Path("volume").mkdir()
    Path("volume/latest").symlink_to("file")
    Path("out").symlink_to("volume/latest")
    assert [write(command, "out").code for _ in range(2)] == [0, 0]
    assert Path("out").is_symlink()
    assert Path("volume/file").stat().st_size


@each_writer
@pytest.mark.parametrize("name", ["fifo", "folder", "absent/", "stdout", "descriptor", "loop"])
def test_what_is_no_regular_file_is_refused(write, command, name):
    os.mkfifo("fifo")
    Path("folder").mkdir()
    Path("loop").symlink_to("loop")
    Path("stdout").symlink_to("/proc/self/fd/1")
    with Path("open").open("wb") as file:
        Path("descriptor").symlink_to(f"/proc/self/fd/{file.fileno()}")
        before = {path: path.lstat().st_ino for path in Path().iterdir()}
        assert write(command, name).code == 1
    assert {path: path.lstat().st_ino for path in Path().iterdir()} == before


@pytest.mark.needs_root
@each_writer
def test_another_users_link_is_not_followed(write, command):
    Path("out").symlink_to("chosen")
    os.lchown("out", 12345, 12345)
    assert write(command, "out").code == 1
    assert not Path("chosen").exists()
