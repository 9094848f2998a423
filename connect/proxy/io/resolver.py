"""Cached host name resolution for the worker's event loop.

``getaddrinfo`` blocks, for ten seconds if no server answers, so it runs in a thread and the loop
uses the last result.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable
from math import inf
from typing import Final

FIRST_LOOKUP_WAIT: Final = 0.25
"""Seconds that the loop waits for a name's first lookup; most take a few ms."""
REFRESH_INTERVAL: Final = 5.0
"""Seconds until a name in use is resolved again."""
MAX_NAMES: Final = 4096


class HostResolver:
    """A cache of host addresses. ``look_up`` runs in a thread and raises OSError."""

    def __init__(
        self, look_up: Callable[[str], str], *, timeout: float = FIRST_LOOKUP_WAIT
    ) -> None:
        self._look_up = look_up
        self._timeout = timeout
        self._due: dict[str, float] = {}
        """When to resolve each name again; never for an IP literal."""
        self._resolved: dict[str, str] = {}
        self._failed: dict[str, str] = {}

    def address_of(self, host: str, now: float) -> str:
        """The address of ``host``, a name or an IP literal.

        Raises:
            OSError: it has not been resolved yet; the message says why.
        """
        if now >= self._due.get(host, -inf):
            self._refresh(host, now)
        address = self._resolved.get(host)
        if address is None:
            why = self._failed.get(host, "its name is still being looked up")
            raise OSError(errno.EHOSTUNREACH, why)
        return address

    def _refresh(self, host: str, now: float) -> None:
        if len(self._due) >= MAX_NAMES:
            for known in (self._due, self._resolved, self._failed):
                known.clear()
        if _is_address(host):
            self._due[host], self._resolved[host] = inf, host
            return
        import threading  # only loaded if an endpoint has a host name

        self._due[host] = now + REFRESH_INTERVAL
        thread = threading.Thread(target=self._learn, args=(host,), daemon=True)
        thread.start()
        if host not in self._resolved and host not in self._failed:
            thread.join(self._timeout)

    def _learn(self, host: str) -> None:
        """Resolve ``host``, in a thread; on failure the previous address stays."""
        try:
            self._resolved[host] = self._look_up(host)
        except (OSError, TypeError, ValueError) as error:  # the latter two: an invalid name
            self._failed[host] = getattr(error, "strerror", None) or str(error)


def _is_address(host: str) -> bool:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        socket.inet_pton(family, host.partition("%")[0])
    except OSError, ValueError:
        return False
    return True
