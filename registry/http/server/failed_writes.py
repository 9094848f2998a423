"""Logs the writes that got an error response, because some clients discard it."""

from __future__ import annotations

import re
from collections import Counter
from http import HTTPStatus
from typing import Final

import structlog

from lictor.registry.http.routing.message import Message
from lictor.registry.http.routing.outcomes import Reply
from lictor.runtime.interfaces import Clock

from .request_log import HIDDEN, redacted
from .resolve import READING

log = structlog.get_logger("http")

PERIOD: Final = 60.0
"""Seconds in which a line is not repeated, and for which the next two limits hold."""
MAX_LINES: Final = 200
MAX_LINES_PER_SOURCE: Final = 10
"""For one address at one endpoint, so that its failures do not hide those of others."""

MAX_REASON: Final = 512
"""Characters of an error message that are logged."""
MIN_SECRET: Final = 8
"""A shorter token is not searched for in a line, where it would match ordinary words."""

_DETAILED: Final = (
    "/v1/agent/service/",
    "/v1/agent/check/",
    "/v1/agent/maintenance",
    "/v1/catalog/",
    "/v1/connect/intentions",
    "/v1/event/",
    "/v1/kv/",
    "/v1/session/",
)
"""At other endpoints, the path or the error message may quote a token or a private key."""

_APPENDED_TOKEN: Final = re.compile(r"(?:(?<=token=)|(?<=token%3D))[^\s&\"]+", re.IGNORECASE)

_ROUTINE: Final = frozenset({HTTPStatus.CONFLICT, HTTPStatus.TOO_MANY_REQUESTS})
"""A lost check-and-set is no fault, and rate limits are reported where they are enforced."""


class FailedWrites:
    """The rate-limited log of one HTTP server's failed writes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._period_end = float("-inf")
        self._logged: set[tuple[str, ...]] = set()
        self._by_source: Counter[tuple[str, str]] = Counter()

    def note(self, sent: Message, endpoint: str, reply: Reply, secret: str) -> None:
        """Log ``reply`` if it is an error, and ``sent`` a write with the token ``secret``."""
        if sent.method in READING or reply.status < 400 or reply.status in _ROUTINE:
            return
        if endpoint.startswith("/v1/lictor/"):  # Lictor's own clients show their errors
            return
        if (now := self._clock.now()) >= self._period_end:
            self._period_end = now + PERIOD
            self._logged.clear()
            self._by_source.clear()
        source = (sent.remote, endpoint)
        if len(self._logged) >= MAX_LINES or self._by_source[source] >= MAX_LINES_PER_SOURCE:
            return
        path, reason = _described(sent, endpoint, reply, secret)
        if (line := (sent.remote, sent.method, path, reason)) in self._logged:
            return
        self._logged.add(line)
        self._by_source[source] += 1
        log.warning(
            "write failed",
            method=sent.method,
            path=path,
            **{"from": sent.remote},
            status=reply.status,
            reason=reason,
        )


def _described(sent: Message, endpoint: str, reply: Reply, secret: str) -> tuple[str, str]:
    """The path and the reason, without secrets."""
    code = str(reply.error_code())
    if not endpoint.startswith(_DETAILED):
        return endpoint, code
    path = redacted(sent.target).partition("?")[0]
    # a client may append its token to a name in the path, which the message then quotes
    reason = reply.body.decode(errors="replace") or code
    path, reason = _APPENDED_TOKEN.sub(HIDDEN, path), _APPENDED_TOKEN.sub(HIDDEN, reason)
    if len(secret) >= MIN_SECRET:
        path, reason = path.replace(secret, HIDDEN), reason.replace(secret, HIDDEN)
    return path, reason[:MAX_REASON]
