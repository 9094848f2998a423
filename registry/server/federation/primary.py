"""A secondary datacenter's connection to the servers of the primary."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from lictor.registry.errors import Refused

if TYPE_CHECKING:
    from lictor.registry.backend.interface import Backend
    from lictor.registry.client.client import RemoteServers


class Primary:
    """The primary datacenter, as a server of a secondary reaches it."""

    def __init__(
        self,
        datacenter: str,
        servers: Callable[[], RemoteServers | None],
        replication_token: Callable[[], str] | None,
    ) -> None:
        """``servers`` gives ``None`` while none is alive. Without ACLs there is no token."""
        self.datacenter = datacenter
        self._servers = servers
        self._token = replication_token

    @property
    def lacks_token(self) -> bool:
        """Whether ACLs are enabled and no replication token is set."""
        return self._token is not None and not self._token()

    def servers(self) -> RemoteServers:
        """The primary's servers, for a call that brings its own token.

        Raises:
            Refused: none is known to be alive.
        """
        servers = self._servers()
        if servers is None:
            raise Refused("No path to datacenter")
        return servers

    def for_replication(self) -> Backend:
        """The primary's servers, scoped to the replication token.

        Raises:
            Refused: there is no such token, or no route.
        """
        if self.lacks_token:
            raise Refused("there is no replication token")
        return self.servers().with_token(self._token() if self._token else "")
