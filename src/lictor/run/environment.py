"""Starts the program with the variables of ``-env-prefix``, and restarts it in turn."""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Final

import structlog

from lictor.client.errors import ClientError, InvalidSettings
from lictor.connect.proxycfg.agent_api import ALLOW_LAST_KNOWN
from lictor.runtime.interfaces import Clock

from .agent import AgentLink
from .instance import Instance
from .keys import read_variables
from .options import RESTART_TIMEOUT, KeysPlan, RunFailed
from .rolling_restart import RollingRestart
from .variables import Variables
from .waiting import Deadline

KEEP_INTERVAL: Final = 60.0
"""Seconds between two reads of the keys, without which the agent would drop its copy."""
START_MARGIN: Final = 3
"""By default a restart may take this many times as long as the first start."""
MAX_RESTART_TIMEOUT: Final = 3600.0
"""Limits that default, because the first start may have waited through an outage."""

log = structlog.get_logger("run")


class Environment:
    """The keys of one instance. Methods raise RunFailed or AgentError."""

    def __init__(
        self, agent: AgentLink, clock: Clock, plan: KeysPlan, *, service: str, instance: str
    ) -> None:
        self._driver = agent.driver
        self._clock = clock
        self._plan = plan
        self.restarts = plan.restart
        self._variables = Variables({}, {})
        self._rolling_restart = RollingRestart(
            agent.driver,
            clock,
            service=service,
            instance=instance,
            prefixes=plan.prefixes,
            allowed=plan.allowed,
        )

    async def check(self, deadline: Deadline) -> None:
        """Find a bad key or a missing permission before anything has started."""

        async def attempt() -> str:
            if (await self._read()).is_confirmed and self.restarts:  # it takes a write
                await self._rolling_restart.check_permissions()
            return ""

        await deadline.wait(attempt)

    async def load(self, deadline: Deadline) -> Mapping[str, str]:
        """The variables for the first start. The wait for upstreams may have been long."""

        async def attempt() -> str:
            self._variables = await self._read()
            if self.restarts:
                await self._rolling_restart.prepare(self._variables)
            return ""

        await deadline.wait(attempt)
        if not self._variables.is_confirmed:
            log.warning("using the agent's last known keys, because it reaches no leader")
        if not self._variables.values:
            log.warning("found no keys for variables", prefixes=",".join(self._plan.prefixes))
        return self._variables.values

    async def keep_at_agent(self) -> None:
        """Have the agent keep the keys for a start during an outage, until cancelled."""
        while True:
            await self._clock.sleep(KEEP_INTERVAL)
            try:
                await self._read()
            except (ClientError, RunFailed) as error:  # the running program does not need them
                log.debug("keys not read", error=str(error))

    async def follow(self, instance: Instance) -> None:
        """Take part in rolling restarts until cancelled."""
        await self._rolling_restart.run(
            _Program(instance, self._variables.values, self._plan.timeout)
        )

    def has_bad_keys(self) -> bool:
        """Whether the keys have changed, and cannot be the program's variables."""
        return self._rolling_restart.has_bad_keys

    async def _read(self) -> Variables:
        steps = read_variables(self._plan.prefixes, self._plan.allowed, ALLOW_LAST_KNOWN)
        try:
            return await self._driver.run(steps)
        except InvalidSettings as error:
            raise RunFailed(f"the key {error.key} cannot be a variable: {error.reason}") from error


class _Program:
    """An instance that goes back to its last variables if it is unhealthy with new ones."""

    def __init__(
        self, instance: Instance, variables: Mapping[str, str], timeout: float | None
    ) -> None:
        self._instance = instance
        self._variables = variables
        self._timeout = timeout

    async def becomes_healthy(self) -> bool:
        return await self._instance.becomes_healthy(timeout=inf)

    async def try_restart(self, variables: Mapping[str, str]) -> bool:
        instance = self._instance
        expected = min(START_MARGIN * instance.start_duration, MAX_RESTART_TIMEOUT)
        timeout = self._timeout or max(expected, RESTART_TIMEOUT)
        try:
            if await instance.restart(variables, timeout=timeout):
                self._variables = variables
                return True
            if instance.is_running:
                problem = f"the program was not healthy within -env-restart-timeout, {timeout:g}s"
            else:
                problem = "" if self._is_finished_job() else "the program exited"
        except RunFailed as error:
            problem = str(error)
        if problem:
            log.error("went back to the previous variables", error=problem)
            await instance.restart(self._variables, timeout=timeout)
        if not instance.is_running:
            instance.ended.set()
        return False

    def _is_finished_job(self) -> bool:
        """A job that has succeeded must not run a second time."""
        program = self._instance.program
        if self._instance.definition.program is not None or program is None:
            return False
        return program.exited.done() and program.exited.result() == 0
