"""``/v1/query/{query}/execute``: drives a prepared query's execution against the backend."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from ipaddress import ip_address
from typing import Any, Final, TypeAlias

import structlog
from msgspec.structs import replace

from lictor.registry.errors import MustWait, RegistryError, Unavailable
from lictor.registry.http.routing.options import fresh_enough
from lictor.registry.http.routing.request import Request
from lictor.registry.model.questions.base import Mode, Question
from lictor.registry.queries.prepared.execute import (
    Caller,
    Execution,
    NameDatacenters,
    QueryDatacenter,
    QueryWithStoredToken,
    Step,
    execute,
)

log = structlog.get_logger("http")

UNREACHABLE: Final = ()
"""The result from an unreachable datacenter."""

Steps: TypeAlias = Generator[Step, Any, Execution | None]


def run[T](
    request: Request, *, connect: bool, present: Callable[[Execution | None], T]
) -> T | Awaitable[T]:
    """Execute the query that ``request`` names; synchronously if the local state suffices."""
    caller = Caller(
        datacenter=request.config.datacenter,
        node=request.config.node_name,
        address=client_address(request),
    )
    near = request.query.get("near") or ""
    steps = execute(request.rest, caller, connect=connect, near=near)
    server, mode = request.server, mode_of(request)
    filtered = False
    try:
        step = next(steps)
        while isinstance(step, Question) and mode == "default" and server.may_answer():
            try:
                answer = server.ask(step)
            except MustWait:
                break
            filtered |= answer.filtered
            step = steps.send(answer.value)
    except StopIteration as end:
        return present(_marked(end.value, filtered=filtered))
    return _finish(request, mode, steps, step, present, filtered=filtered)


async def _finish[T](
    request: Request,
    mode: Mode,
    steps: Steps,
    step: Step,
    present: Callable[[Execution | None], T],
    *,
    filtered: bool,
) -> T:
    while True:
        value, cut = await _take(request, mode, step)
        filtered |= cut
        try:
            step = steps.send(value)
        except StopIteration as end:
            found, is_outage = end.value, request.used_copy and request.used_copy()
            if is_outage and found and found.failovers and not found.nodes:
                raise Unavailable("the query cannot fail over while the servers are down") from None
            return present(_marked(found, filtered=filtered))


def _marked(found: Execution | None, *, filtered: bool) -> Execution | None:
    return replace(found, filtered=True) if found is not None and filtered else found


async def _take(request: Request, mode: Mode, step: Step) -> tuple[object, bool]:
    """The result of ``step``, and whether ACLs removed part of it."""
    server = request.server
    if isinstance(step, NameDatacenters):
        return [area.datacenter for area in await server.areas()], False
    if isinstance(step, QueryWithStoredToken):
        try:
            answer = await server.read(step.question, mode=mode)
        except RegistryError as error:
            log.debug("prepared query fails over with the caller's token", error=str(error))
            return None, False
    elif isinstance(step, QueryDatacenter):
        there = server.for_datacenter(step.datacenter)
        if there is None:
            return UNREACHABLE, False
        try:
            answer = await there.read(step.question, mode=mode)
        except RegistryError as error:
            log.warning(
                "prepared query failover failed", datacenter=step.datacenter, error=str(error)
            )
            return UNREACHABLE, False
    else:
        answer = await server.read(step, mode=mode)
        if mode == "stale" and mode_of(request) != mode:  # the server that answered lags
            answer = await server.read(step)
    return answer.value, answer.filtered


def mode_of(request: Request) -> Mode:
    """The consistency mode of ``request``."""
    return fresh_enough(request.read_options, request.server.last_contact).mode


def client_address(request: Request) -> str:
    """The client's IP address, or the one that a proxy forwarded; empty if there is none."""
    forwarded = request.headers.get("X-Forwarded-For", "").partition(",")[0].strip()
    for text in (forwarded, request.remote):
        try:
            return str(ip_address(text))
        except ValueError:
            continue
    return ""
