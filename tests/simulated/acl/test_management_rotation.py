"""``lictor operator rotate management-token`` against a simulated cluster."""

import asyncio
import json
from itertools import count

import pytest
from support.simulated_acl import MANAGED, ROOT, with_acls
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

from lictor.cli.commands.init.templates import is_unedited
from lictor.cli.main import run

pytestmark = pytest.mark.slow

ROTATE = ("operator", "rotate", "management-token", "-timeout=0s")
MANAGES = {"Policies": [{"Name": "global-management"}]}


@pytest.fixture
def cli(monkeypatch, capfd):
    return SimulatedCLI(monkeypatch, capfd)


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "token"
    path.write_text(ROOT)
    path.chmod(0o640)
    return path


async def managers(cluster, secret):
    tokens = await cluster.call("s0", "GET", "/v1/acl/tokens", token=secret)
    return [each["SecretID"] for each in tokens if each.get("Policies")]


def losing_answer(number):
    numbers = count()

    async def through(send, *_):
        answer = await send()
        return None if next(numbers) == number else answer

    return through


@with_acls(1)
async def test_a_run_that_ends_after_any_request_is_completed_by_the_next(cluster, cli, file):
    for number in range(20):
        old = file.read_text()
        first = await cli(cluster, *ROTATE, f"-token-file={file}", through=losing_answer(number))
        if first.code == 0:
            break
        created = set(await managers(cluster, file.read_text())) - {old}
        done = await cli(cluster, *ROTATE, f"-token-file={file}")
        assert done.code == 0, done.text
        new = file.read_text()
        assert await managers(cluster, new) == [new] != [old]
        assert created <= {new}
        assert list(file.parent.iterdir()) == [file]
    assert 5 < number < 19
    assert file.stat().st_mode & 0o777 == 0o640
    await cluster.restart("s0")
    await asyncio.sleep(5)
    assert await managers(cluster, file.read_text()) == [file.read_text()]


@with_acls(1)
async def test_a_token_file_that_powershell_wrote_is_rotated(cluster, cli, file):
    file.write_text(f"{ROOT}\r\n", encoding="utf-16")
    done = await cli(cluster, *ROTATE, f"-token-file={file}")
    assert done.code == 0, done.text
    new = file.read_text().strip()
    assert await managers(cluster, new) == [new] != [ROOT]


@with_acls(1)
async def test_agents_that_use_the_token_stop_it_and_other_managers_are_listed(cluster, cli, file):
    other = await cluster.manage("PUT", "/v1/acl/token", MANAGES)
    await cluster.call("c", "PUT", "/v1/agent/token/agent", {"Token": ROOT}, token=ROOT)
    await cluster.manage("PUT", "/v1/agent/service/register", {"Name": "web"})
    await asyncio.sleep(10)
    done = await cli(cluster, *ROTATE, f"-token-file={file}")
    assert (done.code, file.read_text()) == (1, ROOT)
    assert "dc1/c: " in done.text
    assert "dc1/s0: " in done.text
    done = await cli(cluster, *ROTATE, f"-token-file={file}", "-force")
    assert done.code == 0
    assert other["AccessorID"] in done.text
    assert file.read_text() not in done.text


@simulated()
async def test_the_folder_of_init_gets_the_new_token(cluster, cli, tmp_path):
    assert run(["init", "-server=s0=127.0.0.1", str(tmp_path)]) == 0
    old = json.loads((tmp_path / "init.json").read_text())["management"]["secret"]
    await cluster.form(1, **MANAGED | {"acl.tokens.initial_management": old})
    await asyncio.sleep(1)
    done = await cli(cluster, *ROTATE, f"-ca-file={tmp_path}/ca.pem", f"-token={old}")
    assert done.code == 0, done.text
    new = json.loads((tmp_path / "init.json").read_text())["management"]["secret"]
    assert await managers(cluster, new) == [new] != [old]
    for name in ("operator.env", "s0/secrets.hcl"):
        assert new in (tmp_path / name).read_text()
    assert is_unedited((tmp_path / "operator.env").read_text())
