"""Runs a pod's probes for the kubelet, which cannot reach the pod's closed ports.

Any pod can call the probes' port too. So a request can only choose among the probes of the pod's
manifest, and learns only whether the probe passes.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Sequence
from http import HTTPStatus

import structlog

from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.sidecar.admin import MISSING, TEXT, Response
from lictor.connect.units.model import Probe
from lictor.run.health import probe
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tls_context import new_context

log = structlog.get_logger("run")


class Probes:
    """Answers ``/ready`` for the sidecar, and ``/probes/N`` by probing the program at ``host``."""

    def __init__(self, runtime: Runtime, host: str, probes: Sequence[Probe]) -> None:
        self._runtime, self._host = runtime, host
        self._probes = {f"/probes/{number}": pod_probe for number, pod_probe in enumerate(probes)}
        self._running: dict[str, asyncio.Future[bool]] = {}
        self.is_ready: Callable[[], bool] = bool

    async def get(self, path: str) -> Response:
        """Answer 200 if the probe at ``path`` passes, and 503 if it fails.

        Concurrent requests for one probe share one run of that probe.
        """
        if path == "/ready":
            passes = self.is_ready()
        elif path in self._probes:
            if path not in self._running or self._running[path].done():
                self._running[path] = asyncio.ensure_future(self._passes(self._probes[path]))
            passes = await asyncio.shield(self._running[path])
        else:
            return MISSING
        return HTTPStatus.OK if passes else HTTPStatus.SERVICE_UNAVAILABLE, TEXT, b""

    async def _passes(self, pod_probe: Probe) -> bool:
        # the kubelet accepts any certificate
        tls = new_context(ssl.PROTOCOL_TLS_CLIENT, verify=False) if pod_probe.has_tls else None
        at = Address(host=self._host, port=pod_probe.port)
        headers = {"User-Agent": "kube-probe/lictor", "Accept": "*/*"} | pod_probe.headers
        result = await probe(
            self._runtime, at, pod_probe.check, timeout=pod_probe.timeout, headers=headers, tls=tls
        )
        if result.status != "passing":
            log.info("a probe failed", output=result.output)
        return result.status == "passing"
