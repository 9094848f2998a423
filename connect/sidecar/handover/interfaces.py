"""What a handover needs of the proxies in a process."""

from __future__ import annotations

import socket
from typing import Protocol

from lictor.connect.errors import ConnectError
from lictor.connect.proxy.handover import Borrow


class HandoverFailed(ConnectError):
    """This process cannot replace the running proxy, which goes on."""


class Served(Protocol):
    """The proxy of one service."""

    @property
    def service(self) -> str:
        """Whose identity it has; empty until it is configured."""

    @property
    def is_settled(self) -> bool:
        """Whether its workers have the whole configuration, and have tried every listener."""

    def problems(self) -> set[str]:
        """The watches and listeners that fail."""

    async def lend(self, request: Borrow) -> list[socket.socket]:
        """Copies of the sockets of a listener."""

    def retire(self) -> None:
        """Stop accepting and reporting, and end with the last connection."""
