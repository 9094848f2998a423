"""Reads Consul's prepared queries. They keep their sessions, which arrive with the cutover."""

from __future__ import annotations

from functools import partial

from lictor.registry.limits.budget import metered
from lictor.registry.migration.context import Context
from lictor.registry.snapshots.consul.kv import KVImporter
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.store import State

from . import stored_form
from .copies import Copy, copy_of
from .reads import aside, items
from .stream import Urgent


class QuerySource:
    """Prepared queries."""

    watched: tuple[str, ...] = ("/v1/query?consistent",)
    interval = 30.0

    def __init__(self, context: Context) -> None:
        self._context = context

    async def read(self, _: Urgent) -> Copy:
        """All of them."""
        listed = await self._context.consul.read(self.watched[0])
        return await aside(self._context, partial(_converted, listed.body))


def _converted(body: bytes) -> Copy:
    imported = State()
    losses: list[Loss] = []
    importer = KVImporter(imported, losses)
    for query in metered(items(body)):
        importer.query(stored_form.query(query))
    return copy_of(imported, losses, "queries")
