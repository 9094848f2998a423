"""Probes the program, and reports each change of its health to the agent at once."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from http import HTTPStatus
from math import inf
from typing import Final, NamedTuple, override

import structlog

from lictor.client.errors import AgentError
from lictor.connect.proxycfg.snapshot import Address
from lictor.runtime.escaping import escape
from lictor.runtime.imports import preload
from lictor.runtime.interfaces import Clock, Runtime
from lictor.runtime.os_text import os_reason
from lictor.runtime.probe.client import (
    BRIEF_BODY_TIMEOUT,
    NotConnected,
    TimedOut,
    fetch,
    probe_context,
)
from lictor.runtime.probe.request import Headers, Request
from lictor.runtime.system import SystemNetwork

from .waiting import pause_after

PROBE_TIMEOUT: Final = 10.0
RETRY_INTERVAL: Final = 0.5
REFRESH_INTERVAL: Final = 10.0
"""Seconds between reports of an unchanged result."""
QUIET_TIME: Final = 5.0
"""Seconds for which a starting program may fail its check without a log line."""
MAX_EXCERPT: Final = 256
"""Bytes of a failing response that the output of the check shows."""
MAX_BODY_BYTES: Final = 10 * 1024
"""How much of a response's body to read. Source: the kubelet."""

log = structlog.get_logger("run")


class Result(NamedTuple):
    """The status and output of a check."""

    status: str
    output: str

    @property
    def gets_traffic(self) -> bool:
        """Whether discovery returns such an instance."""
        return self.status != "critical"


def excerpt(data: bytes) -> str:
    """``data`` as the end of a check's output: one line after a colon, or nothing."""
    text = escape(" ".join(data.decode(errors="replace").split()))
    return text and f": {text}"


async def probe(
    runtime: Runtime,
    address: Address,
    check: str,
    *,
    timeout: float = PROBE_TIMEOUT,
    headers: Headers = (("User-Agent", "lictor-run"),),
    has_tls: bool = False,
) -> Result:
    """Check the program at ``address``. ``check`` is the value of ``-check``.

    As the kubelet does, it accepts any certificate, and counts a redirect as passing.
    """
    if check == "none":
        return Result("passing", "The program is not checked")
    if check.startswith("grpc"):
        return await _probe_grpc(runtime, address, check.partition(":")[2], timeout)
    if address.path:
        runtime = replace(runtime, network=_UnixSocket(address.path), resolve=_no_lookup)
    what = f"TCP {address}" if check == "tcp" else f"GET {address}{check}"
    try:
        if check == "tcp":
            async with runtime.clock.timeout(timeout):
                transport, _ = await runtime.network.connect_stream(
                    asyncio.Protocol, address.host, address.port, timeout=timeout
                )
            transport.close()
            return Result("passing", f"{what}: connected")
        scheme, host = "https" if has_tls else "http", "localhost" if address.path else address
        request = Request(
            url=f"{scheme}://{host}{check}",
            timeout=timeout,
            tls=lambda protocols: probe_context(verify=False, protocols=protocols),
            headers=headers,
            body_timeout=BRIEF_BODY_TIMEOUT,
            max_body_bytes=MAX_BODY_BYTES,
        )
        response = await fetch(runtime, request)
    except OSError as error:
        cause = error.error if isinstance(error, NotConnected) else error
        is_late = isinstance(cause, TimeoutError | TimedOut)
        reason = f"no response in {timeout:g}s" if is_late else os_reason(cause)
        return Result("critical", f"{what}: {reason}")
    status = response.status
    if HTTPStatus.OK <= status < HTTPStatus.BAD_REQUEST:
        return Result("passing", f"{what}: {status}")
    failing = "warning" if status == HTTPStatus.TOO_MANY_REQUESTS else "critical"
    return Result(failing, f"{what}: {status}{excerpt(response.body[:MAX_EXCERPT])}")


async def _probe_grpc(runtime: Runtime, address: Address, service: str, timeout: float) -> Result:
    await preload("lictor.registry.agent.checks.http2")
    from lictor.registry.agent.checks.http2 import probe_grpc
    from lictor.registry.compat.durations import NANOSECONDS, Duration
    from lictor.registry.model.definitions import CheckRules

    target = f"{address}/{service}" if service else str(address)
    rules = CheckRules(grpc=target, timeout=Duration(round(timeout * NANOSECONDS)))
    result = await probe_grpc(runtime.network, runtime.clock, rules)
    return Result(result.status, result.output)


class _UnixSocket(SystemNetwork):
    """Makes every connection to the Unix socket at ``path``."""

    def __init__(self, path: str) -> None:
        self._path = path

    @override
    async def connect_stream[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, timeout: float
    ) -> tuple[asyncio.Transport, ProtocolT]:
        """A Unix socket accepts or refuses at once."""
        return await asyncio.get_running_loop().create_unix_connection(factory, self._path)


async def _no_lookup(host: str) -> list[str]:
    return [host]


class Health:
    """Sends the results of ``check`` to ``report``, which may raise AgentError.

    One task sends them all, so that a late "passing" cannot overtake a withdrawal.
    """

    def __init__(
        self,
        clock: Clock,
        check: Callable[[], Awaitable[Result]],
        report: Callable[[Result], Awaitable[None]],
        *,
        interval: float,
    ) -> None:
        self._clock = clock
        self._check = check
        self._report = report
        self._interval = interval
        self._changed = asyncio.Event()
        self._reported = asyncio.Event()
        self.result = Result("critical", "The program has not yet passed its check")
        self.serving = asyncio.Event()
        """Set while the agent has a result that gives the instance traffic."""

    async def run_probes(self) -> None:
        """Probe until cancelled: at the interval while it passes, and sooner while it fails."""
        passed_at = self._clock.now()
        log_at = passed_at + QUIET_TIME
        while True:
            self._set(await self._check())
            if self.result.gets_traffic:
                log_at = inf
                await self._clock.sleep(self._interval)
                passed_at = self._clock.now()
            else:
                if self._clock.now() >= log_at:
                    log.info("the check has not passed yet", output=self.result.output)
                    log_at = inf
                await self._clock.sleep(pause_after(self._clock.now() - passed_at))

    async def run_reports(self) -> None:
        """Report until cancelled."""
        while True:
            self._changed.clear()
            result, pause = self.result, REFRESH_INTERVAL
            try:
                await self._report(result)
            except AgentError as error:  # the heartbeat warns of an outage
                log.debug("health not reported", error=str(error))
                pause = RETRY_INTERVAL
            else:
                if result == self.result:
                    self._reported.set()
                    if result.gets_traffic:
                        self.serving.set()
            await self._clock.wait(self._changed, until=self._clock.now() + pause)

    async def withdraw(self, why: str) -> None:
        """Fail the check, and wait for the agent to have that. The probes must have ended."""
        self._set(Result("critical", why))
        await self._reported.wait()

    def _set(self, result: Result) -> None:
        if result == self.result:
            return
        if result.status != self.result.status:
            log.info("health changed", status=result.status, output=result.output)
        if not result.gets_traffic:
            self.serving.clear()
        self.result = result
        self._reported.clear()
        self._changed.set()
