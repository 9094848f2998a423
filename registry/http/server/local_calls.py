"""Requests from inside the agent's process, which reach the dispatcher without a connection.

They take the same path as any other request to their server: routes, ACLs, limits, audit log and
metrics. Like the clients of a Unix socket, they have no address.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from urllib.parse import quote, urlencode

import structlog

from lictor.registry.http.routing.message import Body, Message
from lictor.registry.http.routing.response import Wire
from lictor.runtime.interfaces import Clock
from lictor.runtime.logs.debug_log import DEBUG_LOG
from lictor.runtime.tasks import cancel_and_wait

from .encode import Streamed
from .headers import local_head
from .large_responses import LargeBody
from .request_log import log_request
from .work import Work, finished

log = structlog.get_logger("http")


class LocalCalls:
    """The in-process requests of one HTTP server. ``handle`` responds to one, or starts to."""

    def __init__(self, handle: Callable[[Message], Work], clock: Clock) -> None:
        self._handle = handle
        self._clock = clock
        self._running: dict[asyncio.Task[Wire | None], None] = {}
        """Ordered, so that a seeded simulation cancels them in one order."""

    def call(
        self, method: str, path: str, query: Mapping[str, str], token: str, body: bytes = b""
    ) -> asyncio.Task[Wire | None]:
        """Start a request. ``path`` is unescaped, and its route must not stream its response.

        The task's result is the response, or ``None`` after a failure that was logged. Cancelling
        it is like disconnecting: a read ends, and a write that has begun completes.
        """
        target = quote(path) + (f"?{urlencode(query)}" if query else "")
        head = local_head(token, length=len(body))
        sent = Message(method, target, head, remote="", body=Body.of(body) if body else None)
        task = asyncio.create_task(self._respond(sent))
        self._running[task] = None
        task.add_done_callback(self._running.pop)
        return task

    async def close(self) -> None:
        """Cancel the requests in progress."""
        await cancel_and_wait(*self._running)

    async def _respond(self, sent: Message) -> Wire | None:
        began, status = self._clock.now(), 0
        try:
            response = await finished(self._handle(sent))
            if isinstance(response, Streamed) and isinstance(response.chunks, LargeBody):
                response = Wire(response.head, b"", await response.chunks.whole())
            if isinstance(response, Streamed):
                await response.chunks.close()
                raise TypeError("a streamed response needs a connection")
        except Exception:
            log.exception("request failed")
            return None
        else:
            status = response.status
            return response
        finally:
            if DEBUG_LOG.is_read:
                seconds = self._clock.now() - began
                log_request(sent.method, sent.target, status=status, peer=None, seconds=seconds)
