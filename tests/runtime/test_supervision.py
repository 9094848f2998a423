"""Children end with the process that started them, wherever Lictor starts one."""

import os
import select
import signal
import subprocess
import sys

import pytest

from lictor.runtime import watchdog
from lictor.runtime.supervision import Supervision

pytestmark = [pytest.mark.acceptance, pytest.mark.slow]

PRELUDE = """
import asyncio, pathlib, sys
command = ("sh", "-c", sys.argv[1])
"""
OWNERS = {
    "lock and watch": """
from lictor.process.subprocess_runner import Subprocess
Subprocess(command, shell=False, variables={}).wait()
""",
    "an owner whose files an upgrade has removed": """
import shutil, tempfile
from lictor.process.subprocess_runner import Subprocess
from lictor.runtime import watchdog
with tempfile.TemporaryDirectory() as folder:
    watchdog.__file__ = shutil.copy(watchdog.__file__, folder)
    child = Subprocess(("sh",), shell=False, variables={}, stdin=-1)
child.feed(sys.argv[1].encode())
child.wait()
""",
    "script check": """
from lictor.runtime.system import SystemClock
from lictor.registry.agent.checks.probers import RealScripts
asyncio.run(RealScripts(SystemClock()).run(command, timeout=100, keep=1))
""",
    "watch handler": """
from lictor.daemon.watch_handlers import _script
_script(command, "")("1", b"")
""",
    "demo": """
from lictor.cli.demo.cluster import DemoProcess
DemoProcess("one", command, (), pathlib.Path()).start()
sys.stdin.read()
""",
}


@pytest.fixture
def alive(tmp_path):
    """Reads a pipe that the children hold: what they wrote, or b"" once all are gone."""
    os.mkfifo(tmp_path / "alive")
    pipe = os.open(tmp_path / "alive", os.O_RDONLY | os.O_NONBLOCK)
    yield lambda: os.read(pipe, 100) if select.select([pipe], [], [], 30)[0] else None
    os.close(pipe)


@pytest.mark.parametrize("owner", OWNERS)
def test_grandchildren_end_when_the_owner_is_killed(owner, alive, tmp_path):
    script = "exec 3>alive; (setsid sleep 100 &); sleep 100 & echo >&3; wait"
    with subprocess.Popen(
        [sys.executable, "-c", PRELUDE + OWNERS[owner], script],
        stdin=subprocess.PIPE,
        cwd=tmp_path,
        start_new_session=True,
    ) as process:
        try:
            assert alive() == b"\n"
        finally:
            os.killpg(process.pid, signal.SIGKILL)
    assert alive() == b""


def test_a_daemon_that_a_finished_child_left_goes_on(alive, tmp_path):
    script = "exec 3>alive; (sleep 0.5; echo on >&3) &"
    command = [sys.executable, "-c", PRELUDE + OWNERS["lock and watch"], script]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=30)
    assert alive() == b"on\n"


def test_without_proc_the_process_group_is_killed(alive, tmp_path, monkeypatch):
    monkeypatch.setattr(watchdog, "status_of", lambda _: None)
    script = "exec 3>alive; trap 'wait; exit' TERM; sleep 100 & echo >&3; wait"
    with (
        Supervision() as supervision,
        subprocess.Popen(["sh", "-c", script], cwd=tmp_path, process_group=0) as process,
    ):
        supervision.started(process.pid)
        assert alive() == b"\n"
        supervision.terminate()
        assert alive() == b""


def test_a_pid_that_was_reused_is_left_alone():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, process_group=0) as process:
        tree = watchdog.ProcessTree("token")
        tree.pid, tree.started = process.pid, watchdog.status_of(process.pid).started
        assert tree.send(0)
        earlier = watchdog.ProcessTree("token")
        earlier.pid, earlier.started = tree.pid, tree.started - 1
        assert not earlier.send(0)


ADOPTING = """
import os
from lictor.process.subprocess_runner import Subprocess
from lictor.run.processes import adopt_orphans
from lictor.runtime import watchdog

read = watchdog._read
watchdog._read = lambda pid, name: b"" if name == "cmdline" else read(pid, name)
adopt_orphans()
child = Subprocess(["sleep", "100"], shell=False, variables={}, siblings=set())
child.extend(watchdog.now() + 100)
for _ in range(2):  # the shell, unless its own thread has reaped it, and the first Python
    ended = os.wait()[0]
    if any(it.parent == os.getpid() and it.group not in {ended, child.pid}
           for _, it in watchdog._processes() if it.running):
        break
assert [*child.parents()] == [child.pid]
"""


@pytest.mark.needs_linux
def test_the_watchdog_is_no_orphan_of_the_child_though_its_command_line_is_unreadable():
    """As during an ``exec`` or an exit. A stop would wait for the watchdog, and then kill it."""
    subprocess.run([sys.executable, "-c", ADOPTING], check=True, timeout=90, start_new_session=True)
