"""Read operations of transactions, and the collection of results and errors.

Shared by the transaction command and the read-only transaction question.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeAlias

import msgspec

from lictor import phrases
from lictor.registry.errors import Refused
from lictor.registry.limits.budget import metered
from lictor.registry.model.commands.txn import GetCheck, GetNode, GetService, KeyOperation, Reading
from lictor.registry.model.records import UUID_TEXT, HealthCheck, KVEntry, Node, NodeService
from lictor.registry.model.responses import OperationFailed, Settled
from lictor.registry.state.view import View

StepResult: TypeAlias = dict[str, Any]
"""One record keyed by its kind, such as ``{"KV": entry}``."""

KEY_WRITES: Final = frozenset(
    {"set", "cas", "lock", "unlock", "delete", "delete-tree", "delete-cas"}
)
"""The KV verbs that write. Any other verb, known or not, counts as a read."""


def settle[S](steps: Sequence[S], carry_out: Callable[[S], Iterable[StepResult]]) -> Settled:
    """Run every operation, even after a failure, so that all errors are reported."""
    results: list[StepResult] = []
    errors: list[OperationFailed] = []
    for position, step in enumerate(steps):
        try:
            results.extend(carry_out(step))
        except Refused as error:
            errors.append(OperationFailed(op_index=position, what=str(error)))
    if errors:
        return Settled(results=None, errors=tuple(errors))
    return Settled(results=tuple(results), errors=None)


def read(view: View, step: Reading) -> list[StepResult]:
    """Run one read operation.

    Raises:
        Refused: the record does not exist, a check fails, or the verb is unknown.
    """
    if isinstance(step, GetNode):
        return [{"Node": find_node(view, step)}]
    if isinstance(step, GetService):
        return [{"Service": find_service(view, step)}]
    if isinstance(step, GetCheck):
        return [{"Check": find_check(view, step)}]
    return _read_key(view, step)


def find_node(view: View, step: GetNode) -> Node:
    """The node that ``step`` names.

    Raises:
        Refused: it does not exist.
    """
    if step.id:
        check_lookup(step.id)
        found = next(iter(view.by(view.state.nodes, "id", step.id)), None)
    else:
        found = view.get(view.state.nodes, step.name.lower())
    if found is None:
        raise Refused(f'node "{step.name}" {phrases.DOES_NOT_EXIST}')
    return found


def check_lookup(node_id: str) -> None:
    """Validate a node ID before a lookup.

    Raises:
        Refused: it is not a UUID.
    """
    if not UUID_TEXT.fullmatch(node_id):
        raise Refused(f'the node ID "{node_id}" is not a UUID')


def find_service(view: View, step: GetService) -> NodeService:
    """The service instance that ``step`` names.

    Raises:
        Refused: it does not exist.
    """
    row = view.get(view.state.services, (step.node.lower(), step.id))
    if row is None:
        raise Refused(f'service "{step.id}" on node "{step.node}" {phrases.DOES_NOT_EXIST}')
    return row.service


def find_check(view: View, step: GetCheck) -> HealthCheck:
    """The check that ``step`` names.

    Raises:
        Refused: it does not exist.
    """
    check = view.get(view.state.checks, (step.node.lower(), step.id))
    if check is None:
        raise Refused(f'check "{step.id}" on node "{step.node}" {phrases.DOES_NOT_EXIST}')
    return check


def bare(entry: KVEntry) -> StepResult:
    """``entry`` without its value, as all operations but reads return it."""
    return {"KV": msgspec.structs.replace(entry, value=None)}


def bare_all(entries: Iterable[KVEntry]) -> tuple[StepResult, ...]:
    """:func:`bare` of each, without a Python call."""
    replace = msgspec.structs.replace
    return tuple([{"KV": replace(entry, value=None)} for entry in entries])


def _missing(step: KeyOperation) -> KVEntry:
    """The result of ``get`` for a missing key."""
    if not step.or_empty:
        raise Refused(f'key "{step.key}" {phrases.DOES_NOT_EXIST}')
    return KVEntry(lock_index=0, key=step.key, flags=0, value=None, create_index=0, modify_index=0)


def _read_key(view: View, step: KeyOperation) -> list[StepResult]:
    key = step.key
    if step.verb == "get-tree":
        return [{"KV": entry} for entry in metered(view.prefix(view.state.kv, key))]
    entry = view.get(view.state.kv, key)
    if step.verb == "get":
        return [{"KV": entry or _missing(step)}]
    if step.verb == "check-not-exists":
        if entry is not None:
            raise Refused(f'key "{key}" exists')
        return []
    if step.verb not in {"check-index", "check-session"}:
        raise Refused(f'Verb is "{step.verb}", which is not an operation on keys')
    what = step.verb.removeprefix("check-")
    if entry is None:
        raise Refused(f'{step.verb}: key "{key}" {phrases.DOES_NOT_EXIST}')
    if what == "index" and entry.modify_index != step.index:
        raise Refused(
            f'key "{key}" has the {phrases.CURRENT_INDEX} {entry.modify_index}, not {step.index}'
        )
    if what == "session" and entry.session != step.session:
        raise Refused(f'key "{key}" has the Session "{entry.session}", not "{step.session}"')
    return [bare(entry)]
