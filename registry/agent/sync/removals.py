"""Deregistrations that the catalog has not confirmed yet, with the tokens that may make them.

With ACLs on, the agent's own token may be unable to see an instance in the catalog, so a full sync
cannot be relied on to find what was deregistered. Each removal is therefore recorded, on disk too,
until the servers have answered it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, Literal, TypeAlias

from lictor.registry.model.commands.catalog import DeregisterEntity
from lictor.registry.model.records import Record

Kind: TypeAlias = Literal["service", "check"]
Entity: TypeAlias = tuple[Kind, str]
"""A service instance or a check, by id."""

MAX_DENIALS: Final = 30
"""Syncs in which the servers deny a removal before the agent gives up on it."""


class Removal(Record, frozen=True, kw_only=True):
    """One deregistration. Its fields are those of a file in the data directory."""

    kind: Kind
    id: str
    service_id: str
    """The instance itself, or the one that the check belonged to; empty for a node check."""
    tokens: tuple[str | None, ...]
    """To be tried in this order; empty is the default token, ``None`` the agent token."""

    @property
    def entity(self) -> Entity:
        """What is removed."""
        return self.kind, self.id

    def command(self, node: str) -> DeregisterEntity:
        """The command that removes it from ``node``."""
        if self.kind == "service":
            return DeregisterEntity(node, service_id=self.id)
        return DeregisterEntity(node, check_id=self.id)


class Removals:
    """The pending removals of one agent."""

    def __init__(self) -> None:
        self.pending: dict[Entity, Removal] = {}
        self.persist: Callable[[Entity, Removal | None], None] = lambda _entity, _removal: None
        """Called with each new removal, and with ``None`` for one that is over."""
        self._denials: dict[Entity, int] = {}

    def restore(self, removals: Iterable[Removal]) -> None:
        """Resume the removals that were on disk."""
        self.pending.update((removal.entity, removal) for removal in removals)

    def add(self, removal: Removal) -> None:
        """Record a removal."""
        self.pending[removal.entity] = removal
        self.persist(removal.entity, removal)

    def discard(self, entity: Entity) -> None:
        """Drop the removal of ``entity``, if there is one: it is done, or registered again."""
        self._denials.pop(entity, None)
        if self.pending.pop(entity, None) is not None:
            self.persist(entity, None)

    def is_pending(self, removal: Removal) -> bool:
        """Whether ``removal`` was neither dropped nor replaced."""
        return self.pending.get(removal.entity) is removal

    def conclude(self, removal: Removal, *, denied: bool) -> None:
        """Record the servers' answer. A denied removal stays pending, up to ``MAX_DENIALS``."""
        if not self.is_pending(removal):
            return
        denials = self._denials[removal.entity] = self._denials.get(removal.entity, 0) + 1
        if not denied or denials >= MAX_DENIALS:
            self.discard(removal.entity)
