"""The bodies of large responses: encoded and compressed part by part, as the client reads.

A body keeps its result in memory, also after the state has moved on. So the results of clients that
read slowly have a common limit, beyond which the client that has been slow longest loses its own.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Iterator
from functools import partial
from math import inf
from typing import Final

import structlog

from lictor.registry.compat.encoding import units_of
from lictor.registry.compat.streaming import PART_BYTES, json_parts
from lictor.registry.errors import Unavailable
from lictor.registry.http.routing.large_reply import LargeReply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import GZIP_LEVEL
from lictor.registry.limits.budget import spend
from lictor.registry.limits.paced import next_part
from lictor.registry.limits.workers import Workers
from lictor.registry.queries.large import LargeValue

from .encode import ReadStatus, ResponseEncoder, Streamed

log = structlog.get_logger("http")

MIN_RATE: Final = 4 * 1024 * 1024
GRACE: Final = 5.0
"""A client is slow once it is this many seconds behind ``MIN_RATE`` bytes a second."""

MAX_SLOW_BYTES: Final = 128 * 1024 * 1024
"""Of the results of all slow clients. One result may be larger."""

_GZIP_FORMAT: Final = 16 + zlib.MAX_WBITS


class LargeResponses:
    """The large responses of one HTTP server."""

    def __init__(self, encoder: ResponseEncoder, workers: Workers) -> None:
        self._encoder = encoder
        self._workers = workers
        self._slow = SlowReaders()

    def encode(
        self, request: Request, reply: LargeReply, read: ReadStatus | None = None, index: int = 0
    ) -> Streamed:
        """As :meth:`ResponseEncoder.wire`; also from a worker thread."""
        zipped = request.sent.head.accepts_gzip
        parts = partial(_parts, reply.large.value, pretty=request.pretty, zipped=zipped)
        head = self._encoder.large_head(reply, read, index, zipped=zipped)
        if request.sent.head.is_http_1_0:  # without chunks, only this shows a truncated body
            head += b"Content-Length: %d\r\n" % _length_of(parts())
        return Streamed(head, LargeBody(reply.large, parts(), self._workers, self._slow), inf)


class SlowReaders:
    """The bodies of one HTTP server whose clients are slow."""

    def __init__(self) -> None:
        self._bodies: dict[LargeBody, LargeValue] = {}
        """Oldest first."""

    def add(self, body: LargeBody, large: LargeValue) -> None:
        """Count ``body``, and drop others to stay within the limit."""
        self._bodies[body] = large
        while True:
            sizes = {each.source: each.size_bytes for each in self._bodies.values()}
            if len(sizes) == 1 or sum(sizes.values()) <= MAX_SLOW_BYTES:
                return
            oldest, its = next(iter(self._bodies.items()))
            log.warning("large response to a slow client dropped", size_bytes=its.size_bytes)
            oldest.drop()

    def discard(self, body: LargeBody) -> None:
        """Stop counting ``body``."""
        self._bodies.pop(body, None)


class LargeBody:
    """The chunks of one response; see :class:`~.outcomes.Parts`. Any thread may create it."""

    def __init__(
        self, large: LargeValue, parts: Iterator[bytes], workers: Workers, slow: SlowReaders
    ) -> None:
        self._content: tuple[LargeValue, Iterator[bytes]] | None = (large, parts)
        self._workers = workers
        self._slow = slow
        self._allowance = GRACE
        """Seconds that the client may still keep it waiting before it is slow."""
        self._timer: asyncio.TimerHandle | None = None
        self._sent_at = 0.0

    async def next(self) -> bytes:
        """The next chunk; empty at the end.

        Raises:
            RegistryError: the body cannot be completed.
        """
        if self._content is None:
            raise Unavailable("the client reads too slowly")
        loop = asyncio.get_running_loop()
        if self._timer is not None:
            self._timer.cancel()
            self._allowance -= loop.time() - self._sent_at
        chunk = await next_part(self._workers, self._content[1])
        self._allowance = min(self._allowance + len(chunk) / MIN_RATE, GRACE)
        self._sent_at = loop.time()
        self._timer = loop.call_later(max(self._allowance, 0.0), self._fell_behind)
        return chunk

    async def whole(self) -> bytes:
        """All chunks together, for a caller in this process."""
        chunks = []
        try:
            while chunk := await self.next():
                chunks.append(chunk)
        finally:
            self.drop()
        return b"".join(chunks)

    async def close(self) -> None:
        """Stop producing chunks."""
        self.drop()

    def drop(self) -> None:
        """Free the result. A client that reads on is disconnected."""
        self._content = None
        self._slow.discard(self)
        if self._timer is not None:
            self._timer.cancel()

    def _fell_behind(self) -> None:
        if self._content is not None:
            self._slow.add(self, self._content[0])


def _parts(value: object, *, pretty: bool, zipped: bool) -> Iterator[bytes]:
    """``value`` as JSON, in parts that are not empty."""
    parts = json_parts(value, pretty=pretty)
    return _zipped(parts) if zipped else parts


def _length_of(parts: Iterator[bytes]) -> int:
    """The bytes of all ``parts``. It reports its work."""
    length = 0
    for part in parts:
        spend(max(units_of(len(part)), units_of(PART_BYTES)))  # it may be compressed
        length += len(part)
    return length


def _zipped(parts: Iterator[bytes]) -> Iterator[bytes]:
    compressor = zlib.compressobj(GZIP_LEVEL, wbits=_GZIP_FORMAT)
    for part in parts:
        yield compressor.compress(part) + compressor.flush(zlib.Z_SYNC_FLUSH)
    yield compressor.flush()
