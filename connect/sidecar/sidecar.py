"""The ``lictor connect proxy`` process: config watcher, workers, signals and exit code.

``launch.py`` starts this module. What it imports is in the memory of every sidecar.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final, Protocol, TypeVar

import msgspec
import structlog
from typing_extensions import override

from lictor import __version__, phrases
from lictor.client.errors import BadConnectionSettings
from lictor.connect.proxy.parent.flow_reporter import report_flows, report_once
from lictor.connect.proxy.parent.listener_gate import ListenerGate
from lictor.connect.proxy.parent.status_reporter import StatusReporter, send_taps
from lictor.connect.proxy.parent.supervisor import Process, Start, Supervisor
from lictor.connect.proxycfg.agent_api import (
    FORBIDDEN,
    GRACE,
    Agent,
    AgentFailure,
    AgentRefusal,
    credential_of,
)
from lictor.connect.proxycfg.snapshot import HTTP, Bounds, Snapshot, containers_by_host
from lictor.connect.proxycfg.watcher import ConfigWatcher
from lictor.connect.traffic.tap_forwarder import TapForwarder
from lictor.connect.traffic.telemetry import (
    MAX_PROBLEMS,
    ProxyReport,
    UnreachedInstance,
    denied_watches,
    trust_digest,
)
from lictor.error_codes import ErrorCode
from lictor.process.event_loop import run_main
from lictor.process.log_output import LOGS, write_stdout
from lictor.process.terminal import echo_error, finish_streams, prepare_streams
from lictor.registry.acl.auth.provider_keys import load_key_set
from lictor.runtime.credentials import POLL_INTERVAL
from lictor.runtime.interfaces import Clock, Runtime
from lictor.runtime.linux.network_namespace import network_namespace_id
from lictor.runtime.system import system_runtime
from lictor.runtime.tasks import cancel_and_wait

from .access_log import AccessLogFailed, AccessLogger
from .admin import AdminFailed, readiness, sidecar_response
from .agent_client import HttpAgent
from .handover.detach import detach
from .handover.generation import Generation
from .handover.interfaces import HandoverFailed
from .handover.proxy_sockets import ProxySockets
from .handover.rendezvous import prefix_of
from .options import AgentAddress, Plan, Registration
from .workers import Workers

P = TypeVar("P")

TTL: Final = 30.0
"""The TTL of the proxy's heartbeat check, in seconds."""
NETWORK_CHECK_INTERVAL: Final = 2.0
"""Seconds between checks that the network namespace still has an external interface."""
BUILTIN_INTERFACES: Final = frozenset(
    {
        "lo", "tunl0", "sit0", "gre0", "gretap0", "erspan0", "ip_vti0", "ip6tnl0", "ip6gre0",
        "ip6_vti0",
    }
)  # fmt: skip
"""Interfaces that every network namespace has. Source: Linux, ``fb_tunnels_only_for_init_net``."""
LOOPBACK_PREFIXES: Final = ("127.", "localhost", "::1")
"""Prefixes of loopback agent hosts; the host of a Unix socket is empty."""
KILL_AFTER: Final = 5.0
"""Seconds that workers get to exit after the drain timeout."""

log = structlog.get_logger("proxy")


def main() -> None:
    """Run a sidecar."""
    run_with_options(run_proxy, tuple[AgentAddress, Plan])


def run_with_options(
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


def stop_on_signal() -> asyncio.Event:
    """An event that SIGINT and SIGTERM set. A second signal exits immediately."""
    stopping = asyncio.Event()

    def stop() -> None:
        if stopping.is_set():
            os._exit(1)
        stopping.set()

    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop)
    return stopping


class Proxy:
    """The proxy of one service: its config watcher, its workers and its reports to the agent."""

    def __init__(
        self,
        agent: Agent,
        runtime: Runtime,
        plan: Plan,
        start: Start,
        logger: AccessLogger,
        *,
        on_status: Callable[[str, AgentFailure | None], None],
        amend_report: Callable[[ProxyReport | None], ProxyReport | None] = lambda report: report,
        peers: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        """``peers`` gives the IDs of the proxies in this process."""
        self._agent = agent
        self._clock = clock = runtime.clock
        self._plan = plan
        self.supervisor = supervisor = Supervisor(start, clock, plan.workers, logger)
        publish = _publisher(supervisor, logger)
        self._gate = ListenerGate(
            agent,
            clock,
            publish,
            lambda: supervisor.configured,
            network=network_namespace_id(),
            peers=peers,
        )
        self.feed = feed = ConfigWatcher(
            agent,
            clock,
            runtime.rng,
            plan.proxy,
            self._gate.publish if isinstance(plan.proxy, str) else publish,
            bounds=Bounds(drain_timeout=plan.drain_timeout),
            fail_closed_after=plan.fail_closed_after,
            credential_grace=plan.credential_grace,
            on_status=on_status,
            load_keys=lambda provider: load_key_set(provider, runtime.disk),
        )
        supervisor.on_key_miss = feed.refetch_keys
        self._taps = TapForwarder(
            clock, runtime.rng, supervisor.collect_taps, partial(send_taps, agent)
        )
        self._amend_report = amend_report
        self._reporter = StatusReporter(
            agent,
            clock,
            lambda: self._status() if self.is_in_charge() else None,
            supervisor.report,
            partial(_serves_http, feed),
            partial(_http_upstreams, feed),
            supervisor.routes,
            on_tapped=self._taps.wake,
            paths=supervisor.paths,
        )

    def _status(self) -> ProxyReport | None:
        return self._amend_report(_status(self.feed, self.supervisor))

    def is_in_charge(self) -> bool:
        """Whether the agent hears about the proxy from this process."""
        return True

    async def run(
        self,
        stopping: asyncio.Event,
        *others: Awaitable[None],
        on_stop: Callable[[], None] = lambda: None,
    ) -> None:
        """Serve until ``stopping`` is set or a task ends, then drain. Raises what a task raised."""
        agent, clock, plan, supervisor = self._agent, self._clock, self._plan, self.supervisor
        running = asyncio.ensure_future(supervisor.run())
        own = (
            self.feed.run(),
            self._reporter.run(),
            self._taps.run(),
            report_flows(agent, clock, supervisor.flows),
        )
        tasks = [asyncio.ensure_future(each) for each in (*own, self._gate.run(), *others)]
        tasks.append(asyncio.ensure_future(supervisor.spans.run()))
        registered: list[asyncio.Task[None]] = []
        if plan.registration is not None:
            keeping = stay_registered(agent, clock, plan.registration, self.is_in_charge)
            registered = [asyncio.ensure_future(keeping)]
            tasks += registered
        ended = asyncio.ensure_future(stopping.wait())
        try:
            await asyncio.wait([ended, running, *tasks], return_when=asyncio.FIRST_COMPLETED)
            on_stop()
            await cancel_and_wait(*registered)  # deregister first, so no new connections arrive
            deadline = clock.now() + plan.drain_timeout
            await supervisor.drain_inbound()  # one worker's requests may use another's upstreams
            remaining = max(deadline - clock.now(), 0.0)
            supervisor.drain(remaining)
            await asyncio.wait([running], timeout=remaining + KILL_AFTER)
            last_reports = asyncio.gather(
                supervisor.spans.flush(),
                report_once(agent, supervisor.flows),
                self._reporter.report(stopped=True),
                self._taps.flush(),
            )
            with suppress(TimeoutError):  # in a node proxy they may queue behind many others
                async with clock.timeout(GRACE):
                    await last_reports
        finally:
            for task in (ended, running, *tasks):
                task.cancel()
            results = await asyncio.gather(running, *tasks, return_exceptions=True)
        for result in results:
            if isinstance(result, Exception):
                raise result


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


def _status(feed: ConfigWatcher, supervisor: Supervisor) -> ProxyReport | None:
    if feed.snapshot is None:
        return None
    status = feed.status()
    listeners = (each for it in supervisor.configured.values() for each in it.failing.items())
    failing = sorted({f"listener {name}: {why}" for name, why in listeners})
    denied = denied_watches(status.denials)
    errors = {(host, port): why for it in supervisor.unreached.values() for host, port, why in it}
    containers = containers_by_host(feed.snapshot) if errors else {}
    return ProxyReport(
        proxy_id=feed.snapshot.proxy_id,
        service=feed.snapshot.service,
        data_plane="builtin",
        version=__version__,
        unsupported=(*status.unsupported, *supervisor.spans.unsupported),
        rejected=(*status.rejected, *failing, *denied),
        trust=trust_digest(feed.snapshot.roots_pem, feed.snapshot.trust_domains),
        unreached=tuple(
            UnreachedInstance(address=host, port=port, error=why, proxy_id=containers.get(host, ""))
            for (host, port), why in sorted(errors.items())[:MAX_PROBLEMS]
        ),
    )


def _serves_http(feed: ConfigWatcher) -> bool:
    public = feed.snapshot.public if feed.snapshot else None
    return public is not None and public.protocol == HTTP


def _http_upstreams(feed: ConfigWatcher) -> list[str]:
    upstreams = feed.snapshot.upstreams if feed.snapshot else ()
    return [each.name for each in upstreams if each.protocol == HTTP]


async def wait_for_network_loss(clock: Clock, agent: str) -> None:
    """Return if our network namespace loses its connectivity while ``agent`` is remote.

    A sidecar container shares its application's network namespace. A restarted application gets a
    new one, which would strand us in the old. After we exit, the container runtime restarts us in
    the new one.
    """
    connected = bool(agent) and not agent.startswith(LOOPBACK_PREFIXES) and is_connected()
    while not connected or is_connected():
        await clock.sleep(NETWORK_CHECK_INTERVAL)
    log.error("the shared container network is gone; restart the proxy")


def is_connected() -> bool:
    """Whether our network namespace has an external interface."""
    return any(name not in BUILTIN_INTERFACES for _, name in socket.if_nameindex())


def log_agent_status(what: str, failure: AgentFailure | None) -> None:
    """Log that the request ``what`` has begun to fail, or has recovered."""
    if failure is None:
        log.info("agent request recovered", question=what)
    elif failure.code is ErrorCode.OVERLOADED:  # a rate limit, as when many proxies start at once
        log.warning("agent request failed", question=what, error=str(failure))
    else:
        log.error("agent request failed", question=what, error=str(failure))


def _publisher(supervisor: Supervisor, logger: AccessLogger) -> Callable[[Snapshot], None]:
    """A callback that publishes a snapshot to the workers, with what logs and traces need."""

    def publish(snapshot: Snapshot) -> None:
        logger.configure(snapshot.access_logs)
        supervisor.spans.configure(snapshot)
        supervisor.publish(
            msgspec.structs.replace(
                snapshot,
                access_log=logger.enabled,
                logged_headers=logger.headers,
                tracing=supervisor.spans.settings,
            )
        )

    return publish


# -- registration ---------------------------------------------------------------------------------


async def stay_registered(
    agent: Agent,
    clock: Clock,
    registration: Registration,
    is_in_charge: Callable[[], bool] = lambda: True,
) -> None:
    """Register the proxy and heartbeat its TTL check until cancelled, then deregister it.

    It registers again whenever the agent has lost the registration. It also does so with each new
    token, because the agent updates the catalog with the token of the registration. Unless
    ``is_in_charge()``, it leaves the registration to the proxy's other process.
    """
    registered_with: str | None = None
    try:
        while True:
            while not is_in_charge():
                await clock.sleep(POLL_INTERVAL)
            token = credential_of(agent).token
            try:
                if not await _heartbeat(agent, registration) or token != registered_with:
                    await _register(agent, registration)
                    registered_with = token
                    log.info("registered", service=registration.id)
            except AgentFailure as failure:
                log.warning("not registered", service=registration.id, error=str(failure))
            due = clock.now() + TTL / 3
            while clock.now() < due and credential_of(agent).token == token:
                await clock.sleep(POLL_INTERVAL)
    finally:
        if is_in_charge():
            await _deregister(agent, registration)


async def _register(agent: Agent, registration: Registration) -> None:
    """Register it; if its name is denied, under the name that a service identity may write."""
    path, definition = "/v1/agent/service/register", _definition(registration)
    try:
        await _put(agent, path, definition)
    except AgentRefusal as refusal:
        if refusal.status != FORBIDDEN:
            raise
        await _put(agent, path, definition | {"Name": f"{registration.service}-sidecar-proxy"})


async def _heartbeat(agent: Agent, registration: Registration) -> bool:
    """Pass the TTL check; return whether the agent took that."""
    try:
        await _put(agent, f"/v1/agent/check/pass/{registration.id}-ttl")
    except AgentRefusal:
        return False
    return True


async def _deregister(agent: Agent, registration: Registration) -> None:
    log.info("deregistering before exit", service=registration.id)
    try:
        await _put(agent, f"/v1/agent/service/deregister/{registration.id}")
    except AgentFailure as failure:
        log.warning("not deregistered", service=registration.id, error=str(failure))


async def _put(agent: Agent, path: str, body: object = None) -> None:
    content = b"" if body is None else msgspec.json.encode(body)
    await agent.request("PUT", path, {}, body=content, timeout=10.0)


def _definition(registration: Registration) -> dict[str, Any]:
    address = registration.address
    return {
        "Kind": "connect-proxy",
        "ID": registration.id,
        "Name": registration.name,
        "Address": "" if address.host == "0.0.0.0" else address.host,  # noqa: S104 - compared only
        "Port": address.port,
        "Proxy": {"DestinationServiceName": registration.service},
        "Check": {
            "CheckID": f"{registration.id}-ttl",
            "Name": "proxy heartbeat",
            "Notes": "Passes while the built-in proxy runs.",
            "TTL": f"{TTL:.0f}s",
            "Status": "passing",
        },
    }


if __name__ == "__main__":
    main()
