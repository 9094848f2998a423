"""The program as a service instance: its start, its health, and its graceful stop."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import structlog
from msgspec.structs import replace

from lictor.client.core.registration import KeptRegistration, is_unknown
from lictor.client.errors import AgentError, Refused
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait

from .agent import AgentLink
from .credentials import agent_variables
from .definition import Definition
from .health import Health, Result, probe
from .options import RunPlan
from .processes import Child, inherited_descriptors
from .sockets import connection_count, exposed_hosts, is_listening

POLL_INTERVAL: Final = 0.1
PROBE_TIME: Final = 1.0
"""Seconds that a restart waits for the result of the second check."""
WITHDRAW_TIMEOUT: Final = 5.0
"""Seconds for the catalog to show that the instance is leaving."""

log = structlog.get_logger("run")


class Instance:
    """A registered instance. Without a command in ``plan`` it only follows the program's health."""

    def __init__(
        self,
        agent: AgentLink,
        runtime: Runtime,
        plan: RunPlan,
        definition: Definition,
        owned: set[int],
        *,
        kept: KeptRegistration | None,
    ) -> None:
        self._agent = agent
        self._runtime = runtime
        self._clock = clock = runtime.clock
        self._plan = plan
        self._owned = owned
        self._kept = kept
        self._probing: asyncio.Task[None] | None = None
        self._stopping: asyncio.Task[None] | None = None
        self._is_restarting = False
        self._has_checked_exposure = False
        self.definition = definition
        self.health = Health(clock, self._check, self._report, interval=plan.check_interval)
        self.program: Child | None = None
        self.ended = asyncio.Event()
        """Set when the program exits, except during :meth:`restart`."""
        self.hurry = asyncio.Event()
        """Set it to stop without waiting for callers."""

    def start(self, variables: Mapping[str, str]) -> None:
        """Start the program with ``variables`` added to our environment. Raises RunFailed."""
        plan, self._stopping = self._plan, None
        if plan.command:
            access = agent_variables(self._agent.address.settings) if plan.pass_token else {}
            self.program = Child(
                [os.fsdecode(word) for word in plan.command],
                {**variables, **access, "LICTOR_SERVICE_ID": self.definition.id},
                self._owned,
                grace=plan.stop_timeout,
                is_program=True,
                descriptors=inherited_descriptors(withheld=self._secret_files()),
            )
            self.program.exited.add_done_callback(self._on_exit)
            log.info("program started", pid=self.program.pid)
        if self.definition.program is not None:
            self._probing = asyncio.ensure_future(self.health.run_probes())

    async def stop(self) -> None:
        """Leave discovery, let inbound work end, and stop the program. It outlives a cancel."""
        self._stopping = self._stopping or asyncio.ensure_future(self._stop())
        await asyncio.shield(self._stopping)

    async def restart(self, variables: Mapping[str, str], *, timeout: float) -> bool:
        """Stop and start the program; return whether it became healthy in ``timeout`` seconds.

        If it exits before that, the caller restarts it again or sets :attr:`ended`.
        Raises RunFailed.
        """
        self._is_restarting = True
        try:
            await self.stop()
            self.start(variables)
            return await self.becomes_healthy(timeout=timeout)
        finally:
            self._is_restarting = False

    async def becomes_healthy(self, *, timeout: float) -> bool:
        """Whether the program passes its check within ``timeout``, and then passes it again.

        Many servers open their port before they read their settings. A job only has to run.
        """
        clock, is_job = self._clock, self.definition.program is None
        began = failed_at = clock.now()
        while self.is_running and failed_at - began < timeout:
            if not (is_job or self.health.serving.is_set()):
                failed_at = clock.now()
            elif clock.now() - failed_at >= self._plan.check_interval + PROBE_TIME:
                return True
            await clock.sleep(POLL_INTERVAL)
        return False

    @property
    def is_running(self) -> bool:
        """Whether the program has started, and not exited."""
        return self.program is not None and not self.program.exited.done()

    def _secret_files(self) -> list[str]:
        login, settings = self._plan.login, self._agent.address.settings
        files = [] if self._plan.pass_token else [settings.token_file, settings.client_key]
        return [*files, login.bearer_token_file] if login else files

    def _on_exit(self, exited: asyncio.Future[int]) -> None:
        log.info("program exited", status=exited.result())
        if not self._is_restarting:
            self.ended.set()

    async def _stop(self) -> None:
        await cancel_and_wait(self._probing)
        steps = [asyncio.ensure_future(each) for each in (self._drain(), self.hurry.wait())]
        try:
            done, _ = await asyncio.wait(steps, return_when=asyncio.FIRST_COMPLETED)
            for each in done:
                each.result()
        finally:
            await cancel_and_wait(*steps)
            if self.program is not None:
                await self.program.stop(self._plan.stop_signal)

    async def _drain(self) -> None:
        """Callers close their idle connections to an instance that has left; the rest is work."""
        clock, entrance = self._clock, self.definition.public or self.definition.program
        if entrance is None or self._probing is None:
            return
        had_traffic = self.health.result.gets_traffic
        with suppress(TimeoutError):  # callers then find the port closed, and try another instance
            async with clock.timeout(WITHDRAW_TIMEOUT):
                await self.health.withdraw("The program is stopping")
                while self._can_serve() and await self._is_in_discovery():
                    await clock.sleep(POLL_INTERVAL)
        if had_traffic and self._can_serve():
            await clock.sleep(self._plan.drain_delay)
        log.info("draining", connections=connection_count(entrance.port))
        until = clock.now() + self._plan.proxy.drain_timeout
        while self._can_serve() and (count := connection_count(entrance.port)):
            if clock.now() >= until:
                log.info("the drain timeout has passed", connections=count)
                return
            await clock.sleep(POLL_INTERVAL)

    def _can_serve(self) -> bool:
        return self.is_running or not self._plan.command

    async def _is_in_discovery(self) -> bool:
        own = self.definition
        path = f"/v1/health/{'connect' if own.proxy_id else 'service'}/{own.name}"
        try:
            rows = await self._agent.get(path, {"passing": ""})
        except AgentError as error:
            return error.is_transient
        return any(row["Service"]["ID"] in {own.id, own.proxy_id} for row in rows)

    async def _check(self) -> Result:
        own, check = self.definition, self._plan.check
        assert own.program is not None
        if own.public and not is_listening(own.public):
            return Result("critical", f"The sidecar does not listen on {own.public}")
        result = await probe(self._runtime, own.program, check)
        if not result.gets_traffic and not own.proxy_id and own.address:
            advertised = replace(own.program, host=own.address)
            if not is_listening(own.program) and own.address in exposed_hosts(advertised.port):
                return await probe(self._runtime, advertised, check)
        if result.gets_traffic and own.proxy_id and not self._has_checked_exposure:
            self._has_checked_exposure = is_listening(own.program)
            if hosts := exposed_hosts(own.program.port):
                log.warning(
                    "the program can be reached around the mesh; let it listen on loopback only",
                    address=str(replace(own.program, host=hosts[0])),
                )
        return result

    async def _report(self, result: Result) -> None:
        check = self.definition.ready_check
        check["Status"] = result.status
        body = {"Status": result.status, "Output": result.output}
        path = f"/v1/agent/check/update/{check['CheckID']}"
        try:
            await self._agent.request("PUT", path, body=body)
        except Refused as error:
            if self._kept is not None and is_unknown(error):
                self._kept.mark_incomplete()
            raise
