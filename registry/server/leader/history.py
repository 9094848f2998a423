"""The leader's part in history and audit: it replicates the limits, and what agents report."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final

import structlog

from lictor.registry.errors import RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.limits.rate_limits import Limit, TokenBucket
from lictor.registry.model.acl import ANONYMOUS_ID, UNKNOWN_TOKEN
from lictor.registry.model.audit import MAX_TEXT, AuditEvent, within_report_limit
from lictor.registry.model.commands.history import RecordAudit, SetFairRetention, SetRetention
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.history import Retention
from lictor.registry.model.operator.audit import AuditedRequest
from lictor.registry.queries.token_lookup import accessor_of
from lictor.runtime.interfaces import Clock
from lictor.runtime.lru import LRUMap

from .routine import LeaderRoutine

log = structlog.get_logger("leader")

RETRY_INTERVAL: Final = 5.0
"""Seconds between two attempts to write the limits."""
MAX_EVENTS: Final = 256
"""In one report."""

DENIALS: Final = Limit("denied writes", 1.0, 100)
CHANGES: Final = Limit("changes at an agent", 10.0, 1024)
UNVERIFIED: Final = Limit("requests in anonymous reports", 1.0, 100)
"""The rates at which one sender's requests are recorded, so that it cannot flush the audit log."""
ALL_DENIALS: Final = Limit("denied writes of all senders", 10.0, 1000)
"""Any caller can cause denials at every agent."""
MAX_SENDERS: Final = 16_384
SUMMARY_INTERVAL: Final = 10.0
"""Seconds between two records of how many events were left out."""


class HistoryRoutine:
    """Writes the leader's ``retention`` if the state has another, and audit events."""

    def __init__(
        self,
        machine: FSM,
        clock: Clock,
        submit: Callable[[AnyCommand], Awaitable[object]],
        retention: Retention,
        *,
        acls_enabled: bool,
    ) -> None:
        self._machine = machine
        self._clock = clock
        self._submit = submit
        self._retention = retention
        self._acls_enabled = acls_enabled
        self._denials = TokenBucket(ALL_DENIALS, now=clock.now())
        self._sender_buckets: LRUMap[tuple[str, str, bool], TokenBucket] = LRUMap(MAX_SENDERS)
        self._left_out = 0
        self._wake = asyncio.Event()
        self._routine = LeaderRoutine("history")

    def lead(self) -> None:
        """Start the routine."""
        self._routine.begin(self._run)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`."""
        return self._routine.end()

    async def report(
        self, requests: Sequence[AuditedRequest], *, left_out: int, sender: str | None
    ) -> bool:
        """Record ``requests``. ``left_out`` counts those that the agent could not queue.

        ``sender`` is the accessor of the agent's token; ``None`` if the agent is not verified.
        The result is false if its rate limit did not suffice for all of them.

        Raises:
            RegistryError: they may not be recorded; the agent sends them again.
        """
        if not self._machine.state.retention.audit_max_bytes:
            return True
        events = tuple(
            AuditEvent(
                self._accessor(each.secret),
                each.address[:MAX_TEXT],
                each.operation[:MAX_TEXT],
                tuple(name[:MAX_TEXT] for name in within_report_limit(each.objects)),
                each.denied,
            )
            for each in requests[:MAX_EVENTS]
            if self._admits(each, sender)
        )
        if events:
            await self._submit(RecordAudit(events))
        self._left_out += max(0, left_out) + len(requests) - len(events)
        if self._left_out:
            self._wake.set()
        return len(events) == len(requests)

    def _admits(self, request: AuditedRequest, sender: str | None) -> bool:
        """Take one record from the bucket of the sender, or else of the request's own token."""
        if not (request.denied or self._acls_enabled):
            return True
        now, node = self._clock.now(), request.node.lower()
        if sender is None:
            key, limit = (self._accessor(request.secret), "", request.denied), UNVERIFIED
        else:  # agents may share a token, but a name that is made up gets no bucket of its own
            key = (sender, node if node in self._machine.state.nodes.rows else "", request.denied)
            limit = DENIALS if request.denied else CHANGES
        bucket = self._sender_buckets.setdefault(key, TokenBucket(limit, now=now))
        self._sender_buckets.move_to_end(key)
        size = sum(min(len(name), MAX_TEXT) for name in within_report_limit(request.objects))
        return all(  # a long record counts as several
            bucket.take(now=now) and (not request.denied or self._denials.take(now=now))
            for _ in range(1 + size // (2 * MAX_TEXT))
        )

    def _accessor(self, secret: str) -> str:
        if not self._acls_enabled:
            return ""
        if not secret:
            return ANONYMOUS_ID
        return accessor_of(self._machine.state, secret) or UNKNOWN_TOKEN

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._write_limits())
            await self._summarize()

    async def _write_limits(self) -> None:
        while self._machine.state.retention != self._retention:
            if not await self._write(self._retention):
                await self._clock.sleep(RETRY_INTERVAL)

    async def _write(self, retention: Retention) -> bool:
        kind = SetFairRetention if retention.fair else SetRetention
        try:
            await self._submit(kind(retention))
        except RegistryError as error:
            log.debug("history limits not written", error=str(error))
            return False
        return True

    async def _summarize(self) -> None:
        while True:
            await self._wake.wait()
            await self._clock.sleep(SUMMARY_INTERVAL)
            count = self._left_out
            try:
                await self._submit(
                    RecordAudit((AuditEvent("", "", "left-out", (str(count),), denied=True),))
                )
            except RegistryError as error:
                log.warning("audit summary not written", error=str(error))
                continue
            self._left_out -= count
            if not self._left_out:
                self._wake.clear()
