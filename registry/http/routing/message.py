"""A request as it was sent: its line, its headers and its body. ``server/parser.py`` builds it."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
from multidict import CIMultiDictProxy


class Head(msgspec.Struct, frozen=True):
    """The headers of a request, and what follows from them."""

    headers: CIMultiDictProxy[str]
    length: int | None
    """The declared length of the body; ``None`` if it is chunked."""
    is_http_1_0: bool
    keep_alive: bool
    token: str
    """The ACL token in the headers, or empty."""
    accepts_gzip: bool
    has_options: bool
    """Whether it has one of ``headers.READ_OPTIONS``."""
    vary: str
    """The values of ``headers.VARY``, a line each."""
    from_browser: bool = False
    """Whether it has a header that ``cross_origin.py`` decides by."""
    public_host: str = ""
    """The name in ``Host``, if an outsider could have registered it."""


class Body:
    """A request body, which may still be arriving."""

    __slots__ = ("complete", "on_data", "parts", "resume", "send", "since", "unread_bytes")

    send: Callable[[bytes], None]
    """Writes an interim response. The connection sets this and the next, unless it is complete."""
    resume: Callable[[], None]
    """Asks for more of the body."""

    def __init__(self) -> None:
        self.parts: list[bytes] = []
        """What has arrived and was not taken."""
        self.unread_bytes = 0
        self.complete = False
        self.on_data: Callable[[], None] | None = None
        """Called when more has arrived."""
        self.since: float | None = None
        """When the wait for it began."""

    @classmethod
    def of(cls, content: bytes) -> Body:
        """A body that has arrived completely."""
        body = cls()
        body.parts, body.unread_bytes, body.complete = [content], len(content), True
        return body

    def take(self) -> bytes:
        """Remove and return what has arrived."""
        parts, self.parts, self.unread_bytes = self.parts, [], 0
        return b"".join(parts)


class Message(msgspec.Struct):
    """A request as it was sent."""

    method: str
    target: str
    """The path and query."""
    head: Head
    remote: str
    """The peer's address, or empty."""
    body: Body | None
    endless: bool = False
    """Whether its route streams until the client leaves; set when it is routed."""
    plain_address: str = ""
    """The agent's address at which it arrived without TLS; empty for HTTPS and Unix sockets."""
