"""The state of one request in progress, and the forms in which its response can arrive."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

import msgspec

from lictor.registry.compat.url import Query
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import Wire
from lictor.registry.http.routing.routes import Route
from lictor.registry.queries.wait_wheel import Wait
from lictor.runtime.tasks import Abandonable

from .encode import Streamed
from .parser import Message


class Exchange(msgspec.Struct):
    """A routed request in progress."""

    sent: Message
    route: Route
    query: Query
    request: Request
    """What the handler gets. Its body is set when that has been read."""
    token: str
    """The ACL token that was sent, if any."""
    pretty: bool
    """Whether JSON is indented."""
    forwards: int = 0
    """How often the servers have said that Consul owns its records."""


class Pending(msgspec.Struct):
    """A response that waits for a proposal, an RPC or a state change. Cheaper than a task."""

    future: asyncio.Future[Any]
    finish: Callable[[asyncio.Future[Any]], Any]
    """The continuation of ``future``; returns :data:`Work`."""


Work: TypeAlias = "Wire | Streamed | Pending | Awaitable[Wire | Streamed]"
"""A response, or a way to obtain one."""


def abandon(future: asyncio.Future[Any]) -> None:
    """Stop waiting for ``future``. A proposal still runs to completion."""
    if isinstance(future, asyncio.Task | Wait):
        future.cancel()
    elif isinstance(future, Abandonable):
        future.abandon()


async def finished(work: Work) -> Wire | Streamed:
    """Await the response of ``work``. Cancelling this does not cancel a proposal."""
    while not isinstance(work, Wire | Streamed):
        if isinstance(work, Pending):
            try:
                await asyncio.wait((work.future,))
            except asyncio.CancelledError:
                abandon(work.future)
                raise
            work = work.finish(work.future)
        else:
            work = await work
    return work
