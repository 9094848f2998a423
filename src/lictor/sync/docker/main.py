"""Assembles the process of ``lictor sync docker``."""

from __future__ import annotations

import os
import threading
import time
from contextlib import ExitStack, closing
from typing import Any

from lictor.client.http.settings import ConnectionSettings
from lictor.process.signals import until_interrupted
from lictor.process.terminal import echo
from lictor.sync.errors import SyncError
from lictor.sync.startup import started
from lictor.sync.term import log

from .engine import Engine
from .observer import Observer
from .options import Options
from .worker import Worker


def run_docker_sync(settings: ConnectionSettings, *, dry_run: bool, **flags: Any) -> None:
    """Sync until a signal ends it. ``flags`` are those of ``started``. Raises Failure."""
    with started(settings, Options, **flags) as (client, options, address), ExitStack() as stack:
        engine = stack.enter_context(closing(Engine(os.environ)))
        if not (engine.is_local or options.network or options.host_address):
            raise SyncError("DOCKER_HOST names another host: set -host-address or -network")
        observer = Observer(engine, time.time)  # noqa: TID251  (an entry point)
        worker = Worker(client, observer, options, time.monotonic)  # noqa: TID251
        if dry_run:
            echo(*worker.dry_run())
            return
        stack.enter_context(until_interrupted())
        if address:
            from lictor.sync.listener import listening  # aiohttp is slow to load

            stack.enter_context(listening(*address, worker.health))
        log.info("started", docker=engine.address)
        stop = threading.Event()
        stack.callback(stop.set)
        arguments = Engine(os.environ), stop
        threading.Thread(target=observer.follow, args=arguments, name="events", daemon=True).start()
        worker.run(stop)
