"""The client for asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from os import PathLike
from typing import Self, Unpack

from .core.api import Async
from .core.client import BaseClient
from .core.lease import TIMING
from .core.live_settings import LiveSettings, SettingsFollower
from .core.lock_holder import HeldLock, LockHolder
from .core.registration import CheckLike, KeptRegistration, Registration, service_definition
from .holder_file import HolderFile
from .holds import AsyncHold
from .http.aio import AsyncHTTPClient
from .http.blocking import HTTPClient
from .http.pool import MAX_CONNECTIONS
from .options import TIMEOUT, USER_AGENT, Options, connection_settings, this_process
from .tasks import AsyncLostEvent, TaskDriver
from .threads import ThreadDriver
from .turns import Turns


class AsyncClient(BaseClient[Async]):
    """:class:`Client` for asyncio. Await its methods, and use ``async with`` and ``async for``."""

    def __init__(
        self,
        address: str | None = None,
        *,
        timeout: float = TIMEOUT,
        max_connections: int = MAX_CONNECTIONS,
        **options: Unpack[Options],
    ) -> None:
        settings = connection_settings(address, options, timeout)
        self.http = AsyncHTTPClient(
            settings, max_connections=max_connections, user_agent=USER_AGENT
        )
        """For the routes that have no method here."""
        self.http.check_settings()
        blocking = HTTPClient(settings, max_idle=max_connections, user_agent=USER_AGENT)
        blocking.credentials = self.http.credentials
        self._threads = ThreadDriver(blocking, timeout)
        """For the followers whose event loop has ended."""
        self._tasks = TaskDriver(
            self.http, timeout, token=self.http.credentials.token, fallback=self._threads.follow
        )
        self._lock_turns = Turns()
        super().__init__(self._tasks)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Release locks, deregister services, end watches and settings, and close connections."""
        self._closing = asyncio.create_task(self._close())  # it goes on if we are cancelled
        await asyncio.shield(self._closing)

    async def _close(self) -> None:
        try:
            await self._tasks.close()
        finally:
            self._threads.close()
            await self.http.close()

    def register(
        self,
        name: str,
        *,
        port: int = 0,
        address: str = "",
        ttl: float | None = 10.0,
        service_id: str = "",
        tags: Sequence[str] = (),
        meta: Mapping[str, str] | None = None,
        checks: Sequence[CheckLike] = (),
        shared: bool = False,
        retry: bool = False,
    ) -> AsyncHold[Registration]:
        """See :meth:`Client.register`. Its heartbeats stop while the event loop is blocked."""
        definition = service_definition(
            name,
            port=port,
            address=address,
            service_id=service_id,
            tags=tags,
            meta=meta,
            checks=checks,
        )

        def make() -> KeptRegistration:
            return KeptRegistration(
                definition,
                ttl=ttl,
                retry=retry,
                holders=HolderFile(self.http.endpoint.url, definition["ID"]),
                follow=self._tasks.follow if shared else None,
            )

        return AsyncHold(f"register({name!r})", self._tasks, make)

    def lock(
        self, name: str, *, timeout: float | None = None, ttl: float = TIMING.ttl
    ) -> AsyncHold[HeldLock[asyncio.Event]]:
        """See :meth:`Client.lock`. Its renewals stop while the event loop is blocked."""
        make = partial(
            LockHolder,
            name,
            timeout=timeout,
            ttl=ttl,
            event=AsyncLostEvent,
            turns=self._lock_turns,
            holder=this_process,
        )
        return AsyncHold(f"lock({name!r})", self._tasks, make)

    async def settings[T](
        self,
        prefix: str,
        model: type[T],
        *,
        cache: str | PathLike[str] | None = None,
        on_change: Callable[[T], object] | None = None,
        on_error: Callable[[Exception], object] | None = None,
    ) -> LiveSettings[T]:
        """See :meth:`Client.settings`. Callbacks run on the loop, or in a thread once it ends."""
        follower = SettingsFollower(
            prefix, model, cache=cache, on_change=on_change, on_error=on_error
        )
        await self._tasks.run(follower.start())
        follower.followed_by(self._tasks.follow(follower.follow))
        return follower.settings
