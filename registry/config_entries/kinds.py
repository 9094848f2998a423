"""The table of config entry kinds, and the read permission that follows from it."""

from __future__ import annotations

from typing import Final

from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.acl.permissions import denial
from lictor.registry.model.records import AnyConfigEntry
from lictor.registry.state.mesh_config import kind_of

from .kind import ANY_TOKEN, MESH_READ, SERVICE_READ, Kind, ReadRule

KINDS: Final = {
    "api-gateway": Kind(read=SERVICE_READ, write="mesh"),
    "exported-services": Kind(
        read=ReadRule(
            lambda acl, name: acl.allows("mesh", "", "read") or acl.allows("service", name, "read"),
            "mesh",
        ),
        write="mesh",
    ),
    "file-system-certificate": Kind(read=MESH_READ, write="mesh"),
    "http-route": Kind(read=MESH_READ, write="mesh"),
    "ingress-gateway": Kind(read=SERVICE_READ, write="mesh"),
    "inline-certificate": Kind(read=MESH_READ, write="mesh"),
    "jwt-provider": Kind(
        # any proxy may need a provider, and a proxy's token can write its service
        read=ReadRule(
            lambda acl, _name: acl.allows("mesh", "", "read") or acl.allows_any("service", "write"),
            "mesh",
        ),
        write="mesh",
    ),
    "mesh": Kind(read=ANY_TOKEN, write="mesh"),
    "proxy-defaults": Kind(read=ANY_TOKEN, write="mesh"),
    "service-defaults": Kind(read=SERVICE_READ, write="service"),
    "service-intentions": Kind(
        read=ReadRule(lambda acl, name: acl.allows("intentions", name, "read"), "intentions"),
        write="intentions",
    ),
    "service-resolver": Kind(read=SERVICE_READ, write="service"),
    "service-router": Kind(read=SERVICE_READ, write="service"),
    "service-splitter": Kind(read=SERVICE_READ, write="service"),
    "tcp-route": Kind(read=MESH_READ, write="mesh"),
    "terminating-gateway": Kind(read=SERVICE_READ, write="mesh"),
}


def may_read_entry(authorizer: Authorizer, entry: AnyConfigEntry) -> bool:
    """Whether a list shows ``entry``."""
    return KINDS[kind_of(entry)].read.allows(authorizer, entry.name)


def require_entry_read(authorizer: Authorizer, kind: str, name: str) -> None:
    """Require read on an entry, whether or not it exists.

    Raises:
        PermissionDenied: ``authorizer`` does not allow it.
    """
    # a newer agent may ask for a kind that is unknown here, and so has no entries
    rule = KINDS[kind].read if kind in KINDS else SERVICE_READ
    if not rule.allows(authorizer, name):
        target = "" if rule.resource == "mesh" else name
        raise denial(authorizer, "read", rule.resource, name=target)
