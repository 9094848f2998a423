"""Reads Consul's intentions and config entries."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from lictor.client.http.keep_alive import Response
from lictor.connect.discovery.config_entries import INTENTIONS, TYPE_OF
from lictor.error_classifier import code_of_text
from lictor.error_codes import ErrorCode
from lictor.registry.errors import Unavailable
from lictor.registry.migration.consul import ConsulRefused
from lictor.registry.migration.context import Context
from lictor.registry.snapshots.consul.fields import Fields

from .copies import Copy
from .mesh_conversion import MeshConversion
from .reads import aside, is_mesh_disabled, items
from .stream import Urgent

ALL_ENTRIES: Final = "/v1/config/?stale"
"""The entries of every kind. A follower cannot get this list from its leader."""

SINGLE_INTENTIONS: Final = "/v1/connect/intentions?consistent"

MAX_PASSES: Final = 5
"""Attempts to read several lists while no entry changes."""


class MeshSource:
    """Intentions and config entries, which are only valid together."""

    watched: tuple[str, ...] = (ALL_ENTRIES, SINGLE_INTENTIONS)
    interval = 30.0

    def __init__(self, context: Context) -> None:
        self._context = context
        self._consul = context.consul
        self._conversion = MeshConversion(context.migration.known_losses)
        self._kinds = {*TYPE_OF, INTENTIONS}
        """Also the unknown kinds that Consul has listed, whose closure must not lapse."""

    async def read(self, _: Urgent) -> Copy:
        """All records, as Consul had them at one moment."""
        context = self._context
        for _pass in range(MAX_PASSES):
            lists = await self._entry_lists()
            index, bodies = lists[0].consul_index, [each.body for each in lists]
            if any(each.consul_index != index for each in lists):
                continue
            entries = await aside(context, partial(_entries, bodies))
            self._kinds.update(entry["Kind"] for entry in entries)
            single = b"[]"
            if all(entry["Kind"] != INTENTIONS for entry in entries):
                single = await self._single_intentions()
                # since Consul 1.9 that list shows entries, without their JWT requirements
                if b"{" in single and await self._entries_index() != index:
                    continue
            intentions = await aside(context, partial(items, single))
            return await aside(context, partial(self._conversion.convert, entries, intentions))
        raise Unavailable("Consul's config entries change faster than they can be read")

    async def _entries_index(self) -> int:
        """The index of the last change of any entry; all kinds share it."""
        return (await self._consul.read("/v1/config/proxy-defaults?consistent")).consul_index

    async def _entry_lists(self) -> list[Response]:
        """One list of all entries if the server has caught up, or else one for each kind."""
        index = await self._entries_index()
        with suppress(ConsulRefused):
            listed = await self._consul.read(f"{ALL_ENTRIES}&wait=1s&index={max(index - 1, 0)}")
            if listed.consul_index >= index:
                return [listed]
            outdated = await aside(self._context, partial(items, listed.body))
            self._kinds.update(entry["Kind"] for entry in outdated)
        lists = []
        for kind in sorted(self._kinds):
            try:
                lists.append(await self._consul.read(f"/v1/config/{kind}?consistent"))
            except ConsulRefused as error:
                if code_of_text(error.body) is not ErrorCode.UNKNOWN_ENTRY_KIND:
                    raise
        return lists

    async def _single_intentions(self) -> bytes:
        try:
            return (await self._consul.read(SINGLE_INTENTIONS)).body
        except ConsulRefused as error:
            if is_mesh_disabled(error):
                return b"[]"
            raise


def _entries(bodies: Sequence[bytes]) -> list[Fields]:
    return [entry for body in bodies for entry in items(body)]
