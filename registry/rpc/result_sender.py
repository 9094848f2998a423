"""Sends the large results of one connection in parts, between its other messages.

    server: ResultOffer(size)    caller: AcceptResult    server: ResultPart, ResultPart, ...

As for a long update of a watch, the next part is made only while the connection is writable. The
result is complete with its last byte; a ``Failed`` or the end of the connection discards it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Final, NamedTuple, TypeAlias

import structlog
from msgspec import Raw, structs

from lictor.registry.compat.encoding import array_header, pack
from lictor.registry.compat.streaming import msgpack_parts, packed_size
from lictor.registry.errors import RegistryError, TooLarge, Unavailable
from lictor.registry.limits.paced import next_part
from lictor.registry.limits.workers import Workers
from lictor.registry.queries.answer import Answer, PackedAnswer
from lictor.registry.queries.evaluator import Evaluator
from lictor.registry.queries.large import LargeValue, large_value

from .codec import failed
from .protocol import Outcome, Reading, Response, ResultOffer, ResultPart, Returned

log = structlog.get_logger("server")

MAX_WHOLE: Final = 1024 * 1024
"""Bytes of a result that is sent as one message."""

MAX_TRANSFERS: Final = 1024
"""Unfinished results of one connection."""

STALL_TIMEOUT: Final = 60.0
"""Seconds that a caller has to accept a result, and then to read each part."""


class LargeResult(NamedTuple):
    """A successful outcome that is encoded while it is sent."""

    size_bytes: int
    parts: Iterator[bytes]

    async def whole(self, workers: Workers) -> Returned:
        """The result as one message."""
        value = bytearray()
        while part := await next_part(workers, self.parts):
            value += part
        return Returned(Raw(value))


Served: TypeAlias = Outcome | LargeResult
"""What a server makes of a call."""


def returned_in_parts(value: object) -> Returned | LargeResult:
    """The outcome for a ``value`` of any size. It reports its work."""
    size = packed_size(value)
    if size > MAX_WHOLE:
        return LargeResult(size, msgpack_parts(value))
    return Returned(Raw(pack(value)))


def sendable(answer: Answer) -> LargeValue | bytes:
    """The value of ``answer``, encoded unless it is large. It reports its work."""
    if not isinstance(answer, PackedAnswer) and (large := large_value(answer)):
        return large
    packed = answer.packed
    return packed if len(packed) <= MAX_WHOLE else LargeValue(Raw(packed), len(packed), answer)


def large_reading(reading: Reading, large: LargeValue) -> LargeResult:
    """The outcome for ``reading``, with ``large`` in place of its value."""
    fields = [pack(field) for field in structs.astuple(reading)]
    at = reading.__struct_fields__.index("value")
    head, tail = array_header(len(fields)) + b"".join(fields[:at]), b"".join(fields[at + 1 :])
    parts = chain([head], msgpack_parts(large.value), [tail])
    return LargeResult(len(head) + large.size_bytes + len(tail), parts)


class ResultSender:
    """``send`` puts one message on the connection, which takes more while ``writable`` is set."""

    def __init__(
        self, evaluator: Evaluator, send: Callable[[int, Response], None], writable: asyncio.Event
    ) -> None:
        self._clock = evaluator.clock
        self._workers = evaluator.workers
        self._send = send
        self._writable = writable
        self._turn = asyncio.Lock()
        """Held for each part, so that only one is beyond what the connection takes."""
        self._transfers: dict[int, tuple[asyncio.Task[None], asyncio.Event]] = {}
        """By call id: its task, and whether the caller has accepted it."""

    def start(self, call_id: int, result: Returned | LargeResult) -> None:
        """Begin to send ``result``."""
        if isinstance(result, Returned):
            result = LargeResult(len(result.value), msgpack_parts(result.value))
        self.cancel((call_id,))
        if len(self._transfers) >= MAX_TRANSFERS:
            self._fail(call_id, "too many large results are in flight")
            return
        accepted = asyncio.Event()
        sending = self._run(call_id, result, accepted)
        self._transfers[call_id] = (asyncio.get_running_loop().create_task(sending), accepted)

    def accept(self, call_id: int) -> None:
        """The caller has room for the result of ``call_id``."""
        if call_id in self._transfers:
            self._transfers[call_id][1].set()

    def cancel(self, call_ids: Iterable[int]) -> None:
        """Drop the results of these calls."""
        for call_id in call_ids:
            if call_id in self._transfers:
                self._transfers.pop(call_id)[0].cancel()

    def close(self) -> None:
        """Drop all results: the connection is closed."""
        self.cancel(tuple(self._transfers))

    async def _run(self, call_id: int, result: LargeResult, accepted: asyncio.Event) -> None:
        try:
            await self._send_parts(call_id, result, accepted)
        except TooLarge as error:
            self._send(call_id, failed(error))
        except Exception as error:
            if not isinstance(error, RegistryError):
                log.exception("result not sent")
            self._fail(call_id, failed(error).message)
        self._transfers.pop(call_id, None)

    def _fail(self, call_id: int, reason: str) -> None:
        """Any other class of error would say that the call had no effect."""
        self._send(call_id, failed(Unavailable(f"the result was not delivered: {reason}")))

    async def _send_parts(self, call_id: int, result: LargeResult, accepted: asyncio.Event) -> None:
        self._send(call_id, ResultOffer(result.size_bytes))
        await self._wait(accepted, "the agent is busy with other large results")
        left = result.size_bytes
        while left:
            async with self._turn:
                await self._wait(self._writable, "the agent does not read it")
                part = await next_part(self._workers, result.parts)
                if not 0 < len(part) <= left:
                    raise ValueError("a result differs from its measured size")
                left -= len(part)
                self._send(call_id, ResultPart(part))

    async def _wait(self, event: asyncio.Event, reason: str) -> None:
        if not await self._clock.wait(event, until=self._clock.now() + STALL_TIMEOUT):
            raise Unavailable(reason)
