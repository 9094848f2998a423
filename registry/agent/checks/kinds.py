"""How each type of active check is probed once."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from lictor.registry.model.definitions import CheckRules
from lictor.runtime.interfaces import Runtime

from . import docker, http, os_service, script
from .dial import SYSTEM_TLS, CheckTLS
from .docker import ContainerProber
from .result import CheckResult
from .script import ScriptProber
from .tcp import probe_tcp, probe_udp


@dataclass(frozen=True, slots=True)
class Probers:
    """The I/O dependencies of checks, besides the runtime's network."""

    http: http.Fetch
    scripts: ScriptProber
    containers: ContainerProber
    tls: CheckTLS = SYSTEM_TLS


@dataclass(frozen=True, slots=True)
class Run:
    """The inputs of one run of a check."""

    runtime: Runtime
    probers: Probers
    rules: CheckRules
    keep: int
    """Maximum bytes of output."""


Probe = Callable[[Run], Awaitable[CheckResult]]


def _with_server_names(probe: Probe) -> Probe:
    """``probe``, run with each of :attr:`CheckTLS.server_names` until one is not the wrong name."""

    async def named(run: Run) -> CheckResult:
        names = run.probers.tls.server_names
        if run.rules.tls_server_name or not names:
            return await probe(run)
        for name in names[:-1]:
            result = await probe(_for_name(run, name))
            if not result.is_wrong_name:
                return result
        return await probe(_for_name(run, names[-1]))

    return named


def _for_name(run: Run, name: str) -> Run:
    return replace(run, rules=msgspec.structs.replace(run.rules, tls_server_name=name))


@_with_server_names
async def _run_http(run: Run) -> CheckResult:
    request = http.request_of(run.rules, run.probers.tls, keep=run.keep)
    return await http.probe(run.probers.http, run.runtime, request)


@_with_server_names
async def _run_tcp(run: Run) -> CheckResult:
    return await probe_tcp(run.runtime.network, run.rules, run.probers.tls)


async def _run_udp(run: Run) -> CheckResult:
    return await probe_udp(run.runtime.network, run.runtime.clock, run.rules)


@_with_server_names
async def _run_grpc(run: Run) -> CheckResult:
    from .http2 import probe_grpc  # loads h2

    return await probe_grpc(run.runtime.network, run.runtime.clock, run.rules, run.probers.tls)


@_with_server_names
async def _run_h2ping(run: Run) -> CheckResult:
    from .http2 import probe_h2ping  # loads h2

    return await probe_h2ping(run.runtime.network, run.runtime.clock, run.rules, run.probers.tls)


async def _run_script(run: Run) -> CheckResult:
    return await script.probe(run.probers.scripts, run.rules, keep=run.keep)


async def _run_docker(run: Run) -> CheckResult:
    return await docker.probe(run.probers.containers, run.rules, keep=run.keep)


async def _run_os_service(run: Run) -> CheckResult:
    return await os_service.probe(run.probers.scripts, run.rules)


RUN: Final[dict[str, Probe]] = {
    "http": _run_http,
    "tcp": _run_tcp,
    "udp": _run_udp,
    "script": _run_script,
    "docker": _run_docker,
    "grpc": _run_grpc,
    "h2ping": _run_h2ping,
    "os_service": _run_os_service,
}
"""One row for each type that is run at intervals; TTL and alias checks are not."""

COMMANDS: Final = frozenset({"script", "os_service"})
"""The types that start a local process."""
