"""Finds the programs behind an agent's sidecars that listen beyond loopback."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import structlog

from lictor.connect.records import READY_CHECK
from lictor.registry.agent.local_state import LocalState
from lictor.registry.model.agent_health import MAX_OPEN, MAX_OPEN_ID
from lictor.registry.model.records import NodeService
from lictor.runtime.interfaces import Runtime

WILDCARDS: Final = ("0.0.0.0", "::")  # noqa: S104
LOOPBACK: Final = ("", "localhost", "127.0.0.1", "::1")

log = structlog.get_logger("agent")


async def open_programs(local: LocalState, runtime: Runtime, host: str) -> dict[str, str] | None:
    """``AgentHealth.open_programs`` for the agent at the address ``host``."""
    own = (*LOOPBACK, host)
    proxies = (it.record for it in local.services.values() if it.record.kind == "connect-proxy")
    here = [it for it in proxies if it.address in own and it.proxy.local_service_address in own]
    under_run = {  # it observes these ports itself, and knows whether it has closed them
        each.proxy.local_service_port
        for each in here
        for check in local.checks_of(each.proxy.destination_service_id)
        if check.record.name == READY_CHECK
    }
    sidecars = [each for each in here if each.proxy.local_service_port not in under_run]
    if not sidecars:
        return {}
    ports = {port for each in sidecars for port in (each.port, each.proxy.local_service_port)}
    try:
        listening = await runtime.offload(lambda _: runtime.listening(ports))
    except OSError as error:  # the doctor says that it has not seen them
        log.debug("listening sockets not read", error=str(error))
        return None
    return dict(sorted(_exposed(sidecars, listening))[:MAX_OPEN])


def _exposed(
    sidecars: Iterable[NodeService], listening: set[tuple[str, int]]
) -> Iterator[tuple[str, str]]:
    """A sidecar that does not listen here may be in another network, and so may its program."""
    ports = {port for _, port in listening}
    for each in sidecars:
        called, port = each.proxy.local_service_address, each.proxy.local_service_port
        is_loopback = called in LOOPBACK or called.startswith("127.")
        for host in WILDCARDS if is_loopback else (*WILDCARDS, called):
            if (host, port) in listening and each.port in ports and each.port != port:
                yield each.id[:MAX_OPEN_ID], f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
                break
