"""The transaction command, and the operations of transactions."""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter
from typing import TypeAlias, cast, override

import msgspec

from lictor.registry.model.records import HealthCheck, Node, NodeService

from .base import Command
from .catalog import audited_record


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


def _target(step: Operation) -> str:
    if isinstance(step, KeyOperation):
        return f"kv/{step.key}*" if step.verb.endswith("-tree") else f"kv/{step.key}"
    if isinstance(step, NodeOperation):
        return audited_record(step.node.name or step.node.id)
    if isinstance(step, ServiceOperation):
        return audited_record(step.node, service=step.service.id)
    return audited_record(step.check.node, check=step.check.check_id)


class ApplyOperations(Command, frozen=True, tag="txn"):
    """Apply all operations atomically. Result: ``responses.Settled``."""

    operations: tuple[Operation, ...]

    @override
    def targets(self) -> Iterable[str]:
        return map(_target, self.operations)

    def key_sets(self) -> tuple[KeyOperation, ...]:
        """The operations if each sets a key, as when data is loaded; otherwise none."""
        steps = self.operations
        verbs = set(map(attrgetter("verb"), steps))
        is_so = verbs == {"set"} and set(map(type, steps)) == {KeyOperation}
        return cast("tuple[KeyOperation, ...]", steps) if is_so else ()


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
