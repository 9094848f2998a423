"""Sends a proxy's tapped requests to the leader, for both data planes.

It sleeps until the response to a status report says that the proxy is tapped. A report that fails
is not repeated: the next one has the count of matches, which shows the loss.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from math import inf
from random import Random
from typing import Final

import msgspec

from lictor.runtime.interfaces import Clock, uuid4

from .tap import (
    LEASE,
    MAX_PROXY_TAPS,
    Tap,
    TapAssignment,
    TapBatch,
    TapDelivery,
    TappedRequest,
    TapReport,
)
from .telemetry import ProxyReport

INTERVAL: Final = 0.5
IDLE_INTERVAL: Final = 2.0
"""Seconds between two reports while nothing matches."""
SEND_TIMEOUT: Final = 3.0
"""Seconds after which a sender gives up on a report."""
MAX_REPORT_BYTES: Final = 256 << 10
"""Of the records in one report, divided equally among the taps that have any."""


@dataclass(slots=True)
class _Session:
    tap: Tap
    id: str
    expires: float = 0.0
    matched: int = 0
    incomplete: bool = False
    requests: list[TappedRequest] = field(default_factory=list)

    def deliver(self, max_bytes: int) -> TapDelivery:
        requests, self.requests, kept = self.requests, [], []
        for request in sorted(requests, key=lambda each: each.time)[: self.tap.limit]:
            if (max_bytes := max_bytes - len(msgspec.json.encode(request))) < 0:
                break
            kept.append(request)
        return TapDelivery(
            id=self.tap.id,
            service=self.tap.service,
            session=self.id,
            matched=self.matched,
            requests=tuple(kept),
            incomplete=self.incomplete,
            outgoing=self.tap.filter.outgoing,
        )


class TapForwarder:
    """The taps of one proxy."""

    def __init__(
        self,
        clock: Clock,
        rng: Random,
        collect: Callable[[tuple[Tap, ...]], Awaitable[Sequence[TapBatch]]],
        send: Callable[[TapReport], Awaitable[TapAssignment | None]],
    ) -> None:
        """``collect`` calls that method of every buffer. ``send`` gives ``None`` if it fails."""
        self._clock = clock
        self._rng = rng
        self._collect = collect
        self._send = send
        self._proxy = TapReport(proxy_id="", service="")
        self._sessions: dict[str, _Session] = {}
        self._woken = asyncio.Event()
        self._forwarding = asyncio.Lock()
        self._due = -inf

    def wake(self, report: ProxyReport) -> None:
        """Note that the leader has a tap for the proxy that sent ``report``."""
        self._proxy = TapReport(node=report.node, proxy_id=report.proxy_id, service=report.service)
        self._due = -inf
        self._woken.set()

    async def run(self) -> None:
        """Forward whenever there are taps, until cancelled."""
        while True:
            if not self._sessions:
                await self._woken.wait()
            self._woken.clear()
            await self._forward()
            await self._clock.sleep(INTERVAL)

    async def flush(self) -> None:
        """Send the last records of a proxy that stops."""
        if self._sessions:
            await self._forward()

    @property
    def _taps(self) -> tuple[Tap, ...]:
        return tuple(session.tap for session in self._sessions.values())

    async def _forward(self) -> None:
        async with self._forwarding:
            taps = self._taps
            self._add(await self._collect(taps))
            busy = sum(bool(session.requests) for session in self._sessions.values())
            if not busy and self._clock.now() < self._due:
                return
            share = MAX_REPORT_BYTES // max(busy, 1)
            deliveries = tuple(session.deliver(share) for session in self._sessions.values())
            report = msgspec.structs.replace(self._proxy, deliveries=deliveries)
            assignment = await self._send(report)
            self._assign(assignment or TapAssignment(), self._clock.now())
            if self._taps != taps:
                self._add(await self._collect(self._taps))
                self._due = -inf  # the next report confirms that the proxy is attached

    def _add(self, batches: Iterable[TapBatch]) -> None:
        for batch in batches:
            if session := self._sessions.get(batch.id):
                session.matched += batch.matched
                session.requests += batch.requests
                session.incomplete |= batch.incomplete

    def _assign(self, assignment: TapAssignment, now: float) -> None:
        """Renew the assigned taps. The others last until they expire, if the list is incomplete."""
        sessions = []
        for tap in assignment.taps:
            session = self._sessions.pop(tap.id, None) or _Session(tap, uuid4(self._rng))
            session.tap, session.expires = tap, now + LEASE
            sessions.append(session)
        if not assignment.complete:
            sessions += (each for each in self._sessions.values() if now < each.expires)
        self._sessions = {session.tap.id: session for session in sessions[:MAX_PROXY_TAPS]}
        self._due = now + IDLE_INTERVAL
