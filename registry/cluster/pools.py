"""Builds an agent's gossip pools from its configuration: the LAN pool, and a server's WAN pool."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final

import msgspec

from lictor.registry.config import AgentConfig, InvalidConfig, Listen
from lictor.registry.config.sections import GossipLAN, GossipWAN
from lictor.registry.hosts.credentials import Credentials
from lictor.registry.membership.config import PoolConfig, lan, wan
from lictor.registry.membership.errors import KeyringError
from lictor.registry.membership.events import Event, Member
from lictor.registry.membership.key_file import KeyFile, choose_keyring
from lictor.registry.membership.keyring import Keyring, decode_key
from lictor.registry.membership.metrics import MembershipMetrics
from lictor.registry.membership.pool import DEFAULT_PORT, Pool
from lictor.registry.membership.quarantine import AlienFilter
from lictor.registry.membership.serf.core import Boundary
from lictor.runtime.interfaces import Runtime

LAN_MEMBERS: Final = "local.members"
LAN_KEYS: Final = "local.keyring"
WAN_KEYS: Final = "remote.keyring"
"""Keyring files of the two pools."""

WAN_PORT: Final = 8302
"""Default port of a WAN join address."""


def lan_pool(
    config: AgentConfig,
    runtime: Runtime,
    *,
    keyring: Keyring | None,
    boundary: Boundary,
    aliens: AlienFilter,
    tags: dict[str, str],
    events: Callable[[Event], None],
    metrics: MembershipMetrics,
) -> Pool:
    """The LAN pool, not yet started. ``keyring`` comes from :func:`load_keyring`."""
    return Pool(
        _tuned(lan(), config, config.gossip_lan, config.reconnect_timeout),
        runtime,
        name=config.node_name,
        tags=tags,
        keyring=keyring,
        keyring_path=_gossip_file(config, LAN_KEYS),
        address=config.listeners.serf_lan.host,
        port=config.listeners.serf_lan.port,
        default_port=config.listeners.serf_lan.port or DEFAULT_PORT,
        events=events,
        advertise=(config.advertise_lan, None),
        snapshot_path=_gossip_file(config, LAN_MEMBERS),
        rejoin_after_leave=config.rejoin_after_leave,
        admit=lambda member: _lan_refusal(member, config, tags["id"]),
        boundary=boundary,
        aliens=aliens,
        metrics=metrics,
    )


def wan_pool(
    config: AgentConfig,
    runtime: Runtime,
    listen: Listen,
    *,
    issued: Credentials | None = None,
    aliens: AlienFilter,
    tags: dict[str, str],
    events: Callable[[Event], None],
    metrics: MembershipMetrics,
) -> Pool:
    """The WAN pool, not yet started.

    Raises:
        InvalidConfig: the gossip key or the keyring file is invalid.
    """
    return Pool(
        _tuned(wan(), config, config.gossip_wan, config.reconnect_timeout_wan),
        runtime,
        name=f"{config.node_name}.{config.datacenter}",
        tags={name: value for name, value in tags.items() if name != "wan_join_port"},
        keyring=load_keyring(config, runtime, WAN_KEYS, issued=issued),
        keyring_path=_gossip_file(config, WAN_KEYS),
        address=listen.host,
        port=listen.port,
        events=events,
        advertise=(config.advertise_wan, None),
        snapshot_path=_gossip_file(config, "remote.members"),
        rejoin_after_leave=config.rejoin_after_leave,
        admit=lambda member: _wan_refusal(member, config),
        default_port=WAN_PORT,
        aliens=aliens,
        pool="wan",
        metrics=metrics,
    )


def _gossip_file(config: AgentConfig, name: str) -> Path | None:
    """The path of the gossip file ``name``; ``None`` if the agent stores none."""
    if not config.data_dir or config.dev:
        return None
    if name.endswith("keyring") and config.disable_keyring_file:
        return None
    return Path(config.data_dir) / "serf" / name


def _tuned(
    profile: PoolConfig,
    config: AgentConfig,
    gossip: GossipLAN | GossipWAN,
    reconnect_timeout: float,
) -> PoolConfig:
    return msgspec.structs.replace(
        profile,
        probe_interval=gossip.probe_interval,
        probe_timeout=gossip.probe_timeout,
        suspicion_mult=gossip.suspicion_mult,
        retransmit_mult=gossip.retransmit_mult,
        gossip_interval=gossip.gossip_interval,
        gossip_nodes=gossip.gossip_nodes,
        coordinates=not config.disable_coordinates,
        verify_incoming=config.encrypt_verify_incoming,
        verify_outgoing=config.encrypt_verify_outgoing,
        reconnect_timeout=reconnect_timeout,
    )


def _lan_refusal(member: Member, config: AgentConfig, own_id: str) -> str | None:
    """Why ``member`` may not join the LAN pool; ``None`` if it may.

    A member without a datacenter tag is not an agent, but is harmless.

    Source: Consul's merge delegate, including the texts.
    """
    if member.name != config.node_name and member.tags.get("id") == own_id:
        return (
            f"Member '{member.name}' has this agent's own node ID, {own_id}; give one of them "
            "another node_id"
        )
    theirs = member.tags.get("dc", config.datacenter)
    if theirs != config.datacenter:
        return (
            f"Member '{member.name}' belongs to another datacenter, '{theirs}'; datacenters join "
            "over the WAN"
        )
    return _address_refusal(member, config.serf_lan_allowed_cidrs)


def _wan_refusal(member: Member, config: AgentConfig) -> str | None:
    """Why ``member`` may not join the WAN pool; ``None`` if it may."""
    if member.tags.get("role") != "consul":
        return f"Member '{member.name}' is a client agent, and the WAN pool has only servers"
    return _address_refusal(member, config.serf_wan_allowed_cidrs)


def _address_refusal(member: Member, networks: tuple[str, ...]) -> str | None:
    if networks and all(ip_address(member.address) not in ip_network(net) for net in networks):
        return f"Member '{member.name}' has the address {member.address}, outside the allowed CIDRs"
    return None


def load_keyring(
    config: AgentConfig,
    runtime: Runtime,
    name: str = LAN_KEYS,
    *,
    issued: Credentials | None = None,
) -> Keyring | None:
    """A pool's keyring: the stored one or the configured key, whichever is the later change.

    Without a stored one, the keys that the cluster has ``issued`` come before the configured key.

    Raises:
        InvalidConfig: the gossip key or the keyring file is invalid.
        OSError: the key cannot be saved.
    """
    path = _gossip_file(config, name)
    if issued is None or not issued.grant.gossip_keys:
        return _own_keyring(config, runtime, path)
    keyring = None
    if path is not None and path.name in runtime.disk.names(path.parent):
        keyring = _own_keyring(config, runtime, path)
    if keyring is None:
        keyring = Keyring(issued.grant.gossip_keys)
        if path is not None:
            file = KeyFile(runtime.disk, path, keyring)
            file.remember([decode_key(config.encrypt)] if config.encrypt else [])
            file.write(keyring.keys)
    keyring.sealed = issued.grant.is_keyring_sealed
    return keyring


def _own_keyring(config: AgentConfig, runtime: Runtime, path: Path | None) -> Keyring | None:
    stored = None
    if path is not None:
        try:
            with suppress(FileNotFoundError):
                stored = Keyring.load(runtime.disk.read(path))
        except KeyringError as error:
            raise InvalidConfig(
                f"unusable gossip key in {path}: {error}; restore that file, or delete it and "
                "set encrypt to the cluster's key"
            ) from error
    if not config.encrypt:
        return stored
    try:
        keyring = Keyring([decode_key(config.encrypt)])
    except KeyringError as error:
        raise InvalidConfig(f"encrypt: {error}") from error
    if path is None:
        return keyring
    if stored is not None:
        return choose_keyring(runtime.disk, path, stored, keyring.primary)
    KeyFile(runtime.disk, path, keyring).write(keyring.keys)
    return keyring
