"""The running proxy's side of a handover.

Invariants
    P1  It accepts on every socket until a successor has said that it serves that proxy.
    P2  At most one successor is between its greeting and its first takeover.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog

from lictor.connect.proxy import handover
from lictor.connect.proxy.handover import Borrow, Hello, Refused, Sockets, State, TakeOver
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .channel import Channel, Reply, Request
from .interfaces import Served
from .rendezvous import trusted_pid

SUCCESSOR_TIMEOUT: Final = 60.0
"""Seconds after which a successor that has not taken over makes way for another."""
ACCEPT_PAUSE: Final = 1.0

log = structlog.get_logger("proxy")


@dataclass(eq=False)
class _Successor:
    pid: int
    has_taken_over: bool = False


class Predecessor:
    """Answers successors. ``on_replaced`` gets the process ID of each one that takes over."""

    def __init__(
        self,
        clock: Clock,
        proxies: Mapping[str, Served],
        lend_admin: Callable[[str], list[socket.socket]],
        on_replaced: Callable[[int], Awaitable[None]],
    ) -> None:
        self._clock = clock
        self._proxies = proxies
        self._lend_admin = lend_admin
        self._on_replaced = on_replaced
        self._candidate: _Successor | None = None
        self.successors = 0
        """How many processes have taken over since this one."""
        self.replaced = asyncio.Event()

    async def serve(self, listener: socket.socket) -> None:
        """Accept successors until cancelled."""
        attending = TaskSet()
        try:
            while True:
                try:
                    connected, _ = await asyncio.get_running_loop().sock_accept(listener)
                except OSError as error:
                    log.warning("cannot accept a successor", error=str(error))
                    await self._clock.sleep(ACCEPT_PAUSE)
                    continue
                if (pid := trusted_pid(connected)) is None:
                    connected.close()
                else:
                    attending.start(self._attend(connected, _Successor(pid)))
                await self._clock.sleep(0)  # a full queue must not starve the other tasks
        finally:
            await cancel_and_wait(*attending)

    async def _attend(self, connected: socket.socket, successor: _Successor) -> None:
        with closing(Channel(connected, partial(self._answer, successor))) as channel:
            await self._clock.wait(channel.closed, until=self._clock.now() + SUCCESSOR_TIMEOUT)
            if successor.has_taken_over:
                await channel.closed.wait()
        if self._candidate is successor:
            self._candidate = None
            log.warning("a successor did not take over", pid=successor.pid)

    async def _answer(self, successor: _Successor, request: Request) -> Reply:
        if isinstance(request, Hello):
            return self._greet(successor, request), []
        if self._candidate is not successor and not successor.has_taken_over:
            return Refused("this successor was not admitted"), []
        if isinstance(request, Borrow):
            return Sockets(request.listener, request.address), await self._lend(request)
        await self._give_up(successor, request)
        return self._state(), []

    def _greet(self, successor: _Successor, hello: Hello) -> State | Refused:
        if handover.VERSION not in hello.versions:
            return Refused(f"it speaks only version {handover.VERSION} of the handover protocol")
        if self._candidate is not None:  # P2
            return Refused(f"process {self._candidate.pid} is already replacing it")
        self._candidate = successor
        return self._state()

    def _state(self) -> State:
        serving = {key: each for key, each in self._proxies.items() if each.service}
        problems = {key: tuple(sorted(each.problems())) for key, each in serving.items()}
        return State(problems, replaced=self.successors > 0)

    async def _lend(self, request: Borrow) -> list[socket.socket]:
        if not request.service and request.listener == handover.ADMIN:
            return self._lend_admin(request.address)
        proxy = self._proxies.get(request.proxy_id)
        return await proxy.lend(request) if proxy and proxy.service == request.service else []

    async def _give_up(self, successor: _Successor, request: TakeOver) -> None:
        if not successor.has_taken_over:
            successor.has_taken_over, self._candidate = True, None
            self.successors += 1
            await self._on_replaced(successor.pid)
        taken = set(request.proxies)
        for proxy_id, proxy in tuple(self._proxies.items()):
            if proxy_id in taken or not proxy.service:  # P1: the latter has no socket
                proxy.retire()
        self.replaced.set()
