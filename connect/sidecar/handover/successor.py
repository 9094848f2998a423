"""The new proxy's side of a handover.

There can be several predecessors: an earlier one keeps a service that its successor cannot serve.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping
from typing import Final

import structlog

from lictor.connect.proxy.handover import Borrow, Hello, Refused, State, TakeOver
from lictor.runtime.interfaces import Clock

from . import rendezvous
from .channel import REPLY_TIMEOUT, Channel
from .interfaces import HandoverFailed, Served
from .worker_sockets import borrow, collect

READY_TIMEOUT: Final = 30.0
"""Seconds to become ready; less than a predecessor waits."""
STRAGGLER_TIMEOUT: Final = 3.0
"""Seconds without a further service becoming ready, after which the others go ahead."""
POLL_INTERVAL: Final = 0.05
LATE_POLL_INTERVAL: Final = 1.0
SCANS: Final = 3
"""Searches for predecessors, since one may be replaced between a search and our greeting."""

log = structlog.get_logger("proxy")


class Successor:
    """Takes the sockets for ``proxies`` from the predecessors."""

    def __init__(self, clock: Clock, proxies: Mapping[str, Served]) -> None:
        self._clock = clock
        self._proxies = proxies
        self._states: dict[Channel, State] = {}
        self.pids: set[int] = set()
        """Of the predecessors that it has found."""

    @property
    def has_predecessor(self) -> bool:
        """Whether there is something to take over."""
        return any(not each.closed.is_set() for each in self._states)

    def waits_for(self, proxy_id: str) -> bool:
        """Whether a predecessor still serves ``proxy_id``."""
        return bool(self._serving(proxy_id))

    async def greet(self, prefix: str) -> None:
        """Find the predecessors. Raises HandoverFailed."""
        seen: set[str] = set()
        try:
            for _ in range(SCANS):
                # in one order, so that two successors do not refuse each other
                for name in sorted(rendezvous.names(prefix) - seen):
                    seen.add(name)
                    if connected := rendezvous.connect(name):
                        await self._exchange(Channel(connected), Hello())
        except OSError as error:
            raise HandoverFailed(f"cannot search for it: {error}") from error
        self.pids = {pid for each in self._states if (pid := each.peer)}
        if sum(not each.replaced for each in self._states.values()) > 1:
            raise HandoverFailed("several such proxies are running; stop all but one")

    async def borrow(self, request: Borrow, problems: set[str]) -> list[socket.socket]:
        """The sockets of a listener, from the predecessors that have our ``problems`` too."""
        states = self._serving(request.proxy_id) if request.service else self._states
        return await collect(
            borrow(channel, request, REPLY_TIMEOUT)
            for channel, state in states.items()
            if problems.issubset(state.proxies.get(request.proxy_id, ()))
        )

    async def wait_until_ready(self, has_started: Callable[[], bool]) -> None:
        """Wait until we serve what the predecessors do, or all that we can.

        Raises:
            HandoverFailed: we serve nothing of it.
        """
        clock, most = self._clock, 0
        deadline = until = clock.now() + READY_TIMEOUT
        while self.has_predecessor:
            wanted = self._wanted()
            ready = sum(map(self._is_ready, wanted))
            if ready > most:
                most, until = ready, min(clock.now() + STRAGGLER_TIMEOUT, deadline)
            if has_started() and (ready == len(wanted) or (ready and clock.now() >= until)):
                return
            if clock.now() >= deadline:
                raise HandoverFailed(f"this process was not ready within {READY_TIMEOUT:.0f}s")
            await clock.sleep(POLL_INTERVAL)

    async def take_over(self) -> None:
        """Make the predecessors give up what we serve. Raises HandoverFailed."""
        for channel, state in tuple(self._states.items()):
            await self._exchange(channel, TakeOver(tuple(filter(self._is_ready, state.proxies))))
            if channel in self._states and not self._states[channel].proxies:
                self._forget(channel)

    async def take_the_rest(self) -> None:
        """Take over each remaining service once we serve it."""
        for proxy_id in sorted(self._wanted()):
            log.warning("the previous process keeps a service that is not ready", proxy=proxy_id)
        while self._states:
            await self._clock.sleep(LATE_POLL_INTERVAL)
            try:
                await self.take_over()
            except HandoverFailed as failure:
                log.warning("cannot take over from the previous process", error=str(failure))

    def close(self) -> None:
        """Leave the predecessors as they are."""
        for channel in tuple(self._states):
            self._forget(channel)

    async def _exchange(self, channel: Channel, request: Hello | TakeOver) -> None:
        try:
            reply, _ = await channel.ask(request)
        except TimeoutError:
            if isinstance(request, TakeOver):  # it obeys if it ever continues, so we must stay
                return
            reply = Refused(f"process {channel.peer} does not respond")
        except OSError:  # it has exited
            self._forget(channel)
            return
        if not isinstance(reply, State):
            self._forget(channel)
            raise HandoverFailed(reply.reason if isinstance(reply, Refused) else "invalid reply")
        self._states[channel] = reply

    def _forget(self, channel: Channel) -> None:
        self._states.pop(channel, None)
        channel.close()

    def _serving(self, proxy_id: str) -> dict[Channel, State]:
        return {
            channel: state
            for channel, state in self._states.items()
            if proxy_id in state.proxies and not channel.closed.is_set()
        }

    def _wanted(self) -> set[str]:
        return {key for each in self._states.values() for key in each.proxies if self._serving(key)}

    def _is_ready(self, proxy_id: str) -> bool:
        """Whether we serve ``proxy_id`` at least as well as its predecessors."""
        proxy = self._proxies.get(proxy_id)
        if proxy is None or not proxy.is_settled:
            return False
        states = self._serving(proxy_id).values()
        return all(proxy.problems().issubset(each.proxies[proxy_id]) for each in states)
