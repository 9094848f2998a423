"""Client and server ends of an RPC connection; calls are multiplexed and complete in any order."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final, TypeAlias, cast

from typing_extensions import override

from lictor.raft.errors import MalformedMessage
from lictor.raft.transport.frames import HANDSHAKE_FRAME_LIMIT, Refused, Welcome
from lictor.raft.transport.handshake import Handshake, Rejected
from lictor.registry import errors
from lictor.registry.errors import Overloaded, TooLarge, Unavailable
from lictor.registry.limits.callers import SOURCE, Source
from lictor.registry.limits.gate import Job, Slot
from lictor.registry.limits.workers import SMALL_WRITE
from lictor.runtime.admission import AdmittedConnection, close_gracefully
from lictor.runtime.rejections import Reason
from lictor.runtime.work_queue import Steps

from .codec import (
    FRAME_LIMIT,
    PREFACE,
    RESULT_LIMIT,
    MalformedFrame,
    decode_call,
    decode_handshake,
    decode_outcome,
    failed,
    frame,
    handshake_frame,
    next_frame,
)
from .limits import MAX_VALUES, check_call, count_values
from .protocol import Call, Fence, Outcome, Read, Status, Unwatch, Watch, plain_call
from .sources import source_of, weight_of
from .subscriber import Subscriber, Watched
from .versions import is_known

MAX_CALLS: Final = 4096
"""Limit on in-flight calls per connection.

Blocking queries are rejected at three quarters of it, to leave capacity for writes and renewals.
A quarter more is a reserve, of which each source may use a sixteenth.
"""

MAX_CALL_BYTES: Final = 64 * 1024 * 1024
"""Limit on the bytes of in-flight calls per connection, applied in the same way."""

MAX_QUEUED: Final = 16 * 1024 * 1024
"""Bytes of calls buffered for a slow peer; further calls are rejected."""

MAX_UNREAD: Final = RESULT_LIMIT
"""Bytes of responses buffered for a slow peer; beyond it the connection is closed."""

COALESCE_BYTES: Final = 32 * 1024
"""Bytes of frames that are coalesced into one write per event loop iteration."""

Reply: TypeAlias = Callable[[Outcome], None]

Begin: TypeAlias = Callable[[Call, Reply], bool]
"""Tries to start a call without a task, given a reply callback; returns whether it did."""


_BROKEN: Final = (MalformedFrame, MalformedMessage, Rejected)
"""Errors that close the connection."""


def _max_calls() -> int:
    """``MAX_CALLS`` with the reserve."""
    return MAX_CALLS + MAX_CALLS // 4


class _Framed(asyncio.Protocol):
    """Framing on a stream. ``refuse`` is called on a protocol violation, and must close it."""

    limit = FRAME_LIMIT
    """Maximum frame size after the handshake, in bytes."""

    def __init__(self, refuse: Callable[[Rejected], None]) -> None:
        self.transport: asyncio.Transport | None = None
        self.handshake_done = False
        self._buffer = bytearray()
        self._gathered: list[bytes] = []
        self._gathered_bytes = 0
        self._refuse = refuse

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)  # uvloop's does not subclass it
        self.transport = transport

    def _next_frame(self) -> tuple[int, bytes] | None:
        return next_frame(
            self._buffer, limit=self.limit if self.handshake_done else HANDSHAKE_FRAME_LIMIT
        )

    def _send(self, framed: bytes) -> None:
        """Queue a frame for this loop iteration's write: each write wakes the peer."""
        if not self._gathered:
            asyncio.get_running_loop().call_soon(self._flush)
        self._gathered.append(framed)
        self._gathered_bytes += len(framed)
        if self._gathered_bytes > COALESCE_BYTES:
            self._flush()

    def _flush(self) -> None:
        gathered, self._gathered, self._gathered_bytes = self._gathered, [], 0
        if gathered and self.transport is not None and not self.transport.is_closing():
            self.transport.write(b"".join(gathered))

    def _end(self, error: Exception) -> None:
        self._buffer.clear()
        self._flush()
        if not isinstance(error, Rejected):
            error = Rejected(Reason.MALFORMED, str(error))
        self._refuse(error)

    def abort(self) -> None:
        """End the connection at once."""
        if self.transport is not None:
            self.transport.abort()


class Caller(_Framed):
    """The client end of an RPC connection."""

    limit = RESULT_LIMIT

    def __init__(self, handshake: Handshake, preface: bytes = PREFACE) -> None:
        super().__init__(self._refused)
        self._preface = preface
        self._calls: dict[int, asyncio.Future[Outcome]] = {}
        self._reserved: dict[Source, set[int]] = {}
        """The calls that were begun beyond ``MAX_CALLS``; some have ended."""
        self._watches: dict[int, Callable[[Outcome | None], None]] = {}
        self._next = 0
        self._opening = handshake.open()
        self.settled = asyncio.Event()
        """Set once the handshake has completed, or the connection is lost."""
        self.refusal: Rejected | None = None
        """Why the handshake failed."""
        self.lost = False
        self.reads_received = 0
        """Count of reads from the socket, for liveness detection."""

    @property
    def has_pending_calls(self) -> bool:
        """Whether a call is waiting for its response."""
        return bool(self._calls)

    @property
    def is_receiving(self) -> bool:
        """Whether a frame is partly received."""
        return bool(self._buffer)

    @property
    def version(self) -> int:
        """The negotiated protocol version; 0 before the handshake."""
        return self._opening.version

    @property
    def is_open(self) -> bool:
        """Whether a call would be sent."""
        return not self.lost and self.transport is not None and not self.transport.is_closing()

    @override
    def data_received(self, data: bytes) -> None:
        self.reads_received += 1
        self._buffer += data
        try:
            while (found := self._next_frame()) is not None:
                self._received(*found)
        except _BROKEN as error:
            self._end(error)

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        assert self.transport is not None
        self.transport.write(self._preface + handshake_frame(self._opening.hello))

    async def call(self, call: Call) -> Outcome:
        """Make one call and wait for its outcome.

        Raises:
            Overloaded: too many calls are in flight; it was not sent.
            Unavailable: the connection closed first; it may or may not have been executed.
        """
        call_id, done = self.begin(call)
        try:
            return await done
        except asyncio.CancelledError:
            self.unwatch((call_id,))  # a blocking query would wait on for minutes
            raise
        finally:
            self.forget(call_id)

    def begin(self, call: Call) -> tuple[int, asyncio.Future[Outcome]]:
        """Send one call; return its id and a future. Futures complete in order of arrival.

        Raises:
            Overloaded, Unavailable, errors.Refused: it was not sent.
        """
        inner = plain_call(call)
        waits = isinstance(inner, Read) and inner.index > 0
        is_full = len(self._calls) >= MAX_CALLS * (3 if waits else 4) // 4
        call_id = self._start(call, is_full=is_full and (waits or not self._has_reserve()))
        done: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self._calls[call_id] = done
        if is_full:
            self._reserved.setdefault(SOURCE.get(), set()).add(call_id)
        return call_id, done

    def _has_reserve(self) -> bool:
        """Whether the current source may exceed ``MAX_CALLS``, which another may have filled."""
        if len(self._calls) >= _max_calls():
            return False
        if len(self._reserved) > MAX_CALLS // 4:
            self._reserved.clear()
        held = self._reserved.get(SOURCE.get(), set())
        held &= {call_id for call_id in held if call_id in self._calls}
        return len(held) < MAX_CALLS // 64

    def watch(self, call: Watch, receive: Callable[[Outcome | None], None]) -> int:
        """As :meth:`begin`, for a watch, which counts against no limit here. Returns its id.

        ``receive`` gets each outcome as it arrives, until :meth:`forget`; ``None`` if it is lost.
        """
        call_id = self._start(call, is_full=False)
        self._watches[call_id] = receive
        return call_id

    def _start(self, call: Call, *, is_full: bool) -> int:
        if not is_known(call, self.version):
            raise errors.Refused("rpc error making call: the server is of an older release")
        transport = self.transport
        if self.lost or transport is None or transport.is_closing():
            raise Unavailable("rpc error making call: EOF")
        if is_full or transport.get_write_buffer_size() > MAX_QUEUED:
            raise Overloaded("rpc error making call: too many calls are in flight")
        call_id = self._next_id()
        self._send(frame(call_id, call))
        return call_id

    def _next_id(self) -> int:
        self._next = self._next % 0xFFFFFFFF + 1  # 0 is reserved for the handshake
        while self._next in self._watches:  # a watch can outlast a round of all ids
            self._next = self._next % 0xFFFFFFFF + 1
        return self._next

    def ping(self) -> None:
        """Provoke a response, to test that the server is alive."""
        if self.is_open:
            self._send(frame(self._next_id(), Status()))  # the response is ignored

    def unwatch(self, call_ids: tuple[int, ...]) -> None:
        """Cancel watches; they get no outcome."""
        for call_id in call_ids:
            self.forget(call_id)
        if self.is_open:
            self._send(frame(0, Unwatch(call_ids)))

    def forget(self, call_id: int) -> None:
        """Stop waiting for the outcome of ``call_id``."""
        self._calls.pop(call_id, None)
        self._watches.pop(call_id, None)

    def _received(self, call_id: int, payload: bytes) -> None:
        if not self.handshake_done:
            self._answer(call_id, payload)
            return
        outcome = decode_outcome(payload)
        done = self._calls.pop(call_id, None)
        if done is not None:
            if not done.done():
                done.set_result(outcome)
        elif (receive := self._watches.get(call_id)) is not None:
            receive(outcome)

    def _answer(self, call_id: int, payload: bytes) -> None:
        reply = self._opening.answer(decode_handshake(call_id, payload))
        if reply is not None:
            assert self.transport is not None
            self.transport.write(handshake_frame(reply))
            return
        self.handshake_done = True
        self.settled.set()

    def _refused(self, refusal: Rejected) -> None:
        self.refusal = refusal
        self.abort()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        self.settled.set()
        if self.refusal is None and exc is not None and not self.handshake_done:
            self.refusal = Rejected(Reason.NOT_READY, str(exc))
        for done in self._calls.values():
            if not done.done():
                done.set_exception(Unavailable("rpc error making call: EOF"))
                done.exception()  # mark it retrieved, in case the caller has gone
        watches, self._watches = self._watches, {}
        for receive in watches.values():
            receive(None)


class Callee(_Framed):
    """The server end of an RPC connection.

    Each call runs as a task, except watches and those that ``begin`` accepts. A read, or a large
    write that still waits for its turn, is cancelled when its caller abandons it. Reading pauses
    while the caller does not read its responses, or while its calls wait for the event loop.
    """

    def __init__(
        self,
        handle: Callable[[Call], Awaitable[Outcome]],
        handshake: Handshake,
        arrival: AdmittedConnection,
        watched: Watched | None = None,
        begin: Begin = lambda *_: False,
    ) -> None:
        super().__init__(self._reject)
        self._handle = handle
        self._begin = begin
        self._accepting = handshake.accept()
        self._arrival = arrival
        self._tasks: set[asyncio.Task[None]] = set()
        self._task_bytes = 0
        self._is_taking = False
        """Whether buffered frames are being processed."""
        self._is_full = False
        """Whether the caller reads too slowly."""
        self._is_paused = False
        self._cancellable: dict[int, Callable[[], object]] = {}
        """Reads, and writes that have not begun, by call id; only their caller needs them."""
        self._workers = None if watched is None else watched.evaluator.workers
        self._subscriber = Subscriber(watched, self._reply) if watched is not None else None

    @override
    def data_received(self, data: bytes) -> None:
        self._buffer += data
        if not self._is_taking:
            self._is_taking = True
            self._arrival.arrivals.call_work.submit(self._arrival.source, self._take_frames())
            self._throttle()

    def _take_frames(self) -> Steps[None]:
        """Process the complete frames in the buffer, one per step."""
        try:
            while self._is_open and (found := self._next_frame()) is not None:
                call_id, payload = found
                try:
                    if len(payload) > MAX_VALUES:  # a value has one byte at least
                        self._hold(len(self._buffer) + len(payload))
                        yield from count_values(payload)
                    self._received(call_id, payload)
                except TooLarge as error:
                    self._reply(call_id, failed(error))
                if self._buffer:
                    yield
            self._hold(len(self._buffer) if self._is_open else 0)
        except _BROKEN as error:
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

    def _received(self, call_id: int, payload: bytes) -> None:
        transport = self.transport
        if transport is None or transport.is_closing():
            return
        if not self.handshake_done:
            answer = self._accepting.answer(decode_handshake(call_id, payload))
            if isinstance(answer, Welcome):
                self.handshake_done = True
                self._arrival.welcome()
            transport.write(handshake_frame(answer))
            return
        self._accepting.check_cluster()  # this server may have been new at the handshake
        call = decode_call(payload)
        check_call(call, len(payload))
        self._serve(call_id, call, len(payload))

    def _serve(self, call_id: int, call: Call, size_bytes: int) -> None:
        workers = self._workers
        if workers is not None:
            workers.callers.enter(*source_of(call, self._arrival.source))
        if isinstance(call, Watch | Unwatch):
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

        def reply(outcome: Outcome) -> None:
            slot.release()
            self._reply(call_id, outcome)

        slot.usage.body_bytes += size_bytes
        if not self._begin(call, reply):
            self._spawn(call_id, call, size_bytes, reply)

    def _spawn(self, call_id: int, call: Call, size_bytes: int, reply: Reply) -> None:
        """Execute ``call`` in a task of its own."""
        if len(self._tasks) >= _max_calls() or self._task_bytes + size_bytes > MAX_CALL_BYTES:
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
        if isinstance(plain_call(call), Read):
            self._cancellable[call_id] = task.cancel
            task.add_done_callback(lambda _: self._cancellable.pop(call_id, None))

    def _cancel(self, call_ids: Iterable[int]) -> None:
        """Cancel the calls that the caller has abandoned, where that is still possible."""
        for call_id in call_ids:
            if (cancel := self._cancellable.pop(call_id, None)) is not None:
                cancel()

    async def _execute(self, call: Call, reply: Reply) -> None:
        try:
            if isinstance(call, Fence) and self._subscriber is not None:
                outcome: Outcome = await self._subscriber.fence(call)
            else:
                outcome = await self._handle(call)
        except Exception as error:  # noqa: BLE001  # it is the caller's to see
            outcome = failed(error)
        reply(outcome)

    def _reply(self, call_id: int, outcome: Outcome) -> None:
        transport = self.transport
        if transport is None or transport.is_closing():
            return
        if transport.get_write_buffer_size() > MAX_UNREAD:
            self._arrival.refuse(Reason.CROWDED, "the peer does not read responses")
            transport.abort()
            return
        try:
            sent = frame(call_id, outcome, version=self._accepting.version)
        except TooLarge as error:
            sent = frame(call_id, failed(error))
        self._send(sent)

    def _reject(self, refusal: Rejected) -> None:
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
        if self._subscriber is not None:
            self._subscriber.close()
