"""Probes the program, and reports each change of its health to the agent at once."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from functools import partial
from http import HTTPStatus
from math import inf
from ssl import SSLContext
from typing import Final, NamedTuple, override

import structlog

from lictor.client.errors import AgentError
from lictor.client.http.messages import Message, request_head
from lictor.connect.proxycfg.snapshot import Address
from lictor.runtime.escaping import escape
from lictor.runtime.imports import preload
from lictor.runtime.interfaces import Clock, Network, Runtime
from lictor.runtime.os_text import os_reason

from .waiting import pause_after

PROBE_TIMEOUT: Final = 10.0
RETRY_INTERVAL: Final = 0.5
REFRESH_INTERVAL: Final = 10.0
"""Seconds between reports of an unchanged result."""
QUIET_TIME: Final = 5.0
"""Seconds for which a starting program may fail its check without a log line."""
MAX_EXCERPT: Final = 256
"""Bytes of a failing response that the output of the check shows."""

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
    headers: Mapping[str, str] | None = None,
    tls: SSLContext | None = None,
) -> Result:
    """Check the program at ``address``. ``check`` is the value of ``-check``."""
    if check == "none":
        return Result("passing", "The program is not checked")
    if check.startswith("grpc"):
        return await _probe_grpc(runtime, address, check.partition(":")[2])
    what = f"TCP {address}" if check == "tcp" else f"GET {address}{check}"
    try:
        async with runtime.clock.timeout(timeout):
            status, body = await _exchange(runtime.network, address, check, headers or {}, tls)
    except TimeoutError:
        return Result("critical", f"{what}: no response in {timeout:g}s")
    except OSError as error:
        return Result("critical", f"{what}: {os_reason(error)}")
    if status is None:
        return Result("passing", f"{what}: connected")
    if status < HTTPStatus.BAD_REQUEST:
        return Result("passing", f"{what}: {status}")
    failing = "warning" if status == HTTPStatus.TOO_MANY_REQUESTS else "critical"
    return Result(failing, f"{what}: {status}{excerpt(body)}")


async def _probe_grpc(runtime: Runtime, address: Address, service: str) -> Result:
    await preload("lictor.registry.agent.checks.http2")
    from lictor.registry.agent.checks.http2 import probe_grpc
    from lictor.registry.model.definitions import CheckRules

    rules = CheckRules(grpc=f"{address}/{service}" if service else str(address))
    result = await probe_grpc(runtime.network, runtime.clock, rules)
    return Result(result.status, result.output)


class _Reading(asyncio.StreamReaderProtocol):
    @override
    def eof_received(self) -> None:
        """Close too. To stay half open, as the base class does, draws a warning with TLS."""
        super().eof_received()


async def _exchange(
    network: Network, address: Address, check: str, given: Mapping[str, str], tls: SSLContext | None
) -> tuple[int | None, bytes]:
    reader = asyncio.StreamReader()
    new = partial(_Reading, reader)
    if address.path:
        writer, _ = await asyncio.get_running_loop().create_unix_connection(new, address.path)
    else:
        writer, protocol = await network.connect_stream(
            new, address.host, address.port, timeout=PROBE_TIMEOUT
        )
        if tls is not None:  # a failure closes the connection
            writer = await asyncio.get_running_loop().start_tls(writer, protocol, tls) or writer
    with closing(writer), closing(Message()) as response:
        if check == "tcp":
            return None, b""
        host = "localhost" if address.path else str(address)
        headers = {"Host": host, "User-Agent": "lictor-run", "Connection": "close"}
        writer.write(request_head("GET", check, {**headers, **given}))
        start = b""
        while not response.complete:
            response.feed(await reader.read(65536))
            start += response.body[: MAX_EXCERPT - len(start)]
            response.body.clear()
        return response.status, start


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
