"""Light stand-ins for client agents, which speak the real RPC protocol to a server.

Like an agent, each has an address and a connection of its own, gives up a slow handshake and tries
again, pings every second, and keeps its copies over a reconnection. Unlike one, it has no TLS,
gossip or anti-entropy, decodes no record, and stays with a server whose ping is late. All stand-ins
share their lists of rows, so each delta is applied and checked once.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from ipaddress import IPv4Address
from random import Random

from support.processes import Agent, ProcessFailed

from lictor.raft.transport.handshake import Handshake
from lictor.registry.client.server_connection import PING_INTERVAL, PING_TIMEOUT, RETRY_INTERVAL
from lictor.registry.errors import Unavailable
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.queries.rows import RowList
from lictor.registry.queries.shared_rows import SharedRows
from lictor.registry.rpc.codec import result_of, subscribe_call
from lictor.registry.rpc.connection import Caller
from lictor.registry.rpc.deltas import applied, buckets_of, decode_delta
from lictor.registry.rpc.pool import CONNECT_TIMEOUT
from lictor.registry.rpc.protocol import (
    NO_VERSION,
    Delta,
    Fence,
    Outcome,
    Reading,
    Returned,
    Update,
)
from lictor.registry.rpc.versions import VERSIONS

HANDSHAKE = Handshake(purpose="rpc", cluster="dc1", rng=Random(0), versions=VERSIONS)
FIRST_ADDRESS = IPv4Address("127.1.0.1")


@dataclass
class Tally:
    """What all stand-ins have seen."""

    bytes_received: int = 0
    failed_attempts: int = 0
    """To connect."""
    errors: int = 0
    slowest_ping: float = 0.0
    late_pings: int = 0
    """Those after which an agent would have left the server."""


class CountingCaller(Caller):
    def __init__(self, tally: Tally) -> None:
        super().__init__(HANDSHAKE)
        self._tally = tally

    def data_received(self, data: bytes) -> None:
        self._tally.bytes_received += len(data)
        super().data_received(data)


@dataclass
class Copy:
    """What a stand-in keeps of a result."""

    question: Question
    version: int = NO_VERSION
    as_of: int = 0
    digest: int | None = None
    arriving: RowList | None = None
    """The rows after the parts of a delta that have arrived."""


def no_lists() -> dict[int, SharedRows]:
    """The lists by their digests, before any has arrived."""
    return {RowList().digest: SharedRows(RowList(), is_map=False)}


@lru_cache(maxsize=8)
def contains(rows: RowList, text: bytes) -> bool:
    return any(text in row.packed for row in rows)


class StandIn:
    """One agent, which watches the health of ``services`` with ``token``."""

    def __init__(
        self,
        number: int,
        token: str,
        services: Sequence[str],
        tally: Tally,
        lists: dict[int, SharedRows],
    ) -> None:
        self.address = str(FIRST_ADDRESS + number)
        self.copies = [Copy(WithToken(ServiceHealth(name), token)) for name in services]
        self.awaited = b""
        """The text of a change to the first service."""
        self.seen_at = 0.0
        """When an update contained it."""
        self._tally = tally
        self._lists = lists
        self._caller: Caller | None = None

    @property
    def has_all_copies(self) -> bool:
        return all(copy.version != NO_VERSION for copy in self.copies)

    async def connect(self, server: Agent) -> None:
        """Try until a handshake succeeds."""
        while not await self._try_connect(server):
            self._tally.failed_attempts += 1
            await asyncio.sleep(RETRY_INTERVAL)

    async def _try_connect(self, server: Agent) -> bool:
        caller = CountingCaller(self._tally)
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                await asyncio.get_running_loop().create_connection(
                    lambda: caller, server.host, server.ports.server, local_addr=(self.address, 0)
                )
            async with asyncio.timeout(CONNECT_TIMEOUT):
                await caller.settled.wait()
        except OSError:
            caller.abort()
            return False
        if caller.handshake_done:
            self._caller = caller
        return caller.handshake_done

    def disconnect(self) -> None:
        caller, self._caller = self._caller, None
        if caller is not None:
            caller.abort()

    async def subscribe(self) -> None:
        """Watch every service, and wait until the server has confirmed the copies."""
        assert self._caller is not None
        for copy in self.copies:
            self._watch(self._caller, copy)
        try:
            outcome = await self._caller.call(Fence("default"))
        except Unavailable as error:
            raise ProcessFailed(f"the server dropped {self.address}") from error
        self._tally.errors += not isinstance(outcome, Returned)

    async def ping(self, delay: float) -> None:
        """From ``delay`` seconds on, until cancelled."""
        await asyncio.sleep(delay)
        while True:
            if (caller := self._caller) is not None:
                began = time.perf_counter()
                try:
                    self._tally.errors += not isinstance(
                        await caller.call(Fence("stale", is_ping=True)), Returned
                    )
                except Unavailable:
                    self._tally.errors += caller is self._caller
                took = time.perf_counter() - began
                self._tally.slowest_ping = max(self._tally.slowest_ping, took)
                self._tally.late_pings += took > PING_TIMEOUT
            await asyncio.sleep(PING_INTERVAL)

    def _watch(self, caller: Caller, copy: Copy) -> None:
        if caller is not self._caller or not caller.is_open:
            return
        held = {}
        if copy.digest is not None:
            held = {"digest": copy.digest, "buckets": buckets_of(self._lists[copy.digest])}
        call = subscribe_call(copy.question, index=copy.version, as_of=copy.as_of, **held)
        copy.arriving = None
        caller.watch(call, partial(self._arrived, caller, copy))

    def _arrived(self, caller: Caller, copy: Copy, outcome: Outcome | None) -> None:
        if caller is not self._caller:
            return
        if not isinstance(outcome, Returned):
            self._tally.errors += 1
            asyncio.get_running_loop().call_later(PING_INTERVAL, self._watch, caller, copy)
            return
        update = result_of(outcome, Update)
        reading = update.reading
        self._tally.errors += reading.filtered
        if update.is_delta and not self._apply(copy, decode_delta(reading.value)):
            return
        if not update.is_delta:
            copy.digest = None
        copy.version, copy.as_of = reading.version or reading.index, reading.as_of
        if self.awaited and copy is self.copies[0] and self._holds(copy, reading):
            self.awaited, self.seen_at = b"", time.perf_counter()

    def _apply(self, copy: Copy, delta: Delta) -> bool:
        """Apply a part of a delta, unless another stand-in has; whether it was the last."""
        if delta.digest not in self._lists:
            rows = self._lists[delta.base].rows if copy.arriving is None else copy.arriving
            copy.arriving = applied(rows, delta, ServiceHealth)
            if delta.is_last:
                self._lists[delta.digest] = SharedRows(copy.arriving, is_map=False)
        if delta.is_last:
            copy.digest, copy.arriving = delta.digest, None
        return delta.is_last

    def _holds(self, copy: Copy, reading: Reading) -> bool:
        if copy.digest is None:
            return self.awaited in bytes(reading.value)
        return contains(self._lists[copy.digest].rows, self.awaited)
