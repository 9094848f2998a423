"""A web server that answers each HTTP check as its case says, and records the requests."""

from __future__ import annotations

import asyncio
import re
import ssl
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Any, NamedTuple

import trustme
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from hyperframe.frame import GoAwayFrame

from support.cases.http_check_cases import OTHER_PORT, PORT, Case
from support.tls_contexts import server_context

CASE_HEADER = "X-Case"
"""Names the product and the case, as ``consul-7``."""


class Received(NamedTuple):
    """A request. The order of different headers means nothing, so they are sorted by name."""

    line: bytes
    headers: list[tuple[bytes, bytes]]
    body: bytes


class Targets:
    """Listens on loopback while in the context."""

    def __init__(self, cases: Sequence[Case]) -> None:
        self._cases = cases
        self._ports: dict[str, int] = {}
        self._stack = AsyncExitStack()
        self._tasks: set[asyncio.Task] = set()
        self.requests: defaultdict[tuple[str, int], dict[int, Received]] = defaultdict(dict)
        """By product and case, and then by the number of redirects before it."""

    async def __aenter__(self) -> Targets:
        authority = trustme.CA(key_type=trustme.KeyType.RSA)
        tls, h2 = server_context(authority), server_context(authority)
        h2.set_alpn_protocols(["h2"])
        old = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert("localhost", key_type=trustme.KeyType.RSA).configure_cert(old)
        old.maximum_version = ssl.TLSVersion.TLSv1_2
        old.set_ciphers("AES128-SHA")
        contexts = {"plain": None, "other": None, "tls": tls, "old tls": old, "h2": h2}
        for name, context in contexts.items():
            server = await asyncio.start_server(
                self._serve, "127.0.0.1", 0, ssl=context, backlog=2048, limit=1 << 20
            )
            self._stack.callback(server.close)
            self._ports[name] = server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self._stack.aclose()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def check(self, product: str, number: int) -> dict[str, Any]:
        """The fields of a case's check."""
        case = self._cases[number]
        return case.check | {
            "HTTP": case.check["HTTP"].replace(PORT, str(self._ports[case.listener])),
            "Header": case.check["Header"] | {CASE_HEADER: [f"{product}-{number}"]},
        }

    def _record(self, line: bytes, headers: list[tuple[bytes, bytes]], body: bytes) -> Any:
        """Return the answer to this request."""
        (label,) = [pair for pair in headers if pair[0].lower() == CASE_HEADER.lower().encode()]
        headers.remove(label)
        product, number = label[1].decode().split("-")
        hop = int((re.findall(rb"hop(\d+)", line) or [0])[-1])
        headers.sort(key=lambda pair: pair[0])
        self.requests[product, int(number)][hop] = Received(line, headers, body)
        return self._cases[int(number)].answers[hop]

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        self._tasks.add(task)
        tls = writer.get_extra_info("ssl_object")
        is_h2 = writer.get_extra_info("sockname")[1] == self._ports["h2"]
        try:
            with suppress(asyncio.IncompleteReadError, OSError, asyncio.CancelledError):
                if not is_h2:
                    await self._serve_http1(reader, writer)
                elif tls.selected_alpn_protocol() == "h2":
                    await self._serve_http2(reader, writer)
        finally:
            writer.transport.abort()
            self._tasks.discard(task)

    async def _serve_http1(self, reader, writer) -> None:
        line, *lines = (await reader.readuntil(b"\r\n\r\n"))[:-4].split(b"\r\n")
        headers = [tuple(each.split(b": ", 1)) for each in lines]
        body = await reader.readexactly(int(dict(headers).get(b"Content-Length", 0)))
        answer = self._record(line, headers, body)
        for chunk in answer.chunks:
            if writer.is_closing():
                return
            filled = chunk.replace(PORT.encode(), b"%d" % self._ports["plain"])
            writer.write(filled.replace(OTHER_PORT.encode(), b"%d" % self._ports["other"]))
            await asyncio.sleep(0.005)
        if answer.then == "stall":
            await reader.read()
        writer.close()
        await writer.wait_closed()

    async def _serve_http2(self, reader, writer) -> None:
        h2 = H2Connection(H2Configuration(client_side=False, validate_inbound_headers=False))
        h2.encoder.encode = partial(h2.encoder.encode, huffman=False)  # slow for a large header
        h2.initiate_connection()
        headers, body, unsent, answer = [], b"", None, None
        while (data := await reader.read(65536)) and not writer.is_closing():
            for event in h2.receive_data(data):
                if isinstance(event, events.RequestReceived):
                    headers = [tuple(pair) for pair in event.headers]
                elif isinstance(event, events.DataReceived):
                    body += event.data
                    h2.acknowledge_received_data(event.flow_controlled_length, 1)
                elif isinstance(event, events.StreamEnded):
                    answer = self._record(b"", headers, body)
                    unsent = answer.body
                    _send_headers(h2, writer, answer)
                elif isinstance(event, events.StreamReset | events.ConnectionTerminated):
                    return
            while unsent and (size := min(h2.local_flow_control_window(1), 16384)):
                h2.send_data(1, unsent[:size])
                unsent = unsent[size:]
            if unsent == b"":
                unsent = None
                await _end_stream(h2, writer, answer)
            if not writer.is_closing():
                writer.write(h2.data_to_send())


def _send_headers(h2, writer, answer) -> None:
    if answer.quirk == "goaway":
        writer.write(h2.data_to_send() + GoAwayFrame(last_stream_id=1).serialize())
    if answer.quirk == "interim":
        h2.send_headers(1, [(b":status", b"103")])
    h2.send_headers(1, [(b":status", b"%d" % answer.status), *answer.headers])


async def _end_stream(h2, writer, answer) -> None:
    if answer.quirk == "trailers":
        h2.send_headers(1, [(b"x-sum", b"1")], end_stream=True)
    elif answer.quirk == "reset":
        writer.write(h2.data_to_send())
        await asyncio.sleep(0.5)  # Go forgets a response whose reset it sees first
        h2.reset_stream(1)
    elif answer.quirk != "stall":
        h2.end_stream(1)
