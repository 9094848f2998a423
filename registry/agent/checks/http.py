"""HTTP checks: build the request and evaluate the response. Pure.

Source: headers, statuses and the output's format of Consul 1.8.7, as observed.
"""

from __future__ import annotations

from typing import Final, Protocol

import msgspec

from lictor import phrases
from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.records import CRITICAL, PASSING, WARNING
from lictor.registry.model.redaction import shown_url

from .dial import failed, timeout_of
from .result import CheckResult, ProbeFailed

_DEFAULT_HEADERS: Final = (
    ("User-Agent", phrases.CHECK_USER_AGENT),
    ("Accept", "text/plain, text/*, */*"),
    ("Accept-Encoding", "gzip"),
)


class HTTPRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A complete request; the prober adds only ``Host`` and ``Content-Length``."""

    method: str
    url: str
    headers: tuple[tuple[str, str], ...]
    body: bytes
    timeout: float
    """Seconds for the whole exchange."""
    redirects: bool
    skip_verify: bool
    server_name: str
    keep: int
    """Bytes to retain from the end of the body."""

    @property
    def description(self) -> str:
        """The start of the check's output, which every reader of the service sees."""
        return f"HTTP {self.method} {shown_url(self.url)}"


class HTTPResponse(msgspec.Struct, frozen=True, kw_only=True):
    """The final response, after redirects."""

    status: int
    reason: str
    body: bytes


class HTTPProber(Protocol):
    """Makes HTTP requests."""

    async def request(self, request: HTTPRequest) -> HTTPResponse:
        """Send ``request``; raises ProbeFailed without a complete response within its timeout."""


def request_of(rules: CheckRules, *, keep: int) -> HTTPRequest:
    """The request that ``rules`` ask for."""
    configured = [
        (name, value) for name, values in (rules.header or {}).items() for value in values
    ]
    named = {name.lower() for name, _ in configured}
    return HTTPRequest(
        method=rules.method or "GET",
        url=rules.http,
        headers=(*(pair for pair in _DEFAULT_HEADERS if pair[0].lower() not in named), *configured),
        body=rules.body.encode(),
        timeout=timeout_of(rules),
        redirects=not rules.disable_redirects,
        skip_verify=rules.tls_skip_verify,
        server_name=rules.tls_server_name,
        keep=keep,
    )


async def probe(prober: HTTPProber, rules: CheckRules, *, keep: int) -> CheckResult:
    """Run an HTTP check once."""
    request = request_of(rules, keep=keep)
    try:
        response = await prober.request(request)
    except ProbeFailed as error:
        return failed(error)
    return evaluate(request, response)


def evaluate(request: HTTPRequest, response: HTTPResponse) -> CheckResult:
    """The check result for ``response``: 2xx passes, 429 warns, the rest is critical."""
    body = response.body.decode("utf-8", "replace")
    output = f"{request.description}: {response.status} {response.reason} Output: {body}"
    if 200 <= response.status <= 299:
        return CheckResult(PASSING, output)
    return CheckResult(WARNING if response.status == 429 else CRITICAL, output)
