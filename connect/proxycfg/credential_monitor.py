"""Follows whether the agent accepts a proxy's token and certificate.

Invariants
    C1  A rejection ends only when the essential watches succeed, so neither an outage nor another
        bad credential opens the proxy again, or extends its time.
    C2  While it lasts, a failed watch is repeated only from here.
"""

from __future__ import annotations

import asyncio
from math import inf
from typing import Final

from lictor.runtime.credentials import POLL_INTERVAL, RejectionBackoff
from lictor.runtime.interfaces import Clock
from lictor.runtime.logs.library_log import LibraryLog

from .agent_api import MAX_BACKOFF, Agent, AgentFailure, Authenticated, Question, credential_of
from .credential_grace import Closure
from .rejections import is_denial, is_rejection, is_removal, lacks_permission, permissions
from .watch_set import WatchSet

MAX_RETRY_DELAY: Final = 5.0
"""Seconds between attempts with a rejected credential, whose permissions may be restored."""
RECHECK_INTERVAL: Final = 4.0
"""Seconds between checks that the token still has its permissions."""

log = LibraryLog("proxy", fallback="lictor.mesh")


class CredentialMonitor:
    """Restarts ``watches`` with a new credential, and holds them back with a rejected one."""

    def __init__(self, agent: Agent, clock: Clock, watches: WatchSet, grace: float) -> None:
        self._agent = agent
        self._clock = clock
        self._watches = watches
        self._grace = grace
        self._backoff = RejectionBackoff(limit=MAX_RETRY_DELAY)
        self._service = ""
        self._essential: tuple[Question, ...] = ()
        self._task: asyncio.Task[None] | None = None
        """Confirms a denial, or repeats the rejected watches."""
        self._is_host_removed = False
        self.rejection = ""
        """Why the credential is not accepted; empty if it is."""

    @property
    def closure(self) -> Closure | None:
        """When the proxy fails closed; ``None`` unless its credential is rejected."""
        if self._backoff.since is None:
            return None
        if self._is_host_removed:
            return Closure(-inf, "the proxy's host is no longer a member of the cluster")
        reason = f"the proxy's token or certificate was rejected for {self._grace:g} seconds"
        return Closure(self._backoff.since + self._grace, reason)

    async def follow(self, *, rechecks: bool) -> None:
        """Move the watches to each new credential, until cancelled.

        A blocking query would keep the old token, and what ACLs hid from it, until it returns.
        With ``rechecks``, the permissions of a credential that cannot change are checked too.
        """
        if rechecks or isinstance(self._agent, Authenticated):
            self._watches.group.create_task(self._recheck())
        if not isinstance(self._agent, Authenticated):
            return
        current = self._agent.credential()
        while True:
            await self._clock.sleep(POLL_INTERVAL)
            before, current = current, self._agent.credential()
            if current != before:
                log.info("credential replaced")
                self._watches.restart()

    def update(self, service: str, essential: tuple[Question, ...]) -> None:
        """Examine the watches without which the proxy of ``service`` must not serve."""
        self._service, self._essential = service, essential
        failures = self._failures().values()
        self._is_host_removed |= any(map(is_removal, failures))
        if self.rejection:
            if not failures and all(each in self._watches.responses for each in essential):
                self._accept()  # C1
        elif failure := next(filter(is_rejection, failures), None):
            self._reject(failure)
        elif not (service and any(map(is_denial, failures))):
            self._cancel()
        elif self._task is None:
            self._task = self._watches.group.create_task(self._confirm_denial())

    def _failures(self) -> dict[Question, AgentFailure]:
        failing = self._watches.failing
        return {each: failing[each] for each in self._essential if each in failing}

    async def _recheck(self) -> None:
        """Repeat the watches after a loss of permissions, which need not end a blocking query."""
        while True:
            await self._clock.sleep(RECHECK_INTERVAL)
            is_working = self._service and not self._failures()
            if is_working and not all(await permissions(self._agent, self._service)):
                self._watches.restart()

    async def _confirm_denial(self) -> None:
        while not await lacks_permission(self._agent, self._service):
            await self._clock.sleep(MAX_BACKOFF)
        self._task = None
        if failure := next(filter(is_denial, self._failures().values()), None):
            self._reject(failure)
        self._watches.changed.set()

    async def _retry(self) -> None:
        clock = self._clock
        while True:
            credential = credential_of(self._agent)
            self._backoff.rejected(credential, now=clock.now())
            await clock.sleep(self._backoff.delay(credential, now=clock.now()))
            self._watches.retry(self._essential)

    def _reject(self, failure: AgentFailure) -> None:
        self._cancel()
        self.rejection = str(failure)
        self._backoff.rejected(credential_of(self._agent), now=self._clock.now())
        log.error("credential rejected", service=self._service, error=self.rejection)
        self._watches.hold()  # C2
        self._task = self._watches.group.create_task(self._retry())

    def _accept(self) -> None:
        self._cancel()
        self.rejection = ""
        self._is_host_removed = False
        self._backoff.accepted()
        log.info("credential accepted", service=self._service)
        self._watches.release()

    def _cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task = None
