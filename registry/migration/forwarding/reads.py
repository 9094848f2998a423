"""Forwarded reads. Equal blocking queries share a request, and poll if no connection is left.

Invariants
    I1  A request is shared only by callers with the same token.
    I2  A caller joins a request only after it has seen that its index is current. The shared
        response then cannot lack a write that was acknowledged before the call.
    I3  A watch runs to its end, also without callers: Consul counts its connection until then.
    I4  A token takes a connection only while it holds fewer than a multiple of the free ones. That
        leaves room for others without ending a watch, and evens out the shares as watches end.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Final, NamedTuple

from lictor.client.http.keep_alive import Response
from lictor.registry.migration.consul import TIMEOUT, ConsulClient
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import cancel_and_wait

from .slots import Shares, Slots
from .translation import with_query

MAX_WATCH_TIME: Final = 60.0
HELD_PER_FREE: Final = 4
"""The multiple of I4: a token alone gets four fifths of the connections."""
POLL_INTERVAL: Final = 1.0
LEADERLESS_PERIOD: Final = 5.0
"""Seconds for which stale reads do not wait for Consul's leader, after it had none."""


class Query(NamedTuple):
    """A read, and all that must be equal for two of them to share a response."""

    target: str
    token: str
    accessor: str
    known_index: int = 0
    stale: bool = False


class _Shared(NamedTuple):
    task: asyncio.Task[Response]
    done: asyncio.Event


class Reads:
    """The forwarded reads of one server."""

    def __init__(self, consul: ConsulClient, clock: Clock, shares: Shares) -> None:
        self._consul = consul
        self._clock = clock
        self._shares = shares
        self._watches: dict[Query, _Shared] = {}
        self._held: Counter[str] = Counter()
        """The number of watches, by accessor ID."""
        self._polls: dict[Query, _Shared] = {}
        self._leaderless_until = 0.0

    async def close(self) -> None:
        """End the shared requests."""
        await cancel_and_wait(*(each.task for each in (self._watches | self._polls).values()))

    async def read(self, query: Query, wait: float) -> Response:
        """The response, once its index is not the known one or ``wait`` seconds have passed."""
        clock = self._clock
        until, blocks = clock.now() + wait, bool(query.known_index and wait > 0)
        if not blocks or self._find(query) or not self._has_connection(query):
            response = await self._get(query, self._shares.reads)  # I2
            if not blocks or _is_news(query, response):
                return response
        while (left := until - clock.now()) > 0:
            shared = self._find(query)
            if shared is None:
                shared = self._share(query, left)
                await shared.done.wait()
            elif not await clock.wait(shared.done, until=until):
                break
            response = shared.task.result()
            if _is_news(query, response) or clock.now() >= until:
                return response
        return await self._get(query, self._shares.reads)

    def _has_connection(self, query: Query) -> bool:
        free = self._shares.max_watches - len(self._watches)
        return self._held[query.accessor] < HELD_PER_FREE * free  # I4

    def _find(self, query: Query) -> _Shared | None:
        return self._watches.get(query) or self._polls.get(query)

    def _share(self, query: Query, wait: float) -> _Shared:
        if self._has_connection(query):
            self._held[query.accessor] += 1
            running, work = self._watches, self._request(query, min(wait, MAX_WATCH_TIME))
        else:
            running, work = self._polls, self._poll(query, min(wait, POLL_INTERVAL))
        shared = running[query] = _Shared(asyncio.create_task(work), asyncio.Event())

        def end(task: asyncio.Task[Response]) -> None:
            running.pop(query).done.set()
            if running is self._watches:
                self._held[query.accessor] -= 1
                if not self._held[query.accessor]:
                    del self._held[query.accessor]
            if not task.cancelled():
                task.exception()  # mark it retrieved: all callers may have left

        shared.task.add_done_callback(end)
        return shared

    async def _poll(self, query: Query, delay: float) -> Response:
        await self._clock.sleep(delay)
        return await self._get(query, self._shares.polls)

    async def _get(self, query: Query, slots: Slots) -> Response:
        async with slots.take(query.accessor):
            return await self._request(query, 0.0)

    async def _request(self, query: Query, wait: float) -> Response:
        """Make a consistent read, also for a stale one: a follower could give an older index.

        So could a new leader, which serves other reads before it has applied its log.
        """
        target = query.target
        if wait:
            target = with_query(target, f"index={query.known_index}&wait={int(wait * 1000) + 1}ms")
        if query.stale and self._clock.now() < self._leaderless_until:
            response = await self._send(with_query(target, "stale"), query.token, wait)
            has_leader = response.headers.get("x-consul-knownleader") != "false"
            self._leaderless_until = 0.0 if has_leader else self._clock.now() + LEADERLESS_PERIOD
            if not has_leader and response.consul_index >= query.known_index:
                return response
        response = await self._send(with_query(target, "consistent"), query.token, wait)
        if response.status >= 500:  # the agent asks again
            self._leaderless_until = self._clock.now() + LEADERLESS_PERIOD
        return response

    async def _send(self, target: str, token: str, wait: float) -> Response:
        return await self._consul.request("GET", target, token=token, timeout=wait + TIMEOUT)


def _is_news(query: Query, response: Response) -> bool:
    return response.status not in {200, 404} or response.consul_index != query.known_index
