"""A stream between two members, as an asyncio protocol that delivers complete frames."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeAlias, override

from lictor.runtime.admission import AdmissionControl, AdmittedConnection, close_gracefully
from lictor.runtime.rejections import Reason
from lictor.runtime.tls import ProgressProtocol
from lictor.runtime.work_queue import Steps, finish

from .frames import FRAME_LIMIT, HANDSHAKE_FRAME_LIMIT, HEAD, VERSION, Refused, control_frame
from .handshake import InboundHandshake, Rejected

Frames: TypeAlias = list[tuple[int, bytes]]
"""Kind and payload of each, in order."""

FRAMES_PER_STEP: Final = 256

MAX_STALL: Final = 1.0
"""Seconds without a byte for which a frame still counts as arriving: TCP may be retransmitting."""

MAX_FRAME_TIME: Final = 60.0
"""Seconds after which it does not, so that a leader whose link only trickles is replaced."""


class Stream(ProgressProtocol):
    """Splits a stream into frames. An accepted one is counted in ``arrivals``, as ``arrival``."""

    def __init__(
        self,
        on_frames: Callable[[Stream, Frames], None],
        on_lost: Callable[[Stream], None],
        *,
        now: Callable[[], float],
        arrivals: AdmissionControl | None = None,
        arrival: AdmittedConnection | None = None,
    ) -> None:
        self._on_frames = on_frames
        self._on_lost = on_lost
        self._now = now
        self.read_at = 0.0
        self._frame_began: float | None = None
        """When the first bytes of the incomplete frame arrived, if there is one."""
        self._buffer = bytearray()
        self._holds = False
        """Whether part of a frame is in the buffer."""
        self._is_parsing = False
        self._is_paused = False
        self._arrivals = arrivals
        self._arrival = arrival
        self.transport: asyncio.Transport | None = None
        self.closed = False
        """Whether input is ignored."""
        self.established = False
        self.accepting: InboundHandshake | None = None
        """The handshake state of an accepted stream."""
        self.peer = 0
        """The peer's claimed member id; known after the handshake."""
        self.address = ""
        """The address that the peer of an accepted stream advertises."""
        self.cluster_id = 0
        """The cluster that the peer of an accepted stream claims; 0 if it has named none."""
        self.error: Exception | None = None
        """The error that ended the stream."""
        self.fetching = False
        """Whether a piece of a snapshot is being read for the peer."""

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]  # streams only
        if self.closed:  # a stream may be rejected before connection_made
            transport.close()
        elif self._arrivals is not None and self._arrival is None and self.transport is not None:
            self._arrival = self._arrivals.admit(self.transport)
            self.closed = self._arrival is None

    @override
    def data_received(self, data: bytes) -> None:
        if self.closed:
            return
        self._buffer += data
        self.read_at = self._now()
        if self._frame_began is None:
            self._frame_began = self.read_at
        if self._arrival is None:
            finish(self._deliver())
        elif not self._is_parsing:
            self._is_parsing = True
            self._arrival.arrivals.raft_work.submit(self._arrival.source, self._deliver())
            self._throttle()

    @property
    def is_receiving(self) -> bool:
        """Whether a frame is incomplete, and its bytes keep arriving."""
        if self._frame_began is None or not self.established:
            return False
        return self._now() < min(self.read_at + MAX_STALL, self._frame_began + MAX_FRAME_TIME)

    def _deliver(self) -> Steps[None]:
        """Deliver the complete frames in the buffer."""
        try:
            while not self.closed and (frames := self._parse()):
                self._on_frames(self, frames)
                if len(frames) < FRAMES_PER_STEP:
                    return
                yield
        finally:
            self._is_parsing = False
            if self._is_paused:
                self._throttle()

    def _throttle(self) -> None:
        """Pause reading while frames wait for their time slice."""
        transport = self.transport
        if self._is_paused == self._is_parsing or transport is None or transport.is_closing():
            return
        self._is_paused = self._is_parsing
        if self._is_paused:
            transport.pause_reading()
        else:
            transport.resume_reading()

    def _parse(self) -> Frames:
        """Take some complete frames from the buffer; none if the stream is rejected."""
        buffer = self._buffer
        frames: Frames = []
        at = 0
        while len(buffer) - at >= HEAD.size and len(frames) < FRAMES_PER_STEP:
            length, version, kind = HEAD.unpack_from(buffer, at)
            limit = FRAME_LIMIT if self.established else HANDSHAKE_FRAME_LIMIT
            if not 2 <= length <= limit or version != VERSION:
                detail = f"a frame of {length} bytes and version {version}"
                self.refuse(Rejected(Reason.MALFORMED, detail))
                return []
            end = at + 4 + length
            if len(buffer) < end:
                break
            frames.append((kind, bytes(buffer[at + HEAD.size : end])))
            at = end
        del buffer[:at]
        if frames:
            self._frame_began = self.read_at if buffer else None
        if (buffer or self._holds) and not self._hold(len(buffer)):
            self.refuse(Rejected(Reason.CROWDED, "too many bytes of unfinished frames"))
            return []
        return frames

    def _hold(self, size: int) -> bool:
        """Whether ``size`` bytes may wait for the rest of their frame."""
        self._holds = size > 0
        return self._arrival is None or self._arrival.hold(size)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.error = exc
        self._buffer.clear()
        self.established = False
        self.transport = None  # to write to it now would raise in uvloop
        if self._arrival is not None:
            self._arrival.leave()
        self._on_lost(self)

    def check_address(self, address: str) -> None:
        """Raise Rejected if the port does not admit the peer at the ``address`` that it claims."""
        if self._arrival is not None and self._arrival.check_address is not None:
            self._arrival.check_address(address)

    def establish(self, peer: int) -> None:
        """Complete the handshake with ``peer``."""
        self.peer = peer
        self.established = True
        if self._arrival is not None:
            self._arrival.welcome()

    def send(self, content: bytes) -> None:
        """Write one frame."""
        if self.transport is not None:
            self.transport.write(content)

    @property
    def queued_bytes(self) -> int:
        """Bytes in the write buffer."""
        return 0 if self.transport is None else self.transport.get_write_buffer_size()

    def refuse(self, refusal: Rejected) -> None:
        """Send the reason, and close."""
        if self._arrival is not None:
            self._arrival.refuse(refusal.reason, str(refusal))
        self.send(control_frame(Refused(str(refusal))))
        self.close()

    def close(self) -> None:
        """Stop reading, and close after what was written is sent."""
        self.closed = True
        self.established = False
        self._buffer.clear()
        if self.transport is not None:
            close_gracefully(self.transport)
