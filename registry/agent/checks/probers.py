"""The production probers. Commands run as child processes; Docker's client loads on first use."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO, Final, override

from lictor.runtime.imports import preload
from lictor.runtime.interfaces import Clock
from lictor.runtime.probe.client import fetch
from lictor.runtime.supervision import Supervision

from .dial import SYSTEM_TLS, CheckTLS
from .kinds import Probers
from .result import ProbeFailed, Tail
from .script import CommandResult

READ_BYTES: Final = 64 * 1024
REAP_TIMEOUT: Final = 5.0
"""Seconds to wait for a killed command to exit, before it is abandoned."""


def real_probers(clock: Clock, tls: CheckTLS = SYSTEM_TLS) -> Probers:
    """The probers of a running agent. Docker checks honour ``DOCKER_HOST``."""
    return Probers(
        http=fetch,
        scripts=RealScripts(clock),
        containers=_LazyContainers(os.environ.get("DOCKER_HOST", "")),
        tls=tls,
    )


class _LazyContainers:
    """Loads aiohttp at the first Docker check."""

    def __init__(self, host: str) -> None:
        self._host = host

    async def run(
        self, container: str, command: tuple[str, ...], *, timeout: float, keep: int
    ) -> CommandResult:
        await preload("aiohttp")
        from .docker_client import RealContainers

        return await RealContainers(self._host).run(container, command, timeout=timeout, keep=keep)


class _Command(asyncio.SubprocessProtocol):
    """Collects the exit of a running command, and the output from its pipe."""

    def __init__(self, keep: int) -> None:
        self.tail = Tail(keep)
        self.ended = asyncio.Event()
        """Set when the command has exited and its output pipe is closed."""
        self.exited = asyncio.Event()
        """Set when the command itself has ended, and is reaped."""
        self._open = 2

    @contextmanager
    def pipe(self) -> Iterator[BinaryIO]:
        """The end of a pipe for the command to write to; what arrives is collected meanwhile.

        For ``subprocess.PIPE``, uvloop makes a socket, which cannot be opened as ``/dev/stdout``.
        Its ``connect_read_pipe`` closes a descriptor twice, and so can close another thread's.
        """
        loop = asyncio.get_running_loop()
        reading, writing = os.pipe()
        with os.fdopen(reading, "rb"), os.fdopen(writing, "wb") as output:
            os.set_blocking(reading, False)
            loop.add_reader(reading, self._read, reading)
            try:
                yield output
            finally:
                loop.remove_reader(reading)

    def _read(self, reading: int) -> None:
        try:
            data = os.read(reading, READ_BYTES)
        except BlockingIOError:
            return
        self.tail.add(data)
        if not data:
            asyncio.get_running_loop().remove_reader(reading)
            self._count_down()

    @override
    def process_exited(self) -> None:
        self.exited.set()
        self._count_down()

    def _count_down(self) -> None:
        self._open -= 1
        if not self._open:
            self.ended.set()


class RealScripts:
    """Runs commands in a process group of their own."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    async def run(self, command: tuple[str, ...], *, timeout: float, keep: int) -> CommandResult:
        """See :class:`~.script.ScriptProber`."""
        running = _Command(keep)
        try:
            with running.pipe() as output, Supervision(grace=0.0) as supervision:
                return await self._run(command, running, output, supervision, timeout=timeout)
        except (OSError, ValueError) as error:
            raise ProbeFailed(_not_started(command[0], error)) from error

    async def _run(
        self,
        command: tuple[str, ...],
        running: _Command,
        output: BinaryIO,
        supervision: Supervision,
        *,
        timeout: float,
    ) -> CommandResult:
        transport, _ = await asyncio.get_running_loop().subprocess_exec(
            lambda: running,
            *command,
            stdin=subprocess.DEVNULL,
            stdout=output.fileno(),
            stderr=output.fileno(),
            env=supervision.environment(os.environ),
            start_new_session=True,
        )
        output.close()  # the pipe now ends when the command and its children have closed it
        supervision.started(transport.get_pid())
        try:
            in_time = await self._clock.wait(running.ended, until=self._clock.now() + timeout)
        finally:
            if not running.ended.is_set():  # otherwise its group id may have been reused
                _kill_group(transport.get_pid())
                supervision.abandon()  # for children that left the group
            transport.close()
            # also when the check itself is cancelled: leave no zombie
            await self._clock.wait(running.exited, until=self._clock.now() + REAP_TIMEOUT)
        code = transport.get_returncode() if in_time else None
        return CommandResult(exit_code=code, output=running.tail.content, total=running.tail.total)


def _kill_group(pid: int) -> None:
    """Kill the command's process group, if it still exists."""
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, signal.SIGKILL)


def _not_started(program: str, error: OSError | ValueError) -> str:
    if isinstance(error, FileNotFoundError) and "/" not in program:
        return f"cannot run {program}: it is not on the agent's PATH"
    if isinstance(error, OSError) and error.errno is not None:
        return f"cannot run {program}: {os.strerror(error.errno).lower()}"
    return f"cannot run {program}: {error}"
