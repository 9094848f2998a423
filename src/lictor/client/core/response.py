"""A response of an agent, and its headers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from lictor.client.errors import parsing_response
from lictor.runtime.decoding import compiled

INDEX: Final = "x-consul-index"
HASH: Final = "x-consul-contenthash"
KNOWN_LEADER: Final = "x-consul-knownleader"
LEFT_OUT: Final = "x-lictor-left-out"
FILTERED: Final = "x-consul-results-filtered-by-acls"
HIDDEN: Final = "x-lictor-hidden"


def decode[T](body: bytes, shape: type[T]) -> T:
    """Decode a JSON response ``body`` as ``shape``. Raises AgentError."""
    with parsing_response():
        return msgspec.json.decode(body, type=compiled(shape))


class Response:
    """A 200 response from an agent."""

    def __init__(self, body: bytes, headers: Mapping[str, str]) -> None:
        """``headers`` are looked up in lower case, because proxies may change their case."""
        self.body = body
        self.headers = headers

    @property
    def index(self) -> str:
        """The blocking query index, as the agent sent it; ``"0"`` if it sent none."""
        return self.headers.get(INDEX) or "0"

    @property
    def content_hash(self) -> str:
        """The content hash for hash-based blocking queries; empty if there is none."""
        return self.headers.get(HASH) or ""

    @property
    def left_out(self) -> str:
        """The unsupported data that a snapshot restore skipped; empty if there is none."""
        return self.headers.get(LEFT_OUT, "")

    @property
    def is_filtered(self) -> bool:
        """Whether ACLs may have removed a part of the result."""
        return self.headers.get(FILTERED) == "true"

    @property
    def is_hidden(self) -> bool:
        """Whether ACLs leave nothing of the result, whatever it is."""
        return self.headers.get(HIDDEN) == "all"

    def decode[T](self, shape: type[T]) -> T:
        """Decode the body as ``shape``. Raises AgentError."""
        return decode(self.body, shape)

    def value(self) -> Any:
        """The body as plain Python values."""
        return self.decode(object)
