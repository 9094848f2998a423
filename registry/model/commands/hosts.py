"""Commands that change hosts, invitations and the agent CA."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from lictor.registry.model.audit import MAX_OBJECTS, record_name
from lictor.registry.model.hosts import (
    Host,
    HostSecrets,
    HostStatus,
    HostTrust,
    Invitation,
    NewToken,
    RemovedKey,
    host_key,
)

from .base import Command


class AdoptHosts(Command, frozen=True, tag="hosts-adopt"):
    """Admit hosts whose certificates were issued outside the cluster.

    A cluster without an agent CA takes this one. Result: the names that were not admitted, because
    the key was removed, or another host has the name or the key.
    """

    trust: HostTrust
    secrets: HostSecrets
    hosts: tuple[Host, ...] = ()
    removed: tuple[RemovedKey, ...] = ()

    @override
    def targets(self) -> Iterable[str]:
        return ["host-trust/"]


class SetHostTrust(Command, frozen=True, tag="host-trust-set"):
    """Replace the agent CA if its modify index is ``index``. Result: whether it was."""

    trust: HostTrust
    index: int
    secrets: HostSecrets | None = None
    """``None`` keeps them."""
    forget_removed_before: int = 0
    """Delete the keys that were removed before this time, since their root is retired."""

    @override
    def targets(self) -> Iterable[str]:
        return ["host-trust/"]


class SetInvitation(Command, frozen=True, tag="invitation-set"):
    """Store a new invitation."""

    invitation: Invitation

    @override
    def targets(self) -> Iterable[str]:
        return [f"invitations/{self.invitation.id}"]


class DeleteInvitations(Command, frozen=True, tag="invitations-delete"):
    """Delete withdrawn or expired invitations. Result: whether any existed."""

    ids: tuple[str, ...]

    @override
    def targets(self) -> Iterable[str]:
        return [f"invitations/{id_}" for id_ in self.ids[:MAX_OBJECTS]]


class EnrollHost(Command, frozen=True, tag="host-enroll"):
    """Use an invitation, which decides the host's role. Result: whether the host is new."""

    datacenter: str
    name: str
    key_id: str
    secret_hash: str
    tokens: tuple[NewToken, ...] = ()
    server: bool = False
    """Whether the host asks to be a server."""
    name_in_use: bool = False
    """Whether its datacenter has a gossip member or a catalog node with this name."""
    addresses: tuple[str, ...] = ()
    """Of a server, so that the first ones of a datacenter find each other."""

    @override
    def targets(self) -> Iterable[str]:
        return [record_name("hosts", host_key(self.datacenter, self.name))]


class ReplaceHostKey(Command, frozen=True, tag="host-key-replace"):
    """Give a host a new key and new tokens. The old ones last until :class:`ConfirmHostKey`."""

    datacenter: str
    name: str
    key_id: str
    """The key that the host has proven; empty if its record has none."""
    new_key_id: str
    tokens: tuple[NewToken, ...] = ()
    """Each succeeds the host's token of its kind, unless that was deleted."""

    @override
    def targets(self) -> Iterable[str]:
        return [record_name("hosts", host_key(self.datacenter, self.name))]


class ConfirmHostKey(Command, frozen=True, tag="host-key-confirm"):
    """Drop a host's former key and tokens, if ``key_id`` is its new key."""

    datacenter: str
    name: str
    key_id: str

    @override
    def targets(self) -> Iterable[str]:
        return [record_name("hosts", host_key(self.datacenter, self.name))]


class SetHostStatuses(Command, frozen=True, tag="host-statuses-set"):
    """Store what hosts of this datacenter have confirmed."""

    datacenter: str
    statuses: tuple[HostStatus, ...]


class RecordAbsences(Command, frozen=True, tag="host-absences"):
    """Store how long hosts of this datacenter have been absent."""

    datacenter: str
    seconds: dict[str, int]
    """By name; 0 for a host that is back."""


class RemoveHost(Command, frozen=True, tag="host-remove"):
    """Delete a host with its tokens. Result: whether it existed."""

    datacenter: str
    name: str
    key_id: str = ""
    """If given, a host with another key stays."""

    @override
    def targets(self) -> Iterable[str]:
        return [record_name("hosts", host_key(self.datacenter, self.name))]
