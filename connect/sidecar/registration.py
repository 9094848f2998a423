"""Keeps a proxy that was started with ``-register`` registered at its agent."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec
import structlog

from lictor.connect.proxycfg.agent_api import (
    FORBIDDEN,
    Agent,
    AgentFailure,
    AgentRefusal,
    credential_of,
)
from lictor.runtime.credentials import POLL_INTERVAL
from lictor.runtime.interfaces import Clock

from .options import Registration

TTL: Final = 30.0
"""The TTL of the proxy's heartbeat check, in seconds."""
TAKE_OVER_INTERVAL: Final = 0.05
"""Seconds between checks for a take-over. A successor must heartbeat before the next reload."""

log = structlog.get_logger("proxy")


async def stay_registered(
    agent: Agent,
    clock: Clock,
    registration: Registration,
    is_in_charge: Callable[[], bool] = lambda: True,
) -> None:
    """Register the proxy and heartbeat its TTL check until cancelled, then deregister it.

    The proxy is registered again whenever the agent has lost the registration. It is also
    registered again with each new token, because the agent updates the catalog with the token of
    the registration. While ``is_in_charge()`` is false, the registration is left to the proxy's
    other process.
    """
    registered_with: str | None = None
    try:
        while True:
            while not is_in_charge():
                await clock.sleep(TAKE_OVER_INTERVAL)
            token = credential_of(agent).token
            try:
                if not await _heartbeat(agent, registration) or token != registered_with:
                    await _register(agent, registration)
                    registered_with = token
                    log.info("registered", service=registration.id)
            except AgentFailure as failure:
                log.warning("not registered", service=registration.id, error=str(failure))
            due = clock.now() + TTL / 3
            while clock.now() < due and credential_of(agent).token == token:
                await clock.sleep(POLL_INTERVAL)
    finally:
        if is_in_charge():
            await _deregister(agent, registration)


async def _register(agent: Agent, registration: Registration) -> None:
    """Register the proxy; if the token may not write its name, as ``SERVICE-sidecar-proxy``."""
    path, definition = "/v1/agent/service/register", _definition(registration)
    try:
        await _put(agent, path, definition)
    except AgentRefusal as refusal:
        if refusal.status != FORBIDDEN:
            raise
        await _put(agent, path, definition | {"Name": f"{registration.service}-sidecar-proxy"})


async def _heartbeat(agent: Agent, registration: Registration) -> bool:
    """Mark the proxy's TTL check as passing; return whether the agent accepted the update."""
    try:
        await _put(agent, f"/v1/agent/check/pass/{registration.id}-ttl")
    except AgentRefusal:
        return False
    return True


async def _deregister(agent: Agent, registration: Registration) -> None:
    log.info("deregistering before exit", service=registration.id)
    try:
        await _put(agent, f"/v1/agent/service/deregister/{registration.id}")
    except AgentFailure as failure:
        log.warning("not deregistered", service=registration.id, error=str(failure))


async def _put(agent: Agent, path: str, body: object = None) -> None:
    content = b"" if body is None else msgspec.json.encode(body)
    await agent.request("PUT", path, {}, body=content, timeout=10.0)


def _definition(registration: Registration) -> dict[str, Any]:
    address = registration.address
    return {
        "Kind": "connect-proxy",
        "ID": registration.id,
        "Name": registration.name,
        "Address": "" if address.host == "0.0.0.0" else address.host,  # noqa: S104 - compared only
        "Port": address.port,
        "Proxy": {"DestinationServiceName": registration.service},
        "Check": {
            "CheckID": f"{registration.id}-ttl",
            "Name": "proxy heartbeat",
            "Notes": "Passes while the built-in proxy runs.",
            "TTL": f"{TTL:.0f}s",
            "Status": "passing",
        },
    }
