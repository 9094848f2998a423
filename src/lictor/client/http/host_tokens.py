"""Fetches the tokens that an agent under systemd gives to the processes of its own host.

Root gets all of them from the control socket. The token socket is open to every user, and sends a
service's token only to the user of that service's unit.
"""

from __future__ import annotations

import socket
from typing import Final

import msgspec

from .agent_socket import HTTP_SUFFIX

TOKEN_SUFFIX: Final = ".token"  # noqa: S105 - of a file name
TOKENS_REQUEST: Final = "tokens"
TIMEOUT: Final = 10.0


class HostTokens(msgspec.Struct, frozen=True):
    """The response of both sockets."""

    root: str = ""
    """Valid only at this agent, until it stops."""
    services: dict[str, str] = {}


def fetch_tokens(http_socket: str) -> HostTokens | None:
    """Fetch the tokens for this process; ``None`` if the agent is down."""
    control = http_socket.removesuffix(HTTP_SUFFIX)
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(TIMEOUT)
            try:
                connection.connect(control)
                connection.sendall(f"{TOKENS_REQUEST}\n".encode())
            except PermissionError:
                connection.connect(control + TOKEN_SUFFIX)
            with connection.makefile("rb") as stream:
                return msgspec.json.decode(stream.read(), type=HostTokens)
    except OSError, msgspec.DecodeError:
        return None
