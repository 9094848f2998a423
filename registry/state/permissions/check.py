"""A token's permissions on stored records.

Rules match letter case and the store ignores it, so a name is authorized both as the request
spells it and as it is stored. A lookup returns every version that a record may have when the
command is applied: the stored one, and those of the commands in flight.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from typing import Any, TypeAlias

from lictor.connect.intentions.match import DEFAULT_NS
from lictor.registry.acl.authorizer import Access, Authorizer, Resource
from lictor.registry.acl.permissions import require, require_stored
from lictor.registry.compat.url import quoted
from lictor.registry.errors import PermissionDenied
from lictor.registry.model.records import HealthCheck, NodeService, destination_key
from lictor.registry.state.store import State
from lictor.registry.state.table import Table

from .in_flight import InFlight


class PermissionCheck:
    """A token's authorizer, with the state that names and IDs are looked up in."""

    def __init__(
        self, state: State, authorizer: Authorizer, in_flight: InFlight | None = None
    ) -> None:
        self.state = state
        self.authorizer = authorizer
        self.in_flight = in_flight or InFlight()

    # -- lookups -----------------------------------------------------------------------------------

    def versions(self, kind: str, table: Table[Any], key: Hashable) -> list[Any]:
        """The stored record, then those in flight. ``None`` stands for no record."""
        return [table.rows.get(key), *self.in_flight.versions(kind, key)]

    def instances(self, node: str, id_: str) -> list[NodeService | None]:
        """The versions of a service instance."""
        key = (node.lower(), id_)
        row = self.state.services.rows.get(key)
        found = [None if row is None else row.service, *self.in_flight.versions("instance", key)]
        return [*found, None] if None in self.in_flight.versions("node", key[0]) else found

    def checks(self, node: str, check_id: str) -> list[HealthCheck | None]:
        """The versions of a health check."""
        found = self.versions("check", self.state.checks, (node.lower(), check_id))
        return [*found, None] if None in self.in_flight.versions("node", node.lower()) else found

    def _spellings(self, service: str) -> Iterator[str]:
        """The name of ``service`` in each of its stored instances and proxies."""
        key, table = service.lower(), self.state.services
        for row in table.by("name", key):
            yield row.service.name
        for row in table.by("connect", key):
            if row.service.kind == "connect-proxy":
                yield row.service.proxy.destination_service_name

    # -- requirements; each raises PermissionDenied ------------------------------------------------

    def require(self, resource: Resource, name: str, access: Access = "write") -> None:
        """Require ``access`` to a name as the request spells it."""
        require(self.authorizer, resource, name, access)

    def require_stored(self, resource: Resource, name: str) -> None:
        """Require write access to a name that is from the state, not from the request."""
        require_stored(self.authorizer, resource, name, "write")

    def may_write_node(self, name: str) -> bool:
        """Whether ``require_node`` allows ``name``."""
        try:
            self.require_node(name)
        except PermissionDenied:
            return False
        return True

    def require_node(self, name: str, resource: Resource = "node") -> None:
        """Require write on a node, or on its sessions."""
        self.require(resource, name)
        known = self.state.nodes.rows.get(name.lower())
        for spelling in (known and known.name, *self.in_flight.versions("node", name.lower())):
            if spelling and spelling != name:
                self.require_stored(resource, spelling)

    def require_service(self, name: str, resource: Resource = "service") -> None:
        """Require write on a service, or on its intentions.

        A spelling that no instance has must be allowed together with those that the instances
        have, since what is written under it applies to them.
        """
        self.require(resource, name)
        others: dict[str, None] = {}
        for spelling in self._spellings(name):
            if spelling == name:
                return
            others[spelling] = None
        for spelling in (*others, *self.in_flight.versions("service-name", name.lower())):
            try:
                self.require_stored(resource, spelling)
            except PermissionDenied as error:
                message = f"{error}: {quoted(name)} is registered in another letter case"
                raise error.reworded(message) from error

    def require_intentions(self, destination: str, namespace: str = DEFAULT_NS) -> None:
        """Require write on the intentions of ``destination``."""
        self.require_service(destination, "intentions")
        self.require_stored_intentions(destination, namespace)

    def require_stored_intentions(self, destination: str, namespace: str) -> None:
        """Require write on the record that holds the intentions of ``destination``, if any."""
        key = destination_key(destination, namespace)
        if (entry := self.state.intentions.rows.get(key)) is not None:
            self.require_stored("intentions", entry.name)
        for name in self.in_flight.versions("destination", key):
            self.require_stored("intentions", name)


Requirement: TypeAlias = Callable[[PermissionCheck, Any], None]
"""Raises ``PermissionDenied`` if the token does not allow the request."""


def requires(
    resource: Resource, name: Callable[[Any], str] = lambda _: "", access: Access = "write"
) -> Requirement:
    """Require ``access`` to the resource that the request names."""
    return lambda acl, request: require(acl.authorizer, resource, name(request), access)


def management(acl: PermissionCheck, _: object) -> None:
    """Require ``acl:write``."""
    acl.require("acl", "")
