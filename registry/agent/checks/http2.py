"""H2PING and gRPC checks, over the ``h2`` library. Imported when the first such check runs.

Source: gRPC over HTTP/2.
"""

from __future__ import annotations

import asyncio
import re
from math import ceil
from typing import Final, override
from urllib.parse import unquote_to_bytes

from h2 import events

from lictor import phrases
from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.records import CRITICAL, PASSING
from lictor.runtime.interfaces import Clock, Network
from lictor.runtime.probe.frames import STREAM, WENT_AWAY, Frames
from lictor.runtime.probe.request import NoResponse

from .dial import SYSTEM_TLS, CheckTLS, dial, failed, timeout_of
from .grpc_health import health_request, health_status
from .result import CheckResult, ProbeFailed

MAX_RESPONSE: Final = 64 * 1024
PING_PAYLOAD: Final = b"lictor!!"

GRPC_CONTENT_TYPE: Final = re.compile(rb"application/grpc($|[+;])")
MAX_TIMEOUT_MS: Final = 99_999_999
"""``grpc-timeout`` has at most eight digits."""
GRPC_CODES: Final = (
    "OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound",
    "AlreadyExists", "PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted",
    "OutOfRange", "Unimplemented", "Internal", "Unavailable", "DataLoss", "Unauthenticated",
)  # fmt: skip
_CODE_NAMES: Final = {b"%d" % number: name for number, name in enumerate(GRPC_CODES)}


class _TimedOut(ProbeFailed):
    """The server accepted the connection, and did not respond in time."""


class Client(asyncio.Protocol):
    """One connection, for the one ping or request that the caller queues on ``h2``."""

    def __init__(self) -> None:
        self._frames = Frames(MAX_RESPONSE)
        self.h2 = self._frames.h2
        self.transport: asyncio.Transport | None = None
        self.done = asyncio.Event()
        self.failure = ""
        self.headers: dict[bytes, bytes] = {}
        self.trailers: dict[bytes, bytes] = {}
        """The headers that ended the response, which may be its only ones."""
        self.body = bytearray()

    @override
    def data_received(self, data: bytes) -> None:
        if self.done.is_set():
            return
        try:
            for event in self._frames.events(data):
                self._handle(event)
        except NoResponse as error:
            self._finish(str(error))
        if self.transport is not None:
            self.transport.write(self.h2.data_to_send())

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        closed = WENT_AWAY if self._frames.is_going_away else "the server closed the connection"
        self._finish(str(exc or "") or closed)

    def _handle(self, event: events.Event) -> None:
        match event:
            case events.ResponseReceived():
                self.headers = dict(event.headers)
                if event.stream_ended:
                    self.trailers = self.headers
            case events.TrailersReceived():
                self.trailers = dict(event.headers)
            case events.DataReceived():
                self.body += event.data
                # without it, a large response would stall below our limit until the timeout
                self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            case events.StreamReset():
                self._finish("the server reset the stream")
            case events.StreamEnded():
                self._finish()
            case events.PingAckReceived() if event.ping_data == PING_PAYLOAD:
                self._finish()

    def _finish(self, failure: str = "") -> None:
        if not self.done.is_set():
            self.failure = failure
            self.done.set()


async def probe_h2ping(
    network: Network, clock: Clock, rules: CheckRules, tls: CheckTLS = SYSTEM_TLS
) -> CheckResult:
    """Connect, ping once over HTTP/2, and disconnect."""
    client = Client()
    client.h2.ping(PING_PAYLOAD)
    try:
        await _exchange(
            client, network, clock, rules, rules.h2ping, tls=tls if rules.h2ping_use_tls else None
        )
    except ProbeFailed as error:
        return failed(error, f"HTTP2 ping {rules.h2ping}: ")
    return CheckResult(PASSING, f"HTTP2 ping {rules.h2ping}: Success")


async def probe_grpc(
    network: Network, clock: Clock, rules: CheckRules, tls: CheckTLS = SYSTEM_TLS
) -> CheckResult:
    """Call ``grpc.health.v1.Health/Check`` for the server, or the service after the slash."""
    address, _, service = rules.grpc.partition("/")
    headers = {
        ":method": "POST",
        ":scheme": "https" if rules.grpc_use_tls else "http",
        ":path": "/grpc.health.v1.Health/Check",
        ":authority": address.encode("ascii", "replace").decode(),
        "content-type": "application/grpc",
        "te": "trailers",
        "grpc-timeout": f"{min(ceil(timeout_of(rules) * 1000), MAX_TIMEOUT_MS)}m",
        "user-agent": phrases.CHECK_USER_AGENT,
    }
    client = Client()
    client.h2.send_headers(STREAM, list(headers.items()))
    client.h2.send_data(STREAM, health_request(service), end_stream=True)
    try:
        await _exchange(
            client, network, clock, rules, address, tls=tls if rules.grpc_use_tls else None
        )
    except _TimedOut as error:
        return _rpc_error("DeadlineExceeded", str(error))
    except ProbeFailed as error:
        return failed(error, "gRPC status Unavailable: ")
    return _grpc_result(client, rules.grpc)


def _grpc_result(client: Client, target: str) -> CheckResult:
    """The result for the whole response that ``client`` has received."""
    code = client.trailers.get(b"grpc-status")
    if code is None:
        http = client.headers.get(b":status", b"").decode("ascii", "replace")
        return _rpc_error("Internal", f"the response has no grpc-status (HTTP status {http})")
    if not code or code.strip(b"0"):
        message = unquote_to_bytes(client.trailers.get(b"grpc-message", b""))
        return _rpc_error(_CODE_NAMES.get(code, "Unknown"), message.decode(errors="replace"))
    if not GRPC_CONTENT_TYPE.match(client.headers.get(b"content-type", b"")):
        return _rpc_error("Unknown", "the content type of the response is not application/grpc")
    status = health_status(bytes(client.body))
    if status is None:
        return CheckResult(CRITICAL, f"gRPC check {target}: no health service answered")
    if status != "SERVING":
        return CheckResult(CRITICAL, f"gRPC check {target}: the status is {status}")
    return CheckResult(PASSING, f"gRPC check {target}: success")


def _rpc_error(code: str, description: str) -> CheckResult:
    return CheckResult(CRITICAL, f"gRPC status {code}: {description}")


async def _exchange(
    client: Client,
    network: Network,
    clock: Clock,
    rules: CheckRules,
    address: str,
    *,
    tls: CheckTLS | None,
) -> None:
    """Send what ``client`` has queued and wait for the response.

    Raises:
        ProbeFailed: none came, or not in time.
    """
    timeout = timeout_of(rules)
    until = clock.now() + timeout
    context = tls.context(verify=not rules.tls_skip_verify, protocols=("h2",)) if tls else None
    name = rules.tls_server_name
    client.transport, _ = await dial(
        network, lambda: client, address, timeout=timeout, context=context, server_name=name
    )
    try:
        if not client.done.is_set():
            client.transport.write(client.h2.data_to_send())
        if not await clock.wait(client.done, until=until):
            raise _TimedOut("timed out waiting for the response")
    finally:
        client.transport.abort()
    if client.failure:
        raise ProbeFailed(client.failure)
