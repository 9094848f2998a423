"""Runs the checks of a definition that a closed port would refuse to the agent.

Admitting the agent's user would open the port to everybody who may register a check. So the agent
gets a TTL check in the place of each such check. This module loads the agent's probes, which is why
only a run with such a check imports it.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

import msgspec
import structlog

from lictor.client.errors import AgentError
from lictor.registry.agent.checks.kinds import RUN, Run
from lictor.registry.agent.checks.probers import real_probers
from lictor.registry.agent.checks.result import CheckResult, ProbeFailed, readable
from lictor.registry.agent.checks.schedule import MIN_INTERVAL, early_retry
from lictor.registry.agent.checks.script import CommandResult
from lictor.registry.agent.validation import check_problem, check_type
from lictor.registry.compat import json_decode
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.model.definitions import ServiceCheckDefinition
from lictor.registry.model.records import CRITICAL, WARNING
from lictor.run.agent import AgentLink
from lictor.run.command_check import run_command
from lictor.run.definition import READY_TTL, Definition
from lictor.run.options import RunFailed
from lictor.runtime.interfaces import Clock, Runtime
from lictor.runtime.os_text import os_reason

KEPT_FIELDS: Final = frozenset(
    {"CheckID", "Name", "Notes", "Status", "DeregisterCriticalServiceAfter", "OutputMaxSize"}
)
"""What a TTL check takes over from the check that it replaces."""
MAX_OUTPUT: Final = 4096

log = structlog.get_logger("run")


class OwnCheck:
    """Turns ``check``, which is part of ``definition``, into a TTL check. Raises RunFailed."""

    def __init__(self, definition: Definition, check: dict[str, Any]) -> None:
        self._check, self._variables = check, definition.variables
        self._rules = json_decode.decode(msgspec.json.encode(check), ServiceCheckDefinition)
        if problem := check_problem(self._rules):
            raise RunFailed(f"a check of the definition is invalid: {problem}")
        position = next(at for at, each in enumerate(definition.checks, 1) if each is check)
        for key in check.keys() - KEPT_FIELDS:
            del check[key]
        check["TTL"] = READY_TTL
        check["CheckID"] = self._rules.check_id or f"service:{definition.id}:{position}"
        self._successes = self._rules.success_before_passing  # so the first result counts at once
        self._failures = self._rules.failures_before_critical

    async def run(self, agent: AgentLink, runtime: Runtime, owned: set[int]) -> None:
        """Probe and report until cancelled. ``owned`` gets the pids of scripts.

        The program is still starting, so the check is retried early until its first success.
        """
        clock, rules = runtime.clock, self._rules
        probers = replace(real_probers(clock), scripts=_Scripts(clock, self._variables, owned))
        probe, inputs = RUN[check_type(rules)], Run(runtime, probers, rules, MAX_OUTPUT)
        interval = max(rules.interval / NANOSECONDS, MIN_INTERVAL)
        started_at, has_passed = clock.now(), False
        while True:
            due = clock.now() + interval
            result = await probe(inputs)
            has_passed = has_passed or result.status != CRITICAL
            if not has_passed:
                due = min(due, early_retry(started_at, clock.now()))
            if status := self._status(result):
                await self._report(agent, status, result.output)
            await clock.sleep(max(due - clock.now(), 0))

    def _status(self, result: CheckResult) -> str:
        """The status after ``result``; empty while the check's thresholds hold it back."""
        rules = self._rules
        if result.status != CRITICAL:
            self._successes, self._failures = self._successes + 1, 0
            return result.status if self._successes >= rules.success_before_passing else ""
        self._successes, self._failures = 0, self._failures + 1
        if self._failures >= rules.failures_before_critical:
            return CRITICAL
        return WARNING if 0 < rules.failures_before_warning <= self._failures else ""

    async def _report(self, agent: AgentLink, status: str, output: str) -> None:
        self._check["Status"] = status
        body = {"Status": status, "Output": readable(output)}
        try:
            await agent.request(
                "PUT", f"/v1/agent/check/update/{self._check['CheckID']}", body=body
            )
        except AgentError as error:  # the heartbeat warns of an outage, and registers again
            log.debug("check not reported", error=str(error))


@dataclass(frozen=True, slots=True)
class _Scripts:
    """Runs a script as ``-check-command`` does, since this process reaps all other children."""

    clock: Clock
    variables: Mapping[str, str]
    owned: set[int]

    async def run(self, command: tuple[str, ...], *, timeout: float, keep: int) -> CommandResult:
        line = f"exec {shlex.join(command)}"
        try:
            async with self.clock.timeout(timeout):
                code, output = await run_command(line, self.variables, self.owned, keep=keep)
        except TimeoutError:
            return CommandResult(exit_code=None, output=b"", total=0)
        except OSError as error:
            raise ProbeFailed(f"cannot run {command[0]}: {os_reason(error)}") from error
        return CommandResult(exit_code=code, output=output, total=len(output))
