"""Gives the program what systemd meant for a unit's main process.

Source: sd_notify(3), sd_listen_fds(3), sd_watchdog_enabled(3).
"""

from __future__ import annotations

import array
import asyncio
import os
import socket
import struct
from collections.abc import Sequence
from typing import Final

import structlog

from lictor.process.systemd import Notifier
from lictor.runtime.interfaces import Clock
from lictor.runtime.watchdog import status_of

PID_VARIABLES: Final = ("LISTEN_PID", "WATCHDOG_PID")
MAX_MESSAGE: Final = 4096
"""Bytes of a notification, and of its ancillary data."""
SEND_TIMEOUT: Final = 1.0
NEVER_RELAYED: Final = (b"MAINPID", b"STOPPING=", b"NOTIFYACCESS=")
"""We stay the main process, and the unit does not stop when only the program restarts."""
RELAYED_WHILE_READY: Final = (b"READY=", b"RELOADING=")

log = structlog.get_logger("run")


def as_main_process(command: Sequence[str]) -> list[str]:
    """``command``, so that the variables that have our pid get its own, which only it can know."""
    names = [each for each in PID_VARIABLES if os.environ.get(each) == str(os.getpid())]
    if not names:
        return list(command)
    exports = " ".join(f"{each}=$$" for each in names)
    script = f'export {exports}; unset LISTEN_PIDFDID; exec "$@"'
    return ["/bin/sh", "-c", script, "lictor run", *command]


class Notifications:
    """Reports the state of the instance to systemd, and relays what else the program reports."""

    def __init__(self, clock: Clock) -> None:
        address = os.environ["NOTIFY_SOCKET"]
        self._manager = f"\0{address[1:]}" if address.startswith("@") else address
        self._notifier = Notifier(clock)
        self._is_ready = False
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        self._socket.settimeout(SEND_TIMEOUT)
        self._socket.bind("")  # Linux chooses an abstract name
        self.variables = {"NOTIFY_SOCKET": f"@{self._socket.getsockname()[1:].decode()}"}
        """For the program."""
        asyncio.get_running_loop().add_reader(self._socket, self._relay)

    def ready(self) -> None:
        """Report that callers can use the instance."""
        self._is_ready = True
        self._notifier.ready()

    def stopping(self) -> None:
        """Report that the stop has begun."""
        self._is_ready = False
        self._notifier.stopping()

    def close(self) -> None:
        """Stop relaying."""
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()

    def _relay(self) -> None:
        message, ancillary, _, _ = self._socket.recvmsg(
            MAX_MESSAGE, MAX_MESSAGE, socket.MSG_CMSG_CLOEXEC
        )
        parts = {kind: data for _, kind, data in ancillary}
        pid, user, _ = struct.unpack("iII", parts[socket.SCM_CREDENTIALS])
        withheld = NEVER_RELAYED + (() if self._is_ready else RELAYED_WHILE_READY)
        lines = [each for each in message.split(b"\n") if each and not each.startswith(withheld)]
        try:
            if lines and (user == os.getuid() or _is_descendant(pid)):  # any user can send to us
                descriptors = [each for each in ancillary if each[1] == socket.SCM_RIGHTS]
                self._socket.sendmsg([b"\n".join(lines)], descriptors, 0, self._manager)
        except OSError as error:
            log.warning("the program's notification did not reach systemd", error=str(error))
        finally:
            for each in array.array("i", parts.get(socket.SCM_RIGHTS, b"")):
                os.close(each)


def _is_descendant(pid: int) -> bool:
    while pid != os.getpid() and (status := status_of(pid)):
        pid = status.parent
    return pid == os.getpid()
