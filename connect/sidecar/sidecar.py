"""The ``lictor connect proxy`` process: config watcher, workers, signals and exit code.

``launch.py`` starts this module. What it imports is in the memory of every sidecar.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from typing import Any, Protocol, override

import msgspec

from lictor import phrases
from lictor.client.errors import BadConnectionSettings
from lictor.connect.proxy.parent.supervisor import Process
from lictor.connect.proxycfg.agent_api import (
    GRACE,
    Agent,
)
from lictor.connect.traffic.telemetry import (
    ProxyReport,
)
from lictor.process.event_loop import run_main
from lictor.process.log_output import LOGS, write_stdout
from lictor.process.terminal import echo_error, finish_streams, prepare_streams
from lictor.runtime.interfaces import Runtime
from lictor.runtime.system import system_runtime

from .access_log import AccessLogFailed, AccessLogger
from .admin import AdminFailed, readiness, sidecar_response
from .agent_client import HttpAgent
from .handover.detach import detach
from .handover.generation import Generation
from .handover.interfaces import HandoverFailed
from .handover.proxy_sockets import ProxySockets
from .handover.rendezvous import prefix_of
from .lifetime import stop_on_signal, wait_for_network_loss
from .options import AgentAddress, Plan
from .proxy import Proxy, log_agent_status
from .workers import Workers


def main() -> None:
    """Run a sidecar."""
    run_with_options(run_proxy, tuple[AgentAddress, Plan])


def run_with_options[P](
    run: Callable[[AgentAddress, P], int], shape: type[tuple[AgentAddress, P]]
) -> None:
    """Call ``run`` with the options in the descriptor that the first argument names, and exit."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # files are followed without it; workers inherit
    prepare_streams()
    with os.fdopen(int(sys.argv[1]), "rb") as file:
        address, plan = msgspec.json.decode(file.read(), type=shape)
    try:
        code = run(address, plan)
    except BadConnectionSettings as error:  # a file has gone since the command line was checked
        echo_error(f"Error connecting to the agent: {error}")
        code = 1
    except HandoverFailed as failure:
        echo_error(f"Error replacing the running proxy: {failure}")
        code = 1
    finish_streams()
    sys.exit(code)


def run_proxy(address: AgentAddress, plan: Plan) -> int:
    """Run the proxy until a signal ends it; return the exit code."""
    took_over = detach() if plan.detach else lambda: None
    runtime = system_runtime(batched_udp=False)
    LOGS.configure(plan.log_level, json=plan.log_json, wall=runtime.clock.wall)
    write_stdout(f"\n{phrases.LOG_FOLLOWS}\n")
    try:
        with closing(AccessLogger(runtime.clock, plan.access_log)) as logger:
            return run_main(_serve(address, plan, runtime, logger, took_over))
    except AccessLogFailed as failure:
        echo_error(f"Error with the access log: {failure}")
        return 1
    except AdminFailed as failure:
        echo_error(f"Error with the admin address: {failure}")
        return 1


async def _serve(
    address: AgentAddress,
    plan: Plan,
    runtime: Runtime,
    logger: AccessLogger,
    took_over: Callable[[], None],
) -> int:
    stopping = stop_on_signal()
    with closing(HttpAgent(address, runtime)) as agent:
        workers = Workers(plan.workers, grace=plan.drain_timeout + 1.0)
        generation = Generation(runtime.clock, plan, prefix_of(address, plan), stopping)
        proxy = ReplaceableProxy(
            agent, runtime, plan, workers.start, logger, generation, on_status=log_agent_status
        )
        try:
            await generation.open(partial(sidecar_response, proxy.feed, proxy.supervisor))
            await proxy.run(
                stopping,
                generation.run(lambda: True, took_over),
                generation.report_start(lambda: [readiness(proxy.feed, proxy.supervisor)]),
                wait_for_network_loss(runtime.clock, address.host),
                on_stop=partial(write_stdout, "==> Lictor Connect proxy shutdown"),
            )
        finally:
            await generation.close()
    return 0


class StartWithSockets(Protocol):
    """Starts a worker that can lend and borrow listening sockets."""

    async def __call__(
        self, talk: asyncio.Protocol, *, number: int, sockets: int
    ) -> tuple[Process, asyncio.WriteTransport]:
        """As :class:`Start`; the worker gets a copy of the descriptor ``sockets``."""


class ReplaceableProxy(Proxy):
    """A proxy that takes its listeners from a predecessor, and leaves them to a successor."""

    def __init__(
        self,
        agent: Agent,
        runtime: Runtime,
        plan: Plan,
        start: StartWithSockets,
        logger: AccessLogger,
        generation: Generation,
        *,
        siblings: Callable[[], Iterable[ProxySockets]] = tuple,
        **options: Any,
    ) -> None:
        """``options`` are those of a :class:`Proxy`."""
        super().__init__(agent, runtime, plan, partial(self._start, start), logger, **options)
        self._generation = generation
        self._id = plan.proxy if isinstance(plan.proxy, str) else ""
        self.is_retired = False
        self._last_report: asyncio.Task[None] | None = None
        self.sockets = ProxySockets(
            runtime.clock,
            self._id,
            self.feed,
            self.supervisor,
            generation.successor,
            retire=self._hand_over,
            siblings=siblings,
        )

    @override
    def is_in_charge(self) -> bool:
        generation = self._generation
        is_waiting = not generation.is_in_charge or generation.successor.waits_for(self._id)
        return not (is_waiting or self.is_retired)

    @override
    async def run(
        self,
        stopping: asyncio.Event,
        *others: Awaitable[None],
        on_stop: Callable[[], None] = lambda: None,
    ) -> None:
        def stop() -> None:
            self.withdraw()
            on_stop()

        self._generation.proxies[self._id] = self.sockets
        with closing(self.sockets.workers):
            try:
                await super().run(stopping, *others, on_stop=stop)
                if self._last_report is not None:
                    with suppress(TimeoutError):
                        async with self._clock.timeout(GRACE):
                            await self._last_report
            finally:
                if self._last_report is not None:
                    self._last_report.cancel()

    def withdraw(self) -> None:
        """Take no further part in handovers between processes."""
        if self._generation.proxies.get(self._id) is self.sockets:
            del self._generation.proxies[self._id]

    def retire(self) -> None:
        """Stop accepting and reporting. :meth:`run` returns after the last connection."""
        self.is_retired = True
        self.withdraw()
        self._gate.stop_claiming()
        self.supervisor.retire(self._plan.linger_timeout)

    def _hand_over(self) -> None:
        """Retire, and report once more. Later reports would overwrite the successor's status."""
        self._last_report = asyncio.create_task(self._report_rest(self._status()))
        self.retire()

    async def _report_rest(self, status: ProxyReport | None) -> None:
        await self.supervisor.report(GRACE)  # no later report takes the counts of a slow worker
        await self._reporter.flush(status)

    async def report_stop(self) -> None:
        """Tell the agent that the proxy has stopped."""
        await self.supervisor.report(GRACE)
        await self._reporter.report(stopped=True)

    async def _start(
        self, start: StartWithSockets, talk: asyncio.Protocol, *, number: int
    ) -> tuple[Process, asyncio.WriteTransport]:
        with self.sockets.workers.connect(number) as channel:
            return await start(talk, number=number, sockets=channel.fileno())


if __name__ == "__main__":
    main()
