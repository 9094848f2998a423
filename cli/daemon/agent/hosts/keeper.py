"""Starts the renewal of an agent's credentials once its cluster manages its hosts.

Until then it costs nothing: no task, no connection, and no import of ``cryptography``.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from lictor.registry.backend.membership import MembershipView
from lictor.registry.config import AgentConfig
from lictor.registry.hosts.credentials import Credentials, read_credentials
from lictor.registry.rpc.tls_material import Substitute
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait

from .interfaces import AgentParts

if TYPE_CHECKING:
    from .local_host import LocalHost
    from .refresh import Refresher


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
        await cancel_and_wait(self._task)

    def _host(self) -> LocalHost:
        from .local_host import LocalHost  # loads cryptography

        if self._local is None:
            self._local = LocalHost(self._agent, self._runtime)
        return self._local

    def _started(self) -> Refresher | None:
        config = self._agent.config
        can_hold = config.data_dir and not config.dev and config.tls.internal_rpc.key_file
        if self._refresher is None and self._is_running and can_hold:
            from .refresh import Refresher  # loads cryptography

            local = self._host()
            self._refresher = Refresher(local, self._runtime, local.serve(self._membership))
            self._task = asyncio.get_running_loop().create_task(self._run(self._refresher))
        return self._refresher

    async def _run(self, refresher: Refresher) -> None:
        self.removed.set_result(await refresher.run())
