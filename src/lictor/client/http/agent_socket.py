"""The Unix sockets that an agent under systemd serves beside its control socket.

While the agent is down, any user can listen on its ports, but none can write to that folder. So a
missing socket is never a reason to use a port.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Final

VARIABLE: Final = "LICTOR_AGENT_SOCKET"
"""The HTTP socket, for a process that is given no address."""
INSTALLED: Final = "/run/lictor-control/socket.http"
DEFAULT_MARKER: Final = "/etc/systemd/system/lictor.service.d/default-address.conf"
"""Says that the installed agent is the one at the default address, which could also be Consul."""
ENABLED_UNIT: Final = "/etc/systemd/system/multi-user.target.wants/lictor.service"
HTTP_SUFFIX: Final = ".http"
GRPC_SUFFIX: Final = ".grpc"

CONTROL_MODE: Final = 0o700


def default_path(environment: Mapping[str, str] = os.environ) -> str:
    """The socket that takes the place of the default address; empty if there is none."""
    if VARIABLE in environment:
        return environment[VARIABLE]
    is_in_use = os.access(ENABLED_UNIT, os.F_OK) or os.access(INSTALLED, os.F_OK)
    return INSTALLED if is_in_use and os.access(DEFAULT_MARKER, os.F_OK) else ""


def is_default(path: str) -> bool:
    """Whether the socket ``path`` takes the place of this process's default address."""
    return bool(path) and path == default_path()


def grpc_socket(path: str) -> str:
    """The gRPC socket beside the HTTP socket ``path``."""
    return path.removesuffix(HTTP_SUFFIX) + GRPC_SUFFIX
