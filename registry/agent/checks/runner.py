"""Runs active checks: one task each, started at a random point of its interval, without drift."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, replace
from math import ceil
from typing import Final

import msgspec
import structlog

from lictor.registry.backend.interface import Registry
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.records import CRITICAL
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import TaskSet

from . import docker, http, os_service, script
from .dial import SYSTEM_TLS, CheckTLS
from .docker import ContainerProber
from .http import HTTPProber
from .remote_alias import follow_remote
from .result import CheckResult
from .script import ScriptProber
from .tcp import probe_tcp, probe_udp

log = structlog.get_logger("agent")

MIN_INTERVAL: Final = 1.0
"""Seconds; a shorter interval is raised to it."""

MAX_CONCURRENT: Final = 512
"""Limit on concurrent network probes; the others queue."""

MAX_COMMANDS: Final = 32
"""Limit on concurrently starting commands; the others queue."""

COMMAND_SLOT_TIMEOUT: Final = 1.0
"""Seconds after which a command releases its slot, so that a hung one delays no others."""


@dataclass(frozen=True, slots=True)
class Probers:
    """The I/O dependencies of checks, besides the runtime's network."""

    http: HTTPProber
    scripts: ScriptProber
    containers: ContainerProber
    tls: CheckTLS = SYSTEM_TLS


@dataclass(frozen=True, slots=True)
class Run:
    """The inputs of one run of a check."""

    runtime: Runtime
    probers: Probers
    rules: CheckRules
    keep: int
    """Maximum bytes of output."""


Probe = Callable[[Run], Awaitable[CheckResult]]


def _with_server_names(probe: Probe) -> Probe:
    """``probe``, run with each of :attr:`CheckTLS.server_names` until one is not the wrong name."""

    async def named(run: Run) -> CheckResult:
        names = run.probers.tls.server_names
        if run.rules.tls_server_name or not names:
            return await probe(run)
        for name in names[:-1]:
            result = await probe(_for_name(run, name))
            if not result.is_wrong_name:
                return result
        return await probe(_for_name(run, names[-1]))

    return named


def _for_name(run: Run, name: str) -> Run:
    return replace(run, rules=msgspec.structs.replace(run.rules, tls_server_name=name))


@_with_server_names
async def _run_http(run: Run) -> CheckResult:
    return await http.probe(run.probers.http, run.rules, keep=run.keep)


@_with_server_names
async def _run_tcp(run: Run) -> CheckResult:
    return await probe_tcp(run.runtime.network, run.rules, run.probers.tls)


async def _run_udp(run: Run) -> CheckResult:
    return await probe_udp(run.runtime.network, run.runtime.clock, run.rules)


@_with_server_names
async def _run_grpc(run: Run) -> CheckResult:
    from .http2 import probe_grpc  # loads h2

    return await probe_grpc(run.runtime.network, run.runtime.clock, run.rules, run.probers.tls)


@_with_server_names
async def _run_h2ping(run: Run) -> CheckResult:
    from .http2 import probe_h2ping  # loads h2

    return await probe_h2ping(run.runtime.network, run.runtime.clock, run.rules, run.probers.tls)


async def _run_script(run: Run) -> CheckResult:
    return await script.probe(run.probers.scripts, run.rules, keep=run.keep)


async def _run_docker(run: Run) -> CheckResult:
    return await docker.probe(run.probers.containers, run.rules, keep=run.keep)


async def _run_os_service(run: Run) -> CheckResult:
    return await os_service.probe(run.probers.scripts, run.rules)


RUN: Final[dict[str, Probe]] = {
    "http": _run_http,
    "tcp": _run_tcp,
    "udp": _run_udp,
    "script": _run_script,
    "docker": _run_docker,
    "grpc": _run_grpc,
    "h2ping": _run_h2ping,
    "os_service": _run_os_service,
}
"""One row for each type that is run at intervals; TTL and alias checks are not."""

COMMANDS: Final = frozenset({"script", "os_service"})
"""The types that start a local process."""


class Runner:
    """The running checks of one agent."""

    def __init__(
        self,
        runtime: Runtime,
        probers: Probers,
        registry: Registry,
        report: Callable[[str, CheckResult], None],
        *,
        output_max_size: int = 4096,
        routed: Callable[[str, CheckRules], CheckRules] = lambda _, rules: rules,
        fallback: Callable[[str], str] | None = None,
    ) -> None:
        """``routed`` returns the rules for a check's next probe, which may go through a proxy.

        ``fallback`` returns the address to try after a TCP check has failed, if it has one.
        """
        self._routed = routed
        self._fallback = fallback or (lambda _: "")
        self._runtime = runtime
        self._probers = probers
        self._registry = registry
        self._report = report
        self._output_max_size = output_max_size
        self._network_slots = asyncio.Semaphore(MAX_CONCURRENT)
        self._command_slots = asyncio.Semaphore(MAX_COMMANDS)
        self._tasks: dict[str, tuple[CheckRules, asyncio.Task[None]]] = {}
        self._turns = TaskSet()

    def start(self, check_id: str, kind: str, rules: CheckRules) -> None:
        """Start a check; no effect if it already runs with the same rules."""
        running = self._tasks.get(check_id)
        if running is not None and running[0] == rules and not running[1].done():
            return
        self.stop(check_id)
        if kind in RUN:
            work = self._repeat(check_id, kind, rules)
        elif kind == "alias" and rules.alias_node:
            work = follow_remote(
                self._registry,
                self._runtime.clock,
                check_id,
                rules,
                lambda verdict: self._report(check_id, verdict),
            )
        else:
            return
        task = asyncio.get_running_loop().create_task(work, name=f"check {check_id}")
        self._tasks[check_id] = (rules, task)

    async def run_now(self, kinds: Mapping[str, str], *, timeout: float) -> None:
        """Run checks once, outside their schedule; ``kinds`` has the type of each, by ID.

        Those that take longer than ``timeout`` are abandoned.
        """
        clock, done = self._runtime.clock, asyncio.Event()
        waiting = {each for each, kind in kinds.items() if kind in RUN and each in self._tasks}

        async def once(check_id: str, running: tuple[CheckRules, asyncio.Task[None]]) -> None:
            kind, rules = kinds[check_id], self._routed(check_id, running[0])
            run = Run(self._runtime, self._probers, rules, self.limit(rules))
            async with self._command_slot() if kind in COMMANDS else self._network_slot():
                verdict = await self._probe(check_id, kind, run)
            if self._tasks.get(check_id) is running:
                self._report(check_id, verdict)
            waiting.discard(check_id)
            if not waiting:
                done.set()

        if not waiting:
            return
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(once(each, self._tasks[each])) for each in sorted(waiting)]
            await clock.wait(done, until=clock.now() + timeout)
            for task in tasks:
                task.cancel()

    def stop(self, check_id: str) -> None:
        """Stop a check, if it is running."""
        running = self._tasks.pop(check_id, None)
        if running is not None:
            running[1].cancel()

    async def close(self) -> None:
        """Stop all, and wait until their processes and connections are gone."""
        tasks = [task for _, task in self._tasks.values()]
        self._tasks.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, *self._turns, return_exceptions=True)

    def limit(self, rules: CheckRules) -> int:
        """Maximum bytes of a check's output."""
        if 0 < rules.output_max_size < self._output_max_size:
            return rules.output_max_size
        return self._output_max_size

    async def _repeat(self, check_id: str, kind: str, rules: CheckRules) -> None:
        clock = self._runtime.clock
        interval = max(rules.interval / NANOSECONDS, MIN_INTERVAL)
        turn = self._command_slot if kind in COMMANDS else self._network_slot
        due = clock.now() + self._runtime.rng.uniform(0, interval)
        while True:
            await clock.sleep(max(due - clock.now(), 0))
            run = Run(
                self._runtime, self._probers, self._routed(check_id, rules), self.limit(rules)
            )
            async with turn():
                verdict = await self._probe(check_id, kind, run)
            self._report(check_id, verdict)
            missed = max((clock.now() - due) / interval, 0)
            due += interval * max(ceil(missed), 1)

    def _network_slot(self) -> AbstractAsyncContextManager[None]:
        """One of the :data:`MAX_CONCURRENT` slots."""
        return self._network_slots

    @asynccontextmanager
    async def _command_slot(self) -> AsyncIterator[None]:
        """One of the :data:`MAX_COMMANDS` slots, held for at most :data:`COMMAND_SLOT_TIMEOUT`."""
        await self._command_slots.acquire()
        ended = asyncio.Event()
        self._turns.start(self._release_slot(ended), name="check turn")
        try:
            yield
        finally:
            ended.set()

    async def _release_slot(self, ended: asyncio.Event) -> None:
        clock = self._runtime.clock
        await clock.wait(ended, until=clock.now() + COMMAND_SLOT_TIMEOUT)
        self._command_slots.release()

    async def _probe(self, check_id: str, kind: str, run: Run) -> CheckResult:
        try:
            first = await RUN[kind](run)
            if first.status != CRITICAL or not (address := self._fallback(check_id)):
                return first
            rules = msgspec.structs.replace(run.rules, tcp=address)
            second = await RUN[kind](replace(run, rules=rules))
            if second.status != CRITICAL:
                return second
            return CheckResult(CRITICAL, f"{first.output}; {second.output}")
        except Exception as error:
            log.exception("check raised an exception", check=check_id, type=kind)
            return CheckResult(CRITICAL, f"internal error: {error}")
