"""HTTP checks: build the request, and evaluate the response or its absence.

Source: headers, statuses and the output's format of Consul 1.8.7, as observed.
"""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Final

from lictor import phrases
from lictor.registry.compat.error_text import dial_failed
from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.records import CRITICAL, PASSING, WARNING
from lictor.registry.model.redaction import shown_url
from lictor.runtime.interfaces import Runtime
from lictor.runtime.probe.client import NotConnected, TooManyRedirects
from lictor.runtime.probe.request import NoResponse, Request
from lictor.runtime.probe.response import Response

from .dial import CheckTLS, failed, timeout_of, tls_failed
from .result import CheckResult

type Fetch = Callable[[Runtime, Request], Awaitable[Response]]
"""Sends a request; raises NoResponse."""

_DEFAULT_HEADERS: Final = {
    "user-agent": ("User-Agent", phrases.CHECK_USER_AGENT),
    "accept": ("Accept", "text/plain, text/*, */*"),
    "accept-encoding": ("Accept-Encoding", "gzip"),
}


def request_of(rules: CheckRules, tls: CheckTLS, *, keep: int) -> Request:
    """The request that ``rules`` ask for. ``keep`` is the bytes of body for the output."""
    configured = [
        (name, value) for name, values in (rules.header or {}).items() for value in values
    ]
    named = {name.lower() for name, _ in configured}
    if rules.method == "HEAD" or "range" in named:  # there is no whole body to decompress
        named.add("accept-encoding")
    defaults = [header for name, header in _DEFAULT_HEADERS.items() if name not in named]
    return Request(
        method=rules.method or "GET",
        url=rules.http,
        headers=(*defaults, *configured),
        body=rules.body.encode(),
        timeout=timeout_of(rules),
        follows_redirects=not rules.disable_redirects,
        tls=lambda protocols: tls.context(verify=not rules.tls_skip_verify, protocols=protocols),
        server_name=rules.tls_server_name,
        keep_bytes=keep,
    )


async def probe(fetch: Fetch, runtime: Runtime, request: Request) -> CheckResult:
    """Run an HTTP check once: 2xx passes, 429 warns, and the rest is critical."""
    description = f"HTTP {request.method} {shown_url(request.url)}"  # all readers see the output
    try:
        response = await fetch(runtime, request)
    except NoResponse as error:
        is_wrong_name = failed(error).is_wrong_name
        return CheckResult(CRITICAL, f"{description}: {_cause(error)}", is_wrong_name)
    body = response.body.decode("utf-8", "replace")
    output = f"{description}: {response.status} {response.reason} Output: {body}"
    if HTTPStatus.OK <= response.status < HTTPStatus.MULTIPLE_CHOICES:
        return CheckResult(PASSING, output)
    is_busy = response.status == HTTPStatus.TOO_MANY_REQUESTS
    return CheckResult(WARNING if is_busy else CRITICAL, output)


def _cause(error: NoResponse) -> str:
    match error:
        case NotConnected(error=ssl.SSLError() as cause):
            return tls_failed(cause)
        case NotConnected():
            return dial_failed(error.host, error.port, error.error)
        case TooManyRedirects():
            return f"{error}, the last to {shown_url(error.reference)}"
        case _:
            return str(error)
