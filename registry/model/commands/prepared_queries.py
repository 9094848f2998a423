"""Commands that change prepared queries."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from lictor.registry.model.audit import record_name
from lictor.registry.model.prepared_query import PreparedQuery

from .base import Command


class SetQuery(Command, frozen=True, tag="query-set"):
    """Write a prepared query. The proposing server generates the ID of a new one."""

    query: PreparedQuery
    exists: bool = False
    """Update only: refuse if there is no query with this ID."""
    problem: str = ""

    @override
    def targets(self) -> Iterable[str]:
        return [record_name("queries", self.query.id)]


class DeleteQuery(Command, frozen=True, tag="query-delete"):
    """Delete a prepared query; refused if it does not exist."""

    id: str

    @override
    def targets(self) -> Iterable[str]:
        return [record_name("queries", self.id)]
