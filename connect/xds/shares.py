"""One token's share of the xDS server: its streams, its watches and its time on the event loop."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Final, Literal, TypeAlias

from lictor.connect.proxycfg.agent_api import Agent, AgentRefusal, Query, Reply
from lictor.runtime.interfaces import Clock

Budget: TypeAlias = Literal["streams", "access log streams", "proxyless services"]

PER_TOKEN: Final[dict[Budget, int]] = {
    "streams": 1024,
    "access log streams": 4096,
    "proxyless services": 8192,
}
"""The limits of one token, if ACLs are enabled."""

DENIED_PAUSE: Final = 0.02
"""Seconds between two retries of a token's denied watches."""


class TokenShare:
    """What one token uses. Tokens get their turns round-robin, however many tasks each has."""

    def __init__(self, clock: Clock, turns: asyncio.Lock, *, is_limited: bool) -> None:
        """``turns`` is common to all tokens."""
        self._clock = clock
        self._turns = turns
        self._is_limited = is_limited
        self._own_turns = asyncio.Lock()
        self._retries = asyncio.Lock()
        self._used: Counter[Budget] = Counter()

    def take(self, budget: Budget, count: int) -> bool:
        """Use ``count`` more of ``budget``, or less if negative; return whether that is allowed."""
        if self._is_limited and count > 0 and self._used[budget] + count > PER_TOKEN[budget]:
            return False
        self._used[budget] += count
        return True

    async def take_turn(self) -> None:
        """Wait before some milliseconds of work; one caller proceeds per turn of the event loop.

        After a restart all proxies connect at once, and must not hold up Raft and gossip.
        """
        async with self._own_turns, self._turns:
            await self._clock.sleep(0)

    async def wait_to_retry(self) -> None:
        """Wait after a denied request, before its watch may retry."""
        async with self._retries:
            await self._clock.sleep(DENIED_PAUSE)


class PacedAPI:
    """The agent's API for a client that chooses its own watches, and so could start very many."""

    def __init__(self, api: Agent, share: TokenShare) -> None:
        self._api = api
        self._share = share
        self._waiting = asyncio.Lock()
        """One request of a stream waits for the token's turn, so that its streams alternate."""
        self._retrying = asyncio.Lock()

    async def request(
        self, method: str, path: str, query: Query, *, body: bytes = b"", timeout: float
    ) -> Reply:
        """Send one request. Both sending it and handling its reply wait for a turn."""
        await self._take_turn()
        try:
            reply = await self._api.request(method, path, query, body=body, timeout=timeout)
        except AgentRefusal as refusal:
            if refusal.status == 403:
                async with self._retrying:
                    await self._share.wait_to_retry()
            raise
        await self._take_turn()
        return reply

    async def _take_turn(self) -> None:
        async with self._waiting:
            await self._share.take_turn()
