"""Authorizes the HTTP/1.1 requests of a connection before the application reads them. Pure.

Requests are parsed and written anew, as in a sidecar, so the application's parser cannot find other
ones. Responses are only framed, to place a refusal between them and to see an upgrade.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container
from http import HTTPStatus
from typing import Final, NamedTuple

from msgspec.structs import replace

from lictor.connect.discovery.request_normalization import Headers
from lictor.connect.proxy.http import bodies, parser
from lictor.connect.proxy.http.headers import safe_trailers
from lictor.connect.proxy.http.parser import END_OF_HEAD, Malformed, RequestHead

from .http_requests import Received, Refusal

MAX_PIPELINED: Final = 1024
"""Requests that wait for their response."""
MAX_REFUSALS: Final = 1024
"""On one connection. They bypass the flow control of the server, so unread ones take memory."""


class Admitted(NamedTuple):
    """A request that the application may read."""

    request: Received
    headers: Headers
    """For the application, in Latin-1."""
    guarded: Container[str]
    """Headers that were authorized, and so must not come again as trailers."""


class _Open(NamedTuple):
    request: Received
    may_upgrade: bool


class HTTP1Gate:
    """One connection. ``authorize`` decides on each request; ``send`` writes to the caller."""

    def __init__(
        self,
        authorize: Callable[[RequestHead], Admitted | Refusal],
        send: Callable[[bytes], None],
        max_head_bytes: int,
    ) -> None:
        self._authorize = authorize
        self._send = send
        self._max_head_bytes = max_head_bytes
        self._input = bytearray()
        self._body: bodies.Body | None = None
        self._admitted: Admitted | None = None
        """Whose body is being read; that of a refused request is dropped."""
        self._queue: deque[_Open | bytes] = deque()
        """The requests without a complete response, or their refusals, oldest first."""
        self._output = bytearray()
        self._response: bodies.Body | None = None
        self._is_tunnel = False
        self._is_ending = False
        self._refusals = 0
        self.is_draining = False
        """Whether the next request is the last."""
        self._has_last = False

    @property
    def open_requests(self) -> list[Received]:
        """The admitted requests whose response or tunnel has not ended."""
        return [each.request for each in self._queue if isinstance(each, _Open)]

    @property
    def has_ended(self) -> bool:
        """Whether the last response was sent, so that the connection is to be closed."""
        return self._is_ending and not self._queue

    def receive(self, content: bytes) -> bytes:
        """What the application may read, now that ``content`` has arrived.

        Raises:
            Malformed: a body is invalid, or too many requests wait.
        """
        if self._is_ending:
            return b""
        self._input += content
        if self._is_tunnel:
            return bodies.Counted(None).take(self._input)
        parts, before = [], 0
        while len(self._input) not in {0, before} and not self._is_ending:
            before = len(self._input)
            parts.append(self._read_body(self._body) if self._body else self._read_head())
            if len(self._queue) > MAX_PIPELINED:
                raise Malformed(f"more than {MAX_PIPELINED} pipelined requests")
        return b"".join(parts)

    def write(self, content: bytes) -> None:
        """Send what the application wrote, and the refusals whose turn it brings.

        Raises:
            Malformed: a response is invalid.
        """
        self._output += content
        while self._queue and not self._is_tunnel:
            if not self._frame_response():
                self._send(content)
                return
            end = len(content) - len(self._output)
            self._send(content[:end])
            content = content[end:]
            self._send_refusals()
        self._output.clear()
        self._send(content)

    def _read_head(self) -> bytes:
        if self._input.startswith(b"\r\n"):  # RFC 9112, section 2.2
            del self._input[:2]
            return b""
        if self._has_last:
            self._is_ending = True
            return b""
        try:
            if (raw := _take_head(self._input, self._max_head_bytes)) is None:
                return b""
            head = parser.parse_request(raw)
        except Malformed as error:
            self._refuse(Refusal(error.status, {}, error.reason), "", is_last=True)
            return b""
        self._body = None if head.framing.empty else bodies.reader(head.framing)
        self._admitted = None
        if isinstance(outcome := self._authorize(head), Refusal):
            # after Expect, the caller may or may not send its body
            is_last = not head.persistent or bool(parser.tokens(head.headers, "expect"))
            self._refuse(outcome, head.method, is_last=is_last)
            return b""
        self._admitted = outcome
        self._queue.append(_Open(outcome.request, bool(head.upgrade)))
        headers = tuple(
            one for one in outcome.headers if head.upgrade or one[0].lower() != "upgrade"
        )
        self._has_last = self.is_draining
        if self._has_last and not head.upgrade:  # the server repeats it; RFC 9112, section 9.6
            kept = (one for one in headers if one[0].lower() != "connection")
            headers = (*kept, ("Connection", "close"))
        written = parser.request_bytes(replace(head, headers=headers))
        return written.replace(b" HTTP/1.1\r\n", f" HTTP/{head.version}\r\n".encode(), 1)

    def _read_body(self, body: bodies.Body) -> bytes:
        content = body.take(self._input)
        if body.done:
            self._body = None
        if self._admitted is None:
            return b""
        if isinstance(body, bodies.Chunked):
            content = content and bodies.chunk(content)
            if body.done:
                content += bodies.last_chunk(safe_trailers(body.trailers, self._admitted.guarded))
        return content

    def _refuse(self, refusal: Refusal, method: str, *, is_last: bool) -> None:
        self._refusals += 1
        is_last = is_last or self._refusals >= MAX_REFUSALS
        body, self._is_ending = refusal.text.encode(), is_last
        headers = {"Content-Type": "text/plain; charset=utf-8", "Content-Length": str(len(body))}
        headers |= refusal.headers | ({"Connection": "close"} if is_last else {})
        status = HTTPStatus(refusal.status)
        head = parser.ResponseHead(status.value, status.phrase, tuple(headers.items()))
        self._queue.append(parser.response_bytes(head) + (b"" if method == "HEAD" else body))
        self._send_refusals()

    def _send_refusals(self) -> None:
        while self._queue and isinstance(refusal := self._queue[0], bytes):
            self._queue.popleft()
            self._send(refusal)

    def _frame_response(self) -> bool:
        """Consume the output for the oldest request; return whether a response has ended."""
        oldest = self._queue[0]
        assert isinstance(oldest, _Open), "a refusal is sent as soon as it is the oldest"
        if self._response is None:
            if (raw := _take_head(self._output, self._max_head_bytes)) is None:
                return False
            head = parser.parse_response(raw, method=oldest.request.method)
            if head.status < HTTPStatus.OK:
                self._is_tunnel = oldest.may_upgrade and not head.interim
                return True
            self._response = bodies.reader(head.framing)
        self._response.take(self._output)
        if not self._response.done:
            return False
        self._response = None
        self._queue.popleft()
        return True


def _take_head(buffer: bytearray, limit: int) -> bytes | None:
    """Remove a message's head from ``buffer``, if it is complete. Raises Malformed."""
    if (end := buffer.find(END_OF_HEAD, 0, limit)) >= 0:
        return bodies.Counted(end + len(END_OF_HEAD)).take(buffer)
    if len(buffer) >= limit:
        raise Malformed(f"the headers exceed {limit} bytes", 431)
    return None
