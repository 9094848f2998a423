"""The records of replication between datacenters (``docs/decisions/0026``)."""

from __future__ import annotations

from typing import Literal, TypeAlias

import msgspec

from lictor.connect.discovery.config_entries import AnyEntry

from .acl import ACLPolicy, ACLRole, ACLToken, AuthMethod, BindingRule
from .hosts import Host, HostSecrets, HostTrust, Invitation, RemovedKey
from .prepared_query import PreparedQuery
from .records import CAConfiguration, CARoot, CASigner, CATrust, Record, ServiceIntentions

Stream: TypeAlias = Literal["acl", "tokens", "mesh", "hosts"]
"""Records that are replicated together. ``acl``: policies, roles and the anonymous token.
``tokens``: the other global tokens. ``mesh``: intentions and config entries. ``hosts``: hosts,
invitations and the agent CA, if the primary has them.
"""


class PrimaryIdentity(Record, frozen=True, kw_only=True):
    """Tells a primary datacenter from another of the same name. Snapshots carry it."""

    id: str
    create_index: int = 0
    modify_index: int = 0


class TokenVersion(Record, frozen=True, kw_only=True):
    """The last seen change of a token that only the primary stores. Primary key: the accessor.

    Its modify index stands for that change in this datacenter's ``X-Consul-Index``.
    """

    accessor: str
    identity: str
    """That of the primary."""
    index: int
    """Of the change, in the primary's log."""
    create_index: int = 0
    modify_index: int = 0

    def supersedes(self, other: TokenVersion | None) -> bool:
        """Whether ``other`` lacks this change."""
        return other is None or other.identity != self.identity or other.index < self.index


class Cursor(Record, frozen=True, kw_only=True):
    """A position in the primary's changes. A secondary stores one with each stream's records."""

    stream: Stream
    identity: str = ""
    """That of the primary; empty before the first replication."""
    restored_at: int = 0
    """The index of the primary's last restore, which changes every record without a trace."""
    index: int = 0
    create_index: int = 0
    modify_index: int = 0


class StagedPart(Record, frozen=True, kw_only=True):
    """A part of encoded :class:`Changes` that are too large for one log entry."""

    stream: Stream
    attempt: str
    number: int
    content: bytes
    create_index: int = 0
    modify_index: int = 0


class Changes(msgspec.Struct, frozen=True, omit_defaults=True):
    """Records to write, without their indexes except for a route's age, and to delete."""

    policies: tuple[ACLPolicy, ...] = ()
    """ACL policies, with their rules."""
    roles: tuple[ACLRole, ...] = ()
    """ACL roles, with their links."""
    tokens: tuple[ACLToken, ...] = ()
    """Global ACL tokens."""
    intentions: tuple[ServiceIntentions, ...] = ()
    """Intentions, grouped by destination."""
    config_entries: tuple[AnyEntry, ...] = ()
    """Config entries of the other kinds."""
    deleted: tuple[tuple[str, str | tuple[str, str]], ...] = ()
    """Records to delete, each as the name of one of the lists above and the record's key."""


class HostChanges(Changes, frozen=True):
    """The changes of the stream ``hosts``. Unlike the others, the HTTP API never shows them."""

    hosts: tuple[Host, ...] = ()
    removed_keys: tuple[RemovedKey, ...] = ()
    invitations: tuple[Invitation, ...] = ()
    host_trust: tuple[HostTrust, ...] = ()
    host_secrets: tuple[HostSecrets, ...] = ()


class ConsulChanges(Changes, frozen=True):
    """The changes that a migration replicates from Consul. Its tokens may be local."""

    auth_methods: tuple[AuthMethod, ...] = ()
    binding_rules: tuple[BindingRule, ...] = ()
    queries: tuple[PreparedQuery, ...] = ()
    ca_roots: tuple[CARoot, ...] = ()
    ca_signers: tuple[CASigner, ...] = ()
    ca_config: tuple[CAConfiguration, ...] = ()
    ca_trust: tuple[CATrust, ...] = ()


class Batch(msgspec.Struct, frozen=True):
    """What brings a stream to the primary's state at ``cursor``."""

    cursor: Cursor
    changes: Changes = Changes()
    is_complete: bool = False
    """Whether ``changes`` has every record, so that all others are to be deleted."""
    accessor: str = ""
    """The token that made all these changes; empty if there were several, or that is unknown."""
    checksum: int | None = None
    """Of all records of the stream, on request."""
    has_hosts: bool = False
    """In the stream ``acl``: whether the primary manages its hosts."""
    host_changes: HostChanges | None = None
    """In the stream ``hosts``, in place of ``changes``."""

    @property
    def content(self) -> Changes:
        """The changes, of whichever stream."""
        return self.host_changes or self.changes
