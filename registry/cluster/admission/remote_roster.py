"""The servers of other datacenters to which a server with ACLs sends calls, and so tokens.

A datacenter is admitted once, for one of the reasons in :meth:`RemoteRosters.admits`. From then on
its known servers vouch for its new ones, as in ``server_roster.py``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, override

import msgspec
import structlog

from lictor import phrases
from lictor.registry.backend.membership import MembershipView
from lictor.registry.config import AgentConfig
from lictor.registry.errors import RegistryError
from lictor.registry.model.format_version import Since
from lictor.registry.model.server_tags import ServerInfo
from lictor.registry.rpc.codec import result_of
from lictor.registry.rpc.connection import Caller
from lictor.registry.rpc.pool import ConnectionPool
from lictor.registry.rpc.protocol import Returned, ServerStatus
from lictor.registry.rpc.secret_proofs import ListRemoteServers, SecretProofs
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.server import Server
from lictor.registry.state.commands.format_hold import recorded_format
from lictor.runtime.interfaces import Runtime

from .server_roster import NOT_LISTED, Addresses, ServerRoster
from .server_secrets import CALL_TIMEOUT, ServerSecrets, admit_command

log = structlog.get_logger("cluster")

ROSTER_FILE: Final = "remote-servers.json"

MEETING_INTERVAL: Final = 5.0
"""Seconds between two attempts to admit a datacenter that gossip shows."""

UPGRADE_WINDOW: Final = 600.0
"""Seconds after an upgrade in which the datacenters that this server had before are taken over."""


class RemoteRoster(ServerRoster):
    """The known servers of another datacenter."""

    def __init__(self, datacenter: str, rosters: RemoteRosters) -> None:
        live = partial(rosters.membership.wan_servers, datacenter)
        super().__init__(rosters.clock, live, partial(rosters.new_pool, datacenter))
        self.datacenter = datacenter
        self._rosters = rosters

    def add(self, server: ServerInfo) -> None:
        """Trust ``server``, and so the members that it lists."""
        self._remember({**self.known, server.raft_id: server.rpc_address})

    @override
    def _remember(self, servers: Addresses) -> None:
        if servers != self.known:
            self.known = servers
            self._rosters.save()

    @override
    def _listed_by(self, status: ServerStatus) -> Addresses:
        """Raft has LAN addresses, so these are from gossip. A known one holds while it is alive."""
        live = sorted(
            self._live(), key=lambda each: self.known.get(each.raft_id) == each.rpc_address
        )
        addresses = {**self.known, **{each.raft_id: each.rpc_address for each in live}}
        return {member: addresses.get(member, "") for member in status.members}

    @override
    async def _refusal(self, address: str, status: ServerStatus, caller: Caller) -> str:
        is_listed = await self._is_listed_by_known(address, status.raft_id)
        if is_listed:
            return ""
        if status.raft_id not in status.members:
            return phrases.NO_LEADER if is_listed is None else NOT_LISTED
        if await self._rosters.proves_token(address, caller):
            return ""
        if is_listed is not None:
            return NOT_LISTED
        has_moved, is_rebuilt = status.raft_id in self.known, address in self.known.values()
        if has_moved or is_rebuilt or await self._rosters.admits(self, address, status.raft_id):
            return await self._first_contact_refusal(address, status)
        name = next((each.name for each in self._live() if each.rpc_address == address), "NAME")
        return (
            f"datacenter {self.datacenter} {phrases.NOT_ADMITTED}: it proves no token with "
            f"acl:write; set the secondary's replication token, or run `{admit_command(name)}`"
        )


class RemoteRosters:
    """A server's rosters of all other datacenters, which it keeps in its data directory."""

    def __init__(
        self,
        config: AgentConfig,
        runtime: Runtime,
        server: Server,
        *,
        membership: MembershipView,
        secrets: ServerSecrets,
        new_pool: Callable[[str], ConnectionPool],
        checked_pool: Callable[[str], ConnectionPool],
    ) -> None:
        """``new_pool`` gives connections without a check, and ``checked_pool`` with one."""
        self._config = config
        self._disk = runtime.disk
        self.clock = runtime.clock
        self._server = server
        self.membership = membership
        self._secrets = secrets
        self.new_pool = new_pool
        self._checked_pool = checked_pool
        has_directory = config.data_dir and not config.dev
        self._path = Path(config.data_dir, ROSTER_FILE) if has_directory else None
        self._rosters: dict[str, RemoteRoster] = {}
        self._takes_over_until = 0.0

    def load(self) -> None:
        """Read the file. Call it once Raft has its data."""
        if self._path is None:
            return
        try:
            stored = msgspec.json.decode(
                self._disk.read(self._path), type=dict[str, dict[int, str]]
            )
        except FileNotFoundError:
            if 0 < recorded_format(self._server.machine.state) < Since.SERVER_KEY:
                self._takes_over_until = self.clock.now() + UPGRADE_WINDOW
            else:
                self.save()
        except (OSError, msgspec.DecodeError) as error:
            log.warning("remote servers not loaded", path=str(self._path), error=str(error))
        else:
            for datacenter, servers in stored.items():
                self.of(datacenter).known = servers

    def save(self) -> None:
        """Write the file. After a failure, the datacenters are admitted again at the next start."""
        if self._path is not None:
            known = {name: roster.known for name, roster in self._rosters.items() if roster.known}
            try:
                self._disk.write_atomic(self._path, msgspec.json.encode(known))
            except OSError as error:
                log.warning("remote servers not stored", path=str(self._path), error=str(error))

    def of(self, datacenter: str) -> RemoteRoster:
        """The roster of ``datacenter``."""
        if datacenter not in self._rosters:
            self._rosters[datacenter] = RemoteRoster(datacenter, self)
        return self._rosters[datacenter]

    def forget(self, datacenter: str) -> None:
        """End an admission. The primary's lasts, because an unknown primary needs no proof."""
        if self.known(datacenter) and datacenter != self._config.primary_datacenter:
            self.of(datacenter).known = {}
            self.save()

    def known(self, datacenter: str) -> dict[int, str]:
        """The answer to :class:`ListRemoteServers`."""
        return dict(self._rosters[datacenter].known) if datacenter in self._rosters else {}

    async def meet_datacenters(self) -> None:
        """Connect to each new datacenter until cancelled, so that it is known before an outage."""
        while True:
            names = {area.datacenter for area in self.membership.areas()} - {
                self._config.datacenter
            }
            for name in sorted(names):
                for server in self.membership.wan_servers(name):
                    if not self.known(name):
                        await self._connect(server)
            if 0 < self._takes_over_until <= self.clock.now():
                self._takes_over_until = 0.0
                self.save()
            await self.clock.sleep(MEETING_INTERVAL)

    async def _connect(self, server: ServerInfo) -> None:
        pool = self._checked_pool(server.datacenter)
        try:
            await pool.connected(server.rpc_address)
        except OSError as error:  # a call to that datacenter reports it
            log.debug("datacenter not admitted yet", server=server.name, error=str(error))
        finally:
            await pool.close()

    # -- the reasons to admit a datacenter ---------------------------------------------------------

    async def proves_token(self, address: str, caller: Caller) -> bool:
        """Whether the server at ``address`` has a token that may write ACLs here."""
        challenge = self._secrets.remote_challenge(address)
        try:
            outcome = await within(self.clock, CALL_TIMEOUT, caller.call(challenge))
        except RegistryError:  # it runs the last release, or is too slow
            return False
        return isinstance(outcome, Returned) and await self._secrets.is_proven_by_remote(
            challenge, result_of(outcome, SecretProofs)
        )

    async def admits(self, roster: RemoteRoster, address: str, raft_id: int) -> bool:
        """Whether a datacenter that proves no token, and has no known server up, is admitted."""
        config, name = self._config, roster.datacenter
        is_named_by_certificate = config.tls.internal_rpc.verify_server_hostname
        is_new_primary = name == config.primary_datacenter and not roster.known
        is_taken_over = self.clock.now() < self._takes_over_until and any(
            each.format_version < Since.SERVER_KEY for each in self.membership.wan_servers(name)
        )
        if is_named_by_certificate or is_new_primary or is_taken_over or self._secrets.is_open:
            return True
        return any(each.get(raft_id) == address for each in await self._rosters_of_peers(name))

    async def _rosters_of_peers(self, datacenter: str) -> Sequence[Addresses]:
        """What the other members, and the primary's servers, know of ``datacenter``."""
        primary = self.membership.primary.name
        asks_primary = primary not in (datacenter, self._config.datacenter)
        remote = self.membership.wan_servers(primary) if asks_primary else ()
        pool = self._checked_pool(primary)
        try:
            return await asyncio.gather(
                *(
                    self._roster_at(self._server.pool, each, datacenter)
                    for each in self._server.peers()
                ),
                *(self._roster_at(pool, each.rpc_address, datacenter) for each in remote),
            )
        finally:
            await pool.close()

    async def _roster_at(self, pool: ConnectionPool, address: str, datacenter: str) -> Addresses:
        with suppress(OSError, RegistryError):  # such a server vouches for none
            asking = pool.call(address, ListRemoteServers(datacenter))
            if isinstance(outcome := await within(self.clock, CALL_TIMEOUT, asking), Returned):
                servers: Addresses = result_of(outcome, dict[int, str])
                return servers
        return {}
