"""Writes a checked difference, so that the next apply can finish it after any interruption.

Invariants
    I1  An item is in the inventory before it is created, and until it is deleted.
    I2  Every write uses check-and-set, and stops once another apply has saved the inventory.
        A policy or role is instead read again just before it is written.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from http import HTTPStatus

import msgspec

from lictor.cli.api.write_warnings import echo_warnings
from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import DENIALS
from lictor.process.errors import Failure, error_prefix
from lictor.registry.model.apply import INVENTORY_PREFIX, KV, WriteStep

from .acl import write_acl_item
from .changes import Change, Item, entry_item
from .difference import Difference
from .live_state import BATCH, inventory_item, read_inventories, read_items
from .ownership import Inventory


class Stale(Failure):
    """An item has changed since it was read."""

    def __init__(self, what: str) -> None:
        super().__init__(f"Error: the plan is stale: {what} changed meanwhile. Plan again.")


class Writer:
    """Writes ``found``, and tells ``report`` of each write."""

    def __init__(self, agent: HTTPClient, found: Difference, report: Callable[[str], None]) -> None:
        self._agent = agent
        self._found = found
        self._report = report
        self._inventory = found.inventory
        self._changes = {change.id: change for change in found.changes}
        self._indexes = {change.id: change.index for change in found.changes}
        self._shown = {remark.text for remark in found.remarks}

    def write(self) -> None:
        """Write everything. Raises Failure; the writes before it stay."""
        found = self._found
        if not found.has_inventory:
            for step in found.steps:
                self._write_entry(step)
            self._write_acl_items()
            return
        self._inventory = self._save(found.inventory)  # I1
        for other in found.released:
            self._save(other)
            self._report(f'Took items over from the inventory "{other.name}"')
        self._check_claims()
        for step in found.steps:
            self._write_entry(step)
        keys = [change for change in found.changes if change.item.kind == KV]
        for batch in self._batches(keys):
            self._write_keys(batch)
            for change in batch:
                self._done(change)
        self._write_acl_items()  # last, since they may narrow this very token
        made = read_items(self._agent, {c.id for c in found.changes if c.old is None})
        deleted = {change.id for change in found.changes if change.new is None}
        items = {id_: at for id_, at in self._inventory.items.items() if id_ not in deleted}
        items |= {id_: item.create_index for id_, item in made.items() if item.create_index}
        if items != self._inventory.items:
            self._save(replace(self._inventory, items=items))

    def _save(self, inventory: Inventory) -> Inventory:
        item = inventory_item(inventory)
        with error_prefix(f"Error writing {item.id}"):
            self._put(item, inventory.modify_index, item.flags)
        [saved] = read_inventories(self._agent, [inventory.name])
        if saved.items != inventory.items:
            raise Stale(item.id)
        return saved

    def _check_claims(self) -> None:
        """Of two folders that claim an item at once, at least one sees the other's inventory."""
        found = self._found
        existing = [change.id for change in found.changes if change.old]
        deleted = [change.id for change in found.changes if change.new is None]
        claims, _ = found.find_claims(existing, deleted=deleted)
        for id_, now in claims.items():
            if set(map(str, now)) - set(map(str, found.claims.get(id_, ()))):
                raise Stale(f"who manages {id_}")

    def _check_inventory(self) -> None:
        try:
            self._transact([self._guard])
        except Stale:
            raise Stale(f"the inventory {self._inventory.name}") from None

    @property
    def _guard(self) -> dict[str, object]:
        key, index = INVENTORY_PREFIX + self._inventory.name, self._inventory.modify_index
        return {"KV": {"Verb": "check-index", "Key": key, "Index": index}}

    def _write_entry(self, step: WriteStep) -> None:
        change = self._changes[step.id]
        item = change.new
        if step.interim is not None:
            item = entry_item(msgspec.json.decode(msgspec.json.encode(step.interim)))
        query = {"cas": str(self._indexes[step.id])}
        with error_prefix(f"Error writing {change.id}"):
            if self._found.has_inventory:
                self._check_inventory()
            if item is None:
                path = f"/v1/config/{change.item.kind}/{change.item.name}"
                response = self._agent.delete(path, query)
            else:
                response = self._agent.put("/v1/config", query, body=item.document)
            if not response.decode(bool):
                raise Stale(change.id)
        if step.interim is None or item is None:
            self._done(change)
            echo_warnings(str(change.id), response, self._shown)
            return
        written = read_items(self._agent, {change.id}).get(change.id)
        if written is None or written.content != item.content:
            raise Stale(change.id)
        self._indexes[change.id] = written.modify_index
        self._report(f"Narrowed {change.id} to what both versions allow")

    def _write_acl_items(self) -> None:
        for change in self._found.acl_changes:
            with error_prefix(f"Error writing {change.id}"):
                if self._found.has_inventory:
                    self._check_inventory()
                if not write_acl_item(self._agent, change):
                    raise Stale(change.id)
            self._done(change)

    def _done(self, change: Change) -> None:
        self._report(f"{change.action.capitalize()}d {change.id}")

    def _batches(self, changes: Sequence[Change]) -> Iterator[list[Change]]:
        batch: list[Change] = []
        size = 0
        for change in changes:
            cost = _size(_step(change))
            if batch and (len(batch) == BATCH - 1 or size + cost > self._room):
                yield batch
                batch, size = [], 0
            batch.append(change)
            size += cost
        if batch:
            yield batch

    @property
    def _room(self) -> int:
        """Bytes of a transaction that are left for writes."""
        return self._found.servers.max_txn_bytes - _size(self._guard) - len("[]")

    def _write_keys(self, batch: Sequence[Change]) -> None:
        first, steps = batch[0], [_step(change) for change in batch]
        with error_prefix(f"Error writing {first.id}" + " and the keys after it" * bool(batch[1:])):
            if first.new is not None and _size(steps[0]) > self._room:
                self._check_inventory()
                self._put(first.new, first.index, first.old.flags if first.old else 0)
            else:
                self._transact([self._guard, *steps])

    def _transact(self, steps: list[dict[str, object]]) -> None:
        try:
            self._agent.put("/v1/txn", body=steps)
        except Refused as refused:
            if refused.status == HTTPStatus.CONFLICT and refused.code not in DENIALS:
                raise Stale("a key or the inventory") from None
            raise

    def _put(self, item: Item, index: int, flags: int) -> None:
        query = {"cas": str(index), "flags": str(flags)}
        if not self._agent.put(f"/v1/kv/{item.name}", query, body=item.content).decode(bool):
            raise Stale(item.id)


def _size(step: object) -> int:
    return len(msgspec.json.encode(step)) + len(",")


def _step(change: Change) -> dict[str, object]:
    step: dict[str, object] = {"Key": change.item.name, "Index": change.index}
    if change.new is None:
        return {"KV": step | {"Verb": "delete-cas"}}
    value, flags = b64encode(change.new.content).decode(), change.old.flags if change.old else 0
    return {"KV": step | {"Verb": "cas", "Value": value, "Flags": flags}}
