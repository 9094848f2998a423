"""The response cache: serialized responses keyed by the exact bytes of the request.

Invariants
    I1  An entry is served only while its query result is live. It is served at once only if its
        consistency mode needs no confirmation; otherwise after the servers confirm it.
    I2  Every hit is charged to the rate limit; over the limit, nothing is served from here.
"""

from __future__ import annotations

import asyncio
import re
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, Literal, Protocol

from lictor.registry.errors import RegistryError
from lictor.registry.http.routing.response import LARGE, Dates, Response, Wire, contact_lines
from lictor.registry.limits.rate_limits import RateLimiter
from lictor.registry.queries.answer_cache import Answer
from lictor.runtime.interfaces import Clock

MAX_KEY: Final = 2048
"""The longest cacheable request head, in bytes."""

MAX_ENTRIES: Final = 20_000
MAX_BYTES: Final = 64 * 1024 * 1024
"""Of keys and responses together."""

CONFIRM_TIMEOUT: Final = 0.25
"""Seconds to wait for a confirmation before falling back to the general path."""

_CONTACT: Final = re.compile(
    rb"^X-Consul-Knownleader: [a-z]+\r\nX-Consul-Lastcontact: [0-9]+\r\n", re.MULTILINE
)

OnConfirmed = Callable[[bytes, "Response | None"], None]
"""Called with a request head and its response, or ``None`` on a miss."""


Freshness = Literal["default", "stale", "cached"]
"""An entry's consistency mode: the leader's result, any server's, or the last one received."""


class Servers(Protocol):
    """The backend's view of how fresh live query results are."""

    def may_answer(self) -> bool:
        """Whether they can serve default reads without confirmation."""

    def may_be_stale(self) -> bool:
        """Whether they can serve stale reads without confirmation."""

    async def confirm(self) -> None:
        """Wait until they are fresh enough for the default reads that have already begun.

        Raises:
            RegistryError: freshness cannot be confirmed.
        """

    @property
    def known_leader(self) -> bool:
        """Whether a leader is known."""

    @property
    def last_contact(self) -> float:
        """Seconds since the last contact with a leader."""

    @property
    def disconnected_for(self) -> float:
        """Seconds for which no server has been reachable."""


class _Entry:
    __slots__ = ("answer", "contact", "ends", "freshness", "response", "second", "size", "wire")

    def __init__(
        self,
        answer: Answer,
        wire: Wire,
        freshness: Freshness,
        size: int,
        contact: tuple[bytes, bytes] | None,
    ) -> None:
        self.answer = answer
        self.wire = wire
        self.freshness = freshness
        self.size = size
        self.contact = contact
        """For a stale read: the bytes before and after the staleness headers."""
        self.second = self.ends = 0.0
        """The validity interval of ``response``, in seconds since the Unix epoch."""
        self.response: Response
        """``wire`` with the date of that second."""


class ResponseCache:
    """The cached responses, shared by all connections."""

    def __init__(
        self,
        servers: Servers,
        clock: Clock,
        *,
        max_entries: int = MAX_ENTRIES,
        max_bytes: int = MAX_BYTES,
        limiter: RateLimiter | None = None,
    ) -> None:
        self.limiter = limiter or RateLimiter(clock)
        self._servers = servers
        self._may_answer = servers.may_answer
        self._clock = clock
        self._wall = clock.wall
        self._dates = Dates()
        self._entries: OrderedDict[bytes, _Entry] = OrderedDict()
        self._bytes = 0
        self._max_entries = max_entries
        self._max_bytes = max_bytes
        self._asking: list[tuple[bytes, OnConfirmed]] = []
        self._confirming: asyncio.Task[None] | None = None
        self.hits = 0

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, head: bytes) -> bool:
        return head in self._entries

    @property
    def size_bytes(self) -> int:
        """The total size of the cached keys and responses."""
        return self._bytes

    def find(self, head: bytes) -> Response | None:
        """The cached response to ``head``, if it is still valid."""
        entry = self._entries.get(head)
        if entry is None:
            return None
        if not entry.answer.live:
            self._forget(head)
            return None
        if entry.freshness == "default":
            is_fresh = self._may_answer()
        else:
            servers = self._servers
            is_fresh = servers.may_be_stale() and (
                entry.contact is not None or not servers.disconnected_for
            )
        if not is_fresh or (self.limiter.enabled and not self.limiter.try_admit("read")):
            return None
        return self._given(entry) if entry.contact is None else self._stale(entry, entry.contact)

    def confirm_soon(self, head: bytes, on_confirmed: OnConfirmed) -> bool:
        """Have the servers confirm the entry for ``head``; return whether there is one.

        ``on_confirmed`` is called once, later. Concurrent requests share one confirmation.
        """
        entry = self._entries.get(head)
        if entry is None or entry.freshness != "default" or self._servers.may_answer():
            return False
        if self.limiter.enabled and not self.limiter.try_admit("read"):
            return False
        self._asking.append((head, on_confirmed))
        if self._confirming is None:
            self._confirming = asyncio.get_running_loop().create_task(self._confirm())
        return True

    def record(
        self, head: bytes, answer: Answer, wire: Wire, freshness: Freshness = "default"
    ) -> None:
        """Cache ``wire`` as the response to ``head`` for as long as ``answer`` is live."""
        if not answer.live:
            return
        contact = None
        if freshness == "stale":
            lines = _CONTACT.search(wire.head)
            if lines is None:
                return
            contact = (wire.head[: lines.start()], wire.head[lines.end() :])
        size = len(head) + len(wire.head) + len(wire.tail) + len(wire.body)
        if len(wire.body) < LARGE:
            size *= 2  # the last response sent is a second copy
        if size > self._max_bytes // 8:
            return
        self._forget(head)
        self._entries[head] = _Entry(answer, wire, freshness, size, contact)
        self._bytes += size
        while len(self._entries) > self._max_entries or self._bytes > self._max_bytes:
            self._forget(next(iter(self._entries)))

    def clear(self) -> None:
        """Drop all entries, because read permissions have changed."""
        self._entries.clear()
        self._bytes = 0

    async def close(self) -> None:
        """Report a miss to every waiting request."""
        if self._confirming is not None:
            self._confirming.cancel()
            await asyncio.gather(self._confirming, return_exceptions=True)
        asking, self._asking = self._asking, []
        for head, on_confirmed in asking:
            on_confirmed(head, None)

    async def _confirm(self) -> None:
        """Confirm the waiting requests in batches until none is left."""
        try:
            while self._asking:
                asking, self._asking = self._asking, []
                confirmed = await self._is_confirmed()
                for head, on_confirmed in asking:
                    entry = self._entries.get(head)
                    if confirmed and entry is not None and entry.answer.live:
                        on_confirmed(head, self._given(entry))
                    else:
                        on_confirmed(head, None)
        finally:
            self._confirming = None

    async def _is_confirmed(self) -> bool:
        """Whether live results are confirmed fresh within the timeout."""
        done = asyncio.Event()
        confirmed = False

        async def ask() -> None:
            nonlocal confirmed
            try:
                await self._servers.confirm()
                confirmed = True
            except RegistryError:
                pass  # the waiters take the general path, which reports the error
            finally:
                done.set()

        asking = asyncio.get_running_loop().create_task(ask())
        try:
            await self._clock.wait(done, until=self._clock.now() + CONFIRM_TIMEOUT)
        finally:
            asking.cancel()
        return confirmed

    def _given(self, entry: _Entry) -> Response:
        self.hits += 1
        entry.answer.asked = True
        now = self._wall()
        if not entry.second <= now < entry.ends:
            entry.response = entry.wire.at(self._dates.line(now))
            entry.second = float(int(now))
            entry.ends = entry.second + 1.0
        return entry.response

    def _stale(self, entry: _Entry, contact: tuple[bytes, bytes]) -> Response:
        self.hits += 1
        entry.answer.asked = True
        servers = self._servers
        lines = contact_lines(servers.known_leader, servers.last_contact)
        wire = Wire(b"".join((contact[0], lines, contact[1])), entry.wire.tail, entry.wire.body)
        return wire.at(self._dates.line(self._wall()))

    def _forget(self, head: bytes) -> None:
        entry = self._entries.pop(head, None)
        if entry is not None:
            self._bytes -= entry.size
