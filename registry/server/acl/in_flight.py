"""The records that proposed commands will write, until they are applied.

The leader authorizes a command against its applied state, but the command runs after every entry
that is already in the log. Such an entry can give an ID, a name or a setting to another owner, so
a command is authorized against each version that a record may have by then. Nothing waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Hashable, Iterator
from functools import partial
from typing import Any, Final, TypeAlias

from lictor.connect.discovery.config_entries import KIND_OF
from lictor.connect.intentions.match import DEFAULT_NS
from lictor.registry.model import commands as c
from lictor.registry.model.records import (
    HealthCheck,
    Node,
    NodeService,
    SourceIntention,
    destination_key,
)
from lictor.registry.state.store import State

Key: TypeAlias = tuple[str, Hashable]
Claim: TypeAlias = tuple[Key, Any]
"""A kind of lookup with its key, and the name or record that it will find; ``None`` if removed."""

SETS: Final = frozenset({"set", "cas"})
DELETES: Final = frozenset({"delete", "delete-cas"})


class InFlight:
    """The claims of the commands that this server has proposed and not yet applied."""

    def __init__(self) -> None:
        self._claims: dict[Key, dict[Hashable, list[Any]]] = {}
        """Equal names share a list, so a lookup does not grow with the writes to one node."""

    def versions(self, kind: str, key: Hashable) -> list[Any]:
        """What the commands in flight put under ``key``; see :func:`claims` for the kinds."""
        found = self._claims.get((kind, key))
        return [same[0] for same in found.values()] if found else []

    def track(
        self, state: State, command: c.AnyCommand, applied: asyncio.Future[object]
    ) -> asyncio.Future[object]:
        """Hold the claims of ``command`` until ``applied`` is done; return the future to await.

        A caller that gives up cancels only that one: its command is still in the log.
        """
        if type(command) not in CLAIMING:
            return applied
        held: list[tuple[Key, Hashable]] = []
        for key, value in claims(state, self, command):
            handle = value if value is None or type(value) is str else object()
            self._claims.setdefault(key, {}).setdefault(handle, []).append(value)
            held.append((key, handle))
        if not held:
            return applied
        applied.add_done_callback(partial(self._release, held))
        return asyncio.shield(applied)

    def _release(self, held: list[tuple[Key, Hashable]], _: object) -> None:
        for key, handle in held:
            found = self._claims[key]
            found[handle].pop()
            if not found[handle]:
                del found[handle]
            if not found:
                del self._claims[key]


CLAIMING: Final = frozenset({
    c.RegisterEntity, c.DeregisterEntity, c.ApplyOperations, c.CreateSession, c.SetQuery,
    c.SetIntention, c.ReplaceIntention, c.SetServiceIntentions, c.SetConfigEntry,
    c.DeleteConfigEntry,
})  # fmt: skip
"""The commands that :func:`claims` knows. No other changes who may write a record."""


def claims(state: State, earlier: InFlight, command: c.AnyCommand) -> Iterator[Claim]:
    """What ``command`` writes, if it succeeds, that the authorization of another depends on."""
    match command:
        case c.RegisterEntity():
            yield from _registration(state, earlier, command)
        case c.DeregisterEntity() if command.service_id:
            yield ("instance", (command.node.lower(), command.service_id)), None
        case c.DeregisterEntity() if not command.check_id:
            yield ("node", command.node.lower()), None
        case c.ApplyOperations():
            for step in command.operations:
                if type(step) is not c.KeyOperation:
                    yield from _step(state, earlier, step)
        case c.CreateSession():
            yield ("session", command.session.id), command.session
        case c.SetQuery():
            yield ("query", command.query.id), command.query
        case _:
            yield from _mesh(command)


def _registration(state: State, earlier: InFlight, command: c.RegisterEntity) -> Iterator[Claim]:
    name = command.node.name.lower()
    exists = name in state.nodes.rows and None not in earlier.versions("node", name)
    if not (command.skip_node_update and exists):
        yield from _node(state, earlier, command.node)
    if command.service is not None:
        yield from _service(name, command.service)
    yield from map(_check, command.checks)


def _mesh(command: c.AnyCommand) -> Iterator[Claim]:
    match command:
        case c.SetIntention():
            yield from _intentions(command.destination, DEFAULT_NS, (command.source,))
        case c.ReplaceIntention() if command.source is not None:
            yield from _intentions(command.destination, command.destination_ns, (command.source,))
        case c.SetServiceIntentions():
            yield from _intentions(command.entry.name, command.entry.ns, command.entry.sources)
        case c.SetConfigEntry():
            entry = command.entry
            yield ("entry", (KIND_OF[type(entry)], entry.name.lower())), entry
        case c.DeleteConfigEntry():
            yield ("entry", (command.kind, command.name.lower())), None
        case _:
            pass


def _step(state: State, earlier: InFlight, step: c.Operation) -> Iterator[Claim]:
    match step:
        case c.NodeOperation() if step.verb in SETS:
            yield from _node(state, earlier, step.node)
        case c.NodeOperation() if step.verb in DELETES:
            yield ("node", step.node.name.lower()), None
        case c.ServiceOperation() if step.verb in SETS:
            yield from _service(step.node.lower(), step.service)
        case c.ServiceOperation() if step.verb in DELETES:
            yield ("instance", (step.node.lower(), step.service.id)), None
        case c.CheckOperation() if step.verb in SETS:
            yield _check(step.check)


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


def _intentions(
    destination: str, namespace: str, sources: tuple[SourceIntention, ...]
) -> Iterator[Claim]:
    yield ("destination", destination_key(destination, namespace)), destination
    for source in sources:
        if source.legacy_id:
            yield ("intention-id", source.legacy_id), (destination, namespace)
