"""The declaration of a config entry kind, and the ACL rules that it chooses from."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Literal

from lictor.registry.acl.authorizer import Authorizer, Resource


@dataclass(frozen=True, slots=True)
class ReadRule:
    """Who may read an entry."""

    allows: Callable[[Authorizer, str], bool]
    """Takes the token's authorizer and the entry's name."""
    resource: Resource
    """What a denial asks for."""


ANY_TOKEN: Final = ReadRule(lambda _acl, _name: True, "mesh")
MESH_READ: Final = ReadRule(lambda acl, _name: acl.allows("mesh", "", "read"), "mesh")
SERVICE_READ: Final = ReadRule(lambda acl, name: acl.allows("service", name, "read"), "service")
"""For a kind whose entries are named after services."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    """One config entry kind. The ACL rules have no default, so none can be forgotten."""

    read: ReadRule
    write: Literal["mesh", "service", "intentions"]
    """The resource to write. ``service`` also needs read on the services that the entry links."""
