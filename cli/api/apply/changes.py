"""The items of a folder or a cluster, and the changes between them. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from lictor.connect.discovery.config_entries import INTENTIONS
from lictor.process.json_output import to_json
from lictor.registry.config_entries.as_written import meaning_of
from lictor.registry.config_entries.validation import kind_of, read_entry
from lictor.registry.model.apply import ACL_KINDS, KV


@dataclass(frozen=True, slots=True)
class Item:
    """A key, a config entry, or an ACL policy or role."""

    kind: str
    name: str
    content: bytes
    """A key's value, an entry as normalized JSON, or the text of a policy or role."""
    document: Mapping[str, Any] | None = None
    """The entry as it was written."""
    flags: int = 0
    create_index: int = 0
    modify_index: int = 0
    is_locked: bool = False

    @property
    def id(self) -> str:
        """``kind/name``. The names of entries are case-insensitive."""
        return f"{self.kind}/{self.name if self.kind == KV else self.name.lower()}"


def entry_item(document: object) -> Item:
    """A config entry, normalized as the servers would, so that equal entries have equal content.

    Raises:
        RegistryError: it is invalid.
        ValueError: it is not an object.
    """
    kind, rest = kind_of(written := msgspec.convert(document, dict[str, Any]))
    entry = meaning_of(read_entry(kind, rest))
    fields = _without_empty(msgspec.to_builtins(entry))
    for source in fields.get("Sources", ()):
        source.pop("Precedence", None)
    if kind == INTENTIONS:  # their order has no meaning
        fields["Sources"].sort(key=lambda source: source["Name"])
    for computed in ("CreateIndex", "ModifyIndex", "Status"):
        fields.pop(computed, None)
    return Item(kind, entry.name, f"{to_json(fields, indent=2)}\n".encode(), written)


def _without_empty(value: Any) -> Any:
    """``value`` with sorted keys, and without the null and empty members that mean "not set"."""
    if isinstance(value, dict):
        members = ((key, _without_empty(value[key])) for key in sorted(value))
        return {key: member for key, member in members if member not in (None, [])}
    return [_without_empty(each) for each in value] if isinstance(value, list | tuple) else value


@dataclass(frozen=True, slots=True)
class Change:
    """One item to create, update or delete."""

    id: str
    old: Item | None
    new: Item | None

    @property
    def action(self) -> str:
        """``create``, ``update`` or ``delete``."""
        return "create" if self.old is None else "delete" if self.new is None else "update"

    @property
    def item(self) -> Item:
        """The new item, or the one that is deleted."""
        found = self.new or self.old
        assert found is not None
        return found

    @property
    def index(self) -> int:
        """The modify index that check-and-set expects."""
        return self.old.modify_index if self.old else 0

    @property
    def fingerprint(self) -> str:
        """Differs if either side has changed. It does not hold the value."""
        digest = hashlib.sha256(self.new.content).hexdigest() if self.new else "deleted"
        return f"{self.index}:{digest}"


def changes_between(desired: Mapping[str, Item], live: Mapping[str, Item]) -> list[Change]:
    """The writes that make ``live`` hold ``desired``."""
    return [
        Change(id_, live.get(id_), desired[id_])
        for id_ in sorted(desired)
        if id_ not in live or live[id_].content != desired[id_].content
    ]


def entry_ids(ids: Iterable[str]) -> list[str]:
    """Those of ``ids`` that are config entries."""
    return [id_ for id_ in ids if id_.partition("/")[0] not in {KV, *ACL_KINDS}]


def acl_ids(ids: Iterable[str]) -> set[str]:
    """Those of ``ids`` that are ACL policies or roles."""
    return {id_ for id_ in ids if id_.partition("/")[0] in ACL_KINDS}
