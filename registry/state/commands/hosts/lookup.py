"""Reads of the hosts' tables that commands and servers share."""

from __future__ import annotations

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.hosts import UNMANAGED, Host, HostTrust, host_key
from lictor.registry.state.store import ONLY, State


def trust_of(state: State) -> HostTrust | None:
    """What the hosts trust; ``None`` unless the cluster manages its hosts."""
    return state.host_trust.rows.get(ONLY)


def require_managed(state: State) -> HostTrust:
    """What the hosts trust. Raises Refused unless the cluster manages its hosts."""
    if (trust := trust_of(state)) is None:
        raise Refused(UNMANAGED, code=ErrorCode.HOSTS_UNMANAGED)
    return trust


def host_named(state: State, datacenter: str, name: str) -> Host | None:
    """The host with this name, in any letter case."""
    return state.hosts.rows.get(host_key(datacenter, name))


def host_with_key(state: State, key_id: str) -> Host | None:
    """The host whose present or former key this is."""
    return next(iter(state.hosts.by("key-id", key_id)), None)


def require_unused_key(state: State, key_id: str) -> None:
    """Raise Refused if a host has this key, or had it until it was removed."""
    if key_id in state.removed_keys.rows:
        raise Refused("the host with this key was removed", code=ErrorCode.HOST_REMOVED)
    if (host := host_with_key(state, key_id)) is not None:
        raise Refused(f'this key belongs to the host "{host.name}" of {host.datacenter}')
