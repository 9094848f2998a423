"""Status notifications for a systemd unit of ``Type=notify``. Source: sd_notify(3)."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import structlog

from lictor.runtime.escaping import escape
from lictor.runtime.interfaces import Clock

log = structlog.get_logger("agent")

SEND_TIMEOUT: Final = 1.0
"""Seconds to wait if the service manager's queue is full."""


class Notifier:
    """Sends to ``NOTIFY_SOCKET``, if that is set. Child processes do not inherit the variable."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._address = os.environ.pop("NOTIFY_SOCKET", "")

    @property
    def is_enabled(self) -> bool:
        """Whether a service manager listens."""
        return bool(self._address)

    def ready(self) -> None:
        """Report that the process serves."""
        self._send("READY=1")

    def status(self, text: str) -> None:
        """Set the line that ``systemctl status`` shows."""
        self._send(f"STATUS={escape(text)}")

    def stopping(self) -> None:
        """Report that the shutdown has begun."""
        self._send("STOPPING=1")
        self._address = ""  # a reload that ends later must not report READY=1

    def replaced_by(self, pid: int) -> None:
        """Report that ``pid`` is now the main process."""
        self._send(f"MAINPID={pid}")

    @contextmanager
    def reloading(self) -> Iterator[None]:
        """Report a reload. The agent is ready afterwards even if the new files were refused."""
        self._send(f"RELOADING=1\nMONOTONIC_USEC={int(self._clock.now() * 1e6)}")
        try:
            yield
        finally:
            self.ready()

    def _send(self, state: str) -> None:
        address = self._address
        if not address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(SEND_TIMEOUT)
                # a leading @ stands for the abstract namespace
                sender.sendto(state.encode(), f"\0{address[1:]}" if address[0] == "@" else address)
        except OSError as error:
            log.warning("systemd was not notified", socket=address, error=str(error))
