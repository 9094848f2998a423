"""An RPC connection, and its client end. Calls are multiplexed and complete in any order."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import Final, TypeAlias, cast, override

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.raft.errors import MalformedMessage
from lictor.raft.transport.frames import HANDSHAKE_FRAME_LIMIT
from lictor.raft.transport.handshake import Handshake, Rejected
from lictor.registry import errors
from lictor.registry.errors import Overloaded, Unavailable
from lictor.registry.limits.callers import SOURCE, Source
from lictor.runtime.rejections import Reason
from lictor.runtime.tasks import Abandonable
from lictor.runtime.tls import ProgressProtocol

from .codec import (
    FRAME_LIMIT,
    PREFACE,
    RESULT_LIMIT,
    MalformedFrame,
    decode_handshake,
    decode_outcome,
    frame,
    handshake_frame,
    next_frame,
)
from .protocol import (
    AcceptResult,
    Call,
    Outcome,
    Redirect,
    Response,
    ResultOffer,
    ResultPart,
    Returned,
    Status,
    Unwatch,
    Watch,
    read_index_of,
)
from .result_receiver import IncomingResult, ResultMemory
from .versions import is_known

_Waiter: TypeAlias = asyncio.Future[Outcome] | Callable[[Outcome | None], None]

MAX_CALLS: Final = 4096
"""Limit on in-flight calls per connection.

Blocking queries are rejected at three quarters of it, to leave capacity for writes and renewals.
A quarter more is a reserve, of which each source may use a sixteenth.
"""


MAX_QUEUED: Final = 16 * 1024 * 1024
"""Bytes of calls buffered for a slow peer; further calls are rejected."""


COALESCE_BYTES: Final = 32 * 1024
"""Bytes of frames that are coalesced into one write per event loop iteration."""


BROKEN: Final = (MalformedFrame, MalformedMessage, Rejected)
"""Errors that close the connection."""

_PARTIAL: Final = (ResultOffer, ResultPart)


def max_calls_with_reserve() -> int:
    """``MAX_CALLS`` with the reserve."""
    return MAX_CALLS + MAX_CALLS // 4


class Framed(ProgressProtocol, ABC):
    """Framing on a stream."""

    limit = FRAME_LIMIT
    """Maximum frame size after the handshake, in bytes."""

    _loop: asyncio.AbstractEventLoop
    """Known once connected."""

    def __init__(self) -> None:
        self.transport: asyncio.Transport | None = None
        self.handshake_done = False
        self._frame_limit = HANDSHAKE_FRAME_LIMIT
        self._buffer = bytearray()
        self._gathered: list[bytes] = []
        self._gathered_bytes = 0

    @abstractmethod
    def _refuse(self, refusal: Rejected) -> None:
        """Close the stream, because the peer has violated the protocol."""

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)  # uvloop's does not subclass it
        self.transport = transport
        self._loop = asyncio.get_running_loop()

    def _establish(self) -> None:
        """Record that the handshake is complete."""
        self.handshake_done, self._frame_limit = True, self.limit

    def _send(self, framed: bytes) -> None:
        """Queue a frame for this loop iteration's write: each write wakes the peer."""
        if not self._gathered:
            self._loop.call_soon(self._flush)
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


class _BegunCall[T](Abandonable[T]):
    """The result of a call. Abandoning it makes the server drop the call."""

    __slots__ = ("call_id", "caller")

    caller: Caller
    call_id: int

    @override
    def abandon(self) -> None:
        self.caller.unwatch((self.call_id,))


class Caller(Framed):
    """The client end of an RPC connection."""

    limit = RESULT_LIMIT

    def __init__(
        self, handshake: Handshake, preface: bytes = PREFACE, memory: ResultMemory | None = None
    ) -> None:
        super().__init__()
        self._preface = preface
        self._calls: dict[int, _Waiter] = {}
        self._reserved: dict[Source, set[int]] = {}
        """The calls that were begun beyond ``MAX_CALLS``; some have ended."""
        self._watches: dict[int, Callable[[Outcome | None], None]] = {}
        self._memory = memory or ResultMemory()
        self._incoming: dict[int, IncomingResult] = {}
        """The results that arrive in parts, of calls in ``_calls``."""
        self._next = self._last_large = 0
        self._opening = handshake.open()
        self.settled = asyncio.Event()
        """Set once the handshake has completed, or the connection is lost."""
        self.refusal: Rejected | None = None
        """Why the handshake failed."""
        self.lost = False
        self.is_retired = False
        """Whether new calls belong on another connection."""
        self.reads_received = 0
        """Count of reads from the socket, for liveness detection."""
        self.transfer_progress = 0
        """Grows while a large call or response is in transit, which pings wait behind."""

    @property
    def has_pending_calls(self) -> bool:
        """Whether a call is waiting for its response."""
        return bool(self._calls)

    @property
    def is_congested(self) -> bool:
        """Whether a new call could wait behind a large call or result."""
        return self._last_large in self._calls or self.is_receiving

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
        buffer = self._buffer
        buffer += data
        try:
            while buffer and (found := next_frame(buffer, limit=self._frame_limit)):
                self._received(*found)
        except BROKEN as error:
            self._end(error)
        if buffer or not data:
            self.transfer_progress += 1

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
        done: asyncio.Future[Outcome] = self._loop.create_future()
        return self._begin(call, done), done

    def begin_with[T](
        self, call: Call, settle: Callable[[asyncio.Future[T], Outcome | None], None]
    ) -> Abandonable[T]:
        """As :meth:`begin`, with a future that ``settle`` completes from the outcome.

        That is ``None`` if the connection is lost. ``settle`` runs as the frame is read, which
        saves a second future and a turn of the loop. It must not raise.
        """
        done: _BegunCall[T] = _BegunCall(loop=self._loop)
        done.caller, done.call_id = self, self._begin(call, partial(settle, done))
        return done

    def _begin(self, call: Call, done: _Waiter) -> int:
        is_full = waits = False
        if len(self._calls) >= MAX_CALLS * 3 // 4:
            waits = bool(read_index_of(call))
            is_full = waits or len(self._calls) >= MAX_CALLS
        call_id = self._start(call, is_full=is_full and (waits or not self._has_reserve()))
        self._calls[call_id] = done
        if is_full:
            self._reserved.setdefault(SOURCE.get(), set()).add(call_id)
        return call_id

    def _has_reserve(self) -> bool:
        """Whether the current source may exceed ``MAX_CALLS``, which another may have filled."""
        if len(self._calls) >= max_calls_with_reserve():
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
        if not is_known(call, self._opening.version):
            raise errors.Refused(
                f"{phrases.RPC_CALL_FAILED}the server is of an older release",
                code=ErrorCode.OLDER_SERVER,
            )
        transport = self.transport
        if self.lost or transport is None or transport.is_closing():
            raise Unavailable(f"{phrases.RPC_CALL_FAILED}the connection to the server closed")
        if is_full or transport.get_write_buffer_size() > MAX_QUEUED:
            raise Overloaded(f"{phrases.RPC_CALL_FAILED}too many calls are in flight")
        call_id = self._next_id()
        self._send(frame(call_id, call))
        if not self._gathered:  # it was too much to gather
            self._last_large = call_id
        return call_id

    def _next_id(self) -> int:
        self._next = self._next % 0xFFFFFFFF + 1  # 0 is reserved for the handshake
        while self._next in self._watches:  # a watch can outlast a round of all ids
            self._next = self._next % 0xFFFFFFFF + 1
        return self._next

    def retire(self) -> None:
        """Leave new calls to another connection: this one will be closed."""
        self.is_retired = True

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
        if call_id in self._incoming:
            self._incoming.pop(call_id).close()

    def _received(self, call_id: int, payload: bytes) -> None:
        if not self.handshake_done:
            self._answer(call_id, payload)
            return
        outcome = decode_outcome(payload)
        if (
            type(outcome) is not Returned and isinstance(outcome, _PARTIAL)
        ) or call_id in self._incoming:
            self._received_partial(call_id, outcome)
            return
        done = self._calls.pop(call_id, None)
        if callable(done):
            done(outcome)
        elif done is not None:
            if not done.done():
                done.set_result(outcome)
        elif (receive := self._watches.get(call_id)) is not None:
            receive(outcome)
        elif not call_id and isinstance(outcome, Redirect):
            self.retire()
        elif not call_id:  # the server's keep-alive
            self.transfer_progress += 1

    def _received_partial(self, call_id: int, response: Response) -> None:
        incoming = self._incoming.get(call_id)
        if isinstance(response, ResultPart):
            if incoming is not None and (result := incoming.add(response.data)) is not None:
                self._complete(call_id, result)
        elif not isinstance(response, ResultOffer):
            self._complete(call_id, response)
        elif incoming is not None:
            raise MalformedFrame("a result was offered twice")
        elif call_id in self._calls:
            accept = partial(self._send, frame(call_id, AcceptResult()))
            fail = partial(self._decline, call_id)
            self._incoming[call_id] = IncomingResult(
                response.size_bytes, self._memory, accept, fail
            )
        else:
            self.unwatch((call_id,))

    def _complete(self, call_id: int, outcome: Outcome) -> None:
        done = self._calls[call_id]
        self.forget(call_id)
        if callable(done):
            done(outcome)
        elif not done.done():
            done.set_result(outcome)

    def _decline(self, call_id: int, failure: Outcome) -> None:
        self._complete(call_id, failure)
        self.unwatch((call_id,))

    def _answer(self, call_id: int, payload: bytes) -> None:
        reply = self._opening.answer(decode_handshake(call_id, payload))
        if reply is not None:
            assert self.transport is not None
            self.transport.write(handshake_frame(reply))
            return
        self._establish()
        self.settled.set()

    @override
    def _refuse(self, refusal: Rejected) -> None:
        self.refusal = refusal
        self.abort()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = True
        self.settled.set()
        if self.refusal is None and exc is not None and not self.handshake_done:
            self.refusal = Rejected(Reason.NOT_READY, str(exc))
        while self._incoming:
            self._incoming.popitem()[1].close()
        for call_id, done in tuple(self._calls.items()):
            if callable(done):
                del self._calls[call_id]
                done(None)
            elif not done.done():
                done.set_exception(
                    Unavailable(f"{phrases.RPC_CALL_FAILED}the connection to the server closed")
                )
                done.exception()  # mark it retrieved, in case the caller has gone
        watches, self._watches = self._watches, {}
        for receive in watches.values():
            receive(None)
