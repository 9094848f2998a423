"""What the processes of both syncs begin with: flags, the log and a client."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, override

import lictor.process.structlog_import  # noqa: F401
from lictor.client import Client, ClientError
from lictor.client.http.settings import ConnectionSettings
from lictor.client.options import Options as ClientOptions
from lictor.process.errors import Failure
from lictor.process.log_output import LOGS
from lictor.registry.compat.error_text import host_port

from .errors import SyncError
from .term import log


class _ClientLog(logging.Handler):
    """Shows what the client's background work logs."""

    @override
    def emit(self, record: logging.LogRecord) -> None:
        (log.warning if record.levelno >= logging.WARNING else log.info)(record.getMessage())


@contextmanager
def started[T](
    settings: ConnectionSettings,
    parse: Callable[..., T],
    *,
    listen: str,
    log_level: str,
    log_json: bool,
    **flags: Any,
) -> Iterator[tuple[Callable[[], Client], T, tuple[str, int] | None]]:
    """A function that opens a client, the parsed ``flags`` and the address of ``listen``.

    Raises:
        Failure: a flag is invalid, or the block raised SyncError or ClientError.
    """
    if {settings.namespace, settings.partition} - {"", "default"}:
        raise Failure("Error: the sync uses only the catalog's default namespace and partition")
    try:
        options = parse(**flags)
        address = host_port(listen) if listen else None
        LOGS.configure(log_level, json=log_json, wall=time.time)  # noqa: TID251  (an entry point)
    except ValueError as error:
        raise Failure(f"Error: {error}") from error
    logger = logging.getLogger("lictor.client")
    logger.handlers, logger.propagate = [_ClientLog()], False
    logger.setLevel(logging.INFO)
    connection = {name: getattr(settings, name) for name in ClientOptions.__optional_keys__}
    try:
        with ExitStack() as stack:
            yield (
                lambda: stack.enter_context(Client(settings.address, **connection)),
                options,
                address,
            )
    except (SyncError, ClientError) as error:
        raise Failure(f"Error: {error}") from error
