"""The transport for threads. It loads quickly, since every command of the CLI needs it."""

from __future__ import annotations

import io
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import chain
from math import inf
from typing import Any, Final, override

import msgspec

from lictor.client.core.response import Response
from lictor.client.errors import AgentError, Unreachable
from lictor.client.turns import Turns

from .base import (
    ANSWER_TIMEOUT,
    CONNECT_TIMEOUT,
    MAX_ERROR_BYTES,
    MAX_REPEATS,
    BaseHTTPClient,
    encoded,
    reason_of,
    require_size,
    unanswered,
)
from .connections import Cancellation, IdleConnections
from .credentials import TOKEN_HEADER
from .messages import OK, Message, Query, request_head
from .pool import MAX_CONNECTIONS, is_pooled, pool_size, pool_timeout
from .settings import ConnectionSettings

UPLOAD_CHUNK_BYTES: Final = 1 << 20
RECEIVE_BYTES: Final = 64 << 10


class Identity(msgspec.Struct, frozen=True, rename="pascal"):
    """An agent's node name and datacenter."""

    node_name: str = ""
    datacenter: str = ""


class _Self(msgspec.Struct, frozen=True, rename="pascal"):
    config: Identity


class Upload:
    """A large request body that reports how much of it was sent."""

    def __init__(self, content: bytes, sent: Callable[[int], None]) -> None:
        self.content = content
        self._sent = sent

    def __iter__(self) -> Iterator[bytes]:
        for start in range(0, len(self.content), UPLOAD_CHUNK_BYTES):
            chunk = self.content[start : start + UPLOAD_CHUNK_BYTES]
            yield chunk
            self._sent(len(chunk))


class Body(io.RawIOBase):
    """The body of the response that arrives on ``connection``. Reads raise OSError."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self.message = Message()

    def read_head(self) -> None:
        """Wait for the status and the headers."""
        while not self.message.status:
            self.message.feed(self.connection.recv(RECEIVE_BYTES))

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: Any) -> int:
        message = self.message
        while not (message.body or message.complete):
            message.feed(self.connection.recv(RECEIVE_BYTES))
        count = min(len(buffer), len(message.body))
        buffer[:count] = message.body[:count]
        del message.body[:count]
        return count


class Stream(io.BufferedReader):
    """A 200 response whose body is still to be read."""

    def __init__(self, body: Body) -> None:
        super().__init__(body, RECEIVE_BYTES)
        self.headers = body.message.headers


class HTTPClient(BaseHTTPClient):
    """Sends any request to one agent. It is safe across threads and after ``fork``.

    With ``max_idle`` it keeps that many connections for later requests, until :meth:`close`.
    Beyond ``max_connections`` at once, requests queue; streams, blocking queries and renewals do
    not count.
    """

    def __init__(
        self,
        settings: ConnectionSettings,
        *,
        max_idle: int = 0,
        max_connections: int = MAX_CONNECTIONS,
        user_agent: str = "lictor-cli",
    ) -> None:
        super().__init__(settings, user_agent=user_agent)
        self._idle = IdleConnections(max_idle)
        self._pool_size = pool_size(max_connections)
        self._turns = Turns(max_connections)

    def close(self) -> None:
        """Close the idle connections, and keep no more."""
        self._idle.close()

    def get(
        self, path: str, query: Query | None = None, *, timeout: float = ANSWER_TIMEOUT
    ) -> Response:
        """GET ``path`` (unescaped).

        Raises:
            Unreachable: there was no response.
            Refused: the status was not 200.
        """
        return self.request("GET", path, query, timeout=timeout)

    def put(self, path: str, query: Query | None = None, *, body: object = b"") -> Response:
        """PUT ``body``: bytes as they are, anything else as JSON. Raises as :meth:`get`."""
        return self.request("PUT", path, query, body=body)

    def post(self, path: str, query: Query | None = None, *, body: object = b"") -> Response:
        """POST ``body`` to ``path``. Raises as :meth:`get`."""
        return self.request("POST", path, query, body=body)

    def delete(self, path: str, query: Query | None = None, *, body: object = b"") -> Response:
        """DELETE ``path``. Raises as :meth:`get`."""
        return self.request("DELETE", path, query, body=body)

    def identity(self) -> Identity:
        """The agent's node name and datacenter. Raises AgentError."""
        return self.get("/v1/agent/self").decode(_Self).config

    def request(
        self,
        method: str,
        path: str,
        query: Query | None = None,
        *,
        body: object = b"",
        timeout: float = ANSWER_TIMEOUT,
        cancellation: Cancellation | None = None,
    ) -> Response:
        """Send one request and read the whole response. Raises as :meth:`get`."""
        ticket = self._turns.join() if is_pooled(method, path, query) else None
        try:
            if ticket is not None and not ticket.is_granted:
                timeout = (cancellation or Cancellation()).wait(ticket, timeout)
                if timeout <= 0 or not ticket.is_granted:
                    raise pool_timeout(self._where(method, path), self._pool_size)
            with self.open(
                method, path, query, body=body, timeout=timeout, cancellation=cancellation
            ) as response:
                content = bytearray()
                while chunk := response.read1():
                    content += chunk
                    require_size(content)
                return Response(bytes(content), response.headers)
        finally:
            if ticket is not None:
                self._turns.leave(ticket)

    @contextmanager
    def open(
        self,
        method: str,
        path: str,
        query: Query | None = None,
        *,
        body: object = b"",
        timeout: float | None = ANSWER_TIMEOUT,
        cancellation: Cancellation | None = None,
    ) -> Iterator[Stream]:
        """Send one request and yield the response for streaming.

        Raises as :meth:`get`; a connection that breaks inside the block raises Unreachable too.
        """
        target = self.target(method, path, query)
        content = body if isinstance(body, Upload) else encoded(body)
        try:
            for repeats_left in range(MAX_REPEATS, -1, -1):
                headers = self.headers
                with self._send(method, target, headers, content, timeout, cancellation) as answer:
                    response, message = Stream(answer), answer.message
                    if repeats_left and self.credentials.should_repeat(
                        headers.get(TOKEN_HEADER, ""), method, message.status, message.headers
                    ):
                        target = self._repeated_target(method, path, query)
                        continue
                    if message.status != OK:
                        text = response.read(MAX_ERROR_BYTES)
                        raise self._refusal(message.status, text, message.headers)
                    yield response
                    return
        except OSError as error:
            raise unanswered(f"{self._where(method, target)}: {reason_of(error)}", error) from error

    @contextmanager
    def _send(
        self,
        method: str,
        target: str,
        headers: dict[str, str],
        content: bytes | Upload,
        timeout: float | None,
        cancellation: Cancellation | None,
    ) -> Iterator[Body]:
        """Send a request, and yield its response once the head has arrived."""
        length = len(content.content if isinstance(content, Upload) else content)
        headers = headers | self.endpoint.proxy_headers
        headers |= {"Accept-Encoding": "identity", "Content-Length": str(length)}
        head = request_head(method, self.endpoint.request_target(target), headers)
        chunks = chain([head], content) if isinstance(content, Upload) else [head + content]
        while True:
            reused = self._idle.take(context := self.endpoint.context)
            answer = Body(reused or self._dial(self._where(method, target), timeout))
            with self._using(answer, cancellation):
                try:
                    answer.connection.settimeout(timeout)
                    for chunk in chunks:
                        answer.connection.sendall(chunk)
                    answer.read_head()
                except ConnectionError:
                    # The agent closes idle connections, and those with a retired certificate.
                    was_stale = reused or self.endpoint.context is not context
                    if not was_stale or method != "GET" or answer.message.received:
                        raise
                else:
                    yield answer
                    return

    def _dial(self, where: str, timeout: float | None) -> socket.socket:
        endpoint = self.endpoint
        try:
            return endpoint.dial(min(CONNECT_TIMEOUT, timeout or inf))
        except OSError as error:
            raise Unreachable(f"{where}: {reason_of(error)}", sent=False) from error
        except ValueError as error:  # the resolver or TLS rejected the name
            raise AgentError(f"{where}: invalid address or server name") from error

    @contextmanager
    def _using(self, answer: Body, cancellation: Cancellation | None) -> Iterator[None]:
        """Afterwards, keep the connection if the whole response has arrived, or else close it."""
        message, connection = answer.message, answer.connection
        try:
            with closing(message), ExitStack() as stack:
                if cancellation is not None:
                    stack.enter_context(cancellation.interrupting(connection))
                yield
        finally:
            is_intact = cancellation is None or not cancellation.is_cancelled
            if message.complete and message.keep_alive and is_intact:
                self._idle.put(connection)
            else:
                connection.close()
