"""Commands that replicate, join and promote datacenters."""

from __future__ import annotations

import msgspec

from lictor.registry.model.acl import ACLPolicy, ACLRole, ACLToken, Link
from lictor.registry.model.promotion import Promotion
from lictor.registry.model.replication import Changes, Cursor, StagedPart, Stream, TokenVersion

from .base import Command


class CopyPolicies(Command, frozen=True, tag="acl-policies-copy"):
    """Replicate policies from the primary datacenter: write some, delete others by ID."""

    written: tuple[ACLPolicy, ...] = ()
    gone: tuple[str, ...] = ()


class CopyRoles(Command, frozen=True, tag="acl-roles-copy"):
    """Replicate roles from the primary datacenter: write some, delete others by ID."""

    written: tuple[ACLRole, ...] = ()
    gone: tuple[str, ...] = ()


class CopyTokens(Command, frozen=True, tag="acl-tokens-copy"):
    """Replicate tokens from the primary datacenter: write some, delete others by accessor ID."""

    written: tuple[ACLToken, ...] = ()
    gone: tuple[str, ...] = ()


class InitializeIdentity(Command, frozen=True, tag="primary-identity"):
    """Give the primary datacenter its identity, unless it has one. The first secondary sends it."""

    id: str


class SetTokenVersion(Command, frozen=True, tag="token-version"):
    """Record in a secondary datacenter that a token has changed in the primary."""

    version: TokenVersion


class StageChanges(Command, frozen=True, tag="replicate-stage"):
    """Stage a part of the content of an :class:`ApplyChanges`."""

    part: StagedPart


class ApplyChanges(Command, frozen=True, tag="replicate"):
    """Atomically write changes from the primary datacenter, and move the stream's cursor."""

    cursor: Cursor
    base: int
    """The index here that the changes were made for; refused if the records have changed since."""
    content: bytes
    """The encoded ``Changes``, or what follows their staged parts."""
    weight: int = 0
    """How many records it touches."""
    attempt: str = ""
    parts: int = 0


class SetPrimary(Command, frozen=True, tag="primary-set"):
    """Record the promotion of this datacenter or of another. False if a later one is known."""

    promotion: Promotion


class StopReplication(Command, frozen=True, tag="replicate-stop"):
    """Delete a stream's cursor, which makes its records this datacenter's own."""

    stream: Stream
    delete_records: bool = False


class ImportRecords(Command, frozen=True, tag="join-import"):
    """Write records of a datacenter that joins this primary. Result: the index."""

    base: int
    """The index at which the result was validated; refused if the records have changed since."""
    changes: Changes


class PrepareACLs(Command, frozen=True, tag="join-prepare-acls"):
    """Prepare a secondary's own ACLs for following the primary's. Result: the index."""

    base: int
    """As in :class:`ImportRecords`."""
    datacenter: str
    policies: dict[str, Link] = msgspec.field(default_factory=dict)
    roles: dict[str, Link] = msgspec.field(default_factory=dict)
    """By ID, the ID and name that each gets. Links and binding rules follow."""
    local_tokens: tuple[str, ...] = ()
    """The accessors of the global tokens that become local."""
