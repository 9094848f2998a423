"""What ends a sidecar: a signal, or the loss of its network."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from typing import Final

import structlog

from lictor.runtime.interfaces import Clock

NETWORK_CHECK_INTERVAL: Final = 2.0
"""Seconds between checks that the network namespace still has an external interface."""
BUILTIN_INTERFACES: Final = frozenset(
    {
        "lo", "tunl0", "sit0", "gre0", "gretap0", "erspan0", "ip_vti0", "ip6tnl0", "ip6gre0",
        "ip6_vti0",
    }
)  # fmt: skip
"""Interfaces that every network namespace has. Source: Linux, ``fb_tunnels_only_for_init_net``."""
LOOPBACK_PREFIXES: Final = ("127.", "localhost", "::1")
"""Prefixes of loopback agent hosts; the host of a Unix socket is empty."""
KILL_AFTER: Final = 5.0
"""Seconds that workers get to exit after the drain timeout."""

log = structlog.get_logger("proxy")


def stop_on_signal() -> asyncio.Event:
    """An event that SIGINT and SIGTERM set. A second signal exits immediately."""
    stopping = asyncio.Event()

    def stop() -> None:
        if stopping.is_set():
            os._exit(1)
        stopping.set()

    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop)
    return stopping


async def wait_for_network_loss(clock: Clock, agent: str) -> None:
    """Return once the network namespace has lost its interfaces, if ``agent`` is a remote host.

    A sidecar container shares its application's network namespace. A restarted application gets a
    new namespace, and the sidecar is stranded in the old one. After the sidecar exits, the
    container runtime restarts it in the new namespace.
    """
    connected = bool(agent) and not agent.startswith(LOOPBACK_PREFIXES) and is_connected()
    while not connected or is_connected():
        await clock.sleep(NETWORK_CHECK_INTERVAL)
    log.error("the shared container network is gone; restart the proxy")


def is_connected() -> bool:
    """Whether our network namespace has an external interface."""
    return any(name not in BUILTIN_INTERFACES for _, name in socket.if_nameindex())
