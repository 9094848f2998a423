"""Reads one tap from the leader, for a client of this agent.

A task reads at its own pace, so that a slow client loses records, which are counted, and not the
lease. The leader authorizes every read.
"""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec
import structlog
from msgspec.structs import replace

from lictor.connect.traffic.tap import LEASE, MAX_RATE, TappedRequest
from lictor.registry.backend.interface import Backend
from lictor.registry.errors import NoLeader, Overloaded, RegistryError, Unavailable
from lictor.registry.model.operator.mesh import CloseTap, ReadTap
from lictor.registry.model.tap import TapInstance, TapPage, TapUpdate
from lictor.registry.rpc.timeouts import within
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import cancel_and_wait

log = structlog.get_logger("agent")

READ_INTERVAL: Final = 0.5
READ_TIMEOUT: Final = 3.0
MAX_PENDING: Final = 2 * MAX_RATE
"""Records that wait for a slow client."""
SESSION_READS: Final = int(2 * LEASE / READ_INTERVAL)
"""Reads without a proxy's session after which it cannot come back."""


class TapProgress:
    """Turns the leader's pages into the client's updates. Pure."""

    def __init__(self) -> None:
        self.status = TapUpdate()
        """The next update, without its requests and instances."""
        self._pending: list[TappedRequest] = []
        self._sessions: dict[str, tuple[int, int]] = {}
        """The matches of each, and the last read that had it."""
        self._reads = 0
        self._instances: tuple[TapInstance, ...] | None = None
        self._sent_instances: tuple[TapInstance, ...] | None = None

    def add(self, page: TapPage) -> None:
        """Queue the records of ``page``. Any other match that it counts was dropped somewhere."""
        self._reads += 1
        matched = 0
        for session, count in page.matched.items():
            before, _ = self._sessions.get(session, (0, 0))
            matched += max(0, count - before)
            self._sessions[session] = (max(count, before), self._reads)
        oldest = self._reads - SESSION_READS
        self._sessions = {key: row for key, row in self._sessions.items() if row[1] > oldest}
        kept = page.requests[: min(matched, MAX_PENDING - len(self._pending))]
        self._pending += kept
        self._instances = page.instances
        self.status = replace(
            self.status,
            dropped=self.status.dropped + matched - len(kept),
            omitted=page.omitted,
            incomplete=self.status.incomplete or page.incomplete,
            warning="",
        )

    def take(self) -> TapUpdate:
        """What is new since the last call."""
        requests, self._pending = sorted(self._pending, key=lambda each: each.time), []
        changed = self._instances if self._instances != self._sent_instances else None
        self._sent_instances = self._instances
        return replace(self.status, requests=tuple(requests), instances=changed)


class TapReader:
    """The body of a tap's response: one :class:`TapUpdate` in JSON per line."""

    def __init__(self, servers: Backend, clock: Clock, read: ReadTap, first: TapPage) -> None:
        self._servers = servers
        self._clock = clock
        self._read = read
        self._progress = TapProgress()
        self._progress.status = TapUpdate(outgoing=read.spec.filter.outgoing)
        self._progress.add(first)
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._ended = False

    async def next(self) -> bytes:
        """The next line; empty at the end."""
        if self._ended:
            return b""
        if self._task is None:  # not earlier: a response that is never sent is never closed
            self._task = asyncio.create_task(self._run())
        else:
            await self._changed.wait()
        self._changed.clear()
        if self._task.done():
            self._ended = True
            self._task.result()
        return msgspec.json.encode(self._progress.take()) + b"\n"

    async def close(self) -> None:
        """Stop reading, and end the tap."""
        await cancel_and_wait(self._task)
        self._task = None
        try:
            call = self._servers.operate(CloseTap(self._read.spec))
            await within(self._clock, READ_INTERVAL, call, peer="the leader")
        except RegistryError as error:
            log.debug("tap left to expire", error=str(error))

    async def _run(self) -> None:
        progress, renewed = self._progress, self._clock.now()
        while not progress.status.error:
            await self._clock.sleep(READ_INTERVAL)
            expires = renewed + LEASE - READ_TIMEOUT  # a proxy's own lease may be a little older
            try:
                call = self._servers.operate(self._read)
                progress.add(await within(self._clock, READ_TIMEOUT, call, peer="the leader"))
                renewed = self._clock.now()
            except Overloaded as error:  # the tap may have had to make room for another
                progress.status = replace(progress.status, warning=str(error), interrupted=True)
            except (NoLeader, Unavailable) as error:
                progress.status = replace(progress.status, warning=str(error))
            except RegistryError as error:
                progress.status = replace(progress.status, error=str(error))
            finally:
                self._changed.set()
            if self._clock.now() >= expires:
                progress.status = replace(progress.status, interrupted=True)
