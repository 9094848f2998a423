"""The messages of the hosts' channel (``registry/rpc/host_channel.py``).

They are MessagePack maps, so a new field needs only a default.
"""

from __future__ import annotations

from typing import TypeAlias, override

import msgspec

from lictor.registry.model.hosts import AgentRoot


class Message(msgspec.Struct, frozen=True, kw_only=True):
    """A struct that may hold secrets, and so has no fields in its ``repr``."""

    @override
    def __repr__(self) -> str:
        return f"{type(self).__name__}(...)"


class Challenge(Message, frozen=True, kw_only=True):
    """The server's first message."""

    nonce: bytes
    cross_signed: tuple[str, ...] = ()
    """The rest of its chain: the cross-signed roots."""


class Application(Message, frozen=True, kw_only=True):
    """A new host's request to be admitted."""

    secret: str
    name: str = ""
    """Empty if none is configured: it is then the invitation's, or else ``hostname``."""
    hostname: str = ""
    datacenter: str = ""
    server: bool | None = None
    """These two are what the host is configured as, if anything. The invitation must agree."""
    name_in_use: bool | None = None
    """Set by the first server to hear the request; ``None`` if it cannot tell."""


class CredentialRequest(Message, frozen=True, kw_only=True):
    """A host asks for its credentials, and confirms those that it uses."""

    public_key: bytes
    addresses: tuple[str, ...] = ()
    """The IP addresses that it would like in its certificate; the first is for the LAN."""
    application: Application | None = None
    next_key: bytes = b""
    """The public key that is to replace ``public_key``."""
    generation: int = 0
    certificate_expires_at: int = 0
    """0 while the host has more to do for ``generation``; the request then confirms nothing."""
    enrolled_at: int = 0
    """That of its last grant."""
    primary_servers: tuple[str, ...] = ()
    """Where a secondary's server last found the primary, which may be news to its leader."""
    call_back: str = ""
    """If set, the host asks only that the server connect to this ``host:port``."""


class Proof(Message, frozen=True, kw_only=True):
    """An encoded :class:`CredentialRequest`, signed for one connection."""

    request: bytes
    signature: bytes
    next_signature: bytes = b""
    """By the request's ``next_key``."""
    relay_key: bytes = b""
    """Of the server that has signed in the host's place, after it verified the host's proof."""


class Placement(Message, frozen=True, kw_only=True):
    """A host's place in the cluster. Addresses are ``host:port``."""

    name: str
    datacenter: str
    server: bool
    primary_datacenter: str
    domain: str = "consul"
    acl_enabled: bool = True
    acl_default_policy: str = "deny"
    servers: tuple[str, ...] = ()
    """The server ports of its datacenter."""
    join: tuple[str, ...] = ()
    """Where those servers gossip."""
    primary_servers: tuple[str, ...] = ()
    join_wan: tuple[str, ...] = ()
    """The same two of the primary datacenter, for a server of a secondary."""


class Grant(Message, frozen=True, kw_only=True, tag="grant"):
    """A host's credentials."""

    placement: Placement
    generation: int
    issued_at: float
    """By the server's clock."""
    roots: tuple[AgentRoot, ...]
    signing_key_id: str
    cross_signed: tuple[str, ...] = ()
    certificate: str = ""
    """Empty if the cluster lacks the key of the signing root."""
    root_key: str = ""
    """That key, for servers only."""
    removed_keys: tuple[str, ...] = ()
    gossip_keys: tuple[bytes, ...] = ()
    """The primary first."""
    is_keyring_sealed: bool = False
    tokens: dict[str, str] = msgspec.field(default_factory=dict)
    """Secrets by kind. They come only with a new key."""
    replaced_tokens: tuple[str, ...] = ()
    """The secrets that ``tokens`` succeed."""
    bootstrap_expect: int = 0
    is_from_leader: bool = False
    is_latest: bool = False
    """Whether the primary datacenter's leader has no other generation."""
    is_confirmed: bool = False
    """Whether the cluster has recorded what the request confirmed."""
    enrolled_at: int = 0
    """When the cluster recorded the host."""


class AskLeader(Message, frozen=True, kw_only=True, tag="ask-leader"):
    """A follower's answer."""

    address: str


class CalledBack(Message, frozen=True, kw_only=True, tag="called-back"):
    """The answer to a request with ``call_back``."""

    is_connected: bool


class Denial(Message, frozen=True, kw_only=True, tag="denial"):
    """Why there is no grant."""

    message: str
    code: str
    is_final: bool
    """Whether every server would say the same."""


Reply: TypeAlias = Grant | AskLeader | CalledBack | Denial
