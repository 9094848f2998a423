"""Remote ``exec``: runs commands that a user event requests, and reports through the KV store.

The event names a session and a prefix. The job is in ``<prefix>/<session>/job``; results go below
``<prefix>/<session>/<node>/``: ``ack`` on acceptance, ``out/00000`` and so on for output, then
``exit``. The session holds every key, so they are deleted with it. An empty output chunk is a
heartbeat.

Any caller that may write keys and fire events can run commands as the agent's user, so this is off
unless ``disable_remote_exec = false``.

Source: the keys that a Consul 1.8.7 agent writes for ``consul exec``, as observed.
"""

from __future__ import annotations

import asyncio
import posixpath
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol

import msgspec
import structlog

from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.errors import RegistryError
from lictor.registry.model.commands.kv import LockKey
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .exec_keys import KeyStore, acquire, read_value

EVENT: Final = "_rexec"

CHUNK_BYTES: Final = 4096
"""Size of a full output chunk; a partial one is sent after :data:`CHUNK_DELAY`."""
CHUNK_DELAY: Final = 0.5
MAX_OUTPUT: Final = 4 << 20
"""Bytes of output that are reported: each chunk is a Raft log entry."""
MIN_HEARTBEAT_INTERVAL: Final = 0.5
"""Minimum seconds between heartbeats, whatever the job requests."""
MAX_JOBS: Final = 32
"""Limit on concurrent commands."""

OutputSink = Callable[[bytes], Coroutine[Any, Any, None]]

log = structlog.get_logger("agent")


class Call(msgspec.Struct, frozen=True, rename="pascal"):
    """The event's payload: the location of the job."""

    prefix: str
    session: str


class Job(msgspec.Struct, frozen=True, rename="pascal"):
    """What to run: a shell command, a program with arguments, or a script."""

    command: str = ""
    args: tuple[str, ...] = ()
    script: bytes | None = None
    wait: int = 2 * NANOSECONDS
    """Nanoseconds without output after which a heartbeat is due."""


_call = msgspec.json.Decoder(Call)
_job = msgspec.json.Decoder(Job)


class Commands(Protocol):
    """Runs jobs."""

    async def run(self, job: Job, take: OutputSink) -> int:
        """Run ``job``, streaming its output to ``take``, and return its exit code.

        255 if it could not be started, -1 if a signal ended it. The job survives cancellation of
        the caller: it may be restarting this agent.
        """


class Output:
    """Splits one command's output into chunks. Sans-IO."""

    def __init__(self, *, silence: float, now: float) -> None:
        self._silence = max(silence, MIN_HEARTBEAT_INTERVAL)
        self._waiting = bytearray()
        self._since = now
        """When the oldest buffered byte arrived, or else when the last chunk was sent."""
        self._taken = 0

    @property
    def is_full(self) -> bool:
        """Whether a full chunk is buffered."""
        return len(self._waiting) >= CHUNK_BYTES

    def add(self, data: bytes, *, now: float) -> None:
        """Buffer ``data``; output beyond ``MAX_OUTPUT`` is dropped, with one notice."""
        if data and not self._waiting:
            self._since = now
        remaining = MAX_OUTPUT - self._taken
        self._waiting += data[: max(remaining, 0)]
        if 0 <= remaining < len(data):
            self._waiting += f"\n(no more than {MAX_OUTPUT} bytes are shown)\n".encode()
        self._taken += len(data)

    def next_deadline(self) -> float:
        """When the next chunk is due."""
        if self.is_full:
            return self._since
        return self._since + (CHUNK_DELAY if self._waiting else self._silence)

    def chunk(self, *, now: float) -> bytes | None:
        """The chunk that is due: empty for a heartbeat, ``None`` if there is none."""
        return None if now < self.next_deadline() else self.rest(now=now)

    def rest(self, *, now: float) -> bytes:
        """The next chunk, due or not."""
        chunk = bytes(self._waiting[:CHUNK_BYTES])
        del self._waiting[:CHUNK_BYTES]
        self._since = now
        return chunk


class JobReporter:
    """Reports a running command in keys below ``prefix``, for as long as ``session`` lives."""

    def __init__(
        self, prefix: str, session: str, output: Output, registry: KeyStore, clock: Clock
    ) -> None:
        self._prefix = prefix
        self._session = session
        self._output = output
        self._registry = registry
        self._clock = clock
        self._moved = asyncio.Event()
        self._drained = asyncio.Event()
        self._reporting = True
        self._count = 0

    async def write(self, name: str, value: bytes) -> bool:
        """Write and acquire the key ``name``; return whether it was acquired.

        Raises:
            RegistryError: the write failed, most likely because the session has ended.
        """
        command = LockKey(f"{self._prefix}/{name}", value, self._session)
        return await acquire(self._registry, command)

    async def take(self, data: bytes) -> None:
        """Buffer output, with backpressure if the servers are slower than the command."""
        while self._reporting and self._output.is_full:
            self._drained.clear()
            await self._drained.wait()
        if self._reporting:
            self._output.add(data, now=self._clock.now())
            self._moved.set()

    async def follow(self, running: asyncio.Future[int]) -> None:
        """Report the command's output and then its exit code. Raises RegistryError."""
        running.add_done_callback(lambda _: self._moved.set())
        try:
            while not running.done():
                await self._clock.wait(self._moved, until=self._output.next_deadline())
                self._moved.clear()
                while (chunk := self._output.chunk(now=self._clock.now())) is not None:
                    await self._send(chunk)
            while chunk := self._output.rest(now=self._clock.now()):
                await self._send(chunk)
            await self.write("exit", str(running.result()).encode())
        finally:
            self._reporting = False  # further output is discarded
            self._drained.set()

    async def _send(self, chunk: bytes) -> None:
        await self.write(f"out/{self._count:05d}", chunk)
        self._count += 1
        self._drained.set()


class RemoteExec:
    """The remote ``exec`` jobs of one agent."""

    def __init__(self, node: str, registry: KeyStore, clock: Clock, commands: Commands) -> None:
        self._node = node
        self._registry = registry
        self._clock = clock
        self._commands = commands
        self._running = TaskSet()

    def handle_event(self, payload: bytes) -> None:
        """Start the job that an event's ``payload`` refers to."""
        if len(self._running) >= MAX_JOBS:
            log.warning("exec rejected, too many jobs running", running=MAX_JOBS)
            return
        self._running.start(self._answer(payload), name="agent exec")

    async def close(self) -> None:
        """Stop reporting. Running commands continue: one may be restarting this agent."""
        await cancel_and_wait(*self._running)

    async def _answer(self, payload: bytes) -> None:
        try:
            call = _call.decode(payload)
            await self._run(call, posixpath.normpath(f"{call.prefix}/{call.session}").lstrip("/"))
        except ValueError as error:
            log.warning("malformed exec request", error=str(error))
        except RegistryError as error:
            log.warning("exec reporting failed", error=str(error))

    async def _run(self, call: Call, directory: str) -> None:
        found = await read_value(self._registry, f"{directory}/job")
        if found is None:
            log.warning("exec job not found", session=call.session)
            return
        job = _job.decode(found)
        output = Output(silence=job.wait / NANOSECONDS, now=self._clock.now())
        prefix = f"{directory}/{self._node}"
        reporter = JobReporter(prefix, call.session, output, self._registry, self._clock)
        if not await reporter.write("ack", b""):
            log.warning("exec not acknowledged", session=call.session)
            return
        log.info("exec started", session=call.session)
        running = asyncio.get_running_loop().create_task(self._commands.run(job, reporter.take))
        try:
            await reporter.follow(running)
        except RegistryError:  # the requester has gone
            await running
            raise
