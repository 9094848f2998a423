"""What the two transports share: the endpoint, and the target, headers and body of a request."""

from __future__ import annotations

from base64 import b64encode
from functools import cached_property
from typing import Final

import msgspec

from lictor.client.errors import AgentError, Refused, Unreachable, refusal
from lictor.runtime.os_text import os_reason

from .credentials import TOKEN_HEADER, Credentials
from .endpoint import Endpoint, endpoint_from
from .messages import BadResponse, Query, request_target
from .settings import ConnectionSettings

MAX_ANSWER_BYTES: Final = 256 << 20
MAX_ERROR_BYTES: Final = 64 << 10
CONNECT_TIMEOUT: Final = 30.0
"""Seconds. Source: the dialer of Go's default transport."""
ANSWER_TIMEOUT: Final = 120.0
"""The default read timeout, in seconds."""
MAX_REPEATS: Final = 3
"""How often one request is sent again because its token was replaced meanwhile."""
NOT_UTF8: Final = "the request has text that is not valid UTF-8"
CERTIFICATE_ALERTS: Final = ("_ALERT_CERTIFICATE_", "_ALERT_BAD_CERTIFICATE", "_ALERT_UNKNOWN_CA")
"""Parts of OpenSSL's names for the alerts with which a server refuses a client's certificate."""


class BaseHTTPClient:
    """Builds the requests to the agent that ``settings`` name."""

    def __init__(self, settings: ConnectionSettings, *, user_agent: str = "lictor-cli") -> None:
        self.settings = settings
        self.credentials = Credentials(settings)
        self._user_agent = user_agent
        scope = {
            "dc": settings.datacenter,
            "ns": settings.namespace,
            "partition": settings.partition,
        }
        self._common = {name: value for name, value in scope.items() if value}

    @cached_property
    def endpoint(self) -> Endpoint:
        """The agent's endpoint. Raises BadConnectionSettings for a bad address or certificate."""
        return endpoint_from(self.settings, self.credentials)

    @property
    def headers(self) -> dict[str, str]:
        """The headers of a request, with the current token."""
        fixed, token = self._fixed_headers, self.credentials.token()
        return fixed | {TOKEN_HEADER: token} if token else fixed

    @cached_property
    def _fixed_headers(self) -> dict[str, str]:
        headers = {"User-Agent": self._user_agent, "Host": self.endpoint.host_header}
        if self.settings.basic_auth:
            credentials = b64encode(
                self.settings.basic_auth.encode(errors="surrogateescape")
            ).decode()
            headers["Authorization"] = f"Basic {credentials}"
        return headers

    def check_settings(self) -> None:
        """Read the files that the settings name. Raises BadConnectionSettings."""
        _ = self.headers

    def target(self, method: str, path: str, query: Query | None) -> str:
        """The request target for ``path`` and ``query``, plus the parameters from the settings."""
        common = (
            self._common | {"stale": ""}
            if self.settings.stale and method == "GET"
            else self._common
        )
        try:
            return request_target(path, {**common, **(query or {})})
        except UnicodeEncodeError as error:
            raise AgentError(NOT_UTF8) from error

    def _repeated_target(self, method: str, path: str, query: Query | None) -> str:
        """The target for another token. It does not block: an index holds for one token only."""
        is_blocking = method == "GET" and "index" in (query or {})
        return self.target(method, path, {**(query or {}), "index": None} if is_blocking else query)

    def _where(self, method: str, target: str) -> str:
        return f"{method} {self.endpoint.url}{target}"

    def _refusal(self, status: int, body: bytes, headers: dict[str, str]) -> Refused:
        return refusal(status, body[:MAX_ERROR_BYTES].decode(errors="replace"), headers)


def encoded(body: object) -> bytes:
    """Bytes as they are, anything else as JSON."""
    try:
        return body if isinstance(body, bytes) else msgspec.json.encode(body)
    except UnicodeEncodeError as error:
        raise AgentError(NOT_UTF8) from error


def require_size(content: bytearray) -> None:
    """Raise AgentError if a response has grown too large."""
    if len(content) > MAX_ANSWER_BYTES:
        raise AgentError(f"The answer is longer than {MAX_ANSWER_BYTES} bytes")


def unanswered(message: str, error: BaseException, *, sent: bool = True) -> Unreachable:
    """The error for a request that ``error`` has ended.

    In TLS 1.3 a client learns only after its request that the handshake has failed. The agent has
    then read nothing.
    """
    for each in (error, error.__cause__):
        if any(alert in str(getattr(each, "reason", "")) for alert in CERTIFICATE_ALERTS):
            advice = "the agent needs a client certificate that it trusts"
            return Unreachable(f"{message}; {advice}", sent=False)
    return Unreachable(message, sent=sent)


def reason_of(error: OSError) -> str:
    """Why a request failed."""
    if isinstance(error, BadResponse):
        return str(error)
    return (
        "timed out" if isinstance(error, TimeoutError) and not error.strerror else os_reason(error)
    )
