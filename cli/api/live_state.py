"""Reads and writes the items of ``lictor plan`` and ``apply``, and the inventory."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

import msgspec

from lictor.cli.console.errors import Failure, Refused, error_prefix
from lictor.cli.console.formats import to_json
from lictor.registry.errors import RegistryError
from lictor.registry.limits import input_limits

from .changes import Change
from .client import Client
from .folder import KV, Item, entry_item

INVENTORY_PREFIX: Final = "lictor/apply/"

BATCH: Final = input_limits.TXN_OPERATIONS.maximum
BATCH_BYTES: Final = input_limits.TXN_BODY.maximum // 2
"""Of keys and values in one transaction, before base64."""

CONFLICT: Final = 409


class Stale(Failure):
    """An item has changed since it was read."""

    def __init__(self, what: str) -> None:
        super().__init__(f"Error: the plan is stale: {what} changed meanwhile. Plan again.")


class _Key(msgspec.Struct, frozen=True, rename="pascal"):
    key: str
    value: bytes | None = None
    flags: int = 0
    create_index: int = 0
    modify_index: int = 0


class _Result(msgspec.Struct, frozen=True):
    kv: _Key = msgspec.field(name="KV")


class _Transaction(msgspec.Struct, frozen=True, rename="pascal"):
    results: tuple[_Result, ...] | None = None


def read_items(agent: Client, ids: Collection[str]) -> dict[str, Item]:
    """Those of the items with these IDs that exist."""
    named = [id_.partition("/")[::2] for id_ in ids]
    found = list(_read_keys(agent, [name for kind, name in named if kind == KV]))
    for kind in sorted({kind for kind, _ in named} - {KV}):
        with error_prefix(f"Error listing {kind} entries"):
            listed = agent.get(f"/v1/config/{kind}").decode(list[dict[str, Any]])
        found += (_live_entry(kind, document) for document in listed)
    return {item.id: item for item in found if item.id in ids}


def _read_keys(agent: Client, keys: Sequence[str]) -> Iterator[Item]:
    for start in range(0, len(keys), BATCH):
        steps = [{"KV": {"Verb": "get-or-empty", "Key": k}} for k in keys[start : start + BATCH]]
        with error_prefix("Error reading keys"):
            results = agent.put("/v1/txn", body=steps).decode(_Transaction).results or ()
        for key in (result.kv for result in results if result.kv.modify_index):
            indexes = (key.create_index, key.modify_index)
            yield Item(KV, key.key, key.value or b"", None, key.flags, *indexes)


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


def write_changes(agent: Client, changes: Sequence[Change], done: Callable[[Change], None]) -> None:
    """Write ``changes`` with check-and-set, calling ``done`` after each.

    Raises:
        Failure: a write failed. Those before it stay.
    """
    pending = [change for change in changes if change.item.kind != KV]
    while pending:  # an entry that is refused may be accepted after another has changed
        refused: list[tuple[Change, Failure]] = []
        for change in pending:
            try:
                _write_entry(agent, change)
            except Failure as failure:
                if not isinstance(failure.__cause__, Refused):
                    raise
                refused.append((change, failure))
            else:
                done(change)
        if len(refused) == len(pending):
            raise refused[0][1]
        pending = [change for change, _ in refused]
    for batch in _batches([change for change in changes if change.item.kind == KV]):
        _write_keys(agent, batch)
        for change in batch:
            done(change)


def _write_entry(agent: Client, change: Change) -> None:
    query = {"cas": str(change.index)}
    with error_prefix(f"Error writing {change.id}"):
        if change.new is None:
            response = agent.delete(f"/v1/config/{change.id}", query)
        else:
            response = agent.put("/v1/config", query, body=change.new.document)
        if not response.decode(bool):
            raise Stale(change.id)


def _batches(changes: Sequence[Change]) -> Iterator[list[Change]]:
    batch: list[Change] = []
    size = 0
    for change in changes:
        cost = len(change.id) + len(change.new.content if change.new else b"")
        if batch and (len(batch) == BATCH or size + cost > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(change)
        size += cost
    if batch:
        yield batch


def _write_keys(agent: Client, batch: Sequence[Change]) -> None:
    first = batch[0]
    with error_prefix(f"Error writing {first.id}" + " and the keys after it" * (len(batch) > 1)):
        if len(batch) == 1 and first.new is not None:  # its base64 may not fit in a transaction
            query = {"cas": str(first.index), "flags": str(first.old.flags if first.old else 0)}
            response = agent.put(f"/v1/kv/{first.new.name}", query, body=first.new.content)
            if not response.decode(bool):
                raise Stale(first.id)
            return
        try:
            agent.put("/v1/txn", body=[{"KV": _step(change)} for change in batch])
        except Refused as refused:
            if refused.status == CONFLICT and "Permission denied" not in refused.body:
                raise Stale("a key") from None
            raise


def _step(change: Change) -> dict[str, object]:
    step: dict[str, object] = {"Key": change.item.name, "Index": change.index}
    if change.new is None:
        return step | {"Verb": "delete-cas"}
    value = b64encode(change.new.content).decode()
    return step | {"Verb": "cas", "Value": value, "Flags": change.old.flags if change.old else 0}


class Inventory:
    """The items that apply has created, with their create indexes. It is stored as a key."""

    def __init__(self, agent: Client, name: str) -> None:
        self._agent = agent
        self.id = f"{KV}/{INVENTORY_PREFIX}{name}"
        self._stored = read_items(agent, {self.id}).get(self.id)
        try:
            content = self._stored.content if self._stored else b"{}"
            self.owned = msgspec.json.decode(content, type=dict[str, int])
        except ValueError as error:
            raise Failure(f"Error: {self.id} is not an inventory of apply: {error}") from error

    def save(self, owned: dict[str, int]) -> None:
        """Replace it. Raises Failure, also if another apply has written it since it was read."""
        content = msgspec.json.encode(owned, order="sorted")
        item = Item(KV, self.id.removeprefix(f"{KV}/"), content)
        _write_keys(self._agent, [Change(self.id, self._stored, item)])
        self._stored, self.owned = read_items(self._agent, {self.id}).get(self.id), owned
