"""Which containers are synced, and at which addresses."""

from __future__ import annotations

import hashlib
import re
from ipaddress import ip_address
from typing import Final

import msgspec

from .containers import Container

CRITICAL_AFTER: Final = 60.0


class Options(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The flags of ``lictor sync docker``. Raises ValueError for a bad one."""

    all: bool = False
    registrator: bool = False
    network: str = ""
    host_address: str = ""
    engine_id: str = ""
    critical_after: float = CRITICAL_AFTER
    project: str = ""
    mesh: bool = False
    project_names: bool = False

    def __post_init__(self) -> None:
        if not 10 <= self.critical_after <= 86_400:
            raise ValueError("-critical-after must be from 10s to 24h")
        if self.network and self.host_address:
            raise ValueError("-host-address has no effect with -network")
        if self.network in {"host", "none"} or not self.network.isprintable():
            raise ValueError("-network must name a network in which containers have addresses")
        if self.host_address and not _is_host(self.host_address):
            raise ValueError("-host-address must be an IP address of the engine's host")
        if not re.fullmatch(r"[!-~]{0,128}", self.engine_id):
            raise ValueError("-engine-id must be up to 128 ASCII characters, without spaces")

    def covers(self, container: Container) -> bool:
        """Whether it is in ``project``, or in no project but in ``network``."""
        if not self.project:
            return True
        project = container.project
        return project == self.project or (not project and self.network in container.networks)

    def scope(self, container: Container) -> str:
        """The project whose name ends the names of the container's services; empty if none does."""
        return container.project if self.project_names else ""

    @property
    def sync_id(self) -> str:
        """Equal for syncs that register the same instances, so that no others compete for one."""
        return hashlib.sha256(msgspec.json.encode(self, order="sorted")).hexdigest()[:8]


def _is_host(text: str) -> bool:
    try:
        return not ip_address(text).is_unspecified and "%" not in text
    except ValueError:
        return False
