"""The client for threads."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from os import PathLike
from typing import Self, Unpack

from .core.api import Sync
from .core.client import BaseClient
from .core.lease import TIMING
from .core.live_settings import LiveSettings, SettingsFollower
from .core.lock_holder import HeldLock, LockHolder
from .core.registration import CheckLike, KeptRegistration, Registration, service_definition
from .holder_file import HolderFile
from .holds import Hold
from .http.blocking import HTTPClient
from .http.pool import MAX_CONNECTIONS
from .options import TIMEOUT, USER_AGENT, Options, connection_settings, this_process
from .threads import LostEvent, ThreadDriver
from .turns import Turns


class Client(BaseClient[Sync]):
    """A client of the agent at ``address``. It is safe across threads and after ``fork``.

    ``address`` is ``host:port``, an ``http://`` or ``https://`` URL, or ``unix:///path``. It and
    the ``options`` default to the ``LICTOR_*`` and ``CONSUL_*`` variables. ``timeout`` is in
    seconds. Beyond ``max_connections`` at once, requests queue; watches and renewals never do.

    Raises:
        BadConnectionSettings: the address is invalid, or a file cannot be read.
    """

    def __init__(
        self,
        address: str | None = None,
        *,
        timeout: float = TIMEOUT,
        max_connections: int = MAX_CONNECTIONS,
        **options: Unpack[Options],
    ) -> None:
        settings = connection_settings(address, options, timeout)
        self.http = HTTPClient(
            settings,
            max_idle=max_connections,
            max_connections=max_connections,
            user_agent=USER_AGENT,
        )
        """For the routes that have no method here."""
        self.http.check_settings()
        self._threads = ThreadDriver(self.http, timeout)
        self._lock_turns = Turns()
        super().__init__(self._threads)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release locks, deregister services, end watches and settings, and close connections."""
        self._threads.close()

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
    ) -> Hold[Registration]:
        """Keep a service registered during a ``with`` block, also if the agent forgets it.

        A check of ``ttl`` seconds is kept passing while this process lives. ``address`` defaults to
        the node's. Of the processes that hold one ID, the last to leave deregisters it.

        A ``shared`` registration belongs to a server whose workers come and go. Forked children
        keep it passing too, and nobody deregisters it: it fails ``ttl`` seconds after the last
        heartbeat. With ``retry``, the program starts while the agent is down, and registers later.
        """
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
                follow=self._threads.follow if shared else None,
            )

        return Hold(f"register({name!r})", self._threads, make)

    def lock(
        self, name: str, *, timeout: float | None = None, ttl: float = TIMING.ttl
    ) -> Hold[HeldLock[threading.Event]]:
        """Hold a lock during a ``with`` block. It excludes ``lictor lock NAME``, and itself.

        The holder gives up after ``ttl`` seconds without a renewal; ``ttl`` is at most 40.

        Raises:
            LockTimeout: a ``TimeoutError``, after ``timeout`` seconds; 0 makes one attempt.
        """
        make = partial(
            LockHolder,
            name,
            timeout=timeout,
            ttl=ttl,
            event=LostEvent,
            turns=self._lock_turns,
            holder=this_process,
        )
        return Hold(f"lock({name!r})", self._threads, make)

    def settings[T](
        self,
        prefix: str,
        model: type[T],
        *,
        cache: str | PathLike[str] | None = None,
        on_change: Callable[[T], object] | None = None,
        on_error: Callable[[Exception], object] | None = None,
    ) -> LiveSettings[T]:
        """Load the keys below ``prefix`` into ``model``, and follow them.

        ``model`` is a dataclass, a msgspec Struct or a pydantic model. The file ``cache`` keeps the
        last good values, for a start while the cluster is down. Callbacks run in another thread.

        Raises:
            InvalidSettings: a value is bad or missing, and there is no cache to start from.
        """
        follower = SettingsFollower(
            prefix, model, cache=cache, on_change=on_change, on_error=on_error
        )
        self._threads.run(follower.start())
        follower.followed_by(self._threads.follow(follower.follow))
        return follower.settings
