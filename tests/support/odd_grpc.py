"""Generated gRPC health servers, ordinary and odd, that record the request."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import H2Error
from h2.settings import SettingCodes


def framed(message: bytes, *, flag: int = 0) -> bytes:
    return bytes([flag]) + len(message).to_bytes(4) + message


SERVING = b"\x08\x01"
HEAD = ((":status", "200"), ("content-type", "application/grpc"))
OK = (("grpc-status", "0"),)

ODDITIES: dict[str, dict[str, object]] = {
    "ordinary": {},
    "not serving": {"body": framed(b"\x08\x02")},
    "service unknown": {"body": framed(b"\x08\x03")},
    "a status of the future": {"body": framed(b"\x08\x63")},
    "an empty message": {"body": framed(b"")},
    "no message": {"body": b""},
    "more fields after": {"body": framed(SERVING + b"\x12\x02ok")},
    "more fields before": {"body": framed(b"\x12\x02ok\x1d1234\x2112345678\x28\x80\x01" + SERVING)},
    "a group before": {"body": framed(b"\x13\x08\x02\x14" + SERVING)},
    "the status in a group": {"body": framed(b"\x13" + SERVING + b"\x14")},
    "serving at last": {"body": framed(b"\x08\x02" + SERVING)},
    "not serving at last": {"body": framed(SERVING + b"\x08\x02")},
    "a long varint": {"body": framed(b"\x08\x81\x80\x00")},
    "a cut field": {"body": framed(SERVING + b"\x12\x05ok")},
    "a cut message": {"body": framed(SERVING + b"\x12\x00")[:-2]},
    "two messages": {"body": framed(SERVING) + framed(b"\x08\x02")},
    "compressed unasked": {"body": framed(SERVING, flag=1)},
    "a message of 32 KiB": {"body": framed(SERVING + b"\x12\x80\x80\x02" + bytes(2**15))},
    "a message of 1 MiB": {"body": framed(SERVING + b"\x12\x80\x80\x40" + bytes(2**20))},
    "a header of 9,000 bytes": {"head": (*HEAD, ("x-policy", "p" * 9000))},
    "trailers of 40,000 bytes": {"trailers": (*OK, ("x-trace", "T" * 40_000))},
    "300 headers": {"head": (*HEAD, *((f"x-{it}", "v") for it in range(300)))},
    "a subtype": {"head": (HEAD[0], ("content-type", "application/grpc+proto"))},
    "a parameter": {"head": (HEAD[0], ("content-type", "application/grpc;charset=utf-8"))},
    "no content type": {"head": HEAD[:1]},
    "a web page": {"head": (HEAD[0], ("content-type", "text/html"))},
    "HTTP status 503": {"head": ((":status", "503"), HEAD[1])},
    "the identity encoding": {"head": (*HEAD, ("grpc-encoding", "identity"))},
    "a length": {"head": (*HEAD, ("content-length", "7"))},
    "a wrong length": {"head": (*HEAD, ("content-length", "0"))},
    "an error": {"trailers": (("grpc-status", "13"), ("grpc-message", "caf%C3%A9 %zz"))},
    "a message with success": {"trailers": (*OK, ("grpc-message", "OK"))},
    "a padded code": {"trailers": (("grpc-status", "00"),)},
    "a code that is no number": {"trailers": (("grpc-status", "ok"),)},
    "trailers without a code": {"trailers": (("x-trace", "1"),)},
    "no trailers": {"trailers": ()},
    "the code in the headers": {"head": (*HEAD, *OK), "trailers": ()},
    "only trailers": {"head": (), "body": b"", "trailers": (*HEAD, ("grpc-status", "12"))},
    "no header table": {"settings": {SettingCodes.HEADER_TABLE_SIZE: 0}},
    "one stream": {"settings": {SettingCodes.MAX_CONCURRENT_STREAMS: 1}},
    "an unknown setting": {"settings": {0xFE03: 1}},
    "an unknown frame": {"before": b"\x00\x00\x01\xee\x00\x00\x00\x00\x00?"},
    "a ping": {"before": b"\x00\x00\x08\x06\x00\x00\x00\x00\x0012345678"},
    "draining": {"before": b"\x00\x00\x08\x07\x00\x00\x00\x00\x00\x7f\xff\xff\xff\x00\x00\x00\x00"},
    "a reset": {"before": b"\x00\x00\x04\x03\x00\x00\x00\x00\x01\x00\x00\x00\x02"},
    "silent": {"is_silent": True},
}


@dataclass
class HealthServer:
    """How one server answers. ``handle`` serves a connection."""

    head: tuple[tuple[str, str], ...] = HEAD
    body: bytes = framed(SERVING)
    trailers: tuple[tuple[str, str], ...] = OK
    settings: dict[int, int] = field(default_factory=dict)
    before: bytes = b""
    """Frames that precede the response."""
    is_silent: bool = False
    frames: int = 1
    """Into how many frames the body is cut at least."""
    padding: int | None = None
    requests: list[tuple[dict[bytes, bytes], bytes]] = field(default_factory=list)

    @classmethod
    def generate(cls, rng: Random, oddity: str) -> HealthServer:
        framing = {"frames": rng.choice([1, 1, 2, 7]), "padding": rng.choice([None, None, 0, 200])}
        return cls(**ODDITIES[oddity], **framing)

    async def handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        h2 = H2Connection(H2Configuration(client_side=False, validate_outbound_headers=False))
        h2.initiate_connection()
        h2.update_settings(self.settings)
        headers, request, unsent = {}, b"", None
        with suppress(H2Error):
            while data := await reader.read(65536):
                for event in h2.receive_data(data):
                    if isinstance(event, events.RequestReceived):
                        headers = dict(event.headers)
                    elif isinstance(event, events.DataReceived):
                        request += event.data
                    elif isinstance(event, events.StreamEnded) and not self.is_silent:
                        self.requests.append((headers, request))
                        writer.write(h2.data_to_send() + self.before)
                        unsent = self.body
                        if self.head:
                            h2.send_headers(1, self.head)
                if unsent is not None:
                    unsent = self._send_body(h2, unsent)
                writer.write(h2.data_to_send())

    def _send_body(self, h2: H2Connection, unsent: bytes) -> bytes | None:
        """Send what the client's window allows; return the rest, or ``None`` at the end."""
        size = min(-(-len(self.body) // self.frames), 16_000)
        while unsent:
            if h2.local_flow_control_window(1) < size + 256:
                return unsent
            h2.send_data(1, unsent[:size], pad_length=self.padding)
            unsent = unsent[size:]
        if self.trailers:
            h2.send_headers(1, self.trailers, end_stream=True)
        else:
            h2.end_stream(1)
        return None
