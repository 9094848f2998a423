"""What reads return. Records are immutable, and fields that a later agent adds are ignored."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal, TypeAlias

from msgspec import Struct, field

Status: TypeAlias = Literal["passing", "warning", "critical"]


class Record(Struct, frozen=True, rename="pascal"):
    """Base class of the records that are decoded as the agent sends them."""


class Entry(Record, frozen=True):
    """A key with its value."""

    key: str
    value: bytes = b""
    flags: int = 0
    session: str = ""
    """The session that holds the key's lock."""
    lock_index: int = 0
    create_index: int = 0
    modify_index: int = 0
    """The ``cas`` of a write that must not overwrite a later one."""

    @property
    def text(self) -> str:
        """The value as UTF-8."""
        return self.value.decode()


class Node(Record, frozen=True):
    """A node of the catalog."""

    name: str = field(name="Node")
    address: str = ""
    datacenter: str = ""
    meta: Mapping[str, str] = {}
    tagged_addresses: Mapping[str, str] = {}
    id: str = field(name="ID", default="")
    """Usually empty for a node without an agent."""


class Weights(Record, frozen=True):
    """The weight of an instance for each status."""

    passing: int = 1
    warning: int = 1


class Locality(Record, frozen=True):
    """Where an instance runs."""

    region: str = ""
    zone: str = ""


class NodeService(Record, frozen=True):
    """A service instance as it is registered, without its health."""

    id: str = field(name="ID")
    name: str = field(name="Service")
    address: str = ""
    port: int = 0
    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = {}
    weights: Weights = Weights()
    modify_index: int = 0
    locality: Locality | None = None


class TagsAndMeta(Record, frozen=True):
    """The tags and the metadata of an instance after a change."""

    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = {}


class NodeServices(Record, frozen=True):
    """A node and its instances."""

    node: Node | None = None
    """``None`` if it does not exist, or the token may not read it."""
    services: tuple[NodeService, ...] = ()


class HealthCheck(Record, frozen=True):
    """A health check and its last result."""

    id: str = field(name="CheckID")
    name: str = ""
    status: str = "critical"
    output: str = ""
    node: str = ""
    service_id: str = field(name="ServiceID", default="")
    """Empty for a check of the node."""


class Instance(Struct, frozen=True, kw_only=True):
    """An instance of a service. Its ``id`` is unique on its node."""

    id: str
    name: str
    address: str
    """Its own, or else its node's."""
    port: int
    tags: tuple[str, ...]
    meta: Mapping[str, str]
    status: Status
    """The worst of its checks and its node's."""
    weight: int
    """For that status."""
    node: Node
    checks: tuple[HealthCheck, ...]


class Session(Record, frozen=True):
    """A session."""

    id: str = field(name="ID")
    name: str = ""
    node: str = ""
    behavior: str = "release"
    ttl: str = field(name="TTL", default="")
    """A duration such as ``15s``; empty if it has none."""


class Intention(Record, frozen=True):
    """Whether one service may call another."""

    source: str = field(name="SourceName")
    destination: str = field(name="DestinationName")
    action: str = ""
    """``allow`` or ``deny``; empty if it has ``permissions``."""
    permissions: tuple[Mapping[str, Any], ...] = ()
    description: str = ""
    precedence: int = 0


class ConfigEntry(Struct, frozen=True):
    """A config entry."""

    kind: str
    name: str
    modify_index: int
    fields: Mapping[str, Any]
    """The whole entry as JSON, which ``config.put`` takes."""


class Revision[T](Struct, frozen=True):
    """A key or a config entry as one write left it."""

    index: int
    time: str
    """RFC 3339; empty if the write is older than the history."""
    accessor: str
    """The accessor ID of the token that wrote it."""
    action: str
    """``create``, ``update`` or ``delete``."""
    entry: T | None
    """``None`` after a delete or a purge."""
    purged: bool


class KeyChange(Record, frozen=True):
    """A key that differs from its past."""

    key: str
    current: Entry | None = None
    restored: Entry | None = None
    purged: bool = False
    locked: bool = False
    """A rollback leaves a purged or locked key alone."""


class SkippedKey(Record, frozen=True):
    """A deleted key that an undelete leaves as it is."""

    key: str
    reason: str
    """``present``, ``written``, ``deleted-again``, ``excluded``, ``dropped`` or ``purged``."""


class Undelete(Record, frozen=True):
    """What undoing the delete at ``index`` does to the keys that it removed."""

    index: int
    restored: tuple[str, ...] = ()
    skipped: tuple[SkippedKey, ...] = ()
    denied: int = 0
    """How many keys stay deleted because the token may read but not write them."""
    incomplete: bool = False
    """Whether it may have removed other keys, whose names the servers no longer have."""
    other_parts: tuple[int, ...] = ()
    """The indexes of deletes that may be parts of this one, if that was made before format 14."""


def config_entry(fields: Mapping[str, Any]) -> ConfigEntry:
    """The entry that the agent sent as ``fields``."""
    kind = fields["Kind"]
    return ConfigEntry(kind, fields.get("Name", kind), fields.get("ModifyIndex", 0), fields)
