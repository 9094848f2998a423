"""Sends the leader the requests that belong in the audit log and leave no command in Raft."""

from __future__ import annotations

import asyncio
from typing import Final

import structlog

from lictor.registry.backend.interface import Backend
from lictor.registry.errors import PermissionDenied, RegistryError
from lictor.registry.model.operator.audit import AuditedRequest, ReportAudit
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import cancel_and_wait

from .acl.tokens import AgentTokens

log = structlog.get_logger("agent")

MAX_PENDING: Final = 1024
MAX_PENDING_FOR_DENIALS: Final = 128
"""A denial is queued only below this length, so that denials cannot displace the rest."""
BATCH: Final = 256

INTERVAL: Final = 0.1
RETRY_INTERVAL: Final = 2.0


class AuditReporter:
    """A bounded queue with a sender. Requests never wait for it."""

    def __init__(self, servers: Backend, clock: Clock, tokens: AgentTokens | None) -> None:
        """``tokens`` is ``None`` without ACLs."""
        self._tokens = tokens
        self._is_denied = False
        self._servers = servers
        self._clock = clock
        self._pending: list[AuditedRequest] = []
        self._left_out = 0
        self._task: asyncio.Task[None] | None = None

    def report(self, request: AuditedRequest) -> None:
        """Queue ``request``, or count it if the queue is full."""
        if len(self._pending) < (MAX_PENDING_FOR_DENIALS if request.denied else MAX_PENDING):
            self._pending.append(request)
        else:
            self._left_out += 1
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._send())

    async def close(self) -> None:
        """Stop sending."""
        await cancel_and_wait(self._task)

    async def _send(self) -> None:
        while self._pending:
            request = ReportAudit(tuple(self._pending[:BATCH]), self._left_out)
            try:
                await self._operate(request)
            except PermissionDenied:  # a retry would only hold up the later ones
                self._left_out += len(request.requests) + request.left_out
            except RegistryError as error:
                log.debug("audit events not sent", error=str(error))
                await self._clock.sleep(RETRY_INTERVAL)
                continue
            del self._pending[: len(request.requests)]
            self._left_out -= request.left_out
            await self._clock.sleep(INTERVAL)

    async def _operate(self, request: ReportAudit) -> None:
        """Send with the agent token, or else anonymously: the leader then records less."""
        if self._tokens is not None and self._tokens.agent:
            try:
                await self._servers.with_token(self._tokens.agent).operate(request)
            except PermissionDenied as error:
                if not self._is_denied:
                    log.warning("audit report blocked by ACLs", error=str(error))
                self._is_denied = True
            else:
                self._is_denied = False
                return
        await self._servers.operate(request)
