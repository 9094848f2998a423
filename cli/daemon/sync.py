"""Assembles the process of ``lictor sync kubernetes``."""

from __future__ import annotations

import logging
import threading
import time
from typing import Any

from typing_extensions import override

from lictor.cli.console.errors import Failure
from lictor.cli.console.signals import until_interrupted
from lictor.client import Client
from lictor.client.http.settings import ConnectionSettings
from lictor.client.options import Options as ClientOptions
from lictor.sync.api import connect
from lictor.sync.errors import SyncError
from lictor.sync.options import Options
from lictor.sync.term import log
from lictor.sync.worker import run_sync

from .logs import LOGS


class _ClientLog(logging.Handler):
    """Shows what the client's background work logs."""

    @override
    def emit(self, record: logging.LogRecord) -> None:
        (log.warning if record.levelno >= logging.WARNING else log.info)(record.getMessage())


def run_kubernetes_sync(
    settings: ConnectionSettings, *, kubeconfig: str, log_level: str, log_json: bool, **flags: Any
) -> None:
    """Sync until a signal ends it. ``flags`` are the fields of ``Options``. Raises Failure."""
    if {settings.namespace, settings.partition} - {"", "default"}:
        raise Failure("Error: the sync uses only the catalog's default namespace and partition")
    try:
        options = Options(**flags)
        LOGS.configure(log_level, json=log_json, wall=time.time)  # noqa: TID251  (an entry point)
    except ValueError as error:
        raise Failure(f"Error: {error}") from error
    logger = logging.getLogger("lictor.client")
    logger.handlers, logger.propagate = [_ClientLog()], False
    logger.setLevel(logging.INFO)
    connection = {name: getattr(settings, name) for name in ClientOptions.__optional_keys__}
    try:
        with until_interrupted(), Client(settings.address, **connection) as client:
            api = connect(kubeconfig)
            log.info("started", kubernetes=api.host, node=options.consul_node_name)
            run_sync(client, api, options, now=time.monotonic, stop=threading.Event())  # noqa: TID251
    except SyncError as error:
        raise Failure(f"Error: {error}") from error
