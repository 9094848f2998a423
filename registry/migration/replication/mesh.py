"""Reads Consul's intentions and config entries."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import INTENTIONS, KIND_OF, TYPE_OF, Mesh
from lictor.registry.errors import Unavailable
from lictor.registry.limits.budget import spend
from lictor.registry.migration.consul import ConsulRefused, Response
from lictor.registry.migration.context import Context
from lictor.registry.snapshots.consul.config_entries import ConfigEntryImporter
from lictor.registry.snapshots.consul.fields import Fields, incomplete
from lictor.registry.snapshots.consul.intentions import IntentionImporter
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.store import State

from . import stored_form
from .copies import Copy, copy_of, wider_access
from .reads import aside, computed, is_mesh_disabled, items
from .stream import Urgent

ALL_ENTRIES: Final = "/v1/config/?stale"
"""The entries of every kind. A follower cannot get this list from its leader."""

SINGLE_INTENTIONS: Final = "/v1/connect/intentions?consistent"

MAX_PASSES: Final = 5
RECORD_UNITS: Final = 64


class MeshSource:
    """Intentions and config entries, which are only valid together."""

    watched: tuple[str, ...] = (ALL_ENTRIES, SINGLE_INTENTIONS)
    interval = 30.0

    def __init__(self, context: Context) -> None:
        self._context = context
        self._consul = context.consul
        self._last: tuple[list[bytes], Copy] | None = None

    async def read(self, _: Urgent) -> Copy:
        """All records, as Consul had them at one moment."""
        context = self._context
        for _pass in range(MAX_PASSES):
            lists = await self._entry_lists()
            index, bodies = lists[0].consul_index, [each.body for each in lists]
            if any(each.consul_index != index for each in lists):
                continue
            entries = await aside(context, partial(_entries, bodies))
            single = b"[]"
            if all(entry["Kind"] != INTENTIONS for entry in entries):
                single = await self._single_intentions()
                # since Consul 1.9 that list shows entries, without their JWT requirements
                if b"{" in single and await self._entries_index() != index:
                    continue
            if self._last is None or self._last[0] != [*bodies, single]:
                intentions = await aside(context, partial(items, single))
                copy = await computed(context, partial(converted, entries, intentions))
                self._last = ([*bodies, single], copy)
            return self._last[1]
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
        lists = []
        for kind in sorted({*TYPE_OF, INTENTIONS}):
            try:
                lists.append(await self._consul.read(f"/v1/config/{kind}?consistent"))
            except ConsulRefused as error:
                if "invalid config entry kind" not in str(error):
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


def converted(entries: Sequence[Fields], single: Sequence[Fields], state: State) -> Copy:
    """What the import makes of config entries and single intentions, for Lictor's ``state``."""
    imported = State()
    losses: list[Loss] = []
    intentions = IntentionImporter(imported, losses)
    importer = ConfigEntryImporter(imported, losses, intentions.entry)
    for entry in entries:
        spend(RECORD_UNITS)
        importer.content(entry["Kind"], stored_form.config_entry(entry))
    for intention in sorted(single, key=lambda each: each["ID"]):  # the order of a snapshot
        spend(RECORD_UNITS)
        intentions.legacy(stored_form.intention(intention))
    importer.finish()
    intentions.finish()
    losses += _keep_strict(imported, state)
    losses += wider_access(imported)
    return copy_of(imported, losses, "intentions", "config_entries")


def _keep_strict(imported: State, state: State) -> Iterator[Loss]:
    """Undo permissive mode where it is new: in Lictor it admits more callers than in Consul."""
    is_newly_allowed = _allows_permissive(imported) and not _allows_permissive(state)
    for key, entry in list(imported.config_entries.rows.items()):
        was_accepted = _is_permissive(state.config_entries.rows.get(key)) and not is_newly_allowed
        if _is_permissive(entry) and not was_accepted:
            strict = replace(entry, mutual_tls_mode="strict")
            imported.config_entries.put(strict, index=entry.modify_index)
            problem = "MutualTLSMode stays strict; set it again after the migration"
            name = f"{KIND_OF[type(entry)]}/{entry.name}"
            yield Loss("config entry", name, incomplete([problem]))


def _is_permissive(entry: object) -> bool:
    return getattr(entry, "mutual_tls_mode", "") == "permissive"


def _allows_permissive(state: State) -> bool:
    mesh = state.config_entries.rows.get(("mesh", "mesh"))
    return isinstance(mesh, Mesh) and mesh.allow_enabling_permissive_mutual_tls
