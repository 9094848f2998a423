"""Request mirroring: sends a copy of a request and discards the response.

A copy never delays or fails the original request. It is dropped if its body was too large to
buffer, or if too many copies are in flight.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.route_header import ROUTE_HEADER
from lictor.connect.proxy.io.interfaces import WorkerIO

from .bodies import BufferedBody
from .interfaces import Refused, Route, Served
from .local_exchange import LocalExchange
from .parser import RequestHead

MAX_MIRRORS: Final = 64
"""Copies in flight, per upstream and worker."""


def shadowed(head: RequestHead) -> RequestHead:
    """``head`` with ``-shadow`` after its host name, as in Envoy, and without its route."""

    def marked(host: str) -> str:
        name, colon, port = host.rpartition(":")
        return f"{name}-shadow:{port}" if colon and port.isdecimal() else f"{host}-shadow"

    headers = (
        (k, marked(value) if k.lower() == "host" else value)
        for k, value in head.headers
        if k != ROUTE_HEADER
    )
    return replace(head, headers=tuple(headers))


class Mirror:
    """One copy; it is the downstream of its own exchange. ``done`` gets the outcome, once."""

    congested = False
    ending = False

    def __init__(
        self, io: WorkerIO, route: Route, body: BufferedBody, done: Callable[[str], None]
    ) -> None:
        self._body = body
        self._done: Callable[[str], None] | None = done
        self._exchange = LocalExchange(io, self, self, route.head, route, Served(io.now))

    def start(self) -> None:
        """Send the copy."""
        self._exchange.start()

    def abort(self, _why: str, _outcome: str) -> None:
        """Give up after an unexpected error."""
        self._exchange.abandon()
        self._end("failed")

    def resume_body(self) -> None:
        """Send the whole body."""
        if self._body.content:
            self._exchange.send(bytes(self._body.content))
        self._exchange.end_request(self._body.trailers)

    def refuse(self, refused: Refused) -> None:
        """There was no response, unless this is a local callee's."""
        self._end("ok" if refused.outcome == "ok" else "failed")

    def skip_body(self) -> None:
        """Do nothing: no request follows a copy."""

    def over(self, *, whole: bool) -> None:
        """The response has ended."""
        self._end("ok" if whole else "failed")

    def write(self, content: bytes) -> None:
        """Discard a part of the response."""

    def tunnel(self) -> None:
        """Unreachable: upgrades are not mirrored."""
        raise AssertionError("a mirrored request was upgraded")

    def overflowed(self, limit: str) -> None:
        """Only the outcome of a copy is counted."""

    def retried(self, outcome: str) -> None:
        """Only the outcome of a copy is counted."""

    def _end(self, outcome: str) -> None:
        done, self._done = self._done, None
        if done is not None:
            done(outcome)
