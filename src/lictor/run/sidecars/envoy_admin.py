"""Keeps Envoy's admin API private, and serves only its readiness and metrics at ``-admin-addr``."""

from __future__ import annotations

import asyncio
import os
import subprocess
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Final

import structlog

from lictor.client.http.messages import Message, request_head
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.sidecar.admin import MISSING, TEXT, TIMEOUT, AdminServer, Response
from lictor.run.options import RunFailed
from lictor.runtime.interfaces import Clock
from lictor.runtime.os_text import os_reason

METRICS: Final = "/stats/prometheus"
PATHS: Final = {"/ready": "/ready", "/metrics": METRICS, METRICS: METRICS}
"""Maps each served path to a path of Envoy's admin API. Nothing else is passed on to Envoy."""
SHARED_FOLDERS: Final = ("/tmp", "/dev/shm")  # noqa: S108 - for mkdtemp
"""A container with a read-only file system can still write to the second."""
MAX_PARENT: Final = 70
"""Bytes of a folder's path that leave room for ours, within the 107 of a Unix socket."""
REMOVAL: Final = 'trap "" HUP INT TERM; read -r line; rm -rf -- "$1"'
"""Waits for the end of a pipe, so the folder is also removed after ``lictor run`` is killed."""

log = structlog.get_logger("run")


@asynccontextmanager
async def envoy_admin(clock: Clock, probes: Address | None) -> AsyncIterator[str]:
    """Yield a path for Envoy's admin socket, which no other user can reach.

    If ``probes`` is given, Envoy's readiness and metrics are served there during the block. Raises
    AdminFailed or RunFailed.
    """
    with _private_folder() as folder:
        path = str(Path(folder, "admin.sock"))
        log.info("Envoy's admin socket chosen", path=path)
        if probes is None:
            yield path
            return
        with closing(AdminServer(probes, partial(_probe, clock, path))) as server:
            await server.bind([])
            server.start()
            yield path


async def ask_envoy(clock: Clock, socket_path: str, target: str) -> Response:
    """GET ``target`` from the admin API. The status is 503 if Envoy does not answer."""
    try:
        async with clock.timeout(TIMEOUT / 2):
            reader, writer = await asyncio.open_unix_connection(socket_path)
            with closing(writer), closing(Message()) as response:
                writer.write(request_head("GET", target, {"Host": "localhost"}))
                while not response.complete:
                    response.feed(await reader.read(65536))
                return HTTPStatus(response.status), TEXT, bytes(response.body)
    except OSError:
        return HTTPStatus.SERVICE_UNAVAILABLE, TEXT, b"Envoy does not answer\n"


async def _probe(clock: Clock, socket_path: str, path: str) -> Response:
    return await ask_envoy(clock, socket_path, PATHS[path]) if path in PATHS else MISSING


@contextmanager
def _private_folder() -> Iterator[str]:
    folder = _make_folder()
    try:
        shell = subprocess.Popen(  # noqa: S603 - our own script
            ["/bin/sh", "-c", REMOVAL, "lictor-run-cleanup", folder],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            env={"PATH": os.defpath},
            start_new_session=True,
        )
    except OSError as error:
        Path(folder).rmdir()
        raise RunFailed(f"cannot start /bin/sh: {os_reason(error)}") from error
    try:
        yield folder
    finally:
        shell.communicate()


def _make_folder() -> str:
    reason = ""
    for parent in (os.environ.get("RUNTIME_DIRECTORY"), os.environ.get("TMPDIR"), *SHARED_FOLDERS):
        if parent and parent.startswith("/") and len(os.fsencode(parent)) <= MAX_PARENT:
            try:
                return tempfile.mkdtemp(prefix="lictor-envoy-", dir=parent)
            except OSError as error:
                reason = os_reason(error)
    raise RunFailed(f"found no folder for Envoy's admin socket; set TMPDIR: {reason}")
