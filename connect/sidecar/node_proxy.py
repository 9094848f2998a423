"""The ``lictor connect node-proxy`` process: a built-in proxy for each sidecar of an agent."""

from __future__ import annotations

import asyncio
import resource
from collections.abc import Callable
from contextlib import closing, suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote

import msgspec
import structlog

from lictor import __version__, phrases
from lictor.connect.proxycfg.agent_api import NOT_FOUND, POLL_INTERVAL, AgentFailure, AgentRefusal
from lictor.connect.proxycfg.credential_monitor import MAX_RETRY_DELAY
from lictor.connect.proxycfg.registrations import PATH, Registrations
from lictor.connect.proxycfg.rejections import is_rejection
from lictor.connect.proxycfg.shared_agent import ProxyAgent, SharedAgent
from lictor.connect.traffic.telemetry import NODE_PROXY, ProxyReport, denied_watches
from lictor.process.event_loop import run_main
from lictor.process.log_output import LOGS, write_stdout
from lictor.process.terminal import echo_error
from lictor.runtime.credentials import RejectionBackoff
from lictor.runtime.interfaces import Runtime
from lictor.runtime.system import system_runtime
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .access_log import AccessLogFailed, AccessLogger
from .admin import MISSING, TEXT, AdminFailed, Response, readiness, ready_response
from .agent_client import HttpAgent
from .handover.detach import detach
from .handover.generation import Generation
from .handover.proxy_sockets import ProxySockets
from .handover.rendezvous import prefix_of
from .lifetime import stop_on_signal, wait_for_network_loss
from .node_proxy_tokens import ServiceToken
from .node_proxy_workers import ServiceWorkers, WorkerPool
from .options import AgentAddress, NodePlan
from .proxy import log_agent_status
from .sidecar import ReplaceableProxy, run_with_options

RESTART_DELAY: Final = 2.0
"""Seconds until a service is started again after an error."""
SIBLING_TIMEOUT: Final = 5.0
"""Seconds that a removed service keeps its upstream ports for an instance that is starting."""
SIBLING_POLL_INTERVAL: Final = 0.1

log = structlog.get_logger("proxy")


class _Service:
    """One sidecar registration. It is started again after an error, until ``stopping`` is set."""

    def __init__(self, node: NodeProxy, proxy_id: str, name: str) -> None:
        self._node = node
        self._token = ServiceToken(node.plan.token_dir, name, node.client.credential)
        self._agent = ProxyAgent(node.agent, self._token)
        self.id = proxy_id
        self.name = name
        self.proxy: ReplaceableProxy | None = None
        self.stopping = asyncio.Event()
        self.is_removed = False
        self._errors: dict[str, str] = {}
        """What fails outside its watches."""

    async def run(self) -> None:
        """Serve until stopped and drained."""
        structlog.contextvars.bind_contextvars(proxy=self.id, local_service=self.name)
        log.info("service added")
        clock, replaced = self._node.runtime.clock, self._node.generation.replaced
        while not (self.stopping.is_set() or self.is_removed or replaced.is_set()):
            try:
                await self._serve()
            except Exception as error:  # noqa: BLE001 - the other services go on
                expected = isinstance(error, AccessLogFailed | OSError)
                self._fail("proxy", error, exc_info=not expected)
                await clock.wait(self.stopping, until=clock.now() + RESTART_DELAY)
        self.stopping.set()
        log.info("service removed")

    async def remove(self) -> None:
        """Drain, because the registration has gone.

        The connections at a shared upstream port may be those of another instance's application,
        so they stay open for as long as such an instance is registered.
        """
        node, clock, proxy = self._node, self._node.runtime.clock, self.proxy
        if proxy is not None and node.has_instance(self.name):
            proxy.withdraw()
            if not proxy.is_retired:
                await self._leave_upstreams(proxy)
            while proxy.is_retired and node.has_instance(self.name) and not self.stopping.is_set():
                await clock.wait(self.stopping, until=clock.now() + POLL_INTERVAL)
        self.stopping.set()

    async def _leave_upstreams(self, proxy: ReplaceableProxy) -> None:
        """End the inbound work, and retire if another instance has one of the upstream ports."""
        clock = self._node.runtime.clock
        deadline = clock.now() + SIBLING_TIMEOUT
        await proxy.supervisor.drain_inbound()
        while clock.now() < deadline and not all(each.is_settled for each in self._siblings()):
            await clock.sleep(SIBLING_POLL_INTERVAL)
        others = (each.proxy.sockets for each in self._siblings() if each.proxy)
        if any(each.upstreams() & proxy.sockets.upstreams() for each in others):
            await proxy.report_stop()
            proxy.retire()

    @property
    def is_settled(self) -> bool:
        """Whether it has tried to open every listener."""
        return self.proxy is not None and self.proxy.sockets.is_settled

    def _siblings(self) -> list[_Service]:
        return [each for each in self._node.instances_of(self.name) if not each.is_removed]

    def _lenders(self) -> list[ProxySockets]:
        instances = self._node.instances_of(self.name)
        return [each.proxy.sockets for each in instances if each.proxy and each is not self]

    async def _serve(self) -> None:
        node, plan = self._node, self._node.plan
        with (
            closing(AccessLogger(node.runtime.clock, self._access_log())) as logger,
            closing(ServiceWorkers(node.pool)) as workers,
        ):
            proxy = self.proxy = ReplaceableProxy(
                self._agent,
                node.runtime,
                msgspec.structs.replace(plan.each, proxy=self.id),
                workers.start,
                logger,
                node.generation,
                siblings=self._lenders,
                on_status=self._on_agent_status,
                amend_report=self._report,
                peers=node.proxy_ids,
            )
            self._errors.pop("proxy", None)
            try:
                await proxy.run(self.stopping)
            finally:
                self.proxy = None

    def callees(self) -> set[str]:
        """The other services to which its upstreams lead."""
        snapshot = self.proxy.feed.snapshot if self.proxy else None
        names = set()
        for each in snapshot.upstreams if snapshot else ():
            targets = each.chain.targets.values() if each.chain else ()
            names |= {each.name, *(target.service for target in targets)}
        return names - {self.name}

    def _access_log(self) -> str:
        path = self._node.plan.each.access_log
        if path not in {"", "-"} and Path(path).is_dir():
            return str(Path(path, f"{quote(self.id, safe='')}.log"))
        return path

    def check_token_file(self) -> None:
        """Report a token file that cannot be used."""
        if self._token.error is not None:
            self._fail("token file", self._token.error)
        else:
            self._errors.pop("token file", None)

    def _fail(self, what: str, error: Exception, *, exc_info: bool = False) -> None:
        why = str(error) or type(error).__name__
        if self._errors.get(what) != why:
            names = {"proxy": self.id, "local_service": self.name}
            log.error(f"{what} failed", **names, error=why, exc_info=exc_info)
        self._errors[what] = why

    def _on_agent_status(self, what: str, failure: AgentFailure | None) -> None:
        is_missing = isinstance(failure, AgentRefusal) and failure.status == NOT_FOUND
        if not (is_missing and what == f"/v1/agent/service/{self.id}"):  # it was deregistered
            log_agent_status(what, failure)

    def _report(self, report: ProxyReport | None) -> ProxyReport | None:
        """``report`` as a node proxy's. A service that cannot start reports why."""
        if report is None:
            status = self.proxy.feed.status() if self.proxy else None
            rejected = (*denied_watches(status.denials), *status.rejected) if status else ()
            if not rejected:
                return None
            report = ProxyReport(
                proxy_id=self.id, service=self.name, data_plane="builtin", rejected=rejected
            )
        errors = (f"{what}: {why}" for what, why in self._errors.items())
        return msgspec.structs.replace(
            report, version=__version__ + NODE_PROXY, rejected=(*report.rejected, *errors)
        )

    def status(self) -> dict[str, Any]:
        """Its part of ``/ready``."""
        proxy = self.proxy
        status = readiness(proxy.feed, proxy.supervisor) if proxy else {"Ready": False}
        failing: Any = status.get("Failing", {})
        return {"Service": self.name, **status, "Failing": failing | self._errors}


class NodeProxy:
    """Keeps a service running for each selected registration."""

    def __init__(
        self, client: HttpAgent, runtime: Runtime, plan: NodePlan, generation: Generation
    ) -> None:
        self.generation = generation
        self.runtime = runtime
        self.plan = plan
        self.client = client
        self._rejections = RejectionBackoff(limit=MAX_RETRY_DELAY)
        # one connection is for the list of registrations
        self.agent = SharedAgent(client, runtime.clock, plan.agent_connections - 1)
        self.pool = WorkerPool(plan.each.workers, grace=plan.each.drain_timeout + 1.0)
        self._registrations = Registrations(client, runtime.clock, plan.filter)
        self._services: dict[str, _Service] = {}
        self._tasks: dict[asyncio.Task[None], _Service] = {}
        """The task of each service, also while the service drains."""
        self._removals = TaskSet()
        self._is_serving = False
        self._failing: dict[str, str] = {}

    def proxy_ids(self) -> list[str]:
        """The registrations that it serves."""
        return list(self._services)

    def statuses(self) -> list[dict[str, Any]] | None:
        """That of each service; ``None`` while the registrations are unknown."""
        return [each.status() for each in self._services.values()] if self._is_serving else None

    def has_instance(self, name: str) -> bool:
        """Whether a sidecar of the service ``name`` is registered."""
        return name in self._registrations.sidecars.values()

    def instances_of(self, name: str) -> list[_Service]:
        """The services called ``name``, including those that are draining."""
        return [each for each in self._tasks.values() if each.name == name]

    async def take_over(self, took_over: Callable[[], None]) -> None:
        """Replace any predecessor, and then answer successors. Raises HandoverFailed."""

        def in_charge() -> None:
            self.agent.use_whole_budget()
            took_over()

        self.agent.economize()  # two whole budgets would exceed the agent's limit
        await self.generation.run(lambda: self._is_serving, in_charge)

    async def wait_until_replaced(self) -> None:
        """Return once a successor has every service, and the last connection has ended."""
        await self.generation.replaced.wait()
        self.agent.economize()
        self.client.close()  # only its idle connections
        while self._tasks:
            await asyncio.wait(self._tasks)

    async def follow(self) -> None:
        """Follow the registrations until cancelled."""
        clock = self.runtime.clock
        while True:
            if not self._rejections.delay(self.client.credential(), now=clock.now()):
                await self._refresh()
            self._reconcile(self._registrations.sidecars)
            await clock.sleep(POLL_INTERVAL)

    async def _refresh(self) -> None:
        registrations, credential = self._registrations, self.client.credential()
        was_filtered = registrations.is_filtered
        try:
            await registrations.refresh()
        except AgentFailure as failure:
            if not self._failing:
                log_agent_status(PATH, failure)
            self._failing = {PATH: str(failure)}
            if is_rejection(failure):
                self._rejections.rejected(credential, now=self.runtime.clock.now())
                self._is_serving = False
            return
        if self._failing:
            log_agent_status(PATH, None)
        if registrations.is_filtered and not was_filtered:
            log.warning("ACLs hide some of the agent's services; they get no new proxy")
        self._rejections.accepted()
        self._failing, self._is_serving = {}, True

    def _reconcile(self, desired: dict[str, str]) -> None:
        for proxy_id, service in tuple(self._services.items()):
            if desired.get(proxy_id) == service.name:
                service.check_token_file()
            else:  # another name is another identity, which inherits no connection
                self._services.pop(proxy_id).is_removed = True
                self._removals.start(service.remove())
        if self.generation.replaced.is_set():
            return
        for proxy_id in sorted(desired.keys() - self._services.keys()):
            self._services[proxy_id] = _Service(self, proxy_id, desired[proxy_id])
            task = asyncio.ensure_future(self._services[proxy_id].run())
            self._tasks[task] = self._services[proxy_id]
            task.add_done_callback(self._tasks.pop)

    async def drain(self) -> None:
        """Drain all services, and end the workers."""
        self._is_serving = False
        await cancel_and_wait(*self._removals)
        with suppress(TimeoutError):
            async with self.runtime.clock.timeout(self.plan.each.drain_timeout / 2):
                await self._drain_callers()
        for service in self._tasks.values():
            service.stopping.set()
        await asyncio.gather(*self._tasks)
        await self.pool.close()

    async def _drain_callers(self) -> None:
        """Stop each service after its callers here, whose inbound work may need it.

        This leaves out the services in a cycle, and those that they call.
        """
        left = {each: each.callees() for each in self._tasks.values()}
        while left:
            called = {name for names in left.values() for name in names}
            first = [each for each in left if each.name not in called]
            if not first:
                return
            draining = []
            for each in first:
                each.stopping.set()
                if left.pop(each) and each.proxy is not None:
                    draining.append(each.proxy.supervisor.drain_inbound())
            await asyncio.gather(*draining)

    async def answer(self, path: str) -> Response:
        """``/ready`` and ``/metrics``; with ``/PROXY_ID`` after them, of one service."""
        route, _, proxy_id = unquote(path).removeprefix("/").partition("/")
        if proxy_id and proxy_id not in self._services:
            return MISSING
        services = [self._services[proxy_id]] if proxy_id else list(self._services.values())
        if route == "metrics":
            return HTTPStatus.OK, TEXT, await _metrics(services)
        if route != "ready":
            return MISSING
        statuses = {each.id: each.status() for each in services}
        if proxy_id:
            return ready_response(statuses[proxy_id])
        is_ready = self._is_serving and all(each["Ready"] for each in statuses.values())
        return ready_response({"Ready": is_ready, "Failing": self._failing, "Proxies": statuses})


async def _metrics(services: list[_Service]) -> bytes:
    from lictor.connect.proxy.parent.prometheus import render_labeled  # 2 MB, only when scraped

    running = {(each.name, each.id): each.proxy for each in services if each.proxy}
    reports = await asyncio.gather(*(each.supervisor.report() for each in running.values()))
    return render_labeled(("service", "proxy_id"), dict(zip(running, reports, strict=True)))


async def _serve(
    address: AgentAddress, plan: NodePlan, runtime: Runtime, took_over: Callable[[], None]
) -> None:
    stopping = stop_on_signal()
    with closing(HttpAgent(address, runtime, max_idle=plan.agent_connections // 4)) as client:
        generation = Generation(runtime.clock, plan.each, prefix_of(address, plan), stopping)
        node = NodeProxy(client, runtime, plan, generation)
        await generation.open(node.answer)
        tasks: list[asyncio.Task[Any]] = [
            asyncio.ensure_future(node.follow()),
            asyncio.ensure_future(node.take_over(took_over)),
            asyncio.ensure_future(generation.report_start(node.statuses)),
            asyncio.ensure_future(node.wait_until_replaced()),
            asyncio.ensure_future(wait_for_network_loss(runtime.clock, address.host)),
            asyncio.ensure_future(stopping.wait()),
        ]
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        write_stdout("==> Lictor Connect node proxy shutdown")
        await cancel_and_wait(*pending)
        await node.drain()
        await generation.close()
    for task in done:
        task.result()


def run_node_proxy(address: AgentAddress, plan: NodePlan) -> int:
    """Run the node proxy until a signal ends it; return the exit code."""
    took_over = detach() if plan.each.detach else lambda: None
    runtime = system_runtime(batched_udp=False)
    LOGS.configure(plan.each.log_level, json=plan.each.log_json, wall=runtime.clock.wall)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    write_stdout(f"\n{phrases.LOG_FOLLOWS}\n")
    try:
        if not Path(plan.each.access_log).is_dir():  # fail at once if it cannot be opened
            AccessLogger(runtime.clock, plan.each.access_log).close()
        run_main(_serve(address, plan, runtime, took_over))
    except AccessLogFailed as failure:
        echo_error(f"Error with the access log: {failure}")
        return 1
    except AdminFailed as failure:
        echo_error(f"Error with the admin address: {failure}")
        return 1
    return 0


def main() -> None:
    """Run a node proxy."""
    run_with_options(run_node_proxy, tuple[AgentAddress, NodePlan])


if __name__ == "__main__":
    main()
