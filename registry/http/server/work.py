"""The forms in which the response to a request can arrive."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeAlias

import msgspec

from lictor.registry.http.routing.response import Wire
from lictor.registry.queries.wait_wheel import Wait
from lictor.runtime.tasks import Abandonable

from .encode import Streamed


class Pending(msgspec.Struct):
    """A response that waits for a proposal, an RPC or a state change. Cheaper than a task."""

    future: asyncio.Future[Any]
    finish: Callable[[asyncio.Future[Any]], Any]
    """The continuation of ``future``; returns :data:`Work`."""


Work: TypeAlias = "Wire | Streamed | Pending | Awaitable[Wire | Streamed] | partial[Any]"
"""A response, or a way to obtain one.

A ``partial`` is the request's next stage. It is called as soon as the other requests of the batch
have got as far, returns :data:`Work`, and does not raise.
"""


def through_stages(work: Work) -> Wire | Streamed | Pending | Awaitable[Wire | Streamed]:
    """What ``work`` comes to without waiting."""
    while isinstance(work, partial):
        work = work()
    return work


def abandon(future: asyncio.Future[Any]) -> None:
    """Stop waiting for ``future``. A proposal still runs to completion."""
    if isinstance(future, asyncio.Task | Wait):
        future.cancel()
    elif isinstance(future, Abandonable):
        future.abandon()


async def finished(work: Work) -> Wire | Streamed:
    """Await the response of ``work``. Cancelling this does not cancel a proposal."""
    while not isinstance(work := through_stages(work), Wire | Streamed):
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
