"""The host names by which HTTP clients call services."""

from __future__ import annotations

from typing import Final

DOMAIN: Final = ".mesh"


def service_of(host: str) -> tuple[str, str] | None:
    """The service and datacenter (empty: local) of ``api.mesh`` or ``api.dc2.mesh``."""
    name = host.removesuffix(".")
    if not name.endswith(DOMAIN):
        return None
    service, _, datacenter = name.removesuffix(DOMAIN).partition(".")
    return service, datacenter
