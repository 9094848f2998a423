"""A server's view of the recorded hosts, for the admission of connections and gossip members."""

from __future__ import annotations

from collections.abc import Callable
from ipaddress import ip_address
from math import inf
from typing import TYPE_CHECKING, Final

import structlog

from lictor.registry.config import Listen
from lictor.registry.errors import RegistryError
from lictor.registry.hosts.admission import PeerKey, has_key
from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.model.hosts import Host, host_key
from lictor.registry.model.server_tags import HOST_KEY
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.server import Server
from lictor.registry.state.commands.hosts.lookup import host_named, host_with_key, trust_of
from lictor.runtime.interfaces import Clock
from lictor.runtime.lru import LRUMap

if TYPE_CHECKING:
    from lictor.registry.server.federation.stream import StreamFollower

log = structlog.get_logger("cluster")

COPY_LOG_INTERVAL: Final = 10.0
"""Minimum seconds between two warnings about copies, for all hosts together."""

MOVE_GRACE: Final = 30.0
"""Seconds for which a refused host may just have moved: gossip must find its old address failed."""

MAX_REFUSALS: Final = 1_024

CATCH_UP_TIMEOUT: Final = 1.0
"""Seconds that a connection waits for the records. Its caller gives up after two."""

STALL_TIMEOUT: Final = 10.0
"""Seconds without a leader after which outdated records may be the cause."""


class ServerHostRecords:
    """Implements :class:`~lictor.registry.rpc.host_gate.HostRecords` on the replicated state."""

    def __init__(self, server: Server, clock: Clock, datacenter: str) -> None:
        self._server = server
        self._machine = server.machine
        self._clock = clock
        self.datacenter = datacenter
        self.lan_member: Callable[[str], Member | None] = lambda _: None
        """Finds a member by name, once gossip has started."""
        self.is_stalled = False
        """Whether the records may lack the keys of a quorum, without which they cannot change."""
        self._led_at = clock.now()
        self._copy_logged_at = -inf
        self._refusals: LRUMap[tuple[str, str], tuple[float, float]] = LRUMap(MAX_REFUSALS)
        """The times of the first and the latest refusal, by host name and refused address."""

    @property
    def is_managed(self) -> bool:
        """Whether the cluster keeps records of its hosts."""
        return trust_of(self._machine.state) is not None

    @property
    def is_current(self) -> bool:
        """Whether this is the primary's leader, or a leader that is in step with it."""
        if not self._server.raft.is_leader:
            return False
        if self._server.leader.replicator is None:
            return True
        return self._stream is not None and self._stream.health.state == "replicating"

    @property
    def _stream(self) -> StreamFollower | None:
        replicator = self._server.leader.replicator
        return None if replicator is None else replicator.streams.get("hosts")

    def note_leadership(self) -> None:
        """Update :attr:`is_stalled`. Call it every second."""
        raft, now = self._server.raft, self._clock.now()
        follows = raft.leader_id not in (None, raft.node_id) and raft.last_contact() < STALL_TIMEOUT
        if follows or raft.is_leader:
            self._led_at = now
        if follows or self.is_current:
            self.is_stalled = False
        elif now >= self._led_at + STALL_TIMEOUT:
            self.is_stalled = True

    def may_need(self, address: tuple[str, int]) -> bool:
        """Whether the server at ``address`` is the leader, or may be needed to elect one."""
        return self.is_stalled or Listen(*address[:2]).text == self._server.leader_address

    async def catch_up(self) -> bool:
        """Wait briefly for the latest records; return whether they are here."""
        if not self._server.known_leader:
            return False
        try:
            return await within(self._clock, CATCH_UP_TIMEOUT, self._catch_up())
        except RegistryError:
            return False

    async def _catch_up(self) -> bool:
        await self._server.confirm()
        if self._stream is not None and self.is_current:
            await self._stream.catch_up()
            return True
        return self._server.leader.replicator is None

    # -- keys --------------------------------------------------------------------------------------

    def host_of(self, key: str) -> Host | None:
        """The host that has the key with this ID."""
        return host_with_key(self._machine.state, key)

    def exists(self, host: Host) -> bool:
        """Whether ``host`` is still recorded, and not just a later host of its name."""
        found = self._machine.state.hosts.rows.get(host.key)
        return found is not None and found.enrolled_at == host.enrolled_at

    def is_removed(self, peer: PeerKey) -> bool:
        """Whether its key was removed. With ``auto_encrypt`` keys change, so its name counts."""
        if peer.auto_encrypt_node and self.is_removed_name(self.datacenter, peer.auto_encrypt_node):
            return True
        return peer.key_id in self._machine.state.removed_keys.rows

    def is_removed_name(self, datacenter: str, name: str) -> bool:
        """Whether a removed key had this name, and no host has it now."""
        state, key = self._machine.state, host_key(datacenter, name)
        return key not in state.hosts.rows and any(
            host_key(each.datacenter, each.name) == key for each in state.removed_keys.rows.values()
        )

    def running_elsewhere(self, host: Host, address: str) -> str:
        """The address at which ``host`` is alive, if that is not the host of ``address``."""
        member = self.lan_member(host.name) if host.datacenter == self.datacenter else None
        if member is None or member.status is not MemberStatus.ALIVE or not self.admits(member):
            return ""
        try:
            claimed = ip_address(address.rpartition(":")[0].strip("[]"))
        except ValueError:
            return ""  # an agent without a host key sends none
        return "" if claimed == ip_address(member.address) else member.address

    def log_copy(self, host: Host, *, original: str, copy: str) -> None:
        """Warn of a lasting refusal. ``lictor doctor`` shows the warning while it repeats."""
        now, key = self._clock.now(), (host.name, copy)
        first, latest = self._refusals.get(key, (now, now))
        if now > latest + 2 * MOVE_GRACE:  # the earlier refusals have ended
            first = now
        self._refusals.put(key, (first, now))
        if now >= first + MOVE_GRACE and now >= self._copy_logged_at + COPY_LOG_INTERVAL:
            self._copy_logged_at = now
            log.warning(
                "second address of a host refused",
                member=host.name,
                reason=f"it runs at {original}, and {copy} has its key too",
                fix="if that is a copy, stop it, or enroll it with an empty data directory",
            )

    # -- members of the LAN pool -------------------------------------------------------------------

    def admits(self, member: Member) -> bool:
        """Whether ``member`` belongs in the catalog.

        Gossip proves only the gossip key, which a removed host still has. So an agent that has no
        record, such as one with ``auto_encrypt``, must first register its node through RPC.
        """
        if not self.is_managed:
            return True
        state, tag = self._machine.state, member.tags.get(HOST_KEY, "")
        if (host := host_named(state, self.datacenter, member.name)) is not None:
            return has_key(host, tag)
        node = state.nodes.rows.get(member.name.lower())
        if tag or node is None:
            return False
        return node.id == member.tags.get("id") or node.address == member.address

    def is_unknown(self, member: Member) -> bool:
        """Whether ``member`` is not admitted, and no host has its name."""
        host = host_named(self._machine.state, self.datacenter, member.name)
        return host is None and not self.admits(member)
