"""What catalog writes claim while they are in flight (``in_flight.py``)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    CheckOperation,
    KeyOperation,
    NodeOperation,
    Operation,
    ServiceOperation,
)
from lictor.registry.model.records import HealthCheck, Node, NodeService
from lictor.registry.state.store import State

from .in_flight import Claim, InFlight

SETS: Final = frozenset({"set", "cas"})
DELETES: Final = frozenset({"delete", "delete-cas"})


def registration(state: State, earlier: InFlight, command: RegisterEntity) -> Iterator[Claim]:
    """The node, unless it is left alone, the instance and the checks."""
    name = command.node.name.lower()
    exists = name in state.nodes.rows and None not in earlier.versions("node", name)
    if not (command.skip_node_update and exists):
        yield from _node(state, earlier, command.node)
    if command.service is not None:
        yield from _service(name, command.service)
    yield from map(_check, command.checks)


def deregistration(_state: State, _: InFlight, command: DeregisterEntity) -> Iterator[Claim]:
    """The removal of an instance, a check or a node."""
    if command.service_id:
        yield ("instance", (command.node.lower(), command.service_id)), None
    elif command.check_id:
        yield ("check", (command.node.lower(), command.check_id)), None
    else:
        yield ("node", command.node.lower()), None


def operations(state: State, earlier: InFlight, command: ApplyOperations) -> Iterator[Claim]:
    """The claims of a transaction's catalog operations."""
    for step in command.operations:
        if type(step) is not KeyOperation:
            yield from _step(state, earlier, step)


def _step(state: State, earlier: InFlight, step: Operation) -> Iterator[Claim]:
    match step:
        case NodeOperation() if step.verb in SETS:
            yield from _node(state, earlier, step.node)
        case NodeOperation() if step.verb in DELETES:
            yield ("node", step.node.name.lower()), None
        case ServiceOperation() if step.verb in SETS:
            yield from _service(step.node.lower(), step.service)
        case ServiceOperation() if step.verb in DELETES:
            yield ("instance", (step.node.lower(), step.service.id)), None
        case CheckOperation() if step.verb in SETS:
            yield _check(step.check)
        case CheckOperation() if step.verb in DELETES:
            yield ("check", (step.check.node.lower(), step.check.check_id)), None


def _node(state: State, earlier: InFlight, node: Node) -> Iterator[Claim]:
    name = node.name.lower()
    yield ("node", name), node.name
    if node.id:
        yield ("node-id", node.id), node.name
        for holder in id_holders(state, earlier, node.id):
            if holder.lower() != name:
                yield ("node", holder.lower()), None


def id_holders(state: State, in_flight: InFlight, id_: str) -> list[str]:
    """The names of the nodes that have the ID, or will have it."""
    return [*(node.name for node in state.nodes.by("id", id_)), *in_flight.versions("node-id", id_)]


def _service(node: str, service: NodeService) -> Iterator[Claim]:
    yield ("instance", (node, service.id)), service
    yield ("service-name", service.name.lower()), service.name
    if service.kind == "connect-proxy":
        name = service.proxy.destination_service_name
        yield ("service-name", name.lower()), name


def _check(check: HealthCheck) -> Claim:
    return ("check", (check.node.lower(), check.check_id)), check
