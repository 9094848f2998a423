"""What a first leader writes after its election, and a test expects to find at once."""

from __future__ import annotations

from typing import Final

from lictor.daemon.lifecycle import RunningAgent
from lictor.daemon.options import history_retention
from lictor.registry.server.reconcile import health_of
from lictor.runtime.interfaces import Clock

POLL_INTERVAL: Final = 0.005
MAX_WAIT: Final = 10.0
"""Seconds after which a test gets its agent as it is. The agent logs the writes that fail."""

MESH_CA: Final = "mesh CA"


def missing(agent: RunningAgent) -> tuple[str, ...]:
    """What the server ``agent`` does not have yet."""
    assert agent.role is not None
    config, server, is_primary = agent.config, agent.role.server, _is_primary(agent)
    state, management = server.machine.state, config.acl.tokens.initial_management
    secrets = {token.secret_id for token in state.tokens.rows.values()}
    lacks = {
        "history": state.retention != history_retention(config),
        "autopilot settings": not state.autopilot.rows,
        "node": health_of(config.node_name, state) is None,
        MESH_CA: is_primary and config.connect.enabled and not state.ca_roots.rows,
        "management token": (
            is_primary and config.acl.enabled and management and management not in secrets
        ),
        "initial records": is_primary and server.leader.is_initializing,
    }
    return tuple(what for what, is_missing in lacks.items() if is_missing)


async def wait_for_setup(agent: RunningAgent, clock: Clock) -> None:
    """Wait for the first writes of a single server. Its CA may fail, if its settings are wrong."""
    until = clock.now() + MAX_WAIT
    while _has_leader(agent) and set(missing(agent)) - {MESH_CA} and clock.now() < until:
        await clock.sleep(POLL_INTERVAL)


async def wait_for_sync(agent: RunningAgent) -> None:
    """Wait for the first sync, unless that needs other servers."""
    if _has_leader(agent) and (_is_primary(agent) or not agent.config.acl.enabled):
        await agent.host.sync.settle(within=MAX_WAIT)


def _has_leader(agent: RunningAgent) -> bool:
    return agent.role is not None and agent.role.server.known_leader


def _is_primary(agent: RunningAgent) -> bool:
    return agent.config.primary_datacenter in {"", agent.config.datacenter}
