"""One service's proxy as a party to handovers: where its workers get a socket that is in use."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable
from typing import Final

from msgspec.structs import replace

from lictor.connect.proxy.handover import Borrow
from lictor.connect.proxy.parent.supervisor import Supervisor
from lictor.connect.proxy.worker.exposed import EXPOSED_PORT
from lictor.connect.proxy.worker.listeners import PUBLIC
from lictor.connect.proxycfg.watcher import ConfigWatcher
from lictor.runtime.interfaces import Clock

from .successor import POLL_INTERVAL, Successor
from .worker_sockets import WorkerSockets, collect

LOAD_TIMEOUT: Final = 10.0
"""Seconds that a worker's request for sockets waits for the rest of the configuration."""


class ProxySockets:
    """Implements :class:`~.interfaces.Served`.

    ``siblings`` gives the proxies of the service's other instances in this process.
    """

    def __init__(
        self,
        clock: Clock,
        proxy_id: str,
        feed: ConfigWatcher,
        supervisor: Supervisor,
        successor: Successor,
        *,
        retire: Callable[[], None],
        siblings: Callable[[], Iterable[ProxySockets]],
    ) -> None:
        self._clock = clock
        self._id = proxy_id
        self._feed = feed
        self._supervisor = supervisor
        self._successor = successor
        self._siblings = siblings
        self._retire = retire
        self.workers = WorkerSockets(supervisor.size, self._find)

    @property
    def service(self) -> str:
        """Whose identity it has; empty until it is configured."""
        return self._feed.snapshot.service if self._feed.snapshot else ""

    @property
    def is_settled(self) -> bool:
        """Whether its workers have the whole configuration, and have tried every listener."""
        workers = self._supervisor.configured.values()
        return self._is_loaded() and not any(each.is_opening for each in workers)

    def problems(self) -> set[str]:
        """The watches and listeners that fail."""
        workers = self._supervisor.configured.values()
        return self._watch_problems() | {
            f"listener {it}" for each in workers for it in each.failing
        }

    def upstreams(self) -> set[tuple[str, str]]:
        """The names and addresses of its open listeners that another instance may share."""
        workers = self._supervisor.configured.values()
        listeners = (it for each in workers for it in each.listening.items())
        return {(name, str(address)) for name, address in listeners if _is_upstream(name)}

    async def lend(self, request: Borrow) -> list[socket.socket]:
        """Copies of the sockets of a listener."""
        return await self.workers.lend(request)

    def retire(self) -> None:
        """Stop accepting and reporting, and end with the last connection."""
        self._retire()

    def _is_loaded(self) -> bool:
        snapshot, supervisor = self._feed.snapshot, self._supervisor
        if snapshot is None or not self._feed.is_loaded:
            return False
        versions = [each.version for each in supervisor.configured.values()]
        return versions == [snapshot.version] * supervisor.size

    def _watch_problems(self) -> set[str]:
        status = self._feed.status()
        return {*status.failing, *(["closed"] if status.closed or not status.ready else [])}

    async def _find(self, request: Borrow) -> list[socket.socket]:
        wanted = (request.listener, request.address)
        has_sibling = _is_upstream(request.listener) and any(self._siblings())
        if (has_sibling or self._successor.waits_for(self._id)) and not await self._load():
            return []
        problems = self._watch_problems()
        named = replace(request, proxy_id=self._id, service=self.service)
        if found := await self._successor.borrow(named, problems):
            return found
        siblings = (each for each in self._siblings() if wanted in each.upstreams())
        lenders = [each for each in siblings if problems <= each.problems()]
        return await collect(each.lend(request) for each in (self, *lenders))

    async def _load(self) -> bool:
        """Wait for the whole configuration: the first snapshot may lack the endpoints."""
        deadline = self._clock.now() + LOAD_TIMEOUT
        while not self._is_loaded() and self._clock.now() < deadline:
            await self._clock.sleep(POLL_INTERVAL)
        return self._is_loaded()


def _is_upstream(listener: str) -> bool:
    return listener != PUBLIC and not listener.startswith(EXPOSED_PORT)
