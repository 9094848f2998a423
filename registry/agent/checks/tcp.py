"""TCP and UDP checks."""

from __future__ import annotations

import asyncio
from typing import override

from lictor.registry.compat.error_text import LOCAL, dial_failed, host_port, reason
from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.records import CRITICAL, PASSING
from lictor.runtime.interfaces import Clock, Network

from .dial import SYSTEM_TLS, CheckTLS, dial, failed, timeout_of
from .result import CheckResult, ProbeFailed


async def probe_tcp(network: Network, rules: CheckRules, tls: CheckTLS = SYSTEM_TLS) -> CheckResult:
    """Connect once, with TLS if the rules ask for it, and disconnect."""
    context = tls.context(verify=not rules.tls_skip_verify) if rules.tcp_use_tls else None
    try:
        transport, _ = await dial(
            network,
            asyncio.Protocol,
            rules.tcp,
            timeout=timeout_of(rules),
            context=context,
            server_name=rules.tls_server_name,
        )
    except ProbeFailed as error:
        return failed(error)
    transport.abort()
    return CheckResult(PASSING, f"TCP connect {rules.tcp}: Success")


class _Echo(asyncio.DatagramProtocol):
    """Waits for the first reply or refusal."""

    def __init__(self) -> None:
        self.ended = asyncio.Event()
        self.error: Exception | None = None

    @override
    def datagram_received(self, data: bytes, addr: object) -> None:
        self.ended.set()

    @override
    def error_received(self, exc: Exception) -> None:
        self.error = exc
        self.ended.set()


async def probe_udp(network: Network, clock: Clock, rules: CheckRules) -> CheckResult:
    """Send one datagram; a reply passes, and so does silence, for many services never answer."""
    try:
        host, port = host_port(rules.udp)
    except ValueError as error:
        return CheckResult(CRITICAL, f"cannot connect: {error}")
    try:
        transport, echo = await network.connect_datagrams(_Echo, host or LOCAL, port)
    except OSError as error:
        return CheckResult(CRITICAL, dial_failed(host, port, error, "udp"))
    try:
        transport.sendto(b"\n")
        await clock.wait(echo.ended, until=clock.now() + timeout_of(rules))
    finally:
        transport.close()
    if isinstance(echo.error, OSError):
        return CheckResult(CRITICAL, f"UDP {rules.udp}: {reason(echo.error)}")
    return CheckResult(PASSING, f"UDP connect {rules.udp}: Success")
