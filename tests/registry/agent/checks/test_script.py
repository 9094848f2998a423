"""Script checks, with real commands: exit codes, output and child processes."""

from __future__ import annotations

import asyncio
import gc
import os
import signal
from contextlib import suppress

import psutil
import pytest
from support.mentions import Mentions
from support.polling import SECONDS, eventually

from lictor.registry.agent.checks.probers import RealScripts
from lictor.registry.agent.checks.script import CommandResult
from lictor.registry.agent.checks.script import evaluate as judge_script
from lictor.registry.agent.checks.script import probe as probe_script
from lictor.runtime.system import SystemClock

from .targets import MS, rules


class ClockAfterWrite(SystemClock):
    """Starts a timeout only when the command has written ``path``."""

    def __init__(self, path):
        self._path = path

    async def wait(self, event, *, until):
        timeout = until - self.now()
        await eventually(lambda: self._path.exists() and self._path.read_text(), interval=0.01)
        return await super().wait(event, until=self.now() + timeout)


async def script(*command, timeout=SECONDS, keep=4096, clock=None, **fields):
    return await probe_script(
        RealScripts(clock or SystemClock()),
        rules(Args=command, Timeout=int(timeout * 1000) * MS, **fields),
        keep=keep,
    )


@pytest.mark.parametrize(
    ("line", "status", "output"),
    [
        ("echo hi; echo err >&2", "passing", "hi\nerr\n"),
        ("echo warn; exit 1", "warning", "warn\n"),
        ("exit 2", "critical", ""),
        ("kill -9 $$", "critical", ""),
    ],
)
async def test_the_exit_code_decides(line, status, output):
    found = await script("/bin/sh", "-c", line)
    assert (found.status, found.output) == (status, output)


@pytest.mark.parametrize(
    ("program", "text"),
    [
        ("/nosuch", "cannot run /nosuch: no such file or directory"),
        ("nosuchcmd", "cannot run nosuchcmd: it is not on the agent's PATH"),
        ("/etc/passwd", "cannot run /etc/passwd: permission denied"),
    ],
)
async def test_a_command_that_does_not_start_gets_gos_error_text(program, text):
    found = await script(program)
    assert (found.status, found.output) == ("critical", text)


async def test_long_output_is_truncated_to_its_end():
    found = await script("/bin/sh", "-c", "echo 1234567890", keep=5)
    assert found.output == "The last 5 of 11 bytes:\n7890\n"


async def test_a_command_is_not_run_through_a_shell():
    found = await script("/bin/echo", "$HOME;", "`id`")
    assert found.output == "$HOME; `id`\n"


async def test_a_command_out_of_time_is_killed_with_its_children(tmp_path):
    pids = tmp_path / "pids"
    line = f"echo partial; sleep 60 & echo $! > {pids}; wait"
    found = await script("/bin/sh", "-c", line, timeout=0.2, clock=ClockAfterWrite(pids))
    assert found.status == "critical"
    assert found.output == Mentions("timed out ... 200ms\n\npartial\n")
    assert await _ends(int(pids.read_text()))


async def _ends(pid):
    """Wait for the end of a process, for less than the minute that it would sleep."""

    def has_ended():
        try:
            return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    return await eventually(has_ended, within=20, interval=0.02)


async def test_a_child_that_left_its_group_does_not_block_the_check(tmp_path):
    pid = tmp_path / "pid"
    line = f"echo left; setsid sh -c 'echo $$ > {pid}; exec sleep 60' &"
    found = await script("/bin/sh", "-c", line, timeout=0.3, clock=ClockAfterWrite(pid))
    assert await _ends(int(pid.read_text()))
    assert found.output == Mentions("timed out ... 300ms\n\nleft\n")


async def test_a_detached_child_of_a_finished_command_survives(tmp_path):
    pid = tmp_path / "pid"
    line = f"sleep 60 >/dev/null 2>&1 & echo $! > {pid}; echo done"
    found = await script("/bin/sh", "-c", line)
    assert (found.status, found.output) == ("passing", "done\n")
    os.kill(int(pid.read_text()), signal.SIGKILL)  # fails if it was killed before


async def test_a_cancelled_check_leaves_no_process():
    started = asyncio.get_running_loop().create_task(script("/bin/sleep", "61"))
    found = await eventually(lambda: _children("61"), interval=0.02)
    started.cancel()
    with pytest.raises(asyncio.CancelledError):
        await started
    assert await _ends(found[0])


def _children(argument):
    """Pids of this process's children that were given ``argument``."""
    found = []
    for entry in os.listdir("/proc"):  # noqa: PTH208
        try:
            with open(f"/proc/{entry}/cmdline", "rb") as file:  # noqa: PTH123
                words = file.read().split(b"\0")
            with open(f"/proc/{entry}/stat") as file:  # noqa: PTH123
                parent = int(file.read().rsplit(")", 1)[1].split()[1])
        except OSError, ValueError:
            continue
        if argument.encode() in words and parent == os.getpid():
            found.append(int(entry))
    return found


@pytest.mark.parametrize(
    ("ran", "status", "output"),
    [
        (
            CommandResult(exit_code=None, output=b"", total=0),
            "critical",
            "The command timed out after 1s",
        ),
        (CommandResult(exit_code=-9, output=b"x", total=1), "critical", "x"),
        (CommandResult(exit_code=0, output=b"\xff", total=1), "passing", "\ufffd"),
    ],
)
def test_command_results_are_evaluated(ran, status, output):
    found = judge_script(ran, timeout=1.0)
    assert (found.status, found.output) == (status, output)


def test_a_command_whose_check_is_cancelled_is_killed_and_reaped(tmp_path):
    pid = tmp_path / "pid"
    os.mkfifo(pid)
    command = ("/bin/sh", "-c", f"echo $$ > {pid}; exec sleep 60")

    async def cancelled():
        run = asyncio.create_task(RealScripts(SystemClock()).run(command, timeout=30.0, keep=100))
        number = int(await asyncio.to_thread(pid.read_text))
        run.cancel()
        with suppress(asyncio.CancelledError):
            await run
        return number

    number = asyncio.run(cancelled())  # the loop ends at once, as at an agent's end
    with pytest.raises(ProcessLookupError):  # not even a zombie is left
        os.kill(number, 0)
    gc.collect()  # nor a transport that nobody closed, which would warn now
