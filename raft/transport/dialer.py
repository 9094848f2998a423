"""Opens streams to other members, and probes whether a member is at an address."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from enum import Enum, auto
from typing import Final, TypeAlias

from lictor.raft.errors import MalformedMessage
from lictor.runtime.interfaces import Runtime
from lictor.runtime.rejections import Reason, Rejections
from lictor.runtime.tls import describe_tls_error

from .frames import control_frame, decode_control
from .handshake import OTHER_CLUSTER, OTHER_MEMBER, Handshake, OutboundHandshake, Rejected
from .stream import Frames, Stream

CONNECT_TIMEOUT: Final = 2.0

PROBE_TIMEOUT: Final = 1.0
"""Seconds that a member has to answer a probe, which checks whether it has left its address."""

PROBE: Final = "not "
"""The prefix of the address field that marks a handshake as a probe. A probe's sender ID is 0.

The rest of the field is the address to which the member claims to have moved. A member that
advertises that address refuses the probe, since its host may answer at both its former and its
present address.
"""
OWN_ADDRESS: Final = "that is its address"

OnFrames: TypeAlias = Callable[[Stream, Frames], None] | None


class Found(Enum):
    """What a probe for a member has found at an address."""

    MEMBER = auto()
    GONE = auto()
    """The probe found a closed port, another member, or the member advertising its new address."""
    REFUSAL = auto()
    """The probe was refused by a process that did not say which member it is."""
    NOTHING = auto()


_FOUND_BY_REASON: Final = {
    OWN_ADDRESS: Found.GONE,
    OTHER_MEMBER: Found.GONE,
    OTHER_CLUSTER: Found.GONE,
}


class Dialer:
    """Dials other Raft members and does the handshake. Open streams are recorded in ``streams``."""

    def __init__(
        self,
        runtime: Runtime,
        handshake: Handshake,
        refusals: Rejections,
        streams: dict[Stream, None],
    ) -> None:
        self._network = runtime.network
        self._clock = runtime.clock
        self._handshake = handshake
        self._refusals = refusals
        self._streams = streams

    async def probe(self, member: int, address: str, other: str) -> Found:
        """Find out whether ``member``, which claims the address ``other``, is at ``address``."""
        opening = self._handshake.open(to=member, address=PROBE + other)
        try:
            async with self._clock.timeout(PROBE_TIMEOUT):
                (await self._dial(address, opening, asyncio.Event(), None)).close()
        except Rejected as error:
            return _FOUND_BY_REASON.get(str(error).removeprefix("refused: "), Found.REFUSAL)
        except ConnectionRefusedError:
            return Found.GONE
        except OSError:  # also when the member closes the stream right after its answer
            return Found.MEMBER if opening.version else Found.NOTHING
        return Found.MEMBER

    async def open(
        self,
        address: str,
        opening: OutboundHandshake,
        lost: asyncio.Event,
        on_frames: OnFrames,
    ) -> Stream:
        """Connect to ``address``, and return the stream once its handshake is complete.

        Failures that need an operator are logged.

        Raises:
            OSError: the address is invalid or unreachable, or the stream has ended.
            Rejected: either side rejected the other.
        """
        where = f"member {opening.hello.to:x}"
        try:
            stream = await self._dial(address, opening, lost, on_frames)
        except Rejected as error:
            self._refusals.report("stream not opened", where, error.reason, str(error))
            raise
        except ssl.SSLError as error:
            self._refusals.report("stream not opened", where, Reason.TLS, describe_tls_error(error))
            raise
        self._refusals.forget(where)
        return stream

    async def _dial(
        self, address: str, opening: OutboundHandshake, lost: asyncio.Event, on_frames: OnFrames
    ) -> Stream:
        host, _, port = address.rpartition(":")
        attempt = _Attempt(opening, on_frames)

        def gone(stream: Stream) -> None:
            self._streams.pop(stream, None)
            lost.set()
            attempt.ended.set()

        try:
            _, stream = await self._network.connect_stream(
                lambda: Stream(attempt.receive, gone, now=self._clock.now),
                host.strip("[]"),
                int(port),
                timeout=CONNECT_TIMEOUT,
            )
        except OSError:  # a certificate's error is also a ValueError
            raise
        except ValueError as error:
            raise OSError(f"invalid address: {error}") from error
        self._streams[stream] = None
        stream.send(control_frame(opening.hello))
        try:
            await self._clock.wait(attempt.ended, until=self._clock.now() + CONNECT_TIMEOUT)
        except asyncio.CancelledError:
            stream.close()
            raise
        if stream.established:
            return stream
        stream.close()
        if attempt.rejection is not None:
            raise Rejected(*attempt.rejection)
        if isinstance(stream.error, ssl.SSLError):
            raise Rejected(Reason.TLS, describe_tls_error(stream.error))
        raise OSError("the handshake was not completed")


class _Attempt:
    """Completes an outbound stream's handshake, and then passes its frames to ``on_frames``."""

    def __init__(self, opening: OutboundHandshake, on_frames: OnFrames) -> None:
        self._opening = opening
        self._on_frames = on_frames
        self.ended = asyncio.Event()
        self.rejection: tuple[Reason, str] | None = None

    def receive(self, stream: Stream, frames: Frames) -> None:
        """Continue the handshake with the peer's ``frames``; pass on those that follow it."""
        if not stream.established:
            self._continue(stream, frames.pop(0))
        if frames and stream.established and self._on_frames is not None:
            self._on_frames(stream, frames)

    def _continue(self, stream: Stream, frame: tuple[int, bytes]) -> None:
        try:
            reply = self._opening.answer(decode_control(*frame))
        except (Rejected, MalformedMessage) as error:
            reason = error.reason if isinstance(error, Rejected) else Reason.MALFORMED
            self.rejection = (reason, str(error))
            stream.close()
        else:
            if reply is not None:
                stream.send(control_frame(reply))
                return
            stream.establish(self._opening.hello.to)
        self.ended.set()
