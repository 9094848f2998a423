"""The servers' default intention policy, as a client agent has learned it from their status.

An agent combines it with its own default, and the stricter one decides. A server of release 0.6.0
reports no deny. While the servers disagree, as during a rolling change, any server's deny holds.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container, Coroutine
from math import inf
from pathlib import Path
from typing import Final

import structlog

from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait

log = structlog.get_logger("client")


FILE_NAME: Final = "servers-deny"
"""An empty file in the data directory, which exists while the servers deny by default."""

SETTLE_TIME: Final = 1.0
"""Seconds after a change in which a new watch may still come from a reader of the old value."""


class ServersDefault:
    """Whether the servers deny a call that no intention matches.

    ``ask`` has a server's status passed to :meth:`record`. A server has no ``ask``: its own setting
    is the servers' default.
    """

    def __init__(self, runtime: Runtime, ask: Callable[[], Awaitable[object]] | None) -> None:
        self._clock = runtime.clock
        self._disk = runtime.disk
        self._ask = ask
        self._path: Path | None = None
        self._is_known = ask is None
        self._changed_at = -inf
        self.denies = False
        """As last reported, which may have been before this agent's restart."""
        self.denying: dict[str, None] = {}
        """The addresses of the servers that last reported a deny."""
        self.listeners: dict[Callable[[], None], None] = {}
        """Called when :attr:`denies` has changed."""

    def keep_in(self, directory: Path) -> None:
        """Load the value from the data directory, and store each change there."""
        self._path = directory / FILE_NAME
        self.denies = FILE_NAME in self._disk.names(directory)

    def record(self, address: str, *, denies: bool, live: Container[str]) -> None:
        """Take the report of the server at ``address``, and forget those that are not ``live``."""
        self._is_known = True
        self.denying = {each: None for each in self.denying if each != address and each in live}
        if denies:
            self.denying[address] = None
        if self.denies != bool(self.denying):
            self.denies, self._changed_at = bool(self.denying), self._clock.now()
            log.info("default intention policy of the servers changed", denies=self.denies)
            self._store()
            for listener in tuple(self.listeners):
                listener()

    async def learn(self) -> None:
        """Ask a server, unless one has reported since the start. Raises RegistryError."""
        if self._ask is not None and not self._is_known:
            await self._ask()

    async def unless_changed[T](self, reading: Coroutine[object, None, T]) -> T | None:
        """The result of the blocking ``reading``; ``None`` if a change interrupts it."""
        if self._ask is None:
            return await reading
        task, woken = asyncio.ensure_future(reading), asyncio.Event()
        task.add_done_callback(lambda _: woken.set())
        self.listeners[woken.set] = None
        settled_at = self._changed_at + SETTLE_TIME
        until = settled_at if settled_at > self._clock.now() else None
        try:
            await self._clock.wait(woken, until=until)
            return task.result() if task.done() else None
        finally:
            del self.listeners[woken.set]
            await cancel_and_wait(task)
            del task  # its error's traceback refers to this frame

    def _store(self) -> None:
        if self._path is None:
            return
        try:
            if self.denies:
                self._disk.write_atomic(self._path, b"")
            else:
                self._disk.remove(self._path)
        except OSError as error:
            log.warning("default intention policy not stored", error=str(error))
