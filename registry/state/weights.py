"""How many records a command will touch, estimated before it is applied.

Only a command whose cost depends on the state, and not on its own size, has a weight. The estimate
decides where a command is applied, never what it does.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from lictor.registry.errors import TooLarge
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.sessions import DestroySession
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    KeyOperation,
    NodeOperation,
    Operation,
    ServiceOperation,
)
from lictor.registry.model.records import CRITICAL, HealthCheck, Node, Session

from .store import State

LOOP_RECORDS: Final = 2_048
"""Records that commands may change on the event loop in one go: 15 to 40 ms."""

SCANNED_PER_CHANGE: Final = 32
"""Records that are scanned in the time of one change."""


MAX_REPEATED_KEYS: Final = 100_000
"""Keys that the ``get-tree`` operations of a transaction may return beyond the number stored."""


def reads_trees(command: AnyCommand) -> bool:
    """Whether the result of ``command`` can be as large as the KV store."""
    return type(command) is ApplyOperations and bool(_trees(command.operations))


def _trees(operations: Iterable[object]) -> list[str]:
    keys = (step for step in operations if type(step) is KeyOperation)
    return [step.key for step in keys if step.verb == "get-tree"]


def check_trees(state: State, operations: Iterable[object]) -> None:
    """Refuse a transaction whose result would be a multiple of the whole KV store.

    Raises:
        TooLarge: its ``get-tree`` operations return too many keys repeatedly.
    """
    prefixes = _trees(operations)
    if len(prefixes) > 1:
        repeated = sum(map(state.kv.count_prefix, prefixes)) - len(state.kv.rows)
        if repeated > MAX_REPEATED_KEYS:
            raise TooLarge(
                f"Transaction returns too many keys: its get-tree operations overlap by more "
                f"than {MAX_REPEATED_KEYS} keys"
            )


def _sessions(state: State, sessions: Iterable[Session]) -> int:
    total = 0
    for session in sessions:
        total += 1 + 2 * state.kv.count("session", session.id)
        total += state.queries.count("session", session.id)
        if total > LOOP_RECORDS:
            break
    return total and total + len(state.lock_delays) // SCANNED_PER_CHANGE


def _node(state: State, name: str) -> int:
    node = name.lower()
    own = state.services.count("node", node) + state.checks.count("node", node)
    return own + _sessions(state, state.sessions.by("node", node))


def _check(state: State, node: str, check_id: str) -> int:
    return _sessions(state, state.sessions.by("check", (node.lower(), check_id)))


def _service(state: State, node: str, service_id: str) -> int:
    checks = state.checks.by("instance", (node.lower(), service_id))
    return sum(1 + _check(state, node, check.check_id) for check in checks)


def _renamed(state: State, node: Node) -> int:
    """A node that is registered under a new name is removed under the old one."""
    others = state.nodes.by("id", node.id)
    return sum(_node(state, it.name) for it in others if it.name.lower() != node.name.lower())


def _failed(state: State, node: str, checks: Iterable[HealthCheck]) -> int:
    return sum(_check(state, node, it.check_id) for it in checks if it.status == CRITICAL)


def of_registration(state: State, command: RegisterEntity) -> int:
    """A registration can rename a node, and end sessions by a critical check."""
    node = command.node
    renamed = _renamed(state, node) if node.id else 0
    return renamed + _failed(state, node.name, command.checks) if state.sessions.rows else renamed


def of_deregistration(state: State, command: DeregisterEntity) -> int:
    """The checks, instances and sessions that go with it."""
    if command.service_id:
        return _service(state, command.node, command.service_id)
    if command.check_id:
        return _check(state, command.node, command.check_id)
    return _node(state, command.node)


def of_nodes(state: State, names: Iterable[str]) -> int:
    """All that goes with these nodes."""
    return sum(_node(state, name) for name in names)


def of_session(state: State, command: DestroySession) -> int:
    """The locks and queries of the session."""
    session = state.sessions.rows.get(command.id)
    return _sessions(state, [session] if session else [])


def _operation(state: State, step: Operation) -> int:
    if isinstance(step, KeyOperation):
        return state.kv.count_prefix(step.key) if step.verb.endswith("-tree") else 0
    removes = step.verb.startswith("delete")
    if isinstance(step, NodeOperation):
        return _node(state, step.node.name) if removes else _renamed(state, step.node)
    if isinstance(step, ServiceOperation):
        return _service(state, step.node, step.service.id) if removes else 0
    ends_sessions = removes or step.check.status == CRITICAL
    return _check(state, step.check.node, step.check.check_id) if ends_sessions else 0


def of_operations(state: State, command: ApplyOperations) -> int:
    """The sum over a transaction's operations."""
    if command.key_sets():
        return 0
    return sum(_operation(state, step) for step in command.operations)
