"""Runs active checks: each at once, and then at a random point of its interval, without drift.

Checks start in small batches, and pause while the event loop is late, so the API and DNS go first.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from math import floor, inf
from typing import Final

import msgspec
import structlog

from lictor.registry.backend.interface import Registry
from lictor.registry.compat.durations import NANOSECONDS, Duration
from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.records import CRITICAL
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import TaskSet

from . import script
from .dial import timeout_of
from .kinds import COMMANDS, RUN, Probers, Run
from .remote_alias import follow_remote
from .result import CheckResult
from .schedule import MIN_INTERVAL, Schedule, early_retry

log = structlog.get_logger("agent")

MAX_CONCURRENT: Final = 512
"""Limit on concurrent network probes; the others queue."""

MAX_COMMANDS: Final = 32
"""Limit on concurrently starting commands; the others queue."""

COMMAND_SLOT_TIMEOUT: Final = 1.0
"""Seconds after which a command releases its slot, so that a hung one delays no others."""

BATCH_PAUSE: Final = 0.01
MAX_BATCH_PAUSE: Final = 0.25
"""Seconds between two batches. The pause grows by the time that the event loop was late."""

LAG_INTERVAL: Final = 0.1
"""Seconds between two measurements of the event loop's lag, while a probe runs."""

LAG_SHARE: Final = 0.1
"""A probe needs up to ten turns of the loop, so a lag of this share of its timeout can fail it."""

MAX_ATTEMPTS: Final = 3
"""Limit on the probes of one run. Each has twice the timeout of the one before."""


@dataclass(slots=True, eq=False)
class _Check:
    """A check that the runner has started."""

    id: str
    kind: str
    rules: CheckRules
    due: float = inf
    """The instant of its next regular run."""
    task: asyncio.Task[None] | None = None
    """The run in progress."""
    has_result: bool = False
    registered_at: float | None = None
    """The instant of its last registration, while it has been critical ever since."""
    lag: float = 0.0
    """The longest lag of the event loop during its probe."""

    @property
    def interval(self) -> float:
        return max(self.rules.interval / NANOSECONDS, MIN_INTERVAL)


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
        is_critical: Callable[[str], bool] = lambda _: False,
    ) -> None:
        """``routed`` returns the rules for a check's next probe, which may go through a proxy.

        ``fallback`` returns the address to try after a TCP check has failed, if it has one.
        ``is_critical`` returns a check's status, which its thresholds keep from following a result.
        """
        self._is_critical = is_critical
        self._routed = routed
        self._fallback = fallback or (lambda _: "")
        self._runtime = runtime
        self._probers = probers
        self._registry = registry
        self._report = report
        self._output_max_size = output_max_size
        self._network_slots = asyncio.Semaphore(MAX_CONCURRENT)
        self._command_slots = asyncio.Semaphore(MAX_COMMANDS)
        self._checks: dict[str, _Check] = {}
        self._running: set[_Check] = set()
        self._schedule = Schedule()
        self._rescheduled = asyncio.Event()
        self._has_first_result = asyncio.Event()
        self._dispatcher: asyncio.Task[None] | None = None
        self._wakes_at = inf
        self._tasks = TaskSet()

    def start(self, check_id: str, kind: str, rules: CheckRules) -> None:
        """Start a check. With the same rules it goes on, and runs at once if it is critical."""
        check, now = self._checks.get(check_id), self._runtime.clock.now()
        if check is not None and check.rules == rules and not (check.task and check.task.done()):
            if check_id in self._schedule and self._is_critical(check_id):
                check.registered_at = now
                self._expedite(check, check.due)
            return
        self.stop(check_id)
        check = _Check(check_id, kind, rules, registered_at=now)
        if kind in RUN:
            check.due = now + self._runtime.rng.uniform(0, check.interval)
            self._expedite(check, check.due)
        elif kind == "alias" and rules.alias_node:
            report = partial(self._report, check_id)
            work = follow_remote(self._registry, self._runtime.clock, check_id, rules, report)
            check.task = self._tasks.start(work, name=f"check {check_id}")
        else:
            return
        self._checks[check_id] = check

    async def run_now(self, check_ids: Iterable[str], *, timeout: float) -> None:
        """Have these checks go before other new ones, and wait for their first results."""
        clock = self._runtime.clock
        until = clock.now() + timeout
        started = (self._checks.get(check_id) for check_id in check_ids)
        checks = [check for check in started if check and check.kind in RUN]
        for check in checks:
            if not check.has_result and check.id in self._schedule:
                self._expedite(check, clock.now())
        for check in checks:
            while not check.has_result and self._checks.get(check.id) is check:
                self._has_first_result.clear()
                if not await clock.wait(self._has_first_result, until=until):
                    return

    def stop(self, check_id: str) -> None:
        """Stop a check, if it is running."""
        check = self._checks.pop(check_id, None)
        if check is not None:
            self._schedule.remove(check_id)
            self._running.discard(check)
            self._has_first_result.set()  # nobody need wait for it any longer
            if check.task is not None:
                check.task.cancel()

    async def close(self) -> None:
        """Stop all, and wait until their processes and connections are gone."""
        for check_id in [*self._checks]:
            self.stop(check_id)
        if self._dispatcher is not None:
            self._dispatcher.cancel()
            self._dispatcher = None
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def limit(self, rules: CheckRules) -> int:
        """Maximum bytes of a check's output."""
        if 0 < rules.output_max_size < self._output_max_size:
            return rules.output_max_size
        return self._output_max_size

    def _expedite(self, check: _Check, latest: float) -> None:
        self._schedule.put(check.id, latest, is_new=True)
        self._rescheduled.set()
        if self._dispatcher is None:
            self._dispatcher = self._tasks.start(self._dispatch(), name="checks")

    async def _dispatch(self) -> None:
        clock = self._runtime.clock
        while True:
            self._rescheduled.clear()
            batch = [self._checks[each] for each in self._schedule.take(clock.now())]
            for check in batch:
                self._running.add(check)
                check.task = self._tasks.start(self._run(check), name=f"check {check.id}")
            if batch:
                lag = await self._pause(BATCH_PAUSE)
                if lag > BATCH_PAUSE / 2:
                    await self._pause(min(lag, MAX_BATCH_PAUSE))
                continue
            # a run that ends puts its check back, which the next measurement finds
            measure_at = clock.now() + LAG_INTERVAL if self._running else inf
            self._wakes_at = min(self._schedule.next_time(), measure_at)
            until = self._wakes_at if self._wakes_at < inf else None
            await clock.wait(self._rescheduled, until=until)
            self._measure_lag()

    async def _pause(self, duration: float) -> float:
        """Sleep, and return by how much that took too long."""
        self._wakes_at = self._runtime.clock.now() + duration
        await self._runtime.clock.sleep(duration)
        return self._measure_lag()

    def _measure_lag(self) -> float:
        lag = self._runtime.clock.now() - self._wakes_at
        if lag > BATCH_PAUSE:
            for check in self._running:
                check.lag = max(check.lag, lag)
        return lag

    async def _run(self, check: _Check) -> None:
        try:
            async with self._command_slot() if check.kind in COMMANDS else self._network_slots:
                result = await self._probe_in_time(check, self._routed(check.id, check.rules), 1)
        finally:
            self._running.discard(check)
        check.task = None
        if not check.has_result:
            check.has_result = True
            self._has_first_result.set()
        self._report(check.id, result)
        if self._checks.get(check.id) is check:
            self._reschedule(check)

    def _reschedule(self, check: _Check) -> None:
        now = self._runtime.clock.now()
        overdue = now - check.due
        if overdue >= 0:
            check.due += check.interval * (floor(overdue / check.interval) + 1)
        # a command may be costly, and early failures would use up a passing check's tolerance
        if check.rules.command or check.kind in COMMANDS or not self._is_critical(check.id):
            check.registered_at = None
        retry_at = inf if check.registered_at is None else early_retry(check.registered_at, now)
        self._schedule.put(check.id, min(check.due, retry_at))

    async def _probe_in_time(self, check: _Check, rules: CheckRules, attempt: int) -> CheckResult:
        """Probe, and again if the check would turn critical because the agent was late."""
        clock = self._runtime.clock
        began, check.lag = clock.now(), 0.0
        run = Run(self._runtime, self._probers, rules, self.limit(rules))
        result = await self._probe(check.id, check.kind, run)
        if result.status != CRITICAL or self._is_critical(check.id) or attempt == MAX_ATTEMPTS:
            return result
        timeout = script.timeout_of(rules) if rules.command else timeout_of(rules)
        has_timed_out = clock.now() - began >= timeout - BATCH_PAUSE  # timers are that coarse
        was_late = max(check.lag, clock.now() - self._wakes_at) >= timeout * LAG_SHARE
        if not (has_timed_out and was_late):
            return result
        rules = msgspec.structs.replace(rules, timeout=Duration(round(2 * timeout * NANOSECONDS)))
        return await self._probe_in_time(check, rules, attempt + 1)

    @asynccontextmanager
    async def _command_slot(self) -> AsyncIterator[None]:
        """One of the :data:`MAX_COMMANDS` slots, held for at most :data:`COMMAND_SLOT_TIMEOUT`."""
        await self._command_slots.acquire()
        ended = asyncio.Event()
        self._tasks.start(self._release_slot(ended), name="check turn")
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
