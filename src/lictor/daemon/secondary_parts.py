"""Builds the parts that only a secondary's servers have; again after each promotion."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.config import AgentConfig
from lictor.registry.model.commands.federation import SetTokenVersion
from lictor.registry.server.acl.primary_tokens import PrimaryTokens
from lictor.registry.server.datacenters import RemoteDatacenters
from lictor.registry.server.federation.forwarding import WriteForwarder
from lictor.registry.server.federation.primary import Primary
from lictor.registry.server.federation.replicator import Replicator
from lictor.registry.server.federation.stream import Submit
from lictor.registry.server.replica import Replica
from lictor.runtime.interfaces import Runtime


class SecondaryParts(NamedTuple):
    """All are ``None`` in the primary, and ``remote_tokens`` also without ACLs."""

    primary: Primary | None = None
    remote_tokens: PrimaryTokens | None = None
    replicator: Replicator | None = None
    to_primary: WriteForwarder | None = None


def secondary_parts(
    name: str,
    *,
    config: AgentConfig,
    runtime: Runtime,
    replica: Replica,
    datacenters: RemoteDatacenters,
    tokens: AgentTokens | None,
    submit: Submit,
    record: Callable[[SetTokenVersion, str], Awaitable[None]],
) -> SecondaryParts:
    """The parts that follow the primary datacenter ``name``."""
    if name == config.datacenter:
        return SecondaryParts()
    acl = config.acl
    token = None if tokens is None or not acl.enabled else lambda: tokens.replication
    primary = Primary(name, lambda: datacenters.get(name), token)
    remote_tokens = None
    if acl.enabled:
        remote_tokens = PrimaryTokens(
            replica.machine,
            runtime.clock,
            primary,
            budget=runtime.caches,
            ttl=acl.token_ttl,
            down_policy=acl.down_policy,
            record=record,
        )
    replicator = Replicator(
        replica,
        runtime,
        submit,
        primary,
        acls_enabled=acl.enabled,
        replicates_tokens=acl.enable_token_replication,
    )
    return SecondaryParts(primary, remote_tokens, replicator, WriteForwarder(replica, replicator))
