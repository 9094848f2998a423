"""The server end of an RPC connection."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypeAlias, override

from lictor.raft.transport.frames import Refused, Welcome
from lictor.raft.transport.handshake import Handshake, Rejected
from lictor.registry.errors import Overloaded, TooLarge
from lictor.registry.limits.gate import Job, Slot
from lictor.registry.limits.workers import SMALL_WRITE
from lictor.runtime.admission import AdmittedConnection, close_gracefully
from lictor.runtime.rejections import Reason
from lictor.runtime.work_queue import Steps

from . import result_sender
from .codec import (
    RESULT_LIMIT,
    decode_call,
    decode_handshake,
    failed,
    frame,
    handshake_frame,
    next_frame,
    returned,
)
from .connection import BROKEN, Framed, max_calls_with_reserve
from .limits import MAX_VALUES, check_call, count_values
from .protocol import (
    AcceptResult,
    AuthenticatedCall,
    Call,
    Fence,
    Redirect,
    Response,
    Returned,
    Unwatch,
    Watch,
    Write,
    read_index_of,
)
from .result_sender import LargeResult, ResultSender, Served
from .sources import source_of, weight_of
from .subscriber import Subscriber, Watched

MAX_CALL_BYTES: Final = 64 * 1024 * 1024
"""Limit on the bytes of in-flight calls per connection, applied as ``MAX_CALLS`` is."""


MAX_UNREAD: Final = RESULT_LIMIT
"""Bytes of responses buffered for a slow peer; beyond it the connection is closed."""

KEEP_ALIVE_AFTER: Final = 0.5
"""Seconds of receiving without a response, after which the caller gets one that it ignores.

On a slow link its pings wait behind its own large calls.
"""

_WATCH_CALLS: Final = (Watch, Unwatch)

Reply: TypeAlias = Callable[[Served], None]


Begin: TypeAlias = Callable[[Call, Reply], bool]
"""Tries to start a call without a task, given a reply callback; returns whether it did."""


class Callee(Framed):
    """The server end of an RPC connection.

    Each call runs as a task, except watches and those that ``begin`` accepts. A read, or a large
    write that still waits for its turn, is cancelled when its caller abandons it. Reading pauses
    while the caller does not read its responses, or while its calls wait for the event loop.
    """

    def __init__(
        self,
        handle: Callable[[Call], Awaitable[Served]],
        handshake: Handshake,
        arrival: AdmittedConnection,
        watched: Watched | None = None,
        begin: Begin = lambda *_: False,
    ) -> None:
        super().__init__()
        self._handle = handle
        self._begin = begin
        self._accepting = handshake.accept()
        self._arrival = arrival
        self._tasks: set[asyncio.Task[None]] = set()
        self._task_bytes = 0
        self._keep_alive_at: float | None = None
        """``None`` while no call has arrived in parts since the last response."""
        self._is_taking = False
        """Whether buffered frames are being processed."""
        self._is_full = False
        """Whether the caller reads too slowly."""
        self._is_paused = False
        self._cancellable: dict[int, Callable[[], object]] = {}
        """Reads, and writes that have not begun, by call id; only their caller needs them."""
        self._workers = None if watched is None else watched.evaluator.workers
        self._subscriber: Subscriber | None = None
        self._results: ResultSender | None = None
        if watched is not None:
            send = partial(self._reply, may_split=False)
            self._subscriber = Subscriber(watched, send)  # a fence relies on the order of updates
            self._results = ResultSender(watched.evaluator, send, self._subscriber.writable)

    def go_away(self) -> None:
        """Ask the caller to send its next calls to another server."""
        if self.handshake_done:
            self._reply(0, Redirect(""))

    @property
    def is_writing(self) -> bool:
        """Whether a call other than a read is running, which its caller may be unable to repeat."""
        return len(self._tasks) > len(self._cancellable)

    def close(self) -> None:
        """Close the connection, after the responses so far."""
        self._flush()
        if self.transport is not None:
            close_gracefully(self.transport)

    @override
    def data_received(self, data: bytes) -> None:
        if (self._buffer or not data) and self.handshake_done:
            self._keep_alive()
        self._buffer += data
        if not self._is_taking:
            self._is_taking = True
            self._arrival.arrivals.call_work.submit(self._arrival.source, self._take_frames())
            self._throttle()

    def _keep_alive(self) -> None:
        """Respond now and then while a call arrives in parts."""
        now = self._arrival.arrivals.refusals.clock.now()
        if self._keep_alive_at is None:
            self._keep_alive_at = now + KEEP_ALIVE_AFTER
        elif now >= self._keep_alive_at:
            self._reply(0, returned(None))

    def _take_frames(self) -> Steps[None]:
        """Process the complete frames in the buffer. A step takes one, or a few short writes."""
        buffer, write_bytes = self._buffer, 0
        try:
            while buffer and self._is_open:
                if (found := next_frame(buffer, limit=self._frame_limit)) is None:
                    break
                call_id, payload = found
                is_write = False
                try:
                    if len(payload) > MAX_VALUES:  # a value has one byte at least
                        self._hold(len(buffer) + len(payload))
                        yield from count_values(payload)
                        if not self._is_open:
                            break
                    is_write = self._received(call_id, payload)
                except TooLarge as error:
                    self._reply(call_id, failed(error))
                write_bytes += len(payload)
                if buffer and not (is_write and write_bytes < SMALL_WRITE):
                    write_bytes = 0
                    yield
            self._hold(len(buffer) if self._is_open else 0)
        except BROKEN as error:
            self._end(error)
        finally:
            self._is_taking = False
            self._throttle()

    @property
    def _is_open(self) -> bool:
        return self.transport is not None and not self.transport.is_closing()

    def _hold(self, size: int) -> None:
        if not self._arrival.hold(size):
            raise Rejected(Reason.CROWDED, "too many bytes of unfinished frames")

    def _throttle(self) -> None:
        transport, pause = self.transport, self._is_taking or self._is_full
        if pause == self._is_paused or transport is None or transport.is_closing():
            return
        self._is_paused = pause
        if pause:
            transport.pause_reading()
        else:
            transport.resume_reading()

    def _continue_handshake(self, call_id: int, payload: bytes) -> None:
        answer = self._accepting.answer(decode_handshake(call_id, payload))
        if isinstance(answer, Welcome):
            if self._arrival.check_address is not None and self._accepting.hello is not None:
                self._arrival.check_address(self._accepting.hello.address)
            self._establish()
            self._arrival.welcome()
        assert self.transport is not None
        self.transport.write(handshake_frame(answer))

    def _received(self, call_id: int, payload: bytes) -> bool:
        """Act on one frame; return whether it was a write."""
        if not self.handshake_done:
            self._continue_handshake(call_id, payload)
            return False
        self._accepting.check_cluster()  # this server may have been new at the handshake
        call = decode_call(payload)
        if type(call) is AcceptResult:
            if self._results is not None:
                self._results.accept(call_id)
            return False
        check_call(call, len(payload))
        self._serve(call_id, call, len(payload))
        return type(call.call if type(call) is AuthenticatedCall else call) is Write

    def _serve(self, call_id: int, call: Call, size_bytes: int) -> None:
        workers = self._workers
        if workers is not None:
            workers.callers.enter(*source_of(call, self._arrival.source))
        if isinstance(call, _WATCH_CALLS):
            if isinstance(call, Unwatch):
                self._cancel(call.call_ids)
            if self._subscriber is not None:
                self._subscriber.receive(call_id, call)
            return
        if size_bytes > SMALL_WRITE and workers and (weight := weight_of(call, size_bytes)):
            slot = workers.writes.request(weight, size_bytes=size_bytes)
            if isinstance(slot, Job):
                self._cancellable[call_id] = slot.abandon
                slot.add_done_callback(partial(self._granted, call_id, call, size_bytes))
            else:
                self._write(call_id, call, size_bytes, slot)
        elif not self._begin(call, reply := partial(self._reply, call_id)):
            subscriber = self._subscriber
            if (
                type(call) is Fence
                and subscriber is not None
                and (now := subscriber.fence_now(call))
            ):
                reply(now)
            else:
                self._spawn(call_id, call, size_bytes, reply)

    def _granted(
        self, call_id: int, call: Call, size_bytes: int, job: asyncio.Future[Slot]
    ) -> None:
        if self._cancellable.pop(call_id, None) is None or job.cancelled():
            return
        if (error := job.exception()) is None:
            self._write(call_id, call, size_bytes, job.result())
        else:
            self._reply(call_id, failed(error))

    def _write(self, call_id: int, call: Call, size_bytes: int, slot: Slot) -> None:
        """Execute a large write, which holds ``slot`` until it has its outcome."""

        def reply(outcome: Served) -> None:
            slot.release()
            self._reply(call_id, outcome)

        slot.usage.body_bytes += size_bytes
        if not self._begin(call, reply):
            self._spawn(call_id, call, size_bytes, reply)

    def _spawn(self, call_id: int, call: Call, size_bytes: int, reply: Reply) -> None:
        """Execute ``call`` in a task of its own."""
        if (
            len(self._tasks) >= max_calls_with_reserve()
            or self._task_bytes + size_bytes > MAX_CALL_BYTES
        ):
            reply(failed(Overloaded("too many calls are in flight")))
            return

        async def throttled() -> None:
            await self._arrival.arrivals.call_tasks.run(self, self._execute(call, reply))

        def ended(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            self._task_bytes -= size_bytes

        task = asyncio.get_running_loop().create_task(throttled())
        self._tasks.add(task)
        self._task_bytes += size_bytes
        task.add_done_callback(ended)
        if read_index_of(call) is not None:
            self._cancellable[call_id] = task.cancel
            task.add_done_callback(lambda _: self._cancellable.pop(call_id, None))

    def _cancel(self, call_ids: tuple[int, ...]) -> None:
        """Cancel the calls that the caller has abandoned, where that is still possible."""
        for call_id in call_ids:
            if (cancel := self._cancellable.pop(call_id, None)) is not None:
                cancel()
        if self._results is not None:
            self._results.cancel(call_ids)

    async def _execute(self, call: Call, reply: Reply) -> None:
        try:
            if isinstance(call, Fence) and self._subscriber is not None:
                outcome: Served = await self._subscriber.fence(call)
            else:
                outcome = await self._handle(call)
        except Exception as error:  # noqa: BLE001  # it is the caller's to see
            outcome = failed(error)
        reply(outcome)

    def _reply(
        self, call_id: int, outcome: Response | LargeResult, *, may_split: bool = True
    ) -> None:
        transport = self.transport
        if transport is None or transport.is_closing():
            return
        if transport.get_write_buffer_size() > MAX_UNREAD:
            self._arrival.refuse(Reason.CROWDED, "the peer does not read responses")
            transport.abort()
            return
        if isinstance(outcome, LargeResult) or (
            type(outcome) is Returned
            and len(outcome.value) > result_sender.MAX_WHOLE
            and may_split
            and self._results is not None
        ):
            assert self._results is not None
            self._results.start(call_id, outcome)
            return
        try:
            sent = frame(call_id, outcome)
        except TooLarge as error:
            sent = frame(call_id, failed(error))
        self._keep_alive_at = None
        self._send(sent)

    @override
    def _refuse(self, refusal: Rejected) -> None:
        self._arrival.refuse(refusal.reason, str(refusal))
        if self.transport is not None:
            if not self.handshake_done:
                self.transport.write(handshake_frame(Refused(str(refusal))))
            close_gracefully(self.transport)

    @override
    def pause_writing(self) -> None:
        self._is_full = True
        self._throttle()
        if self._subscriber is not None:
            self._subscriber.pause()

    @override
    def resume_writing(self) -> None:
        self._is_full = False
        self._throttle()
        if self._subscriber is not None:
            self._subscriber.resume()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        # other calls run to completion: a write may already be committed
        self.transport = None
        self._cancel(tuple(self._cancellable))
        self._arrival.leave()
        if self._results is not None:
            self._results.close()
        if self._subscriber is not None:
            self._subscriber.close()
        self._results = self._subscriber = None  # they refer back to this
