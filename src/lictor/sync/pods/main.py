"""Runs ``lictor sync pods``, which tells one node's proxy about the pods and Services.

The sync also reports the node's problems to its agent.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import cache, partial
from pathlib import Path
from typing import Any, Final

import msgspec

from lictor import __version__
from lictor.client import Client, NotFound
from lictor.client.http.settings import ConnectionSettings
from lictor.connect.records import POD_MESH_SERVICE
from lictor.connect.units.control import SYNC_SOCKET, Desired, Status, exchange_at
from lictor.connect.units.labels import MESH
from lictor.connect.units.model import TABLE_FILE, Table, Unit
from lictor.process.signals import until_interrupted
from lictor.runtime.credentials import read_secret
from lictor.runtime.system import SystemDisk
from lictor.sync.api import Kubernetes, connect
from lictor.sync.docker.mesh_report import ProblemCheck
from lictor.sync.errors import Problem, SyncError
from lictor.sync.health import Health
from lictor.sync.informer import Informer
from lictor.sync.listener import listening
from lictor.sync.objects import EndpointSlice, Namespace, Pod, Service
from lictor.sync.startup import started
from lictor.sync.term import Reporter, Tasks, log

from . import problems
from .names import LABEL
from .table import LingeringFrontends, Plan

TELL: Final = "tell the proxy about the pods"
BATCH_WINDOW: Final = 0.1
"""The least seconds between two tables."""
REPORT_INTERVAL: Final = 3.0
TAKEOVER_TIME: Final = 60.0
"""Seconds after which a proxy replaces its predecessor, although it cannot serve some pods."""


class Options:
    """The validated flags of ``lictor sync pods``. Raises ValueError for an invalid flag."""

    def __init__(
        self,
        *,
        node: str,
        data_dir: str,
        proxy_dir: str,
        bearer_token_file: str,
        name: Sequence[str],
    ) -> None:
        self.node, self.table_path = node, Path(data_dir, TABLE_FILE)
        self.parent, self.bearer_token_file = str(Path(proxy_dir, SYNC_SOCKET)), bearer_token_file
        pairs = (flag.partition("=") for flag in name)
        self.owners = {service: namespace for service, _, namespace in pairs}
        if not node:
            raise ValueError("give the name of the Kubernetes node with -node")
        if len(self.owners) < len(name) or not all(self.owners.values()):
            raise ValueError("each -name must be NAME=NAMESPACE, with a name of its own")


def run_pod_sync(settings: ConnectionSettings, **flags: Any) -> None:
    """Run the pod sync until a signal arrives; the proxy goes on without it. Raises Failure."""
    tasks = Tasks(time.monotonic, Health((TELL,)))  # noqa: TID251  (an entry point)
    tasks.health.is_starting = True
    with started(settings, Options, **flags) as (client, options, address), ExitStack() as stack:
        if not settings.address.startswith("unix://"):
            raise SyncError("the proxy has no network, so -http-addr must be the agent's socket")
        stack.enter_context(until_interrupted())
        if address:
            stack.enter_context(listening(*address, tasks.health))
        PodSync(connect("", tasks.now), settings, cache(client), options, tasks).start()
        log.info("started", node=options.node)
        tasks.ended.wait()
        if tasks.crash:
            raise tasks.crash


def can_replace_predecessor(status: Status, units: Sequence[Unit], *, age: float) -> bool:
    """Whether Kubernetes may stop the former proxy, ``age`` seconds after this one's start."""
    if status.problems or not status.has_predecessor:
        return not status.problems
    running = {unit.container for unit in units if unit.address or unit.container in status.closed}
    return running <= status.serving or (age > TAKEOVER_TIME and bool(status.serving))


class PodSync:
    """Watches Kubernetes, and sends the node's pods and the table to the proxy's parent.

    That needs only Kubernetes, so the table stays current while the agent is down.
    """

    def __init__(
        self,
        api: Kubernetes,
        settings: ConnectionSettings,
        client: Callable[[], Client],
        options: Options,
        tasks: Tasks,
    ) -> None:
        self._settings, self._client, self._options, self._tasks = settings, client, options, tasks
        self._changed = threading.Event()
        follow: Callable[..., Informer[Any]] = partial(Informer, api, namespace="", term=tasks)
        self._for_table = [
            follow(Pod, changed=self._changed, label_selector=LABEL),
            follow(Service, changed=self._changed),
            follow(EndpointSlice, changed=self._changed),
        ]
        self._for_report = [
            follow(Pod, changed=threading.Event(), field_selector=f"spec.nodeName={options.node}"),
            follow(Namespace, changed=threading.Event(), label_selector=MESH),
        ]
        self._plan: Plan | None = None
        self._written, self._frontends = b"", LingeringFrontends()
        self._began, self._status = tasks.now(), Status()
        self._check = ProblemCheck(POD_MESH_SERVICE, "Pods join the mesh")
        self._reporter = Reporter("catalog", tasks.health.metrics)

    def start(self) -> None:
        """Start the threads that watch Kubernetes, tell the proxy and report problems."""
        for each in (*self._for_table, *self._for_report):
            each.start(is_vital=True)
        self._tasks.repeat(TELL, self._tell, is_vital=True)
        self._tasks.repeat("report to the agent", self._report)

    def _tell(self) -> None:
        health, plan = self._tasks.health, self._next_plan()
        table = self._frontends.applied(plan.table, now=self._tasks.now())
        if plan.has_sidecars:
            self._write(table)
        desired = Desired(
            version=__version__,
            owner="",
            agent_socket=self._settings.address.removeprefix("unix://"),
            token=_secret_in(self._settings.token_file),
            bearer_token=_secret_in(self._options.bearer_token_file),
            pods=tuple(plan.units),
            table=table,
        )
        try:
            self._status = exchange_at(self._options.parent, desired)
        except OSError as error:
            raise SyncError(f"the proxy does not answer: {error}") from error
        age = self._tasks.now() - self._began
        if desired.token and can_replace_predecessor(self._status, plan.units, age=age):
            health.is_starting = False

    def _next_plan(self) -> Plan:
        """Wait for a change, or else until the parent should be asked for its status again."""
        options = self._options
        while True:
            self._tasks.pause(BATCH_WINDOW)
            is_busy = self._frontends.gone or self._tasks.health.is_starting
            if self._changed.wait(BATCH_WINDOW if is_busy else REPORT_INTERVAL):
                self._changed.clear()
                pods, services, slices = (each.objects() for each in self._for_table)
                if pods is not None and services is not None and slices is not None:
                    self._plan = Plan(
                        pods, services, slices, node=options.node, owners=options.owners
                    )
            if self._plan is not None:
                return self._plan

    def _write(self, table: Table) -> None:
        """Write the file that the sidecars of 0.6.0 follow."""
        if (content := msgspec.json.encode(table)) != self._written:
            try:
                SystemDisk().write_atomic(self._options.table_path, content, mode=0o644)
            except OSError as error:
                raise SyncError(f"cannot write to -data-dir: {error}") from error
            self._written = content

    def _report(self) -> None:
        self._tasks.pause(REPORT_INTERVAL)
        local, namespaces = (each.objects() or () for each in self._for_report)
        found = [*problems.of_pods(local, {each.metadata.name for each in namespaces})]
        if (plan := self._plan) is not None:
            units = {unit.container: unit for unit in plan.units}
            found += sorted({*problems.of_proxy(self._status, units), *plan.problems})
        self._reporter.update(found)
        own = [Problem("the sync", f"it cannot {task}") for task in self._tasks.health.obstacles()]
        send = partial(self._check.send, self._client(), POD_MESH_SERVICE, own + found)
        try:
            send(is_registered=True)
        except NotFound:  # the agent has lost its data
            send(is_registered=False)


def _secret_in(path: str) -> str | None:
    """``None`` until Kubernetes has filled the file. The proxy then says what it lacks."""
    try:
        return read_secret(path) or None
    except OSError, ValueError:
        return None
