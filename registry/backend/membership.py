"""What a backend knows of the other agents.

A backend is built before gossip starts: Raft recovers first, and a sole voter then leads and writes
at once. So it gets a view, in which this agent is alone until gossip attaches itself.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from lictor.registry.errors import Refused, Unavailable
from lictor.registry.membership.events import Member
from lictor.registry.model.server_tags import ServerInfo
from lictor.registry.rpc.protocol import Area

from .primary_view import PrimaryView


class Gossip(Protocol):
    """An agent's running gossip pools; :class:`~lictor.registry.cluster.cluster.Cluster`."""

    founders: tuple[int, ...]
    """Raft ids of the servers, including this one, that it would bootstrap a cluster with."""

    @property
    def older_servers(self) -> dict[str, int]:
        """The format version of each Raft member that may be older than this server, by name."""

    def servers(self) -> list[ServerInfo]:
        """The live servers of this datacenter."""

    def areas(self) -> list[Area]:
        """The known datacenters, nearest first."""

    def lan_members(self) -> Sequence[Member]:
        """The agents of this datacenter, also those that have failed or left."""

    def wan_servers(self, datacenter: str) -> Sequence[ServerInfo]:
        """The live servers of ``datacenter`` in the WAN pool."""

    def fire(self, name: str, payload: bytes) -> None:
        """Gossip a user event in the LAN pool."""


class MembershipView:
    """The members of the cluster, before and after gossip has started."""

    def __init__(self, datacenter: str, primary: str = "") -> None:
        self.primary = PrimaryView(primary or datacenter)
        self._datacenter = datacenter
        self._gossip: Gossip | None = None

    def attach(self, gossip: Gossip) -> None:
        """Answer from ``gossip``, whose LAN pool has started."""
        self._gossip = gossip

    def servers(self) -> list[ServerInfo]:
        """The live servers of this datacenter."""
        return [] if self._gossip is None else self._gossip.servers()

    def size(self) -> int:
        """The number of LAN members."""
        return 1 if self._gossip is None else len(self._gossip.lan_members())

    def older_servers(self) -> dict[str, int]:
        """See :attr:`Gossip.older_servers`."""
        return {} if self._gossip is None else self._gossip.older_servers

    def founders(self) -> tuple[int, ...]:
        """See :attr:`Gossip.founders`."""
        return () if self._gossip is None else self._gossip.founders

    def areas(self) -> list[Area]:
        """The known datacenters, nearest first."""
        return [Area(self._datacenter)] if self._gossip is None else self._gossip.areas()

    def wan_servers(self, datacenter: str) -> Sequence[ServerInfo]:
        """The live servers of ``datacenter`` in the WAN pool."""
        return () if self._gossip is None else self._gossip.wan_servers(datacenter)

    def lan_members(self) -> Sequence[Member]:
        """Every agent of this datacenter; raises ``Refused`` before gossip starts."""
        if self._gossip is None:
            raise Refused("gossip is not running yet")
        return self._gossip.lan_members()

    def fire(self, name: str, payload: bytes) -> None:
        """Gossip a user event; raises ``Unavailable`` before gossip starts."""
        if self._gossip is None:
            raise Unavailable("gossip is not running")
        self._gossip.fire(name, payload)
