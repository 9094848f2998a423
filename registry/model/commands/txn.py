"""The transaction command, and the operations of transactions."""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from lictor.registry.model.records import HealthCheck, Node, NodeService

from .base import Command


class KeyOperation(msgspec.Struct, frozen=True, omit_defaults=True, tag="kv"):
    """A KV operation of a transaction. ``verb`` is Consul's name for it, and may be invalid."""

    verb: str
    key: str = ""
    value: bytes = b""
    flags: int = 0
    index: int = 0
    session: str = ""
    or_empty: bool = False
    """Makes ``get`` return an empty entry for a missing key. Not a verb: in old logs it fails."""


class NodeOperation(msgspec.Struct, frozen=True, omit_defaults=True, tag="node"):
    """A node operation of a transaction. CAS verbs compare the record's modify index."""

    verb: str
    node: Node


class ServiceOperation(msgspec.Struct, frozen=True, omit_defaults=True, tag="service"):
    """A service operation of a transaction. CAS verbs compare the record's modify index."""

    verb: str
    node: str
    service: NodeService
    problem: str = ""
    """The proposer's validation error; reported only if the operation would write."""


class CheckOperation(msgspec.Struct, frozen=True, omit_defaults=True, tag="check"):
    """A check operation of a transaction. CAS verbs compare the record's modify index."""

    verb: str
    check: HealthCheck


Operation: TypeAlias = KeyOperation | NodeOperation | ServiceOperation | CheckOperation


class ApplyOperations(Command, frozen=True, tag="txn"):
    """Apply all operations atomically. Result: ``responses.Settled``."""

    operations: tuple[Operation, ...]


class GetNode(msgspec.Struct, frozen=True, tag="get-node"):
    """Read a node, by ID if one is given."""

    id: str
    name: str


class GetService(msgspec.Struct, frozen=True, tag="get-service"):
    """Read a service instance."""

    node: str
    id: str


class GetCheck(msgspec.Struct, frozen=True, tag="get-check"):
    """Read a check."""

    node: str
    id: str


Reading: TypeAlias = KeyOperation | GetNode | GetService | GetCheck
