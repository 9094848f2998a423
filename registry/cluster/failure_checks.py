"""The leader's own check of the members that gossip reports as failed.

A server that was cut off has healthy members as failed, and may lead before they have refuted it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.membership.pool import Pool
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import TaskSet, cancel_and_wait

NEW_LEADER_GRACE: Final = 3.0
"""Seconds in which a new leader confirms no failure: the network may only just be returning."""

RETRY_INTERVAL: Final = 0.5
"""Seconds between two attempts during that grace, and between two rechecks."""

RECHECK_PERIOD: Final = 900.0
"""Seconds for which a failed member is rechecked. Gossip alone takes 30 s or more to find it."""

MAX_CHECKS: Final = 128
"""Members that are contacted at the same time."""


class FailureChecks:
    """Confirms the failures in ``pool``, and calls ``checked`` when it has a result."""

    def __init__(self, clock: Clock, pool: Pool, checked: Callable[[], None]) -> None:
        self._clock = clock
        self._pool = pool
        self._checked = checked
        self._grace_until: float | None = None
        self._checks: dict[str, asyncio.Task[None]] = {}
        """A finished check has confirmed the failure: any change of the member removes it."""
        self._slots = asyncio.Semaphore(MAX_CHECKS)
        self._recheck_turn = asyncio.Lock()
        self._tasks = TaskSet()

    def lead(self) -> None:
        """Record that this server leads."""
        if self._grace_until is None:
            self._grace_until = self._clock.now() + NEW_LEADER_GRACE

    def is_confirmed(self, name: str) -> bool:
        """Whether the failed member ``name`` did not answer. The first call starts the check."""
        if name not in self._checks:
            self._checks[name] = self._tasks.start(self._check(name))
        return self._checks[name].done()

    def note(self, member: Member) -> None:
        """Discard the check of a member that has changed. A leader checks a failure at once."""
        self._checks.pop(member.name, None)
        if member.status is MemberStatus.FAILED and self._grace_until is not None:
            self.is_confirmed(member.name)

    def reset(self) -> None:
        """Discard all checks, because this server does not lead."""
        self._grace_until = None
        self._checks.clear()

    async def close(self) -> None:
        """Cancel all checks."""
        self.reset()
        await cancel_and_wait(*self._tasks)

    async def _check(self, name: str) -> None:
        check = asyncio.current_task()
        while self._checks.get(name) is check:
            async with self._slots:
                await self._pool.reconnect(name)
            if self._clock.now() >= (self._grace_until or 0.0):
                self._tasks.start(self._recheck(name, check))
                self._checked()
                return
            await self._clock.sleep(RETRY_INTERVAL)

    async def _recheck(self, name: str, check: object) -> None:
        until = self._clock.now() + RECHECK_PERIOD
        while True:
            async with self._recheck_turn:
                if self._checks.get(name) is not check or self._clock.now() >= until:
                    return
                await self._clock.sleep(RETRY_INTERVAL)
                if await self._pool.reconnect(name):
                    return  # it is back, or the pool refuses it
