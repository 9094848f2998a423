"""Messages between the parent and a worker, as length-prefixed MessagePack frames. Pure.

Each side limits the frame size, so that a broken process cannot break the other.
"""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from lictor.connect.errors import ConnectError
from lictor.connect.intentions.flows import Flow
from lictor.connect.proxycfg.snapshot import MAX_BYTES, Address, Endpoint, Snapshot
from lictor.connect.traffic.paths import PathCount
from lictor.connect.traffic.tap import Tap, TapBatch
from lictor.runtime.projection import Edit

from .access_log import Access
from .route_counts import RouteCounts
from .stats import Report
from .tracing import Span

HEADER_BYTES: Final = 4
HEARTBEAT_INTERVAL: Final = 5.0
"""Seconds between a worker's flow reports, which also serve as its heartbeat."""


class BadFrame(ValueError, ConnectError):
    """The peer sent an invalid frame and must be restarted."""


class Configure(msgspec.Struct, frozen=True, tag="news"):
    """To a worker: apply this snapshot."""

    snapshot: Snapshot


class EndpointEdit(msgspec.Struct, frozen=True):
    """A change of one list of endpoints."""

    upstream: int
    """Its position in the snapshot."""
    cluster: str | None
    """``None`` for the instances that are dialed directly."""
    edit: Edit[Endpoint]


class UpdateEndpoints(msgspec.Struct, frozen=True, tag="endpoints"):
    """To a worker: apply the previous snapshot with these changes, as ``version``."""

    version: int
    edits: list[EndpointEdit]


class StatsRequest(msgspec.Struct, frozen=True, tag="report?"):
    """To a worker: report your metrics."""


class CollectTaps(msgspec.Struct, frozen=True, tag="collect-taps"):
    """To a worker: send what your taps have matched, and collect for these from now on."""

    taps: tuple[Tap, ...]


class TapRecords(msgspec.Struct, frozen=True, tag="tap-records"):
    """From a worker: what one tap has matched. Those of all taps might not fit in a frame."""

    batch: TapBatch


class TapsCollected(msgspec.Struct, frozen=True, tag="taps-collected"):
    """From a worker: the end of its reply to :class:`CollectTaps`."""


class Drain(msgspec.Struct, frozen=True, tag="drain"):
    """To a worker: drain the inbound connections, then the outbound ones, and exit."""

    timeout: float | None = None
    """Seconds for both; by default the snapshot's drain timeout."""


class DrainInbound(msgspec.Struct, frozen=True, tag="drain-inbound"):
    """To a worker: drain the inbound connections, and go on serving the upstreams."""


class Retire(msgspec.Struct, frozen=True, tag="retire"):
    """To a worker: close all listeners, which others serve, and exit with the last connection."""

    timeout: float
    """Seconds until the remaining connections are reset."""


class InboundDrained(msgspec.Struct, frozen=True, tag="inbound-drained"):
    """From a worker: it has no inbound listener or connection left."""


class Configured(msgspec.Struct, frozen=True, tag="heard"):
    """From a worker: a snapshot was applied."""

    version: int
    listening: dict[str, Address]
    """The bound listeners: ``public``, and upstreams by name."""
    failing: dict[str, str] = {}
    """The listeners that failed, and why."""
    bind_errors: dict[str, str] = {}
    """Of those, the ones that the kernel refused, by address."""
    is_opening: bool = False
    """Whether a listener still waits for the agent's grant, or for another worker's sockets."""


class AccessEntry(msgspec.Struct, frozen=True, tag="told"):
    """From a worker: an access log entry."""

    access: Access


class SpanEnded(msgspec.Struct, frozen=True, tag="span"):
    """From a worker: a span to export."""

    span: Span


class StatsReport(msgspec.Struct, frozen=True, tag="counted"):
    """From a worker: its cumulative metrics."""

    report: Report
    untold: int = 0
    """Access log entries dropped because the parent was not reading."""
    routes: RouteCounts = RouteCounts()
    """Only those since its last report."""
    unreached: tuple[tuple[str, int, str], ...] = ()
    """The host, port and last error of each endpoint that it keeps failing to reach."""
    paths: tuple[PathCount, ...] = ()
    """Only those since its last report."""


class FlowReport(msgspec.Struct, frozen=True, tag="noted"):
    """From a worker, every :data:`HEARTBEAT_INTERVAL`: the flows since the last report, if any."""

    flows: tuple[Flow, ...]


class FaultReport(msgspec.Struct, frozen=True, tag="faulted"):
    """From a worker: the first unexpected exception at a code location."""

    error: str
    traceback: str


class EndpointResult(msgspec.Struct, frozen=True, tag="fared"):
    """From a worker, relayed to the others: an endpoint failed or recovered."""

    upstream: str
    resolver: str
    """The resolver in the upstream's chain, for HTTP."""
    key: tuple[str, int, str]
    why: str
    """Empty for a success."""


class KeyMiss(msgspec.Struct, frozen=True, tag="key-miss"):
    """From a worker: no key of this JWT provider verified a token."""

    provider: str


class Lookup(msgspec.Struct, frozen=True, tag="lookup"):
    """From a worker: a pod has called an address that the snapshot lacks."""

    address: Address


class Located(msgspec.Struct, frozen=True, tag="located"):
    """To a worker: the snapshot now has whatever ``address`` means."""

    address: Address
    is_outside: bool
    """Whether the address is none of the mesh."""


ToWorker: TypeAlias = (
    Configure
    | UpdateEndpoints
    | StatsRequest
    | CollectTaps
    | Drain
    | DrainInbound
    | Retire
    | EndpointResult
    | Located
)
FromWorker: TypeAlias = (
    Configured
    | AccessEntry
    | SpanEnded
    | StatsReport
    | TapRecords
    | TapsCollected
    | FlowReport
    | FaultReport
    | EndpointResult
    | KeyMiss
    | InboundDrained
    | Lookup
)

_encoder: Final = msgspec.msgpack.Encoder()
_to_worker: Final[msgspec.msgpack.Decoder[ToWorker]] = msgspec.msgpack.Decoder(ToWorker)
_from_worker: Final[msgspec.msgpack.Decoder[FromWorker]] = msgspec.msgpack.Decoder(FromWorker)


def frame(message: ToWorker | FromWorker) -> bytes:
    """Encode ``message`` with its length prefix.

    Raises:
        BadFrame: it exceeds the size limit.
    """
    body = _encoder.encode(message)
    if len(body) > MAX_BYTES:
        raise BadFrame(f"a frame of {len(body)} bytes; at most {MAX_BYTES} are sent")
    return len(body).to_bytes(HEADER_BYTES, "big") + body


class Frames:
    """Reassembles frames from a byte stream."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, chunk: bytes) -> list[bytes]:
        """Add ``chunk`` and return the bodies of the completed frames.

        Raises:
            BadFrame: a length prefix exceeds the limit.
        """
        self._buffer += chunk
        whole = []
        while len(self._buffer) >= HEADER_BYTES:
            size = int.from_bytes(self._buffer[:HEADER_BYTES], "big")
            if size > MAX_BYTES:
                raise BadFrame(f"a frame of {size} bytes")
            end = HEADER_BYTES + size
            if len(self._buffer) < end:
                break
            whole.append(bytes(self._buffer[HEADER_BYTES:end]))
            del self._buffer[:end]
        return whole


def decode_to_worker(body: bytes) -> ToWorker:
    """Decode a message to a worker.

    Raises:
        BadFrame: it is invalid.
    """
    try:
        return _to_worker.decode(body)
    except ValueError as error:
        raise BadFrame(str(error)) from error


def decode_from_worker(body: bytes) -> FromWorker:
    """Decode a message from a worker. Raises as :func:`decode_to_worker`."""
    try:
        return _from_worker.decode(body)
    except ValueError as error:
        raise BadFrame(str(error)) from error
