"""Detects that no server answers, so that stale reads need not wait for one after another."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.compat.error_text import dial_failed
from lictor.registry.errors import NoLeader, NoServers, RegistryError, Unavailable
from lictor.registry.rpc.pool import ConnectionPool
from lictor.registry.rpc.protocol import Status
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import cancel_and_wait

SEARCH_AFTER: Final = 1.0
"""Seconds without an answer after which all servers are called at once."""

SEARCH_INTERVAL: Final = 0.5
"""Seconds between two such searches."""


class OutageDetector:
    """Searches ``servers`` in the background, and calls ``ended`` at the end of an outage.

    Servers that refuse connections may be restarting, so they get ``hold`` seconds.
    """

    def __init__(
        self,
        clock: Clock,
        callers: ConnectionPool,
        servers: Callable[[], Sequence[str]],
        *,
        hold: float,
        ended: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._callers = callers
        self._servers = servers
        self._hold = hold
        self._ended = ended
        self.reason = ""
        """Why no server answers; empty unless there is an outage."""
        self._unanswered_since: float | None = None
        self._waiting: dict[asyncio.Timeout, None] = {}
        self._task: asyncio.Task[None] | None = None

    async def close(self) -> None:
        """Stop searching."""
        await cancel_and_wait(self._task)

    def expect(self) -> None:
        """Record that a server should answer soon."""
        if self._unanswered_since is None:
            self._unanswered_since = self._clock.now()
            if self._task is None:
                self._task = asyncio.get_running_loop().create_task(self._run())

    def answered(self) -> None:
        """Record that a server has answered."""
        self._unanswered_since = None
        if self.reason:
            self.reason = ""
            self._ended()

    async def guard[T](self, read: Callable[[], Awaitable[T]]) -> T:
        """The result of ``read``; raises ``NoServers`` as soon as an outage is known."""
        reason = self.reason
        if not reason:
            self.expect()
            timeout = asyncio.Timeout(None)
            try:
                async with timeout:
                    self._waiting[timeout] = None
                    return await read()
            except TimeoutError:
                reason = self.reason or phrases.NO_LEADER
            except RegistryError as error:
                if not isinstance(error, NoLeader | Unavailable):
                    self.answered()
                raise
            finally:
                self._waiting.pop(timeout, None)
        raise NoServers(reason, code=ErrorCode.NO_LEADER)

    async def _run(self) -> None:
        clock = self._clock
        while (since := self._unanswered_since) is not None:
            await clock.sleep(max(since + SEARCH_AFTER - clock.now(), SEARCH_INTERVAL))
            if since != self._unanswered_since:
                continue
            began = clock.now()
            reason = await self._search()
            has_timed_out = clock.now() >= min(began + SEARCH_AFTER, since + self._hold)
            if not reason:
                self.answered()
            elif has_timed_out and since == self._unanswered_since:
                self.reason = reason
                while self._waiting:
                    self._waiting.popitem()[0].reschedule(0)
        self._task = None

    async def _search(self) -> str:
        """Why no server answers. Empty if one does, or none is known and reads fail anyway."""
        calls = [asyncio.ensure_future(self._failure_of(each)) for each in self._servers()]
        reason = ""
        try:
            for done in asyncio.as_completed(calls):
                if not (reason := await done):
                    break
            return reason
        finally:
            await cancel_and_wait(*calls)

    async def _failure_of(self, address: str) -> str:
        try:
            await self._callers.call(address, Status())
        except OSError as error:
            self._callers.log_unreachable(address, error)
            return unreachable(address, error)
        except RegistryError as error:
            return str(error) if isinstance(error, Unavailable) else ""
        return ""


def unreachable(address: str, error: OSError) -> str:
    """The error for a server that cannot be dialed."""
    host, _, port = address.rpartition(":")
    reason = dial_failed(host.strip("[]"), int(port), error)
    return f"rpc error: no server is reachable: {reason}"
