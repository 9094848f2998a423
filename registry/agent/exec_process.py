"""Runs remote ``exec`` commands as child processes.

Each has a thread: asyncio kills its subprocesses when the loop ends, and a command that restarts
the agent must outlive it.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import tempfile
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError
from contextlib import suppress
from pathlib import Path
from typing import Final

from .remote_exec import CHUNK_BYTES, Job, OutputSink

OnOutput = Callable[[bytes], None]

NOT_STARTED: Final = 255
KILLED: Final = -1


class RealCommands:
    """Runs each job as the agent's user, in a new process session."""

    async def run(self, job: Job, take: OutputSink) -> int:
        """See :class:`~.remote_exec.Commands`."""
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[int] = loop.create_future()

        def set_exit_code(code: int) -> None:
            if not ended.done():
                ended.set_result(code)

        def give(data: bytes) -> None:
            if not loop.is_closed():
                asyncio.run_coroutine_threadsafe(take(data), loop).result()

        def follow() -> None:
            code = _run(job, give)
            with suppress(RuntimeError):  # the event loop is already closed
                loop.call_soon_threadsafe(set_exit_code, code)

        threading.Thread(target=follow, name="exec", daemon=True).start()
        return await ended


def _run(job: Job, take: OnOutput) -> int:
    if job.args:
        return _follow(job.args, take)
    shell = os.environ.get("SHELL") or "/bin/sh"
    if not job.script:
        return _follow((shell, "-c", job.command), take)
    descriptor, name = tempfile.mkstemp(prefix="rexec")
    try:
        with os.fdopen(descriptor, "wb") as file:
            os.fchmod(descriptor, 0o700)
            file.write(job.script)
        return _follow((shell, "-c", name), take)
    finally:
        Path(name).unlink(missing_ok=True)


def _follow(command: Sequence[str], give: OnOutput) -> int:
    """Run ``command`` until it exits and its output pipe is closed."""
    try:
        process = subprocess.Popen(  # noqa: S603  (to run what was asked for is the task)
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    except OSError, ValueError:
        return NOT_STARTED
    with process:
        output = process.stdout
        had_output = True
        while output is not None and (data := os.read(output.fileno(), CHUNK_BYTES)):
            if had_output:
                try:
                    give(data)
                except CancelledError, RuntimeError:  # the agent stops; the command goes on
                    had_output = False
    return max(process.returncode, KILLED)
