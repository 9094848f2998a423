"""Prepared query execution with failover. Sans-IO.

:func:`execute` is a generator: it yields each lookup as a :data:`Step`, is sent the result, and
returns the outcome. The HTTP API and DNS drive it.

Source: the order of steps observed on Consul 1.8.7.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Any, Final, TypeAlias

import msgspec

from lictor.registry.model.prepared_query import (
    PreparedQuery,
    QueryFailover,
    QueryMatch,
    QueryService,
    QueryTarget,
)
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.catalog import AddressOwner, FindAddress
from lictor.registry.model.questions.prepared_queries import (
    ExecuteQuery,
    FailOverQuery,
    FindInstances,
)
from lictor.registry.model.records import CheckServiceNode

AGENT: Final = "_agent"
CALLER: Final = "_ip"


class QueryDatacenter(msgspec.Struct, frozen=True):
    """Query another datacenter. Send its result, or no instances if it is unreachable."""

    datacenter: str
    question: FindInstances


class QueryWithStoredToken(msgspec.Struct, frozen=True):
    """Have the servers query another datacenter. Send their result, or ``None`` if they fail."""

    question: FailOverQuery


class NameDatacenters(msgspec.Struct, frozen=True):
    """List the known datacenters. Send their names, nearest first; the local one is optional."""


Step: TypeAlias = Question | QueryDatacenter | QueryWithStoredToken | NameDatacenters


class Caller(msgspec.Struct, frozen=True, kw_only=True):
    """The source of a query execution."""

    datacenter: str
    """The datacenter that executes the query."""
    node: str
    """The node of the agent that received the request."""
    address: str = ""
    """The client's IP address; empty if it has none."""


class Execution(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a prepared query."""

    query: PreparedQuery
    """After interpolation."""
    nodes: Sequence[CheckServiceNode]
    """Unordered; see :meth:`arranged`."""
    distances: Sequence[float]
    """Round-trip seconds to each of ``nodes``; empty unless sorting by distance was requested."""
    datacenter: str
    """The datacenter that had the result, or the last one tried."""
    failovers: int
    """How many other datacenters and peers were tried."""
    filtered: bool = False
    """Whether ACLs hid instances. Set by the driver, which sees the answers."""

    def arranged(
        self, order: Callable[[Sequence[CheckServiceNode]], Sequence[CheckServiceNode]]
    ) -> Sequence[CheckServiceNode]:
        """The nodes as ``order`` arranges them, then nearest first if there are distances."""
        ordered = order(self.nodes)
        if not self.distances:
            return ordered
        far = {
            found.node.name: distance
            for found, distance in zip(self.nodes, self.distances, strict=True)
        }
        return sorted(ordered, key=lambda found: far[found.node.name])


def execute(
    name: str, caller: Caller, *, connect: bool = False, near: str = ""
) -> Generator[Step, Any, Execution | None]:
    """Execute a query by ID or name; returns ``None`` if it does not exist.

    The client's ``near`` overrides the query's.
    """
    match: QueryMatch | None = yield ExecuteQuery(name, connect=connect)
    if match is None:
        return None
    criteria = match.query.service
    if match.nodes:
        node = yield from _near_node(near or criteria.near, caller)
        if node:
            # the query may be deleted between the two reads
            match = (yield ExecuteQuery(name, connect=connect, near=node)) or match
        return Execution(
            query=match.query,
            nodes=match.nodes,
            distances=match.distances,
            datacenter=caller.datacenter,
            failovers=0,
        )
    datacenter, failovers = caller.datacenter, 0
    nodes: Sequence[CheckServiceNode] = ()
    if (
        criteria.failover.nearest_n > 0
        or criteria.failover.datacenters
        or criteria.failover.targets
    ):
        question = instances_question(criteria, connect=connect)
        known: list[str] = yield NameDatacenters()
        for target in failover_targets(criteria.failover, known, caller.datacenter):
            failovers += 1
            if target.peer:  # peering is not supported, so a peer is unreachable
                continue
            datacenter = target.datacenter
            found = None
            if match.has_token:
                found = yield QueryWithStoredToken(FailOverQuery(name, datacenter, connect))
            nodes = (yield QueryDatacenter(datacenter, question)) if found is None else found
            if nodes:
                break
    return Execution(
        query=match.query, nodes=nodes, distances=(), datacenter=datacenter, failovers=failovers
    )


def failover_datacenters(failover: QueryFailover, known: Sequence[str], own: str) -> list[str]:
    """The failover datacenters in order, deduplicated; ``known`` is nearest first."""
    others = [each for each in known if each != own]
    named = [each for each in failover.datacenters or () if each in others]
    return list(dict.fromkeys([*others[: failover.nearest_n], *named]))


def failover_targets(failover: QueryFailover, known: Sequence[str], own: str) -> list[QueryTarget]:
    """The failover targets, including peers, from either form of configuration."""
    if not failover.targets:
        return [QueryTarget(datacenter=each) for each in failover_datacenters(failover, known, own)]
    others = set(known) - {own}
    return [
        each for each in dict.fromkeys(failover.targets) if each.peer or each.datacenter in others
    ]


def _near_node(near: str, caller: Caller) -> Generator[Step, Any, str]:
    """The node to measure distances from; empty if none is requested or known."""
    if near == AGENT:
        return caller.node
    if near != CALLER:
        return near
    owner: AddressOwner | None = (yield FindAddress(caller.address)) if caller.address else None
    return owner.node if owner is not None and not owner.service else ""


def instances_question(criteria: QueryService, *, connect: bool) -> FindInstances:
    """The question that a failover datacenter is asked."""
    return FindInstances(
        service=criteria.service,
        connect=connect or criteria.connect,
        only_passing=criteria.only_passing,
        ignore_check_ids=criteria.ignore_check_ids or (),
        tags=criteria.tags or (),
        node_meta=tuple(sorted((criteria.node_meta or {}).items())),
        service_meta=tuple(sorted((criteria.service_meta or {}).items())),
        filter=criteria.filter,
    )
