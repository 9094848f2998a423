"""The program as a service instance: its start, its health, and its graceful stop."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Final

import structlog
from msgspec.structs import replace

from lictor.client.core.registration import KeptRegistration
from lictor.client.errors import AgentError
from lictor.connect.proxycfg.endpoints import MAINTENANCE
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait, shield

from .agent import AgentLink
from .command_check import probe_command
from .credentials import agent_variables
from .definition import Definition
from .health import Health, Result, probe
from .inbound.listeners import Listeners
from .options import RunFailed, RunPlan
from .processes import Child, inherited_descriptors
from .registration import report_health
from .sidecars.base import Sidecar
from .sockets import connection_count, is_listening, listening_hosts
from .stopping import ADVICE, ProgramStop
from .systemd import as_main_process
from .waiting import Deadline

POLL_INTERVAL: Final = 0.1
PROBE_TIME: Final = 1.0
"""Seconds that a restart waits for the result of the second check."""
WITHDRAW_TIMEOUT: Final = 5.0
"""Seconds for the catalog to show that the instance is leaving."""
CLOSE_TIMEOUT: Final = 20.0
"""Seconds for a node proxy to notice that a sidecar is suspended, and to drain it."""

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
        sidecar: Sidecar | None,
        listeners: Listeners | None,
    ) -> None:
        self._agent = agent
        self._runtime = runtime
        self._clock = clock = runtime.clock
        self._plan = plan
        self._owned = owned
        self._sidecar = sidecar
        self._listeners = listeners
        self._variables: dict[str, str] = {}
        self._started_at = 0.0
        self.start_duration = 0.0
        """Seconds that the first program to pass its check needed for that; 0 until then."""
        self._probing: asyncio.Task[None] | None = None
        self._stopping: asyncio.Task[None] | None = None
        self._is_restarting = False
        self.definition = definition
        report = partial(report_health, agent, definition, kept)
        self.health = Health(clock, self._check, report, interval=plan.check_interval)
        self.program: Child | None = None
        self.ended = asyncio.Event()
        """Set when the program exits, except during :meth:`restart`."""
        self.hurry = asyncio.Event()
        """Set it to stop without waiting for callers."""

    def start(self, variables: Mapping[str, str]) -> None:
        """Start the program with ``variables`` added to our environment. Raises RunFailed."""
        plan, self._stopping = self._plan, None
        access = agent_variables(self._agent.address.settings) if plan.pass_token else {}
        self._variables = {**variables, **access, **self.definition.variables}
        self._started_at = self._clock.now()
        if plan.command:
            self.program = Child(
                as_main_process([os.fsdecode(word) for word in plan.command]),
                self._variables,
                self._owned,
                grace=plan.stop_timeout,
                descriptors=inherited_descriptors(withheld=self._secret_files()),
            )
            self.program.exited.add_done_callback(self._on_exit)
            log.info("program started", pid=self.program.pid)
        if self.definition.program is not None:
            self._probing = asyncio.ensure_future(self.health.run_probes())

    async def stop(self) -> None:
        """Leave discovery, let inbound work end, and stop the program. It outlives a cancel."""
        self._stopping = self._stopping or asyncio.ensure_future(self._stop())
        await shield(self._stopping)

    async def restart(self, variables: Mapping[str, str], *, timeout: float) -> bool:
        """Stop and start the program; return whether it became healthy in ``timeout`` seconds.

        If it exits before that, the caller restarts it again or sets :attr:`ended`.
        Raises RunFailed.
        """
        self._is_restarting = True
        try:
            await self.stop()
            if self._sidecar is not None:
                await self._sidecar.resume(Deadline(self._clock, self._plan.start_timeout))
            if self._listeners is not None:  # the next program may listen elsewhere
                await self._listeners.observe()
            self.start(variables)
            return await self.becomes_healthy(timeout=timeout)
        except AgentError as error:
            raise RunFailed(f"the sidecar did not start again: {error}") from error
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

    async def wait_until_discoverable(self) -> None:
        """Return once the program is healthy and callers can find it; for a job, at once."""

        async def obstacle() -> str:
            await self.health.serving.wait()
            is_ready = not await self._is_missing() and self.health.serving.is_set()
            return "" if is_ready else "the catalog to list the instance as healthy"

        if self.definition.program is not None:
            await self.health.serving.wait()
            await Deadline(self._clock, 0).wait(obstacle)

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
                number, timeout = self._plan.stop_signal, self._plan.stop_timeout
                stop = ProgramStop(self.program, self._clock, number=number, timeout=timeout)
                await stop.run(self._close_connections)

    async def _close_connections(self) -> bool:
        """Stop the sidecar if the program may be waiting for its clients; return whether it did."""
        own, clock = self.definition, self._clock
        ports = [each.port for each in (own.public, own.program) if each and each.port]
        if self._sidecar is None or own.public is None or not any(map(connection_count, ports)):
            return False
        log.warning("closing the connections of a program that did not stop", fix=ADVICE)
        try:
            await self._sidecar.suspend()
        except AgentError as error:
            log.warning("connections not closed", error=str(error))
            return False
        until = clock.now() + CLOSE_TIMEOUT
        while clock.now() < until and (is_listening(own.public) or connection_count(ports[0])):
            await clock.sleep(POLL_INTERVAL)
        return True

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
        if self._sidecar is not None:
            self._sidecar.send_callers_away()
        log.info("draining", connections=connection_count(entrance.port))
        until = clock.now() + self._plan.proxy.drain_timeout
        while self._can_serve() and (count := connection_count(entrance.port)):
            if clock.now() >= until:
                log.info("the drain timeout has passed", connections=count)
                return
            await clock.sleep(POLL_INTERVAL)

    def _can_serve(self) -> bool:
        return self.is_running or not self._plan.command

    @property
    def _health_path(self) -> str:
        own = self.definition
        return f"/v1/health/{'connect' if own.proxy_id else 'service'}/{own.name}"

    async def _is_in_discovery(self) -> bool:
        own = self.definition
        try:
            rows = await self._agent.get(self._health_path, {"passing": ""})
        except AgentError as error:
            return error.is_transient
        return any(row["Service"]["ID"] in {own.id, own.proxy_id} for row in rows)

    async def _is_missing(self) -> bool:
        """Whether callers are known not to find the instance. An outage or ACLs can hide that."""
        own = self.definition
        try:
            response = await self._agent.request("GET", self._health_path)
        except AgentError as error:
            log.warning("cannot confirm that the instance is in discovery", error=str(error))
            return False
        for row in response.value():
            if row["Service"]["ID"] in {own.id, own.proxy_id}:
                failing = {it["CheckID"] for it in row["Checks"] if it["Status"] == "critical"}
                # maintenance ends after the unit has started, and also fails the sidecar's check
                return bool(failing) and not any(it.startswith(MAINTENANCE) for it in failing)
        return not (response.is_filtered or response.is_hidden)

    async def _probe(self) -> Result:
        own, plan = self.definition, self._plan
        assert own.program is not None
        if plan.check_command:
            return await probe_command(
                self._clock, plan.check_command, self._variables, self._owned
            )
        result = await probe(self._runtime, own.program, plan.check)
        if result.gets_traffic or own.program.path:
            return result
        hosts = listening_hosts(own.program.port)
        if hosts and is_listening(own.program):  # it binds, so not before the program has
            return result
        if not own.proxy_id and own.address in hosts:
            return await probe(self._runtime, replace(own.program, host=own.address), plan.check)
        if hosts:
            found = replace(own.program, host=hosts[0])
            return Result(result.status, f"{result.output}; the port is open on {found}")
        hint = "; the program must listen on $PORT" if plan.is_port_auto else ""
        return Result(result.status, result.output + hint)

    async def _check(self) -> Result:
        own = self.definition
        assert own.program is not None
        if own.public and not is_listening(own.public):
            return Result("critical", f"The sidecar does not listen on {own.public}")
        result = await self._probe()
        is_changing = result.gets_traffic != self.health.result.gets_traffic
        if is_changing and self._listeners and (refusal := await self._listeners.observe()):
            return Result("critical", refusal)
        if result.gets_traffic and not self.start_duration:
            self.start_duration = self._clock.now() - self._started_at
        return result
