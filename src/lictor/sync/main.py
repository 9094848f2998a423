"""Assembles the process of ``lictor sync kubernetes``."""

from __future__ import annotations

import threading
import time
from contextlib import ExitStack
from typing import Any

import lictor.process.structlog_import  # noqa: F401
from lictor.client.http.settings import ConnectionSettings
from lictor.process.signals import until_interrupted
from lictor.process.terminal import echo

from .api import connect
from .dry_run import dry_run as preview
from .health import Health
from .listener import listening
from .options import Options
from .startup import started
from .term import log
from .worker import run_sync


def run_kubernetes_sync(
    settings: ConnectionSettings,
    *,
    kubeconfig: str,
    dry_run: bool,
    consul_write_interval: float | None = None,
    **flags: Any,
) -> None:
    """Sync until a signal ends it. ``flags`` are those of ``started``. Raises Failure."""
    now, health = time.monotonic, Health()  # noqa: TID251  (an entry point)
    with (
        started(settings, Options, **flags) as (new_client, options, address),
        ExitStack() as stack,
    ):
        client = new_client()
        if consul_write_interval is not None and not dry_run:
            log.warning("-consul-write-interval is ignored: each change is written at once")
        if dry_run:
            echo(*preview(client, connect(kubeconfig, now), options, now=now))
            return
        stack.enter_context(until_interrupted())
        api = connect(kubeconfig, now)
        if address:
            stack.enter_context(listening(*address, health))
        log.info("started", kubernetes=api.host, node=options.consul_node_name)
        run_sync(client, api, options, now=now, stop=threading.Event(), health=health)
