"""The local users that may call a closed port: those under which its sidecar can run."""

from __future__ import annotations

import os
import pwd
from contextlib import suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from .options import DataPlane

PROXY_USER: Final = "lictor-proxy"
"""The user of the units that run a proxy."""


def sidecar_users(data_plane: DataPlane) -> frozenset[int]:
    """This process's user ID. For the node proxy, also those of root and :data:`PROXY_USER`."""
    users = {os.geteuid()}
    if data_plane == "node-proxy":
        users.add(0)
        with suppress(KeyError):  # only an installed host has that user
            users.add(pwd.getpwnam(PROXY_USER).pw_uid)
    return frozenset(users)
