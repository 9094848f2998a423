"""One process in the line of a proxy: first a successor, and later a predecessor."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Final

import structlog

from lictor.connect.proxy.handover import ADMIN, Borrow
from lictor.connect.sidecar.admin import AdminServer, Get
from lictor.connect.sidecar.options import Plan
from lictor.connect.sidecar.startup import Statuses, wait_until_started
from lictor.process.systemd import Notifier
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import cancel_and_wait

from . import lingering, rendezvous
from .interfaces import HandoverFailed, Served
from .predecessor import SUCCESSOR_TIMEOUT, Predecessor
from .successor import Successor

MAX_LINGERING: Final = 8
"""Replaced processes of one proxy that may wait for their connections to end."""

log = structlog.get_logger("proxy")


class Generation:
    """Takes over, serves the admin address, and hands over. ``prefix`` identifies the proxy."""

    def __init__(self, clock: Clock, plan: Plan, prefix: str, stopping: asyncio.Event) -> None:
        self._clock = clock
        self._plan = plan
        self._prefix = prefix
        self._stopping = stopping
        self._notifier = Notifier(clock)
        self._admin: AdminServer | None = None
        self._draining: asyncio.Task[None] | None = None
        self._greeted_at = clock.now()
        self.proxies: dict[str, Served] = {}
        """Those of this process that have neither retired nor stopped, by proxy ID."""
        self.successor = Successor(clock, self.proxies)
        self._predecessor = Predecessor(clock, self.proxies, self._lend_admin, self._on_replaced)
        self.replaced = self._predecessor.replaced
        self.is_in_charge = False
        """Whether it has taken over, or had nothing to take over."""

    async def open(self, get: Get) -> None:
        """Find the predecessors, and bind the admin address. Raises HandoverFailed, AdminFailed."""
        plan, successor = self._plan, self.successor
        if plan.replace:
            await successor.greet(self._prefix)
        if plan.detach and not successor.has_predecessor:
            raise HandoverFailed(
                "none was found. It must have the same user, agent address, and proxy ID or"
                " -filter. A version without -replace must be restarted."
            )
        if plan.replace and not successor.has_predecessor:
            log.info("found no proxy to replace")
        self.is_in_charge = not successor.has_predecessor
        if plan.admin is not None:
            borrowed = await successor.borrow(Borrow(ADMIN, str(plan.admin)), set())
            self._admin = AdminServer(plan.admin, get)
            await self._admin.bind(borrowed)
            if not borrowed:
                self._admin.start()

    async def run(self, has_started: Callable[[], bool], took_over: Callable[[], None]) -> None:
        """Take over, and answer successors until the process stops. Raises HandoverFailed."""
        await self.successor.wait_until_ready(has_started)
        if self._stopping.is_set():
            return
        if not self.is_in_charge and self._clock.now() >= self._greeted_at + SUCCESSOR_TIMEOUT:
            raise HandoverFailed("it has stopped waiting for this process")
        # before the takeover, so that the next successor cannot miss us
        with self._listen() as listener:
            if self._admin is not None:
                self._admin.start()
            if not self.is_in_charge:
                await self.successor.take_over()
                self.is_in_charge = True
                log.info("took over")
            took_over()
            rest = asyncio.ensure_future(self.successor.take_the_rest())
            serving = asyncio.ensure_future(self._predecessor.serve(listener)) if listener else None
            try:
                await self._stopping.wait()
            finally:
                if self._notifier.is_enabled and not self._predecessor.successors:
                    pids, timeout = self.successor.pids, self._plan.drain_timeout
                    draining = lingering.drain(self._clock, self._prefix, pids, timeout)
                    self._draining = asyncio.create_task(draining)
                await cancel_and_wait(rest, serving)

    async def report_start(self, statuses: Statuses) -> None:
        """Notify systemd once the proxies serve, and return when the process stops."""
        if self._notifier.is_enabled and not self._plan.detach:  # that is a reload
            await wait_until_started(self._clock, statuses)
            self._notifier.ready()
        await self._stopping.wait()

    async def close(self) -> None:
        """Close the admin address and the connections to predecessors, and let those drain."""
        self.successor.close()
        await self._close_admin()
        if self._draining is not None:
            await self._draining

    def _listen(self) -> AbstractContextManager[socket.socket | None]:
        try:
            return rendezvous.listen(self._prefix)
        except OSError as error:  # a sandbox may forbid Unix sockets
            log.warning("this process cannot be replaced", error=str(error))
            return nullcontext()

    async def _close_admin(self) -> None:
        admin, self._admin = self._admin, None
        if admin is not None:
            await admin.finish()

    def _lend_admin(self, address: str) -> list[socket.socket]:
        return self._admin.sockets() if self._admin and str(self._plan.admin) == address else []

    async def _on_replaced(self, pid: int) -> None:
        if self._predecessor.successors == 1:
            log.info("replaced by a successor", pid=pid)
            self._notifier.replaced_by(pid)
            await self.close()
        elif self._predecessor.successors > MAX_LINGERING and not self.proxies:
            log.warning("too many replaced processes; this one drains")
            self._stopping.set()
