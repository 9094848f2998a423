"""Runs a pod's probes for the kubelet, which cannot reach the pod's closed ports.

Any pod can call the probes' port too. So a request can only choose among the probes of the pod's
manifest, and learns only whether the probe passes.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import re
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from http import HTTPStatus
from typing import Final, override

import structlog

from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.sidecar.admin import MISSING, TEXT, Response
from lictor.connect.units.model import Probe, Unit
from lictor.run.health import probe
from lictor.runtime.interfaces import Runtime
from lictor.runtime.probe.request import Headers
from lictor.runtime.system import SystemNetwork

_LIBC: Final = ctypes.CDLL(None, use_errno=True)
_NO_ADDRESS: Final = bytes(16)
"""A ``struct sockaddr`` of the family ``AF_UNSPEC``, which Python cannot express."""
_DEFAULT_HEADERS: Final = {"User-Agent": "kube-probe/lictor", "Accept": "*/*"}
_WITH_BODY: Final = re.compile(r"(?s)(: [0-9]{3}): .*")
"""A status with the start of its body, which may be private to the pod's namespace."""

log = structlog.get_logger("probes")


def _kubelet_headers(written: Headers) -> Headers:
    """``written`` with the kubelet's default headers. An empty value removes such a header."""
    names = {name for name, _ in written}
    defaults = [header for header in _DEFAULT_HEADERS.items() if header[0] not in names]
    kept = [(name, value) for name, value in written if value or name not in _DEFAULT_HEADERS]
    return (*defaults, *kept)


class _OneSocket(SystemNetwork):
    """Makes every connection with the socket ``kept``.

    Only the parent can make a socket in a pod's network, and probes must work while it is down.
    """

    def __init__(self, kept: socket.socket) -> None:
        self._kept = kept

    @override
    async def connect_stream[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, timeout: float
    ) -> tuple[asyncio.Transport, ProtocolT]:
        """Dissolve the last connection, as ``connect(2)`` describes, and make the next."""
        if _LIBC.connect(self._kept.fileno(), _NO_ADDRESS, len(_NO_ADDRESS)):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        loop = asyncio.get_running_loop()
        with ExitStack() as on_error:
            link = on_error.enter_context(self._kept.dup())
            link.settimeout(0.0)
            await loop.sock_connect(link, (host, port))  # the probe has its own timeout
            connected = await loop.create_connection(factory, sock=link)
            on_error.pop_all()
        return connected

    def hang_up(self) -> None:
        """End the connection, which a close of its copy does not."""
        with suppress(OSError):  # there is none
            self._kept.shutdown(socket.SHUT_WR)


class Probes:
    """Answers ``/probes/N`` by probing the program of ``unit``, with that one of ``sockets``."""

    def __init__(self, runtime: Runtime, unit: Unit, sockets: Sequence[socket.socket]) -> None:
        self._runtime, self._unit = runtime, unit
        pairs = zip(unit.pod.probes if unit.pod else (), map(_OneSocket, sockets), strict=True)
        self._probes = {f"/probes/{number}": pair for number, pair in enumerate(pairs)}
        self._running: dict[str, asyncio.Future[bool]] = {}
        self._failures: dict[str, str] = {}

    async def get(self, path: str) -> Response:
        """Answer 200 if the probe at ``path`` passes, and 503 if it fails.

        Concurrent requests for one probe share one run of that probe.
        """
        if path not in self._probes:
            return MISSING
        if path not in self._running or self._running[path].done():
            self._running[path] = asyncio.ensure_future(self._passes(path, *self._probes[path]))
        passes = await asyncio.shield(self._running[path])
        return HTTPStatus.OK if passes else HTTPStatus.SERVICE_UNAVAILABLE, TEXT, b""

    async def _passes(self, path: str, pod_probe: Probe, network: _OneSocket) -> bool:
        at = Address(host=self._unit.address, port=pod_probe.port)
        headers, has_tls = _kubelet_headers(pod_probe.headers), pod_probe.has_tls
        runtime, timeout = replace(self._runtime, network=network), pod_probe.timeout
        try:
            result = await probe(
                runtime, at, pod_probe.check, timeout=timeout, headers=headers, has_tls=has_tls
            )
        finally:
            network.hang_up()
        failure = "" if result.status == "passing" else _WITH_BODY.sub(r"\1", result.output)
        if failure and failure != self._failures.get(path):
            log.info("a probe failed", pod=self._unit.title, output=failure)
        self._failures[path] = failure
        return not failure
