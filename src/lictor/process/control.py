"""The protocol of the agent's control socket, which ``lictor systemd`` uses.

The client sends one line with a request. Once the work is done, the agent responds with
:data:`DONE` or an error message, and closes the connection. After an upgrade, the new version's
client talks to the old version's agent, so these words must not change.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

SOCKET_VARIABLE: Final = "LICTOR_CONTROL_SOCKET"
DONE: Final = "done"


class Request(StrEnum):
    """A reload, or the reason for the SIGTERM that follows."""

    RELOAD = "reload"
    RESTART = "restart"
    REBOOT = "reboot"
    POWEROFF = "poweroff"
