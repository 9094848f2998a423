"""Starts the renewal of an agent's credentials once its cluster manages its hosts.

Until then it opens no connection and does not import ``cryptography``, unless a join fails.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from lictor.registry.backend.membership import MembershipView
from lictor.registry.client.client import RemoteServers
from lictor.registry.config import AgentConfig
from lictor.registry.hosts.credentials import Credentials, read_credentials
from lictor.registry.rpc.tls_material import Substitute
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait

from .interfaces import AgentParts

if TYPE_CHECKING:
    from .local_host import LocalHost
    from .refresh import Refresher

JOIN_PATIENCE: Final = 5.0
"""Seconds after which an agent that has not joined suspects its gossip key."""
MAX_JOIN_PATIENCE: Final = 60.0


def stored_credentials(config: AgentConfig, runtime: Runtime) -> Credentials | None:
    """Those to start with, if the data directory has any. Raises InvalidConfig or OSError."""
    if config.dev or not config.data_dir:
        return None
    if (stored := read_credentials(config.data_dir, runtime.disk.read)) is None:
        return None
    from .store import prepare  # loads cryptography

    return prepare(stored, config, runtime)


def tls_substitute(stored: Credentials | None, config: AgentConfig) -> Substitute | None:
    """What ``stored`` puts in the place of the configured TLS files."""
    if stored is None:
        return None
    from lictor.registry.hosts.configured_files import IssuedFiles  # loads cryptography

    return IssuedFiles(stored, config.tls.internal_rpc.cert_file)


class CredentialKeeper:
    """The credentials that the cluster has issued to one agent."""

    def __init__(self, agent: AgentParts, runtime: Runtime, membership: MembershipView) -> None:
        self._agent = agent
        self._runtime = runtime
        self._membership = membership
        self._local: LocalHost | None = None
        self._refresher: Refresher | None = None
        self._task: asyncio.Task[None] | None = None
        self._joining: asyncio.Task[None] | None = None
        self._is_running = False
        self.removed: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        """Done when the cluster has said that this host is removed; has a message for the log."""

    @property
    def held(self) -> Credentials | None:
        """What is in use; ``None`` in a cluster that does not manage its hosts."""
        return None if self._local is None else self._local.held

    def restore(self, stored: Credentials | None) -> None:
        """Use ``stored``, before the agent opens any connection."""
        if stored is not None:
            self._host().use(stored)

    def start(self) -> None:
        """Begin to follow the cluster. Gossip must be running."""
        self._is_running = True
        self.notice_servers()
        if self._can_hold and self._refresher is None and self._agent.port.keyring is not None:
            self._joining = asyncio.get_running_loop().create_task(self._ask_until_joined())

    def notice_servers(self) -> None:
        """The servers, or the generation that they advertise, may have changed."""
        is_managed = self.held or any(each.host_generation for each in self._agent.servers())
        if is_managed and (refresher := self._started()) is not None:
            refresher.wake()

    def refresh_soon(self) -> None:
        """Ask the servers for this host's credentials, as after one has refused its key."""
        if (refresher := self._started()) is not None:
            refresher.request()

    async def close(self) -> None:
        """Stop renewing."""
        self._is_running = False
        await cancel_and_wait(self._joining, self._task)

    async def _ask_until_joined(self) -> None:
        backoff = Backoff(JOIN_PATIENCE, MAX_JOIN_PATIENCE)
        while True:
            await self._runtime.clock.sleep(backoff.next())
            if self._refresher is not None or self._has_joined:
                return
            from .first_grant import fetch_first_grant  # loads cryptography

            if await fetch_first_grant(self._host(), self._runtime):
                self.refresh_soon()

    @property
    def _has_joined(self) -> bool:
        agent = self._agent
        if isinstance(agent.server, RemoteServers):
            return bool(agent.servers())
        assert agent.cluster is not None
        lacks_primary = agent.config.retry_join_wan and not agent.cluster.wan_servers(
            agent.primary.name
        )
        return agent.server.known_leader and not lacks_primary

    @property
    def _can_hold(self) -> bool:
        config = self._agent.config
        return bool(config.data_dir and not config.dev and config.tls.internal_rpc.key_file)

    def _host(self) -> LocalHost:
        from .local_host import LocalHost  # loads cryptography

        if self._local is None:
            self._local = LocalHost(self._agent, self._runtime)
        return self._local

    def _started(self) -> Refresher | None:
        if self._refresher is None and self._is_running and self._can_hold:
            from .refresh import Refresher  # loads cryptography

            local = self._host()
            self._refresher = Refresher(local, self._runtime, local.serve(self._membership))
            self._task = asyncio.get_running_loop().create_task(self._run(self._refresher))
        return self._refresher

    async def _run(self, refresher: Refresher) -> None:
        self.removed.set_result(await refresher.run())
