"""``-check-command``: a shell command whose exit status is the program's health."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
from collections.abc import Mapping
from contextlib import suppress

from lictor.runtime.interfaces import Clock
from lictor.runtime.linux.memfd import memory_file
from lictor.runtime.os_text import os_reason
from lictor.runtime.supervision import Supervision

from .health import MAX_EXCERPT, PROBE_TIMEOUT, Result, excerpt
from .processes import FILE_LIMIT


async def probe_command(
    clock: Clock, command: str, variables: Mapping[str, str], owned: set[int]
) -> Result:
    """Run ``command`` once. Only 0 passes: most tools exit with 1 for a server that is down."""
    try:
        async with clock.timeout(PROBE_TIMEOUT):
            code, output = await run_command(command, variables, owned, keep=MAX_EXCERPT)
    except TimeoutError:
        return Result("critical", f"The check command did not end in {PROBE_TIMEOUT:g}s")
    except OSError as error:
        return Result("critical", f"The check command did not start: {os_reason(error)}")
    if code:
        return Result("critical", f"The check command exited with {code}{excerpt(output)}")
    return Result("passing", "The check command succeeded")


async def run_command(
    command: str, variables: Mapping[str, str], owned: set[int], *, keep: int
) -> tuple[int, bytes]:
    """The exit code of a shell command, and the first ``keep`` bytes of output. Raises OSError."""
    with os.fdopen(memory_file("check"), "rb") as output:
        code = await _run(command, variables, owned, output.fileno())
        return code, os.pread(output.fileno(), keep, 0)


async def _run(command: str, variables: Mapping[str, str], owned: set[int], output: int) -> int:
    with Supervision(grace=0.0) as supervision:
        process = _start(command, supervision.environment({**os.environ, **variables}), output)
        supervision.started(process.pid)
        owned.add(process.pid)
        try:
            return await asyncio.to_thread(process.wait)
        finally:
            owned.discard(process.pid)
            with suppress(ProcessLookupError, PermissionError):  # it has left nothing of ours
                os.killpg(process.pid, signal.SIGKILL)


def _start(command: str, environment: Mapping[str, str], output: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen(  # noqa: S603 - the user's own command
        ["/bin/sh", "-c", f"ulimit -Sn {FILE_LIMIT} 2>/dev/null; {command}"],
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        env=environment,
        process_group=0,
    )
