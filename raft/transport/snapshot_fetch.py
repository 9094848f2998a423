"""Downloads a snapshot piece by piece on a separate stream, and resumes if the stream breaks.

Each piece is requested, so neither side buffers more. A snapshot is immutable and its digest is
checked at the end, so the pieces may come over several streams.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from zlib import crc32

from lictor.raft.errors import MalformedMessage
from lictor.raft.messages import SnapshotHeader
from lictor.runtime.interfaces import Clock

from .frames import Fetch, SnapshotChunk, control_frame, decode_control
from .stream import Frames, Stream

CHUNK_BYTES = 256 * 1024
"""Bytes of a snapshot in one frame."""
FETCH_TIMEOUT = 10.0
"""Seconds to wait for a piece of which nothing is arriving."""
ATTEMPTS = 4
"""Consecutive streams without progress after which the download fails."""
PAUSE = 0.5
"""Seconds between two streams."""

Connect = Callable[[asyncio.Event, Callable[[Stream, Frames], None]], Awaitable[Stream | None]]
"""Opens a stream. The event is set when it is lost, and the function receives its frames."""


def chunk_frame(offset: int, content: bytes) -> bytes:
    """The frame of one chunk."""
    return control_frame(SnapshotChunk(offset, crc32(content), content))


class SnapshotUnavailable(ConnectionError):
    """The peer cannot serve the snapshot; retrying is useless."""


class SnapshotFetch:
    """One snapshot download."""

    def __init__(
        self,
        header: SnapshotHeader,
        write: Callable[[bytes], Awaitable[None]],
        *,
        connect: Connect,
        clock: Clock,
    ) -> None:
        self._header = header
        self._write = write
        self._connect = connect
        self._clock = clock
        self._offset = 0

    async def run(self) -> None:
        """Fetch every piece and write it.

        Raises:
            OSError: the download failed.
        """
        failures = 0
        while True:
            before = self._offset
            try:
                await self._pull()
            except SnapshotUnavailable:
                raise
            except OSError:
                failures = 1 if self._offset > before else failures + 1
                if failures >= ATTEMPTS:
                    raise
                await self._clock.sleep(PAUSE)
            else:
                return

    async def _pull(self) -> None:
        """Fetch from the current offset over one stream."""
        received = asyncio.Event()
        inbox: Frames = []

        def receive(stream: Stream, frames: Frames) -> None:
            inbox.extend(frames)
            if len(inbox) > 1:  # one piece per request
                stream.close()
            received.set()

        stream = await self._connect(received, receive)
        if stream is None:
            raise ConnectionError("the member that has the snapshot is unreachable")
        try:
            while True:
                received.clear()
                if stream.established:
                    stream.send(control_frame(Fetch(self._header, self._offset)))
                    await self._wait(stream, received)
                if not inbox:
                    raise ConnectionError("the stream with the snapshot was lost")
                if not await self._take(*inbox.pop(0)):
                    return
        except MalformedMessage as error:
            raise ConnectionError(str(error)) from error
        finally:
            stream.close()

    async def _wait(self, stream: Stream, received: asyncio.Event) -> None:
        while not await self._clock.wait(received, until=self._clock.now() + FETCH_TIMEOUT):
            if not stream.is_receiving:
                raise TimeoutError("the snapshot download timed out")

    async def _take(self, kind: int, payload: bytes) -> bool:
        """Handle one piece; return whether more may follow."""
        chunk = decode_control(kind, payload)
        if not isinstance(chunk, SnapshotChunk):
            raise SnapshotUnavailable("the peer refused the snapshot request")
        if chunk.offset != self._offset:
            raise ConnectionError("a snapshot piece has the wrong offset")
        if crc32(chunk.content) != chunk.crc or len(chunk.content) > CHUNK_BYTES:
            raise ConnectionError("a snapshot piece is damaged")
        if not chunk.content:
            return False
        if chunk.offset + len(chunk.content) > self._header.size:
            raise SnapshotUnavailable("the snapshot is longer than its header says")
        await self._write(chunk.content)
        self._offset += len(chunk.content)
        return True
