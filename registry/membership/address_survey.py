"""Finds out whether the other servers know this server's present address."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Clock

from .errors import MembershipError
from .events import Member, MemberChange, MemberEvent
from .pool import Pool

SURVEY_TIMEOUT: Final = 2.0
"""Seconds that another server has to list its members."""

SURVEY_PAUSES: Final = (0.25, 2.0)
"""The first and the longest pause between two requests to one server, in seconds."""


class AddressSurvey:
    """Asks each of the other ``servers`` until its member list has this server's present address.

    A server of release 0.5.0 takes 30 s or more to learn a new address, and meanwhile sends Raft's
    messages to the former address. A server that does not answer is down, and will learn the
    address when it returns.
    """

    def __init__(self, clock: Clock, pool: Pool, servers: Callable[[], Sequence[Member]]) -> None:
        self._clock = clock
        self._pool = pool
        self._servers = servers
        self._agreeing: set[str] = set()
        self._silent: set[str] = set()
        self._was_known = False
        self._changed = asyncio.Event()

    @property
    def is_known(self) -> bool:
        """Whether all other servers that answer know this server's address, or once knew it."""
        answered = self._agreeing | self._silent
        return self._was_known or all(each.name in answered for each in self._servers())

    def note(self, event: MemberEvent) -> None:
        """Wake the survey when ``event`` says that a server has joined."""
        if event.change is MemberChange.JOIN:
            self._changed.set()

    async def run(self) -> None:
        """Ask the other servers until all that answer know this server's address.

        A server that joins later learns only the present address, and need not be asked.
        """
        backoff = Backoff(*SURVEY_PAUSES)
        while not self._was_known:
            self._changed.clear()
            servers = self._servers()
            await asyncio.gather(
                *(self._ask(it) for it in servers if it.name not in self._agreeing)
            )
            self._was_known = bool(self._agreeing) and self.is_known
            until = self._clock.now() + backoff.next() if servers else None
            await self._clock.wait(self._changed, until=until)

    async def _ask(self, server: Member) -> None:
        host = f"[{server.address}]" if ":" in server.address else server.address
        pool, address = self._pool, f"{host}:{server.port}"
        try:
            async with self._clock.timeout(SURVEY_TIMEOUT):
                members = await pool.members_at(address)
        except (OSError, MembershipError):
            self._silent.add(server.name)
            return
        self._silent.discard(server.name)
        if any(it.name == pool.name and (it.address, it.port) == pool.address for it in members):
            self._agreeing.add(server.name)
        else:
            with suppress(MembershipError):  # it is asked again
                await pool.join([address], ignore_old=False)
