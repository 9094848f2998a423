"""The examples of the Python client, run as a user would."""

import os
import subprocess
import sys

import pytest
from support.markdown import ROOT
from support.polling import wait_for
from support.source_archive import without_links

from lictor.client import Client

EXAMPLES = ROOT / "examples"

pytestmark = [pytest.mark.acceptance, pytest.mark.slow]

TYPES = """
import asyncio, threading
from typing import assert_type
from lictor.client import AsyncClient, Client, Entry, Instance

class Settings: ...

async def use(c: Client, a: AsyncClient) -> None:
    assert_type(c.kv.get("a"), Entry | None)
    assert_type(await a.kv.get("a"), Entry | None)
    assert_type(next(c.watch_instances("a")), list[Instance])
    assert_type(await anext(a.kv.watch_prefix("a")), list[Entry])
    assert_type((await a.settings("a", Settings)).current, Settings)
    with c.lock("a") as held:
        assert_type(held.lost, threading.Event)
    async with a.lock("a") as awaited:
        assert_type(awaited.lost, asyncio.Event)
    c.kv.put("a", 1)  # type: ignore[arg-type]
    Client(tokn="a")  # type: ignore[call-arg]
"""


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, **options)
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_second_worker_takes_over_from_the_first(lictor_agent):
    def start():
        environment = os.environ | {"LICTOR_HTTP_ADDR": lictor_agent.address}
        return subprocess.Popen([sys.executable, EXAMPLES / "leader_worker.py"], env=environment)

    def writer():
        entry = c.kv.get("report/written-by")
        return entry and int(entry.value)

    with Client(lictor_agent.address) as c, start() as one, start() as another:
        try:
            wait_for(
                "two workers", lambda: len(c.instances("report")) == 2 and writer(), seconds=30
            )
            leader, standby = (one, another) if writer() == one.pid else (another, one)
            leader.terminate()
            assert leader.wait(30) == 0
            wait_for("the takeover", lambda: writer() == standby.pid)
            assert len(c.instances("report")) == 1
        finally:
            one.kill()
            another.kill()


def test_the_failover_tests_pass_with_the_installed_plugin(tmp_path):
    (tmp_path / "test_failover.py").write_bytes((EXAMPLES / "test_failover.py").read_bytes())
    run(sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "lictor", cwd=tmp_path)


@pytest.mark.release
def test_the_examples_pass_mypy_against_the_installed_wheel(tmp_path):
    source, venv = without_links(tmp_path / "source"), tmp_path / "venv"
    run(sys.executable, "-m", "venv", venv)
    pip = [venv / "bin/pip", "install", "--no-compile", "-c", ROOT / "requirements.lock"]
    run(*pip, f"{source}[asgi,httpx]", "fastapi", "mypy", "pytest")
    (tmp_path / "typed.py").write_text(TYPES)
    # The Raft example has no annotations, to be as short as its excerpt in the manual.
    annotated = [path for path in EXAMPLES.glob("*.py") if path.name != "raft_dictionary.py"]
    run(venv / "bin/mypy", "--strict", "typed.py", *annotated, cwd=tmp_path)
