"""Transactions (``/v1/txn``): atomic operations on keys, nodes, services and checks.

Source: behaviour observed on Consul 1.8.
"""

from __future__ import annotations

from typing import Final

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.acl.txn import allows_folder_of, denied, require_key
from lictor.registry.errors import Refused
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.kv import DeleteTree
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    CheckOperation,
    GetCheck,
    GetNode,
    GetService,
    KeyOperation,
    NodeOperation,
    Operation,
    ServiceOperation,
)
from lictor.registry.model.responses import OperationFailed, Settled
from lictor.registry.state import weights
from lictor.registry.state.declarations import Audit, command
from lictor.registry.state.permissions import catalog as permissions
from lictor.registry.state.permissions import claims
from lictor.registry.state.permissions.check import PermissionCheck, Requirement
from lictor.registry.state.quota import growth
from lictor.registry.state.store import Transaction
from lictor.registry.state.view import View

from . import catalog, kv
from .txn_reads import KEY_WRITES, StepResult, bare, bare_all, check_lookup, read, settle


def _per_operation(_acl: PermissionCheck, _: ApplyOperations) -> None:
    """Never denied as a whole: the result of :func:`denied_steps` lists the denied operations."""


STEPS: Final[dict[type[Operation], Requirement]] = {
    KeyOperation: lambda acl, step: require_key(acl.authorizer, step),
    NodeOperation: permissions.node_step,
    ServiceOperation: permissions.service_step,
    CheckOperation: permissions.check_step,
}


def denied_steps(acl: PermissionCheck, command: ApplyOperations) -> Settled | None:
    """The result of a transaction with denied operations; ``None`` if all are allowed."""
    keys = [step.key for step in command.key_sets()]
    if keys and allows_folder_of(acl.authorizer, keys, "write"):
        return None
    return denied(command.operations, lambda step: STEPS[type(step)](acl, step))


def _keys(write: ApplyOperations) -> list[str]:
    return [f"kv/{step.key}" for step in write.operations if isinstance(step, KeyOperation)]


@command(
    acl=_per_operation,
    growth=growth.of_operations,
    consul_owns=None,
    timing="txn",
    claims=claims.operations,
    weight=weights.of_operations,
    audit=Audit(former_targets=_keys),
    tables_only=True,
)
def apply_operations(tx: Transaction, command: ApplyOperations) -> Settled:
    """Apply every operation; any failure leaves the state unchanged.

    A lock delay fails the transaction before any operation runs, and no other error is reported.
    """
    if (sets := command.key_sets()) and (entries := kv.set_keys(tx, sets)) is not None:
        return Settled(results=bare_all(entries), errors=None)
    if tx.state.node_owners.rows:
        _refuse_copies(tx, command)
    delayed = tuple(
        OperationFailed(
            op_index=at,
            what=f'key "{step.key}" is in the lock delay of its last holder; retry later',
        )
        for at, step in enumerate(command.operations)
        if isinstance(step, KeyOperation)
        and step.verb == "lock"
        and tx.state.lock_delays.get(step.key, 0) > tx.time
    )
    if delayed:
        return Settled(results=None, errors=delayed)
    settled = settle(command.operations, lambda step: _step(tx, step))
    if settled.errors:
        tx.rollback()
    return settled


def _refuse_copies(tx: Transaction, command: ApplyOperations) -> None:
    """Refuse the whole transaction if it writes to a node of Consul, so that it is forwarded."""
    state = tx.state
    steps = [step for step in command.operations if not isinstance(step, KeyOperation)]
    try:
        for step in steps:
            if step.verb != "get":
                catalog.refuse_copy(state, _node_of(step))
    except Refused as refusal:
        known = (name for name in map(_node_of, steps) if name.lower() in state.nodes.rows)
        if any(catalog.owner_of(state, name) != "consul" for name in known):
            message = f"{refusal}, so no transaction can use it and a node of Lictor"
            raise Refused(message) from None  # without the code: neither side can apply it
        raise


def _node_of(step: NodeOperation | ServiceOperation | CheckOperation) -> str:
    if isinstance(step, NodeOperation):
        return step.node.name
    return step.node if isinstance(step, ServiceOperation) else step.check.node


def _step(tx: Transaction, step: Operation) -> list[StepResult]:
    if isinstance(step, KeyOperation):
        return _key_step(tx, step)
    if isinstance(step, NodeOperation):
        return _node_step(tx, step)
    return _service_step(tx, step) if isinstance(step, ServiceOperation) else _check_step(tx, step)


def _unless(done: bool, failure: str) -> None:  # noqa: FBT001  # the result of the step
    if not done:
        raise Refused(failure)


def _key_step(tx: Transaction, step: KeyOperation) -> list[StepResult]:
    verb, key = step.verb, step.key
    if verb not in KEY_WRITES:
        return read(View(tx.state), step)
    if verb in {"lock", "unlock"} and not step.session:
        raise Refused(
            f"{phrases.MISSING_SESSION}: a lock is acquired and released with a session's ID"
        )
    if verb == "set":
        kv.set_key(tx, step)
    elif verb == "cas":
        _unless(kv.compare_and_set(tx, step), f'key "{key}" was not set: the {phrases.STALE_INDEX}')
    elif verb == "lock":
        _unless(kv.lock_key(tx, step), f'key "{key}" was not locked: another session holds it')
    elif verb == "unlock":
        failure = f'key "{key}" was not unlocked: this session does not hold it'
        _unless(kv.unlock_key(tx, step), failure)
    else:
        _delete_keys(tx, step)
        return []
    return [bare(tx.state.kv.rows[key])]


def _delete_keys(tx: Transaction, step: KeyOperation) -> None:
    if step.verb == "delete-tree":
        kv.delete_tree(tx, DeleteTree(step.key))
    elif step.verb == "delete":
        kv.delete_key(tx, step)
    else:
        done = kv.compare_and_delete(tx, step)
        _unless(done, f'key "{step.key}" was not deleted: the {phrases.STALE_INDEX}')


def _compare(verb: str, what: str, found: int, expected: int) -> None:
    """Refuse a CAS ``verb`` if the record's index is not the expected one.

    ``found`` is 0 for a missing record, which can be created but not deleted.
    """
    nothing = verb == "delete-cas" and not found
    if verb in {"cas", "delete-cas"} and (found != expected or nothing):
        action = "set" if verb == "cas" else "delete"
        raise Refused(f"cannot {action} {what}: the {phrases.STALE_INDEX}")


def _node_step(tx: Transaction, step: NodeOperation) -> list[StepResult]:
    node, view = step.node, View(tx.state)
    lookup = GetNode(node.id, node.name)
    if step.verb == "get":
        return read(view, lookup)
    if step.verb not in {"set", "cas", "delete", "delete-cas"}:
        raise Refused(f'Verb is "{step.verb}"; use get, set, cas, delete or delete-cas')
    if node.id and step.verb != "set":
        check_lookup(node.id)
    named = tx.state.nodes.rows.get(node.name.lower())
    found = next(iter(tx.state.nodes.by("id", node.id)), None) if node.id else named
    at = found.modify_index if found else 0
    _compare(step.verb, f'node "{node.name}"', at, node.modify_index)
    if step.verb in {"set", "cas"}:
        catalog.ensure_node(tx, RegisterEntity(node=node))
        return read(view, lookup)
    if (
        named is not None
    ):  # as in Consul: the ID selects the node to compare, the name the one to delete
        catalog.remove_node(tx, named.name.lower())
    return []


def _service_step(tx: Transaction, step: ServiceOperation) -> list[StepResult]:
    service, view = step.service, View(tx.state)
    lookup = GetService(step.node, service.id)
    if step.verb == "get":
        return read(view, lookup)
    if step.verb not in {"set", "cas", "delete", "delete-cas"}:
        raise Refused(f'Verb is "{step.verb}"; use get, set, cas, delete or delete-cas')
    row = tx.state.services.rows.get((step.node.lower(), service.id))
    at = row.service.modify_index if row else 0
    _compare(step.verb, f'service "{service.id}" on node "{step.node}"', at, service.modify_index)
    if step.verb in {"set", "cas"}:
        if step.problem:
            raise Refused(step.problem)
        node = tx.state.nodes.rows.get(step.node.lower())
        if node is None:
            raise Refused(phrases.MISSING_NODE, code=ErrorCode.UNKNOWN_NODE)
        if not service.id:
            raise Refused("the service needs an ID or a name")
        catalog.ensure_service(tx, node, service)
        return read(view, lookup)
    catalog.remove_service(tx, step.node.lower(), service.id)
    return []


def _check_step(tx: Transaction, step: CheckOperation) -> list[StepResult]:
    check, view = step.check, View(tx.state)
    name = check.node.lower()
    lookup = GetCheck(check.node, check.check_id)
    if step.verb == "get":
        return read(view, lookup)
    if step.verb not in {"set", "cas", "delete", "delete-cas"}:
        raise Refused(f'Verb is "{step.verb}"; use get, set, cas, delete or delete-cas')
    old = tx.state.checks.rows.get((name, check.check_id))
    at = old.modify_index if old else 0
    what = f'check "{check.check_id}" on node "{check.node}"'
    _compare(step.verb, what, at, check.modify_index)
    if step.verb in {"delete", "delete-cas"}:
        catalog.remove_check(tx, name, check.check_id)
        return []
    node = tx.state.nodes.rows.get(name)
    if node is None:
        raise Refused(phrases.MISSING_NODE, code=ErrorCode.UNKNOWN_NODE)
    if check.service_id and (name, check.service_id) not in tx.state.services.rows:
        raise Refused(phrases.MISSING_SERVICE, code=ErrorCode.UNKNOWN_SERVICE)
    if not check.check_id:
        raise Refused("the check needs a CheckID or a Name")
    catalog.ensure_check(tx, node, check)
    return read(view, lookup)
