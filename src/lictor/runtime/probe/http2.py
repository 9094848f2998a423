"""One exchange in HTTP/2. Pure."""

from __future__ import annotations

from http import HTTPStatus
from typing import Final, override

from h2 import events

from .frames import STREAM, Frames
from .request import Location, NoResponse, Request, all_headers, encode
from .response import MAX_HEAD_BYTES, Exchange

_REASONS: Final = {status.value: status.phrase for status in HTTPStatus}


class Http2Exchange(Exchange):
    """Sends the request's body as the server's flow control allows."""

    def __init__(self, request: Request, location: Location) -> None:
        super().__init__(request)
        (_, authority), *written = all_headers(request, location)
        headers = [
            (":authority", authority),
            (":method", request.method),
            (":path", location.target),
            (":scheme", location.scheme),
            *written,
        ]
        self._frames = Frames(MAX_HEAD_BYTES + request.max_body_bytes)
        self._unsent = memoryview(request.body)
        self._frames.h2.send_headers(
            STREAM,
            [(encode(name), encode(value)) for name, value in headers],
            end_stream=not request.body,
        )

    @override
    def data_to_send(self) -> bytes:
        h2 = self._frames.h2
        while self._unsent and self.response is None:
            size = min(h2.local_flow_control_window(STREAM), h2.max_outbound_frame_size)
            if size <= 0:
                break
            chunk, self._unsent = self._unsent[:size], self._unsent[size:]
            h2.send_data(STREAM, bytes(chunk), end_stream=not self._unsent)
        return h2.data_to_send()

    @override
    def feed(self, data: bytes) -> None:
        for event in self._frames.events(data):
            match event:
                case events.ResponseReceived():
                    headers = dict(event.headers[::-1])  # the first value of a name counts
                    status = headers.get(b":status", b"")
                    if not status.isdigit() or len(status) != len(b"200"):
                        raise NoResponse("the response is not valid HTTP: it has no status")
                    self._begin_response(int(status), _REASONS.get(int(status), ""), headers)
                case events.DataReceived():
                    self.on_body(event.data)
                    self._frames.h2.acknowledge_received_data(event.flow_controlled_length, STREAM)
                case events.StreamEnded():
                    self.is_done = True
                case events.StreamReset():
                    raise NoResponse("the server reset the stream")
                case _:
                    pass
            if self.is_done:
                return
