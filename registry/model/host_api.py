"""The bodies of requests and responses about hosts, invitations and the agent CA."""

from __future__ import annotations

from typing import Literal, TypeAlias, override

import msgspec

from .hosts import AgentRoot, RemovedKey
from .records import Record

Presence: TypeAlias = Literal["alive", "failed", "absent", "unknown"]


class HostInfo(Record, frozen=True, kw_only=True):
    """A host that the cluster admits."""

    name: str
    """Its node name."""
    datacenter: str
    """The datacenter that it belongs to."""
    server: bool
    """Whether it is admitted as a server."""
    key_id: str
    """The SHA-256 of its public key, in hex."""
    tokens: dict[str, str]
    """The accessor IDs of its ``agent``, ``dns``, ``replication`` and ``service:NAME`` tokens."""
    invitation_id: str
    """The invitation that it used; empty if it was adopted."""
    enrolled_at: int
    """When it was admitted, in seconds since the Unix epoch."""
    remove_after: int
    """Seconds of absence after which it is removed; 0 for never."""
    status: Presence
    """``absent`` if it has left or never joined. ``unknown`` for a host of another datacenter
    than the one that answers; the next three fields are then 0.
    """
    generation: int
    """The last ``Generation`` of the agent CA that it has confirmed."""
    certificate_expires_at: int
    """When its certificate expires, in seconds since the Unix epoch; 0 if it has not said."""
    absent_for: int
    """Seconds that have been counted toward ``RemoveAfter``."""


class Releases(Record, frozen=True, kw_only=True):
    """The releases of Lictor in one datacenter, as gossip tells them."""

    datacenter: str
    """The datacenter that these nodes belong to."""
    nodes: dict[str, str]
    """By node name, the release that the agent runs or last ran; empty if it is not known."""


class AgentCA(Record, frozen=True, kw_only=True):
    """The public part of the CA that signs the agents' certificates."""

    generation: int
    """Rises with each change that every host must fetch."""
    roots: tuple[AgentRoot, ...]
    """The roots that hosts trust."""
    signing_key_id: str
    """The ``KeyID`` of the root that signs new certificates."""
    can_sign: bool
    """Whether the servers have that root's private key."""
    certificate_ttl: int
    """The lifetime of a host's certificate, in seconds."""
    rotating: str
    """``gossip-key`` or ``agent-ca`` while that is being rotated; otherwise empty."""
    removed_keys: tuple[RemovedKey, ...]
    """The keys of removed servers and adopted hosts, until their root is retired."""
    exposed_secrets: tuple[str, ...] = ()
    """The secrets that a removed server has had and that are still valid, by their names in
    ``lictor operator rotate``.
    """
    exposed_by: str = ""
    """The last server that was removed, if ``ExposedSecrets`` is not empty."""


class InvitationRequest(Record, frozen=True, kw_only=True):
    """What a new invitation allows."""

    datacenter: str = ""
    """The datacenter that it admits hosts to. Default: the agent's."""
    server: bool = False
    """Whether it admits servers, and not client agents."""
    name: str = ""
    """The only node name that it admits; empty for any that is free."""
    name_prefix: str = ""
    """Makes it a group's invitation, which admits many hosts whose names begin with this."""
    ttl: str = ""
    """For how long it can be used, such as ``24h``. Default: 1h, and 720h for a group."""
    max_hosts: int = 0
    """How many hosts a group may have at a time. Default: 1000."""
    remove_after: str = ""
    """The absence after which a client agent is removed; ``0`` for never. Default: 72h for a
    group, otherwise never.
    """
    bootstrap_expect: int = 0
    """For the first servers of a new datacenter, how many they are."""
    addresses: tuple[str, ...] = ()
    """The ``host:port`` of the server ports to enroll at. Default: those of the live servers."""
    services: tuple[str, ...] = ()
    """The services that its hosts may register and run. A host gets a token for each."""


class InvitationInfo(Record, frozen=True, kw_only=True):
    """An invitation, without its secret."""

    id: str
    """Names the invitation, and grants nothing."""
    datacenter: str
    """The datacenter that it admits hosts to."""
    server: bool
    """Whether it admits servers."""
    name: str
    """The only node name that it admits; empty for any."""
    name_prefix: str
    """How the names of its group begin; empty if it is for one use."""
    max_hosts: int
    """How many hosts it may have at a time."""
    hosts: int
    """How many of the cluster's hosts have enrolled with it."""
    remove_after: int
    """Seconds of absence after which its hosts are removed; 0 for never."""
    expires_at: int
    """When it expires, in seconds since the Unix epoch."""
    used_by: str
    """The host that has used it up; empty for a group's."""
    services: tuple[str, ...] = ()
    """The services that its hosts may register and run."""


class NewInvitation(InvitationInfo, frozen=True, kw_only=True):
    """An invitation that has just been made."""

    secret: str
    """The content for the file of ``lictor agent -enroll-file``. It cannot be read again."""

    @override
    def __repr__(self) -> str:
        return f"NewInvitation(id={self.id!r})"


class AdoptedHost(Record, frozen=True, kw_only=True):
    """A host whose certificate was issued outside the cluster."""

    name: str = ""
    """Required. Its node name."""
    datacenter: str = ""
    """Required. The datacenter that it belongs to."""
    server: bool = False
    """Whether it is a server."""
    key_id: str = ""
    """Required. The SHA-256 of its public key's DER form, in hex."""
    tokens: dict[str, str] = msgspec.field(default_factory=dict)
    """The accessor IDs of its ``agent``, ``dns`` and ``replication`` tokens."""
    addresses: tuple[str, ...] = ()
    """The host names and IP addresses that its certificates must keep."""


class Adoption(Record, frozen=True, kw_only=True):
    """An existing agent CA, and hosts that it has certified."""

    root_certificate: str = ""
    """Required. The CA's certificate, as PEM."""
    root_key: str = ""
    """Its private key, as PEM. Without it, nothing is renewed until the agent CA is rotated."""
    hosts: tuple[AdoptedHost, ...] = ()
    """The hosts to admit."""
    removed: tuple[AdoptedHost, ...] = ()
    """Former hosts, whose keys are to be refused."""

    @override
    def __repr__(self) -> str:
        return "Adoption(...)"


class AdoptionResult(Record, frozen=True, kw_only=True):
    """The outcome of an adoption."""

    refused: tuple[str, ...]
    """The hosts that were not admitted: the key was removed, or another host has the name or the
    key.
    """
