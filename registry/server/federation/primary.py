"""A secondary datacenter's connection to the servers of the primary."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.operator.federation import ReadReplication, Replication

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
        self._misconfigured = ""

    def with_token(self, secret: str) -> Primary:
        """The same link, with ``secret`` in place of the replication token."""
        return Primary(self.datacenter, self._servers, self._token and (lambda: secret))

    @property
    def token(self) -> str:
        """The secret of the replication token; empty if there is none."""
        return self._token() if self._token else ""

    @property
    def lacks_token(self) -> bool:
        """Whether ACLs are enabled and no replication token is set."""
        return self._token is not None and not self._token()

    @property
    def has_route(self) -> bool:
        """Whether one of its servers is known to be alive."""
        return self._servers() is not None

    def servers(self) -> RemoteServers:
        """The primary's servers, for a call that brings its own token.

        Raises:
            Refused: none is known to be alive.
        """
        servers = self._servers()
        if servers is None:
            raise Refused(phrases.NO_PATH, code=ErrorCode.DATACENTER_UNREACHABLE)
        return servers

    async def check(self) -> None:
        """Ask the primary whether it is one.

        Raises:
            RegistryError: it has a primary of its own, or did not answer.
        """
        found: Replication = await self.servers().with_token("").operate(ReadReplication())
        self._misconfigured = found.primary_datacenter and (
            f'"{self.datacenter}" is not a primary datacenter: its primary_datacenter is '
            f'"{found.primary_datacenter}"'
        )
        self.servers_for_writes()

    def servers_for_writes(self) -> RemoteServers:
        """As :meth:`servers`, but refused if the primary would forward a write again."""
        if self._misconfigured:
            raise Refused(self._misconfigured, code=ErrorCode.NOT_PRIMARY)
        return self.servers()

    def for_replication(self) -> Backend:
        """The primary's servers, scoped to the replication token.

        Raises:
            Refused: there is no such token, or no route.
        """
        if self.lacks_token:
            raise Refused("there is no replication token", code=ErrorCode.NO_REPLICATION_TOKEN)
        return self.servers().with_token(self.token)
