"""Reads the items and inventories that a cluster has."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from http import HTTPStatus
from typing import Any, Final

import msgspec

from lictor.cli.api.keys import Entry
from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix
from lictor.process.json_output import to_json
from lictor.registry.errors import RegistryError
from lictor.registry.limits import input_limits
from lictor.registry.model.apply import INVENTORY_PREFIX, KV, decode_inventory

from .acl import read_acl_items
from .changes import Item, entry_ids, entry_item
from .origin import BRANCH_SHIFT, Origin
from .ownership import Inventory

BATCH: Final = input_limits.TXN_OPERATIONS.maximum


class _Result(msgspec.Struct, frozen=True):
    kv: Entry = msgspec.field(name="KV")


class _Transaction(msgspec.Struct, frozen=True, rename="pascal"):
    results: tuple[_Result, ...] | None = None


def in_datacenter(agent: HTTPClient, datacenter: str) -> HTTPClient:
    """A client for ``datacenter``; if that is empty, for the agent's own."""
    return HTTPClient(msgspec.structs.replace(agent.settings, datacenter=datacenter))


def read_items(agent: HTTPClient, ids: Collection[str]) -> dict[str, Item]:
    """Those of the items with these IDs that exist, and that the token may read."""
    keys = sorted(id_.removeprefix(f"{KV}/") for id_ in ids if id_.startswith(f"{KV}/"))
    entries = _read_entries(agent, ids)
    if agent.settings.datacenter:  # the agent's own datacenter takes the write, and its index
        entries = {
            id_: replace(item, create_index=entries[id_].create_index if id_ in entries else 0)
            for id_, item in _read_entries(in_datacenter(agent, ""), ids).items()
        }
    others = (*_read_keys(agent, keys), *read_acl_items(agent, ids))
    return entries | {item.id: item for item in others}


def list_entries(agent: HTTPClient, kind: str) -> list[dict[str, Any]]:
    """The entries of a kind that the token may read."""
    with error_prefix(f"Error listing {kind} entries"):
        return agent.get(f"/v1/config/{kind}", {"durations": "text"}).decode(list[dict[str, Any]])


def _read_entries(agent: HTTPClient, ids: Collection[str]) -> dict[str, Item]:
    kinds = sorted({id_.partition("/")[0] for id_ in entry_ids(ids)})
    found = (_live_entry(kind, each) for kind in kinds for each in list_entries(agent, kind))
    return {item.id: item for item in found if item.id in ids}


def _read_keys(agent: HTTPClient, keys: Sequence[str]) -> Iterator[Item]:
    for start in range(0, len(keys), BATCH):
        steps = [{"KV": {"Verb": "get-or-empty", "Key": k}} for k in keys[start : start + BATCH]]
        yield from _read(agent, steps)


def _results(agent: HTTPClient, steps: Sequence[object]) -> tuple[_Result, ...]:
    try:
        return agent.put("/v1/txn", body=steps).decode(_Transaction).results or ()
    except Refused as error:
        half = len(steps) // 2
        if error.status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE or not half:
            raise
    return _results(agent, steps[:half]) + _results(agent, steps[half:])


def _read(agent: HTTPClient, steps: Sequence[object]) -> Iterator[Item]:
    with error_prefix("Error reading keys"):
        results = _results(agent, steps)
    for key in (result.kv for result in results if result.kv.modify_index):
        indexes = (key.create_index, key.modify_index)
        yield Item(KV, key.key, key.value or b"", None, key.flags, *indexes, bool(key.session))


def _live_entry(kind: str, document: dict[str, Any]) -> Item:
    try:
        item = entry_item(document)
    except RegistryError:  # written by other rules; it differs from any valid entry
        item = Item(kind, str(document.get("Name")), to_json(document, indent=2).encode())
    return replace(
        item,
        create_index=document.get("CreateIndex", 0),
        modify_index=document.get("ModifyIndex", 0),
    )


def read_inventories(agent: HTTPClient, names: Sequence[str]) -> list[Inventory]:
    """The inventories of these names; an empty one for each that does not exist."""
    found = {}
    for key in _read_keys(agent, [INVENTORY_PREFIX + name for name in names]):
        try:
            found[key.name] = _inventory(key)
        except ValueError as error:
            raise Failure(f"Error: {key.id} is not an inventory of apply: {error}") from error
    return [found.get(INVENTORY_PREFIX + name) or Inventory(name) for name in names]


def readable_inventories(agent: HTTPClient) -> Iterator[Inventory]:
    """Every inventory that the token may read."""
    for key in _read(agent, [{"KV": {"Verb": "get-tree", "Key": INVENTORY_PREFIX}}]):
        try:
            yield _inventory(key)
        except ValueError:  # some other key, which claims nothing
            continue


def _inventory(key: Item) -> Inventory:
    name, items = key.name.removeprefix(INVENTORY_PREFIX), decode_inventory(key.content)
    return Inventory(
        name, items, Origin.from_flags(key.flags), key.modify_index, key.flags >> BRANCH_SHIFT
    )


def inventory_item(inventory: Inventory) -> Item:
    """The key that stores ``inventory``."""
    content = msgspec.json.encode(inventory.items, order="sorted")
    flags = inventory.branch << BRANCH_SHIFT | inventory.origin.flags
    return Item(KV, INVENTORY_PREFIX + inventory.name, content, flags=flags)
