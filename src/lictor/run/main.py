"""The ``lictor run`` process: the order of starting and stopping, signals, and the exit status.

Whatever starts is put on one stack, so it stops in the reverse order however the run ends: the
program, the sidecar, the registration, the closed port. What this module imports is in the memory
of every instance.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Coroutine
from contextlib import AsyncExitStack, aclosing, closing
from typing import TYPE_CHECKING, Final

import lictor.process.structlog_import  # noqa: F401

# isort: split
from typing import override

import msgspec
import structlog

from lictor.client.errors import ClientError, PermissionDenied
from lictor.client.http.agent_socket import is_default
from lictor.connect.sidecar.admin import AdminFailed
from lictor.connect.sidecar.lifetime import wait_for_network_loss
from lictor.connect.sidecar.options import AgentAddress
from lictor.process.event_loop import run_main
from lictor.process.log_output import LOGS
from lictor.process.subprocess_runner import has_terminal
from lictor.process.terminal import echo_error, finish_streams, prepare_streams
from lictor.runtime.interfaces import Runtime
from lictor.runtime.system import system_runtime
from lictor.runtime.tasks import cancel_and_wait

from .agent import AgentLink
from .definition import Definition, program_address
from .inbound.checks import refused_checks
from .inbound.listeners import Listeners, has_own_port
from .inbound.port import Port
from .instance import Instance
from .notes import Notes
from .options import RunFailed, RunPlan
from .processes import adopt_orphans, exit_as, reap_orphans, receive_terminal_signals
from .protocol import Declaration
from .registration import define, register_again, registered, wait_for_agent
from .sidecars import sidecar_class
from .sockets import Reservations
from .systemd import Notifications
from .waiting import Deadline

if TYPE_CHECKING:
    from .environment import Environment
    from .inbound.own_checks import OwnCheck
    from .login import Login

STOPPING: Final = frozenset({signal.SIGTERM, signal.SIGINT})
FORWARDED: Final = frozenset(
    {signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2, signal.SIGWINCH, signal.SIGALRM}
    | {signal.SIGABRT, signal.SIGPWR, *range(signal.SIGRTMIN, signal.SIGRTMAX + 1)}
)
JOB_CONTROL: Final = frozenset({signal.SIGTTIN, signal.SIGTTOU})
"""Forwarded only without a terminal. With one they must stop us, so that the shell notices."""
ERROR_PREFIXES: Final[dict[type[Exception], str]] = {
    PermissionDenied: "the agent refused the token: ",
    AdminFailed: "cannot listen on -admin-addr: ",
}

log = structlog.get_logger("run")


class Run:
    """One run, from the first request to the agent until nothing is left."""

    def __init__(self, address: AgentAddress, plan: RunPlan, runtime: Runtime) -> None:
        self._address = address
        self._plan = plan
        self._runtime = runtime
        self._stack = AsyncExitStack()
        self._owned: set[int] = set()
        self._instance: Instance | None = None
        self._systemd: Notifications | None = None
        self._ending = asyncio.Event()
        self._error: BaseException | None = None
        self._signal = 0
        self._port = Port(plan)

    async def run(self) -> int:
        """Return the program's exit code, negative for a signal. Raises what ended the run."""
        for number in STOPPING | FORWARDED | (frozenset() if has_terminal() else JOB_CONTROL):
            if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # nohup
                asyncio.get_running_loop().add_signal_handler(number, self._on_signal, number)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        if has_terminal():
            receive_terminal_signals(self._on_signal)
        async with self._stack:
            if os.environ.get("NOTIFY_SOCKET"):
                self._systemd = Notifications(self._runtime.clock)
                self._stack.callback(self._systemd.close)
            serving = self._essential(self._serve())
            await self._ending.wait()
            if self._systemd is not None and self._signal:
                self._systemd.stopping()
            await cancel_and_wait(serving)
        if self._error is not None:
            raise self._error
        if self._instance is not None and self._instance.program is not None:
            return self._instance.program.exited.result()
        return -self._signal if self._plan.command else 0

    async def _serve(self) -> None:
        """Start everything, and return when the program has exited."""
        plan, clock, stack = self._plan, self._runtime.clock, self._stack
        deadline = Deadline(clock, plan.start_timeout)
        # before anything that can wait or fail
        await stack.enter_async_context(self._port.closed(program_address(plan.service)))
        adopt_orphans()
        self._background(reap_orphans(clock, self._owned))
        self._background(self._watch_network())
        login = await self._log_in(deadline)
        await self._use_host_token(deadline)
        agent = await stack.enter_async_context(aclosing(AgentLink(self._address, self._runtime)))
        others = await wait_for_agent(agent, deadline)
        ports = stack.enter_context(closing(Reservations()))
        definition = await define(agent, plan, self._runtime.rng, ports, others)
        if plan.is_port_auto:
            await stack.enter_async_context(self._port.closed(definition.program))
        self._port.finish(definition.upstreams if plan.command else ())
        checks, is_observed = self._take_over_checks(definition), has_own_port(definition)
        listeners = Listeners(agent, clock, plan, definition, self._port) if is_observed else None
        others.clear()  # they would stay in memory for the whole run
        definition.variables |= self._systemd.variables if self._systemd else {}
        environment = await self._check_keys(agent, definition.id, deadline)
        kept = await stack.enter_async_context(
            registered(agent, clock, plan, definition, deadline, ports=ports)
        )
        if login is not None:
            self._background(login.keep_renewed(lambda: register_again(agent, kept)))
        await self._declare_protocol(agent, deadline)
        kind = sidecar_class(plan.data_plane)
        sidecar = kind(agent, self._runtime, plan, definition, self._owned) if kind else None
        instance = self._instance = Instance(
            agent,
            self._runtime,
            plan,
            definition,
            self._owned,
            kept=kept,
            sidecar=sidecar,
            listeners=listeners,
        )
        if definition.program is not None:
            self._background(instance.health.run_reports())
        if sidecar is not None:
            sidecar.start(self._on_task_end)
            stack.push_async_callback(sidecar.stop)
            await sidecar.wait_until_ready(deadline)
            self._port.check_node_proxy(definition.public)
            log.info("sidecar ready")
        stack.push_async_callback(instance.stop)
        variables = await environment.load(deadline) if environment else {}
        if listeners is not None:
            listeners.attach(kept, sidecar)
        instance.start(variables)
        self._watch_inbound(agent, instance, listeners, checks)
        if definition.program is not None:
            notes = Notes(agent, clock, instance, listeners)
            self._background(
                notes.run(kept, environment.has_bad_keys if environment else lambda: False)
            )
        if environment is not None:
            self._background(environment.keep_at_agent())
        if environment is not None and environment.restarts:
            self._background(environment.follow(instance))
        if self._systemd is not None:
            self._background(self._report_ready(instance, self._systemd))
        await instance.ended.wait()

    def _take_over_checks(self, definition: Definition) -> list[OwnCheck]:
        """The checks that we must run ourselves, because the agent is another user."""
        if not (self._port.is_closed and (checks := refused_checks(definition))):
            return []
        from .inbound.own_checks import OwnCheck

        return [OwnCheck(definition, each) for each in checks]

    def _watch_inbound(
        self,
        agent: AgentLink,
        instance: Instance,
        listeners: Listeners | None,
        checks: list[OwnCheck],
    ) -> None:
        if listeners is not None:
            self._background(self._guard(listeners, instance))
        for check in checks:
            self._background(check.run(agent, self._runtime, self._owned))

    async def _guard(self, listeners: Listeners, instance: Instance) -> None:
        try:
            await listeners.run()
        except RunFailed:
            instance.hurry.set()  # its port is open for as long as it drains
            raise

    async def _report_ready(self, instance: Instance, systemd: Notifications) -> None:
        await instance.wait_until_discoverable()
        systemd.ready()
        await self._ending.wait()

    async def _declare_protocol(self, agent: AgentLink, deadline: Deadline) -> None:
        declaration = Declaration(agent, self._plan.name, self._plan.protocol)
        if self._plan.protocol and not await declaration.make(deadline):
            later = asyncio.ensure_future(declaration.make_after_outage(self._runtime.clock))
            self._stack.push_async_callback(cancel_and_wait, later)

    async def _log_in(self, deadline: Deadline) -> Login | None:
        if self._plan.login is None:
            return None
        from .login_file import logged_in

        held = logged_in(self._address, self._runtime, self._plan.login, deadline)
        login, self._address = await self._stack.enter_async_context(held)
        return login

    async def _use_host_token(self, deadline: Deadline) -> None:
        address = self._address
        if address.settings.token or address.settings.token_file or not is_default(address.path):
            return
        from .host_token import HostToken

        token = HostToken(address, self._plan.name)
        if await token.is_issued(deadline):
            self._address = self._stack.enter_context(token.in_file())
            self._background(token.follow(self._runtime.clock))

    async def _check_keys(
        self, agent: AgentLink, instance: str, deadline: Deadline
    ) -> Environment | None:
        plan, clock = self._plan, self._runtime.clock
        if plan.keys is None:
            return None
        from .environment import Environment

        environment = Environment(agent, clock, plan.keys, service=plan.name, instance=instance)
        await environment.check(deadline)
        return environment

    async def _watch_network(self) -> None:
        await wait_for_network_loss(self._runtime.clock, self._address.host)
        raise RunFailed("the network of this container is gone")

    def _background(self, work: Coroutine[object, None, None]) -> None:
        """Run essential ``work`` until what was started after it has stopped."""
        self._stack.push_async_callback(cancel_and_wait, self._essential(work))

    def _essential(self, work: Coroutine[object, None, None]) -> asyncio.Task[None]:
        """A task whose end, or error, is that of the run."""
        task = asyncio.ensure_future(work)
        task.add_done_callback(self._on_task_end)
        return task

    def _on_task_end(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        self._error = self._error or error
        self._ending.set()

    def _on_signal(self, number: int, from_terminal: bool = False) -> None:  # noqa: FBT001, FBT002
        instance = self._instance
        program = instance.program if instance and instance.is_running else None
        if program and from_terminal:
            return
        if program and number in FORWARDED | JOB_CONTROL:
            program.send(number)
        elif number in STOPPING or number == signal.SIGQUIT:
            log.info("stopping", signal=signal.Signals(number).name)
            if instance and self._signal:
                instance.hurry.set()
            self._signal = number
            self._ending.set()


class _ClientLog(logging.Handler):
    """Writes the messages of the Python client to our log."""

    @override
    def emit(self, record: logging.LogRecord) -> None:
        log.log(record.levelno, record.getMessage())


def main() -> None:
    """Run with the options in the descriptor that the first argument names, and exit."""
    prepare_streams()
    sys.stdout = sys.stderr  # descriptor 1 is the program's alone
    with os.fdopen(int(sys.argv[1]), "rb") as file:
        address, plan = msgspec.json.decode(file.read(), type=tuple[AgentAddress, RunPlan])
    runtime = system_runtime(batched_udp=False)
    LOGS.configure(plan.proxy.log_level, json=plan.proxy.log_json, wall=runtime.clock.wall)
    client_log = logging.getLogger("lictor.client")
    client_log.setLevel(logging.INFO)
    client_log.addHandler(_ClientLog())
    try:
        code = run_main(Run(address, plan, runtime).run())
    except (RunFailed, ClientError, AdminFailed) as error:
        echo_error(f"Error: {ERROR_PREFIXES.get(type(error), '')}{error}")
        code = error.code if isinstance(error, RunFailed) else 1
    finish_streams()
    exit_as(code)


if __name__ == "__main__":
    main()
