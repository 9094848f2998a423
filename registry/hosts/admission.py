"""Which keys a managed cluster admits (``docs/decisions/0027``). Pure.

TLS has verified the peer's certificate before, so it is of a trusted root.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, auto
from typing import Final, NamedTuple

from lictor.registry.model.hosts import Host

REFUSED_KEY: Final = "the host's key is not admitted"
"""Begins each of the reasons below. An agent that reads it checks whether it was removed."""

REMOVED: Final = f"{REFUSED_KEY}: the host was removed"
UNRECORDED: Final = f"{REFUSED_KEY}: no host has this key"
OTHER_ROLE: Final = f"{REFUSED_KEY}: it is not that of a server of this datacenter"
OTHER_CLIENT: Final = f"{REFUSED_KEY}: only servers know the keys of other client agents"

ALREADY_RUNNING: Final = "is already running at"
"""In the refusal of a host that is alive at another address. Agents search for it."""

TAG_LENGTH: Final = 16
"""Characters of a key ID in gossip. The tag only labels a member; TLS proves the key."""


class Use(Enum):
    """What a connection is for, from this agent's side."""

    RAFT = auto()
    """In either direction."""
    SERVE_RPC = auto()
    CALL_RPC = auto()
    SERVE_API = auto()
    """HTTPS or gRPC, with a client certificate."""


class PeerKey(NamedTuple):
    """What a peer's certificate says."""

    key_id: str
    is_marked: bool = False
    """Whether the cluster has issued it."""
    server_of: frozenset[str] = frozenset()
    """The datacenters of its server names."""
    auto_encrypt_node: str = ""
    """Its node, if it is from ``auto_encrypt``."""


def server_datacenters(names: Iterable[str], domain: str) -> frozenset[str]:
    """The datacenters of those ``names`` that have the form ``server.DATACENTER.DOMAIN``."""
    labels = (name.lower().split(".", 2) for name in names)
    suffix = [domain.strip(".").lower()]
    return frozenset(each[1] for each in labels if each[0] == "server" and each[2:] == suffix)


def refusal(
    peer: PeerKey, use: Use, host: Host | None, *, is_removed: bool, is_current: bool
) -> str:
    """Why a server refuses ``peer``, whose key has the record ``host``; empty if it is admitted.

    A server whose records may be outdated accepts servers that it does not know, because it may
    need them to catch up. A client agent that it does not know can try another server.
    """
    if is_removed:
        return REMOVED
    if host is not None:
        allowed = {host.datacenter.lower()} if host.server else set()
        has_role = peer.server_of <= allowed and (host.server or use is not Use.RAFT)
        return "" if has_role else OTHER_ROLE
    if use is Use.CALL_RPC or (use is Use.SERVE_API and not peer.is_marked):
        return ""
    if use is Use.RAFT or peer.server_of:
        return UNRECORDED if is_current else ""
    return UNRECORDED if peer.is_marked else ""


def client_refusal(peer: PeerKey, use: Use, *, is_removed: bool, is_own: bool) -> str:
    """:func:`refusal` at a client agent, which never hears that an enrolled client was removed."""
    if is_removed:
        return REMOVED
    is_other_client = peer.is_marked and not peer.server_of and not is_own
    return OTHER_CLIENT if use is Use.SERVE_API and is_other_client else ""


def key_tag(key_id: str) -> str:
    """How gossip names a key."""
    return key_id[:TAG_LENGTH]


def has_key(host: Host, tag: str) -> bool:
    """Whether a member that advertises ``tag`` may be ``host``. One without a key has none."""
    return tag in ("", key_tag(host.key_id), key_tag(host.former_key_id))
