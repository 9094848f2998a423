"""The leader routine that destroys sessions whose TTL has passed. Each term starts anew."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import structlog

from lictor.registry.compat.durations import InvalidDuration, parse
from lictor.registry.errors import RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.sessions import DestroySession
from lictor.registry.model.records import Session
from lictor.registry.state.table import Topic
from lictor.runtime.interfaces import Clock

from .routine import LeaderRoutine
from .session_leases import SessionLeases

log = structlog.get_logger("leader")

RETRY: float = 1.0
"""Seconds until a failed session destroy is retried."""

DESTROY_BATCH: int = 256
"""Sessions destroyed together, with one disk write."""

STALL_CHECK_INTERVAL: float = 2.0
"""Seconds between two clock checks while there are leases.

A server that wakes this much too late was stalled, and could not receive renewals.
"""


class SessionExpiry:
    """Tracks session TTLs while this server leads."""

    def __init__(
        self,
        machine: FSM,
        clock: Clock,
        submit: Callable[[AnyCommand], Awaitable[object]],
    ) -> None:
        self._machine = machine
        self._clock = clock
        self._submit = submit
        self._leases = SessionLeases()
        self._ending: dict[str, asyncio.Task[None]] = {}
        """The latest batch of sessions being destroyed, with their tasks."""
        self._changed = asyncio.Event()
        self._routine = LeaderRoutine("sessions")
        machine.listen(self._follow)

    @property
    def active(self) -> int:
        """Number of sessions with a lease."""
        return len(self._leases)

    def lead(self) -> None:
        """Start the routine; every session gets a full lease from now."""
        self._renew_all()
        self._routine.begin(self._expire_leases)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`. The next leader restarts every lease."""
        self._leases.clear()
        return self._routine.end()

    def renew(self, session: Session) -> None:
        """Restart the lease of ``session``."""
        ttl = ttl_of(session)
        if self._routine.is_running and ttl:
            self._leases.renew(session.id, ttl=ttl, now=self._clock.now())
            self._changed.set()

    async def settle(self, session: str) -> None:
        """If ``session`` is being destroyed because it expired, wait for the outcome."""
        if (ending := self._ending.get(session)) is not None:
            await asyncio.wait((ending,))

    def _renew_all(self) -> None:
        self._leases.clear()
        for session in self._machine.state.sessions.rows.values():
            ttl = ttl_of(session)
            if ttl:
                self._leases.renew(session.id, ttl=ttl, now=self._clock.now())
        self._changed.set()

    def _follow(self, topics: set[Topic]) -> None:
        if not self._routine.is_running:
            return
        if not topics:
            self._renew_all()
            return
        if ("sessions",) not in topics:
            return
        rows = self._machine.state.sessions.rows
        if len(topics) > len(rows) + len(self._leases):  # as after the removal of a large node
            keys = [key for key in (*self._leases, *rows) if ("sessions", "key", key) in topics]
        else:
            keys = [topic[2] for topic in topics if topic[:2] == ("sessions", "key")]
        for key in keys:
            session = rows.get(key)
            if session is None:
                self._leases.cancel(str(key))
            elif not self._leases.holds(session.id):
                self.renew(session)

    async def _expire_leases(self) -> None:
        clock, begin = self._clock, asyncio.get_running_loop().create_task
        while True:
            self._changed.clear()
            until = self._leases.next_deadline()
            if until is not None:
                until = min(until, clock.now() + STALL_CHECK_INTERVAL)
            await clock.wait(self._changed, until=until)
            if until is not None and clock.now() - until > STALL_CHECK_INTERVAL:
                log.warning("sessions renewed", reason="this server stalled")
                self._renew_all()
            due = self._leases.expire(now=clock.now())
            for start in range(0, len(due), DESTROY_BATCH):
                self._ending = {
                    one: begin(self._end(one)) for one in due[start : start + DESTROY_BATCH]
                }
                await asyncio.gather(*self._ending.values())

    async def _end(self, session: str) -> None:
        if self._leases.holds(session):
            return  # renewed while others were destroyed
        try:
            await self._submit(DestroySession(session))
            log.info("session expired", session=session)
        except RegistryError as error:
            log.warning("session expiry failed", session=session, error=str(error))
            if not self._leases.holds(session):
                self._leases.renew(session, ttl=RETRY / 2, now=self._clock.now())


def ttl_of(session: Session) -> float:
    """The TTL in seconds; 0 for none, or for an unparsable one, which only a restore can bring."""
    try:
        return parse(session.ttl) if session.ttl else 0.0
    except InvalidDuration:
        return 0.0
