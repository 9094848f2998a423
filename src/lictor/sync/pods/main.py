"""Runs ``lictor sync pods``, which tells one node's sidecars about the pods and Services.

The sync writes that table to a file on the node, and reports problems to the node's agent.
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

from lictor.client import Client, NotFound
from lictor.client.http.settings import ConnectionSettings
from lictor.connect.records import POD_MESH_SERVICE
from lictor.connect.units.model import TABLE_FILE
from lictor.process.signals import until_interrupted
from lictor.runtime.system import SystemDisk
from lictor.sync.api import Kubernetes, connect
from lictor.sync.docker.mesh_report import ProblemCheck
from lictor.sync.errors import Problem, SyncError
from lictor.sync.health import Health
from lictor.sync.informer import Informer
from lictor.sync.listener import listening
from lictor.sync.objects import EndpointSlice, Pod, Service
from lictor.sync.startup import started
from lictor.sync.term import Reporter, Tasks, log

from .names import LABEL
from .table import LingeringFrontends, Plan

WRITE: Final = "write the table of the pods"
BATCH_WINDOW: Final = 0.1
REPORT_INTERVAL: Final = 3.0


class Options:
    """The validated flags of ``lictor sync pods``. Raises ValueError for an invalid flag."""

    def __init__(self, *, node: str, data_dir: str, name: Sequence[str]) -> None:
        self.node, self.path = node, Path(data_dir, TABLE_FILE)
        pairs = (flag.partition("=") for flag in name)
        self.owners = {service: namespace for service, _, namespace in pairs}
        if not node:
            raise ValueError("give the name of the Kubernetes node with -node")
        if len(self.owners) < len(name) or not all(self.owners.values()):
            raise ValueError("each -name must be NAME=NAMESPACE, with a name of its own")


def run_pod_sync(settings: ConnectionSettings, **flags: Any) -> None:
    """Run the pod sync until a signal arrives; its table file stays in place. Raises Failure."""
    tasks = Tasks(time.monotonic, Health((WRITE,)))  # noqa: TID251  (an entry point)
    with started(settings, Options, **flags) as (client, options, address), ExitStack() as stack:
        stack.enter_context(until_interrupted())
        if address:
            stack.enter_context(listening(*address, tasks.health))
        PodSync(connect("", tasks.now), cache(client), options, tasks).start()
        log.info("started", node=options.node)
        tasks.ended.wait()
        if tasks.crash:
            raise tasks.crash


class PodSync:
    """Watches Kubernetes, and writes the table of pods and Services that a node's sidecars read.

    Writing the table needs only Kubernetes, so the table stays current while the agent is down.
    """

    def __init__(
        self, api: Kubernetes, client: Callable[[], Client], options: Options, tasks: Tasks
    ) -> None:
        self._client, self._options, self._tasks = client, options, tasks
        self._changed = threading.Event()
        follow: Callable[..., Informer[Any]] = partial(
            Informer, api, namespace="", term=tasks, changed=self._changed
        )
        self._informers = [
            follow(Pod, label_selector=LABEL),
            follow(Service),
            follow(EndpointSlice),
            follow(Pod, field_selector=f"spec.nodeName={options.node}"),
        ]
        self._written, self._frontends = b"", LingeringFrontends()
        self._problems: list[Problem] = []
        self._check = ProblemCheck(POD_MESH_SERVICE, "Pods know of each other")
        self._reporter = Reporter("catalog", tasks.health.metrics)

    def start(self) -> None:
        """Start the threads that watch Kubernetes, write the table and report problems."""
        for each in self._informers:
            each.start(is_vital=True)
        self._tasks.repeat(WRITE, self._write, is_vital=True)
        self._tasks.repeat("report to the agent", self._report)

    def _write(self) -> None:
        options, lists = self._options, None
        while lists is None or None in lists:
            self._changed.wait(0 if self._frontends.gone else REPORT_INTERVAL)
            self._tasks.pause(BATCH_WINDOW)
            self._changed.clear()
            lists = [each.objects() for each in self._informers]
        pods, services, slices, local = (each or () for each in lists)
        plan = Plan(pods, services, slices, node=options.node, owners=options.owners)
        gaps = [Problem(gap.subject, gap.reason) for gap in plan.gaps(local)]
        self._problems = sorted(gaps) + sorted({*plan.problems})
        self._reporter.update(self._problems)
        table = self._frontends.applied(plan.table, now=self._tasks.now())
        if (content := msgspec.json.encode(table)) != self._written:
            try:
                SystemDisk().write_atomic(options.path, content, mode=0o644)
            except OSError as error:
                raise SyncError(f"cannot write to -data-dir: {error}") from error
            self._written = content

    def _report(self) -> None:
        self._tasks.pause(REPORT_INTERVAL)
        obstacles = self._tasks.health.obstacles()
        problems = [Problem("the sync", f"it cannot {task}") for task in obstacles] + self._problems
        send = partial(self._check.send, self._client(), POD_MESH_SERVICE, problems)
        try:
            send(is_registered=True)
        except NotFound:  # the agent has lost its data
            send(is_registered=False)
