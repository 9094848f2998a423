"""Gives each ``lictor-run@`` the host's token for its service.

The kernel names the caller's user. That user is a service's if it owns the unit's runtime
directory, which only root can create, and which systemd removes when the unit stops.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Final

import msgspec

from lictor.client.http.host_tokens import TOKEN_SUFFIX, HostTokens
from lictor.registry.agent.acl.tokens import AgentTokens

from .control import bind_socket

UNIT_DIRECTORIES: Final = Path("/run/lictor-run")
PEER: Final = struct.Struct("iII")
"""A process ID, a user ID and a group ID."""


class TokenSocket:
    """Sends each caller its tokens. No request is read, so nobody can keep a connection open."""

    def __init__(self, tokens: AgentTokens | None) -> None:
        """``tokens`` is ``None`` when ACLs are disabled."""
        self._tokens = tokens
        self._server: asyncio.Server | None = None

    def create_root_secret(self, default_policy: str, rng: Random) -> None:
        """Create root's secret if ACLs deny by default. Otherwise root may do more without one."""
        if self._tokens is not None and default_policy == "deny":
            self._tokens.root = rng.randbytes(16).hex()

    async def open(self, control: str) -> None:
        """Serve beside the ``control`` socket. Raises OSError."""
        path = Path(control + TOKEN_SUFFIX)
        self._server = await asyncio.start_unix_server(self._serve, sock=bind_socket(path, 0o666))

    def close(self) -> None:
        """Stop accepting."""
        if self._server is not None:
            self._server.close()

    def for_root(self) -> HostTokens:
        """Every service token of this host, and root's secret.

        Root's secret is included only if the agent has a DNS token, with which root's doctor reads.
        """
        if (tokens := self._tokens) is None:
            return HostTokens()
        return HostTokens(tokens.root if tokens.dns else "", dict(tokens.services))

    def _serve(self, _: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            peer = writer.get_extra_info("socket")
            user = PEER.unpack(peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, PEER.size))[1]
            own = {name: it for name, it in self.for_root().services.items() if _runs(user, name)}
            writer.write(msgspec.json.encode(HostTokens(services=own)))


def _runs(user: int, service: str) -> bool:
    """Whether ``user`` runs ``service``.

    User 0 never does: root may be confined in a container, and owns each directory at first.
    """
    try:
        return user != 0 and (UNIT_DIRECTORIES / service).lstat().st_uid == user
    except OSError:
        return False
