"""Assembles the process of ``lictor sync docker``."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import cache, partial
from pathlib import Path
from typing import Any, Final

from lictor.client import Client
from lictor.client.errors import BadConnectionSettings
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.process.signals import until_interrupted
from lictor.process.terminal import echo
from lictor.sync.errors import SyncError
from lictor.sync.listener import listening
from lictor.sync.startup import started
from lictor.sync.term import Retries, log

from .engine import WRITE_TIMEOUT, Engine
from .mesh import RECHECK, Mesh
from .mesh_folder import Folder, find_home
from .mesh_report import MeshReport
from .observer import Observer
from .old_sidecars import OldSidecars
from .options import Options
from .parent_link import ParentLink, is_privileged
from .tracker import Tracker
from .worker import Worker

MAX_REQUESTS: Final = 16
"""Containers that are inspected at one time, and sidecars that are removed at one time."""
TOKEN_RETRY: Final = 0.2


def run_docker_sync(
    settings: ConnectionSettings, *, dry_run: bool, data_dir: Path, **flags: Any
) -> None:
    """Sync until a signal ends it. ``flags`` are those of ``started``. Raises Failure."""
    with started(settings, Options, **flags) as (connect, options, address), ExitStack() as stack:
        engine = stack.enter_context(closing(Engine(os.environ)))
        if not (engine.is_local or options.network or options.host_address):
            raise SyncError("DOCKER_HOST names another host: set -host-address or -network")
        observer, now = Observer(engine, time.time), time.monotonic  # noqa: TID251  (an entry point)
        mesh = _mesh(settings, options, observer, data_dir, stack) if options.mesh else None

        def new_worker(client: Client) -> Worker:
            report = MeshReport(client, mesh, now) if mesh else None
            if report:
                stack.callback(report.stop)
            return Worker(client, observer, options, now, report)

        if dry_run:
            echo(*new_worker(connect()).dry_run())
            return
        executor = stack.enter_context(ThreadPoolExecutor(1))
        stack.enter_context(until_interrupted())
        stop = threading.Event()
        arguments = Engine(os.environ), stop, *([mesh.tracker.receive] if mesh else [])
        threading.Thread(target=observer.follow, args=arguments, name="events", daemon=True).start()
        stack.callback(observer.changed.set)
        if mesh:
            stack.callback(mesh.tracker.changed.set)
        stack.callback(stop.set)
        keeping = executor.submit(mesh.run, stop) if mesh else None
        if mesh and keeping:
            keeping.add_done_callback(lambda _: stop.set())
            threading.Thread(target=_hold, args=(mesh, stop), name="hold", daemon=True).start()
        worker = new_worker(_await_token(connect, stop) if mesh else connect())
        if address:
            stack.enter_context(listening(*address, worker.health))
        log.info("started", docker=engine.address)
        worker.run(stop)
        if keeping:
            keeping.result()


def _hold(mesh: Mesh, stop: threading.Event) -> None:
    while not stop.wait(RECHECK):
        mesh.hold_for_engine()


def _await_token(connect: Callable[[], Client], stop: threading.Event) -> Client:
    """Ports are closed meanwhile, so a missing token file must not end the process."""
    retries = Retries("read the token")
    while True:
        try:
            return connect()
        except BadConnectionSettings as error:
            if stop.wait(min(retries.failed(error), TOKEN_RETRY)):
                raise


def _mesh(
    settings: ConnectionSettings,
    options: Options,
    observer: Observer,
    data_dir: Path,
    stack: ExitStack,
) -> Mesh:
    agent = HTTPClient(settings)  # it reads no file yet
    engine, folder = stack.enter_context(closing(Engine(os.environ))), Folder(data_dir)
    if not (agent.endpoint.path and engine.is_local):
        raise SyncError(
            "-mesh needs the agent and the engine on this host, and -http-addr=unix:///PATH"
        )
    now = time.monotonic  # noqa: TID251
    inspections, removals = ThreadPoolExecutor(MAX_REQUESTS), ThreadPoolExecutor(MAX_REQUESTS)
    tracker = Tracker(engine, observer, partial(Engine, os.environ), inspections)
    stack.callback(tracker.close)
    for executor in (inspections, removals):
        stack.enter_context(executor)
    can_start = is_privileged(Path("/proc/self/status").read_text(errors="replace"))
    return Mesh(
        tracker,
        ParentLink(data_dir.resolve(), now, can_start=can_start),
        OldSidecars(partial(Engine, os.environ, WRITE_TIMEOUT), removals, folder.path / "token"),
        options,
        folder,
        agent_socket=str(Path(agent.endpoint.path).absolute()),
        home=cache(partial(find_home, engine, folder.path)),
        token=agent.credentials.token,
        now=now,
    )
