"""How the hosts of ``init.json`` stand in a cluster that manages its hosts. Sans-IO.

The cluster's records decide, because the directory may be an old copy. A host is recognized by
its tokens, which are new each time that its name is added.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from enum import Enum, auto

from lictor.registry.model.host_api import AgentCA, HostInfo
from lictor.registry.model.hosts import host_key

from .inventory import HostSpec


class Standing(Enum):
    """What the cluster knows of a host of the directory."""

    RECORDED = auto()
    NEW = auto()
    REMOVED = auto()
    NAME_TAKEN = auto()
    """Another host has its name."""
    CA_ROTATED = auto()
    """Its folder is void, whether or not the host is still a member."""


class Records:
    """The hosts and the CA of a cluster, as seen from a directory whose CA is ``root_id``."""

    def __init__(self, ca: AgentCA, hosts: Iterable[HostInfo], root_id: str) -> None:
        self.ca = ca
        self.is_rotated = ca.signing_key_id != root_id
        self._hosts = {host_key(each.datacenter, each.name): each for each in hosts}
        self.accessors = {it for host in self._hosts.values() for it in host.tokens.values()}
        """Of the tokens that belong to hosts."""
        self._revoked = {it for key in ca.removed_keys for it in key.accessors}

    def named(self, host: HostSpec) -> HostInfo | None:
        """The record with the name of ``host``."""
        return self._hosts.get(host_key(host.datacenter, host.name))

    def names_in(self, datacenter: str) -> set[str]:
        """The recorded hosts of ``datacenter``."""
        return {each.name for each in self._hosts.values() if each.datacenter == datacenter}

    def standing(self, host: HostSpec, accessors: Collection[str]) -> Standing:
        """``accessors`` are those of its agent and DNS tokens."""
        record = self.named(host)
        if record is not None and not set(record.tokens.values()).isdisjoint(accessors):
            return Standing.RECORDED
        if any(each in self._revoked and each not in self.accessors for each in accessors):
            return Standing.REMOVED
        if self.is_rotated:
            return Standing.CA_ROTATED
        return Standing.NEW if record is None else Standing.NAME_TAKEN
