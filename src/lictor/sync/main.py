"""Assembles the process of ``lictor sync kubernetes``."""

from __future__ import annotations

import logging
import threading
import time
from contextlib import ExitStack
from typing import Any

from typing_extensions import override

import lictor.process.structlog_import  # noqa: F401
from lictor.client import Client, ClientError
from lictor.client.http.settings import ConnectionSettings
from lictor.client.options import Options as ClientOptions
from lictor.process.errors import Failure
from lictor.process.log_output import LOGS
from lictor.process.signals import until_interrupted
from lictor.process.terminal import echo
from lictor.registry.compat.error_text import host_port

from .api import connect
from .dry_run import dry_run as preview
from .errors import SyncError
from .health import Health
from .options import Options
from .term import log
from .worker import run_sync


class _ClientLog(logging.Handler):
    """Shows what the client's background work logs."""

    @override
    def emit(self, record: logging.LogRecord) -> None:
        (log.warning if record.levelno >= logging.WARNING else log.info)(record.getMessage())


def run_kubernetes_sync(
    settings: ConnectionSettings,
    *,
    kubeconfig: str,
    listen: str,
    dry_run: bool,
    log_level: str,
    log_json: bool,
    consul_write_interval: float | None = None,
    **flags: Any,
) -> None:
    """Sync until a signal ends it. ``flags`` are the fields of ``Options``. Raises Failure."""
    if {settings.namespace, settings.partition} - {"", "default"}:
        raise Failure("Error: the sync uses only the catalog's default namespace and partition")
    try:
        options = Options(**flags)
        address = host_port(listen) if listen else None
        LOGS.configure(log_level, json=log_json, wall=time.time)  # noqa: TID251  (an entry point)
    except ValueError as error:
        raise Failure(f"Error: {error}") from error
    if consul_write_interval is not None and not dry_run:
        log.warning("-consul-write-interval is ignored: each change is written at once")
    logger = logging.getLogger("lictor.client")
    logger.handlers, logger.propagate = [_ClientLog()], False
    logger.setLevel(logging.INFO)
    connection = {name: getattr(settings, name) for name in ClientOptions.__optional_keys__}
    now, health = time.monotonic, Health()  # noqa: TID251
    try:
        with Client(settings.address, **connection) as client, ExitStack() as stack:
            if dry_run:
                echo(*preview(client, connect(kubeconfig, now), options, now=now))
                return
            stack.enter_context(until_interrupted())
            api = connect(kubeconfig, now)
            if address:
                from .listener import listening  # aiohttp is slow to load

                stack.enter_context(listening(*address, health))
            log.info("started", kubernetes=api.host, node=options.consul_node_name)
            run_sync(client, api, options, now=now, stop=threading.Event(), health=health)
    except (SyncError, ClientError) as error:
        raise Failure(f"Error: {error}") from error
