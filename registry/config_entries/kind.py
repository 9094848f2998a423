"""The declaration of a config entry kind, and the ACL rules that it chooses from."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Final, Literal

import msgspec

from lictor.connect.discovery.config_entries import INTENTIONS
from lictor.connect.discovery.gateway_entries import AnyRoute, AnyWithStatus
from lictor.registry.acl.authorizer import Authorizer, Resource
from lictor.registry.acl.permissions import is_allowed
from lictor.registry.model.records import AnyConfigEntry

LAST: Final = 1000
"""The write order of a kind that no other depends on."""


@dataclass(frozen=True, slots=True)
class ReadRule:
    """Who may read an entry."""

    allows: Callable[[Authorizer, str], bool]
    """Takes the token's authorizer and the entry's name."""
    resource: Resource
    """What a denial asks for."""


ANY_TOKEN: Final = ReadRule(lambda _acl, _name: True, "mesh")
MESH_READ: Final = ReadRule(lambda acl, _name: acl.allows("mesh", "", "read"), "mesh")
SERVICE_READ: Final = ReadRule(
    lambda acl, name: is_allowed(acl, "service", name, "read"), "service"
)
"""For a kind whose entries are named after services."""


@dataclass(frozen=True, slots=True)
class Kind[E: msgspec.Struct]:
    """One config entry kind. The ACL rules have no default, so none can be forgotten."""

    body: type[E]
    """The struct that a document is decoded to. Its tag is the name of the kind."""
    check: Callable[[E], AnyConfigEntry]
    """Returns the normalized entry, or raises ``Refused``."""
    _: KW_ONLY
    read: ReadRule
    write: Literal["mesh", "service", "intentions"]
    """The resource to write. ``service`` also needs read on the services that the entry links."""
    write_order: int = LAST
    """``lictor apply`` writes lower ones first, since others depend on them."""
    exposes_services: bool = False
    """Whether it lets traffic enter or leave the mesh. ``lictor apply`` deletes these first."""

    @property
    def name(self) -> str:
        """The ``Kind`` of its entries. Only the body of intentions has no tag."""
        return str(self.body.__struct_config__.tag or INTENTIONS)

    @property
    def is_route(self) -> bool:
        """Whether its entries attach to the listeners of API gateways."""
        return issubclass(self.body, AnyRoute)

    @property
    def has_status(self) -> bool:
        """Whether its entries have a ``Status``, which is computed for each read."""
        return issubclass(self.body, AnyWithStatus)
