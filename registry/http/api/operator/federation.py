"""``/v1/internal/federation-state``: the mesh gateways of every datacenter.

Consul replicates these states to all datacenters; Lictor queries each datacenter on demand.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from lictor.registry.acl.check_credentials import without_credentials
from lictor.registry.backend.interface import Reader
from lictor.registry.errors import RegistryError
from lictor.registry.http.api.intentions.responses import go_time
from lictor.registry.http.api.lists import by, records, texts
from lictor.registry.http.routing.errors import StatusError, bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Ask, Reply
from lictor.registry.http.routing.request import GatewayState, Request
from lictor.registry.http.routing.route_options import BLOCKING, RPC_WITH_INDEX
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.questions.catalog import KindInstances
from lictor.registry.model.records import CheckServiceNode, HealthCheck, Node, NodeService, Record
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.blocking import deadline
from lictor.runtime.tasks import cancel_and_wait

GATEWAYS: Final = KindInstances("mesh-gateway")
DATACENTER_REFRESH_INTERVAL: Final = 15.0
"""Seconds after which a blocking query refreshes the list of datacenters."""

route = RouteTable(
    "internal", local_acl=True, namespaced=False, query=("dc",), quirks=RPC_WITH_INDEX
)


class GatewayInstance(Record, frozen=True, kw_only=True):
    """A mesh gateway with its checks.

    Fields as in :class:`~lictor.registry.model.records.CheckServiceNode`.
    """

    node: Node
    service: NodeService
    checks: tuple[HealthCheck, ...] | None


class FederationState(Record, frozen=True, kw_only=True):
    """A datacenter's mesh gateways."""

    datacenter: str
    """The datacenter that is described."""
    mesh_gateways: tuple[GatewayInstance, ...] = ()
    """The instances of its mesh gateways."""
    updated_at: str
    """When this agent last saw its gateways change, in RFC 3339."""
    primary_modify_index: int
    """The index of that change."""
    create_index: int
    modify_index: int


class FederationStateResponse(Record, frozen=True, kw_only=True):
    """One federation state with its query metadata.

    Fields as in :class:`~lictor.registry.http.api.catalog.query.QueryExplanation`.
    """

    state: FederationState
    """The datacenter's mesh gateways."""
    index: int
    last_contact: int
    """Nanoseconds since the answering server heard from the leader."""
    known_leader: bool
    consistency_level: str
    """Unused."""


@route(
    "GET",
    "/v1/internal/federation-states",
    acl="operator:read",
    reads=BLOCKING,
    listing=records(by("Datacenter"), FederationState, "Datacenter"),
)
async def list_states(request: Request) -> Ask[list[FederationState]]:
    """List the federation state of every datacenter."""
    return await _ask(request, list)


@route(
    "GET",
    "/v1/internal/federation-states/mesh-gateways",
    acl="operator:read",
    reads=BLOCKING,
    listing=texts("Datacenter", is_map=True),
)
async def list_gateways(request: Request) -> Ask[dict[str, tuple[GatewayInstance, ...]]]:
    """List mesh gateways by datacenter, omitting datacenters that have none."""
    return await _ask(
        request,
        lambda states: {one.datacenter: one.mesh_gateways for one in states if one.mesh_gateways},
    )


@route("GET", "/v1/internal/federation-state/{datacenter}", acl="operator:read", reads=BLOCKING)
async def read_state(request: Request) -> Ask[FederationStateResponse]:
    """Read a datacenter's federation state."""
    if not request.rest:
        raise bad_request("the path must end in a datacenter name")
    check_datacenter(request.query, request.config.datacenter)
    request.require("operator", "", "read")
    own, requested = request.config.datacenter, request.rest
    if requested == own:
        return Ask(
            GATEWAYS, lambda answer: _one(request, _state(request, own, answer)), cacheable=False
        )
    found = None
    if requested in await _datacenters(request):
        read = request.read_options
        found = await _read_remote(request, requested, index=read.index, wait=read.wait)
    return Ask(GATEWAYS, lambda _: _one(request, found), once=True)


def _one(request: Request, state: FederationState | None) -> Reply[FederationStateResponse]:
    if state is None:
        raise StatusError(404, "")
    server = request.server
    return Reply.of(
        FederationStateResponse(
            state=state,
            index=state.modify_index,
            last_contact=round(server.last_contact * 1e9),
            known_leader=server.known_leader,
            consistency_level="",
        )
    )


async def _ask[T](request: Request, shown: Callable[[list[FederationState]], T]) -> Ask[T]:
    """Query the gateways of every datacenter; with ``?index``, block until they change."""
    request.require("operator", "", "read")
    own = request.config.datacenter
    others = await _others(request)

    def present(answer: Answer) -> Reply[T]:
        states = [_state(request, own, answer), *others]
        headers = {"X-Consul-Index": str(_index(request))}
        return Reply.of(shown(sorted(states, key=lambda one: one.datacenter)), headers=headers)

    if others and request.read_options.index:
        others = await _wait(request, others)
    # remote states can change while the local gateways do not
    return Ask(GATEWAYS, present, cacheable=False, once=bool(others))


async def _wait(request: Request, others: list[FederationState]) -> list[FederationState]:
    """The remote states, once any is newer than the client's index or the wait expires.

    The index is combined over all datacenters, so a change in any of them raises it.
    """
    read, own = request.read_options, request.config.datacenter
    clock = request.context.runtime.clock
    until = deadline(read.wait, request.context.runtime)
    while True:
        _state(request, own, await request.server.read(GATEWAYS, mode=read.mode))
        left = until - clock.now()
        if _index(request) > read.index or left <= 0:
            return others
        pause = min(left, DATACENTER_REFRESH_INTERVAL)
        changes = [
            asyncio.ensure_future(_change(request, each, pause))
            for each in (own, *(state.datacenter for state in others))
        ]
        try:
            await asyncio.wait(changes, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_and_wait(*changes)
        others = await _others(request)


async def _change(request: Request, datacenter: str, wait: float) -> None:
    """Return when a datacenter's gateways change, or after ``wait`` seconds."""
    servers = _servers(request, datacenter)
    index = request.context.gateways[datacenter].last_index
    try:
        if servers is not None:
            await servers.read(GATEWAYS, mode="stale", index=index, wait=wait)
            return
    except RegistryError:  # unreachable for now
        pass
    await request.context.runtime.clock.sleep(wait)


async def _others(request: Request) -> list[FederationState]:
    """The remote states; for an unreachable datacenter, the last one seen."""
    found = [await _read_remote(request, each) for each in await _datacenters(request)]
    return [state for state in found if state is not None]


async def _datacenters(request: Request) -> set[str]:
    areas = await request.server.areas()
    return {area.datacenter for area in areas} - {request.config.datacenter}


async def _read_remote(
    request: Request, datacenter: str, *, index: int = 0, wait: float = 0.0
) -> FederationState | None:
    """One remote state; ``None`` if the datacenter was never reached."""
    servers = _servers(request, datacenter)
    try:
        if servers is not None:
            answer = await servers.read(GATEWAYS, mode="stale", index=index, wait=wait)
            return _state(request, datacenter, answer)
    except RegistryError:  # unreachable
        pass
    seen = request.context.gateways.get(datacenter)
    return None if seen is None else _shown(datacenter, seen)


def _servers(request: Request, datacenter: str) -> Reader | None:
    if datacenter == request.config.datacenter:
        return request.server
    return request.server.for_datacenter(datacenter)


def _index(request: Request) -> int:
    """The combined index, which rises when any datacenter's gateways change."""
    return sum(seen.last_index for seen in request.context.gateways.values())


def _state(request: Request, datacenter: str, answer: Answer) -> FederationState:
    index = max(answer.index, 1)
    known = request.context.gateways
    seen = known.get(datacenter)
    if seen is None or seen.last_index < index:
        moment = int(request.context.runtime.clock.wall() * 1e9)
        seen = GatewayState(seen.first_index if seen else index, index, moment, answer.value)
        known[datacenter] = seen
    return _shown(datacenter, seen)


def _shown(datacenter: str, seen: GatewayState) -> FederationState:
    return FederationState(
        datacenter=datacenter,
        mesh_gateways=tuple(map(_gateway, seen.instances)),
        updated_at=go_time(seen.moment),
        primary_modify_index=seen.last_index,
        create_index=seen.first_index,
        modify_index=seen.last_index,
    )


def _gateway(instance: CheckServiceNode) -> GatewayInstance:
    checks = without_credentials(instance.checks)  # all callers share what was last seen
    return GatewayInstance(node=instance.node, service=instance.service, checks=checks or None)
