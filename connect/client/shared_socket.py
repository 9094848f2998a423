"""A listening socket that several processes share, which the runtime's network does not offer."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final

from lictor.runtime.interfaces import BoundListener, Listener

BACKLOG: Final = 1024


def bind(host: str, port: int, *, reuse_port: bool) -> socket.socket:
    """Listen at ``host:port``. Raises OSError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    bound = socket.create_server(
        (host, port), family=family, backlog=BACKLOG, reuse_port=reuse_port
    )
    bound.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # accepted sockets inherit it
    return bound


def inherited(descriptor: int) -> socket.socket:
    """A socket from the parent, which programs that this process starts do not get."""
    found = socket.socket(fileno=descriptor)
    found.set_inheritable(False)
    return found


async def accept_from(
    bound: socket.socket, factory: Callable[[], asyncio.BaseProtocol]
) -> Listener:
    """Accept connections until the listener is closed, which closes ``bound``."""
    server = await asyncio.get_running_loop().create_server(factory, sock=bound, backlog=BACKLOG)
    return BoundListener(bound.getsockname()[:2], server.close)
