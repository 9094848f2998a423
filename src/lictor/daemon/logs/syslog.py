"""Syslog output as Consul sends it: one severity, with the log level in the message.

Sends never block: lines are dropped if the daemon is down or slow. The first line that
finds no daemon causes a warning on stderr.
"""

from __future__ import annotations

import os
import socket
import threading
import time
from collections.abc import Callable
from itertools import product
from typing import Final

from lictor.process.terminal import echo_error

DAEMONS: Final = ("/dev/log", "/var/run/syslog", "/var/run/log")
"""The daemon's socket on Linux, macOS and the BSDs."""
NOTICE: Final = 5
FACILITIES: Final = {
    "KERN": 0, "USER": 1, "MAIL": 2, "DAEMON": 3, "AUTH": 4, "SYSLOG": 5, "LPR": 6, "NEWS": 7,
    "UUCP": 8, "CRON": 9, "AUTHPRIV": 10, "FTP": 11,
    **{f"LOCAL{number}": 16 + number for number in range(8)},
}  # fmt: skip
"""Source: RFC 5424, 6.2.1."""


class Syslog:
    """A syslog writer. Thread-safe."""

    def __init__(self, facility: str, *, wall: Callable[[], float], daemon: str = "") -> None:
        """Log to ``facility``, such as ``LOCAL0``. Raises ValueError for an unknown one."""
        number = FACILITIES.get(facility.upper())
        if number is None:
            raise ValueError(
                f'syslog_facility is "{facility}"; use a name such as LOCAL0 or DAEMON'
            )
        self._priority = number * 8 + NOTICE
        self._wall = wall
        self._paths = (daemon,) if daemon else DAEMONS
        self._socket: socket.socket | None = None
        self._unsent = b""
        """The rest of a line that a stream took only in part."""
        self._warned = False
        self._lock = threading.Lock()

    def write(self, line: str) -> None:
        """Send ``line``, or drop it on an error."""
        moment = time.localtime(self._wall())
        stamp = f"{time.strftime('%b', moment)} {moment.tm_mday:2} {time.strftime('%T', moment)}"
        text = f"<{self._priority}>{stamp} consul[{os.getpid()}]: {line.strip()}\n"
        with self._lock:
            reason: str | None = ""
            for _ in range(2):  # once more if the daemon has restarted
                try:
                    self._send(text.encode("utf-8", "backslashreplace"))
                except BlockingIOError:
                    return
                except OSError as error:
                    reason = error.strerror
                    self.close()
                else:
                    return
            if not self._warned:
                self._warned = True
                echo_error(f"==> syslog drops lines: {self._paths[0]}: {reason}")

    def close(self) -> None:
        """Close the socket."""
        if self._socket is not None:
            self._socket.close()
        self._socket, self._unsent = None, b""

    def _send(self, message: bytes) -> None:
        connected = self._socket = self._socket or self._connect()
        if self._unsent:
            self._unsent = self._unsent[connected.send(self._unsent) :]
        if not self._unsent:
            self._unsent = message[connected.send(message) :]

    def _connect(self) -> socket.socket:
        """A connection to the daemon, which takes either datagrams or a stream."""
        failures = []
        for path, kind in product(self._paths, (socket.SOCK_DGRAM, socket.SOCK_STREAM)):
            attempt = socket.socket(socket.AF_UNIX, kind)
            attempt.setblocking(False)  # noqa: FBT003
            try:
                attempt.connect(path)
            except OSError as error:
                attempt.close()
                failures.append(error)
            else:
                return attempt
        raise failures[0]
