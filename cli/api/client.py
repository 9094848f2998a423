"""A small HTTP client for an agent's API.

It opens one connection per request: a command makes only a few, and a stateless client is
thread-safe. Errors use the wording of Go's client, because scripts match on them.
"""

from __future__ import annotations

import io
import socket
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import cached_property
from itertools import chain
from math import inf
from typing import Any, Final, TypeAlias, TypeVar
from urllib.parse import quote, urlencode

import msgspec
from typing_extensions import override

from lictor.cli.console.errors import (
    AgentError,
    BadSettings,
    Refused,
    Unreachable,
    go_error,
    parsing_response,
)

from .http_messages import OK, BadResponse, Message, request_head
from .settings import Settings
from .transport import Endpoint, endpoint_from

T = TypeVar("T")
Query: TypeAlias = Mapping[str, str | Sequence[str] | None]
"""Parameters of a request. A sequence repeats its name; None leaves it out."""

INDEX: Final = "x-consul-index"
HASH: Final = "x-consul-contenthash"
KNOWN_LEADER: Final = "x-consul-knownleader"
LEFT_OUT: Final = "x-lictor-left-out"
FILTERED: Final = "x-consul-results-filtered-by-acls"
HIDDEN: Final = "x-lictor-hidden"
MAX_ANSWER_BYTES: Final = 256 << 20
UPLOAD_CHUNK_BYTES: Final = 1 << 20
RECEIVE_BYTES: Final = 64 << 10
MAX_ERROR_BYTES: Final = 64 << 10
CONNECT_TIMEOUT: Final = 30.0
"""Seconds. Source: the dialer of Go's default transport."""
ANSWER_TIMEOUT: Final = 120.0
"""The default read timeout, in seconds."""


def decode(body: bytes, shape: type[T]) -> T:
    """Decode a JSON response ``body`` as ``shape``. Raises AgentError."""
    with parsing_response():
        return msgspec.json.decode(body, type=shape)


class Identity(msgspec.Struct, frozen=True, rename="pascal"):
    """An agent's node name and datacenter."""

    node_name: str = ""
    datacenter: str = ""


class _Self(msgspec.Struct, frozen=True, rename="pascal"):
    config: Identity


class Response:
    """A 200 response from an agent."""

    def __init__(self, body: bytes, headers: Mapping[str, str]) -> None:
        """``headers`` have lower-case names, because proxies may change their case."""
        self.body = body
        self._headers = headers

    @property
    def index(self) -> str:
        """The blocking query index, as the agent sent it; ``"0"`` if it sent none."""
        return self._headers.get(INDEX) or "0"

    @property
    def content_hash(self) -> str:
        """The content hash for hash-based blocking queries; empty if there is none."""
        return self._headers.get(HASH) or ""

    @property
    def left_out(self) -> str:
        """The unsupported data that a snapshot restore skipped; empty if there is none."""
        return self._headers.get(LEFT_OUT, "")

    @property
    def is_filtered(self) -> bool:
        """Whether ACLs may have removed a part of the result."""
        return self._headers.get(FILTERED) == "true"

    @property
    def is_hidden(self) -> bool:
        """Whether ACLs leave nothing of the result, whatever it is."""
        return self._headers.get(HIDDEN) == "all"

    def decode(self, shape: type[T]) -> T:
        """Decode the body as ``shape``. Raises AgentError."""
        return decode(self.body, shape)

    def value(self) -> Any:
        """The body as plain Python values."""
        return self.decode(object)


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
    """The body of the response that arrives on ``connected``. Reads raise OSError."""

    def __init__(self, connected: socket.socket) -> None:
        self._connected = connected
        self.message = Message()

    def read_head(self) -> None:
        """Wait for the status and the headers."""
        while not self.message.status:
            self.message.feed(self._connected.recv(RECEIVE_BYTES))

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: Any) -> int:
        message = self.message
        while not (message.body or message.complete):
            message.feed(self._connected.recv(RECEIVE_BYTES))
        count = min(len(buffer), len(message.body))
        buffer[:count] = message.body[:count]
        del message.body[:count]
        return count


class Stream(io.BufferedReader):
    """A 200 response whose body is still to be read."""

    def __init__(self, body: Body) -> None:
        super().__init__(body, RECEIVE_BYTES)
        self.headers = body.message.headers


class Client:
    """An HTTP client for one agent, configured by the user's flags and environment."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings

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
    ) -> Response:
        """Send one request and read the whole response. Raises as :meth:`get`."""
        with self.open(method, path, query, body=body, timeout=timeout) as response:
            content = bytearray()
            while chunk := response.read1():
                content += chunk
                if len(content) > MAX_ANSWER_BYTES:
                    raise AgentError(f"The answer is longer than {MAX_ANSWER_BYTES} bytes")
            return Response(bytes(content), response.headers)

    @contextmanager
    def open(
        self,
        method: str,
        path: str,
        query: Query | None = None,
        *,
        body: object = b"",
        timeout: float | None = ANSWER_TIMEOUT,
    ) -> Iterator[Stream]:
        """Send one request and yield the response for streaming.

        Raises as :meth:`get`; a connection that breaks inside the block raises Unreachable too.
        """
        try:
            target = self.target(method, path, query)
            content = body if isinstance(body, bytes | Upload) else msgspec.json.encode(body)
        except UnicodeEncodeError as error:
            raise AgentError("the request has text that is not valid UTF-8") from error
        where = f'{method.capitalize()} "{self.endpoint.url}{target}"'
        length = len(content.content if isinstance(content, Upload) else content)
        headers = self.headers | self.endpoint.proxy_headers
        headers |= {"Accept-Encoding": "identity", "Content-Length": str(length)}
        head = request_head(method, self.endpoint.request_target(target), headers)
        try:
            try:
                connected = self.endpoint.dial(min(CONNECT_TIMEOUT, timeout or inf))
            except ValueError as error:  # the resolver or TLS rejected the name
                raise AgentError(f"{where}: invalid address or server name") from error
            with connected, closing((answer := Body(connected)).message) as message:
                connected.settimeout(timeout)
                for chunk in (
                    chain([head], content) if isinstance(content, Upload) else [head + content]
                ):
                    connected.sendall(chunk)
                answer.read_head()
                response = Stream(answer)
                if message.status != OK:
                    text = response.read(MAX_ERROR_BYTES).decode(errors="replace")
                    raise Refused(message.status, text, index=message.headers.get(INDEX) or "0")
                yield response
        except OSError as error:
            raise Unreachable(f"{where}: {_reason(error)}") from error

    @cached_property
    def endpoint(self) -> Endpoint:
        """The agent's endpoint. Raises BadSettings for a bad address or certificate."""
        return endpoint_from(self.settings)

    @cached_property
    def headers(self) -> dict[str, str]:
        """The headers of every request."""
        headers = {"User-Agent": "lictor-cli", "Host": self.endpoint.host_header}
        if token := self.settings.read_token():
            if not (token.isascii() and token.isprintable()):
                raise BadSettings("the token has characters that a header cannot carry")
            headers["X-Consul-Token"] = token
        if self.settings.basic_auth:
            credentials = b64encode(
                self.settings.basic_auth.encode(errors="surrogateescape")
            ).decode()
            headers["Authorization"] = f"Basic {credentials}"
        return headers

    def target(self, method: str, path: str, query: Query | None) -> str:
        """The request target for ``path`` and ``query``, plus the parameters from the settings."""
        common = {
            "dc": self.settings.datacenter or None,
            "ns": self.settings.namespace or None,
            "partition": self.settings.partition or None,
            "stale": "" if self.settings.stale and method == "GET" else None,
        }
        pairs = sorted((common | dict(query or {})).items())
        # Invalid UTF-8 bytes in an argument are sent unchanged.
        encoded = urlencode(
            [(name, value) for name, value in pairs if value is not None],
            doseq=True,
            errors="surrogateescape",
        )
        # the characters that Go leaves alone in a path
        escaped = quote(path, safe="/$&+,:;=@-_.~", errors="surrogateescape")
        return f"{escaped}?{encoded}" if encoded else escaped


def _reason(error: OSError) -> str:
    """``error`` in the wording of Go's HTTP client."""
    if isinstance(error, BadResponse):
        return str(error)
    return (
        "i/o timeout" if isinstance(error, TimeoutError) and not error.strerror else go_error(error)
    )
