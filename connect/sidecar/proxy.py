"""The built-in proxy of one service: its config watcher, workers and reports to the agent."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial

import msgspec
import structlog

from lictor import __version__
from lictor.connect.proxy.parent.flow_reporter import report_flows, report_once
from lictor.connect.proxy.parent.listener_gate import ListenerGate
from lictor.connect.proxy.parent.status_reporter import StatusReporter, send_taps
from lictor.connect.proxy.parent.supervisor import Start, Supervisor
from lictor.connect.proxycfg.agent_api import (
    GRACE,
    Agent,
    AgentFailure,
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
from lictor.registry.acl.auth.provider_keys import load_key_set
from lictor.runtime.interfaces import Runtime
from lictor.runtime.linux.network_namespace import network_namespace_id
from lictor.runtime.tasks import cancel_and_wait

from .access_log import AccessLogger
from .lifetime import KILL_AFTER
from .options import Plan
from .registration import stay_registered

log = structlog.get_logger("proxy")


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
        """``peers`` returns the IDs of all proxies that run in this process."""
        self._agent = agent
        self._clock = clock = runtime.clock
        self._plan = plan
        self.supervisor = supervisor = Supervisor(start, clock, plan.workers, logger)
        publish = self._publish = _publisher(supervisor, logger)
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
            self._on_snapshot,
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

    def _on_snapshot(self, snapshot: Snapshot) -> None:
        """A registered proxy listens only at the addresses that its agent grants."""
        if isinstance(self._plan.proxy, str):
            self._gate.publish(snapshot)
        else:
            self._publish(snapshot)

    def _status(self) -> ProxyReport | None:
        return self._amend_report(_status(self.feed, self.supervisor))

    def is_in_charge(self) -> bool:
        """Whether this process is the one that registers the proxy and reports its status."""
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


def log_agent_status(what: str, failure: AgentFailure | None) -> None:
    """Log that the request ``what`` to the agent has begun to fail, or has recovered."""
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
