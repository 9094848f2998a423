"""Reads the messages of stock programs that the strict parser refuses. Pure.

Only the proxy of a container accepts them. It passes an irregular request on only if no rule looks
into it, since a program may read its method and target in any way. Where a message ends is still
decided by llhttp, and so is every header line.
"""

from __future__ import annotations

import re
from typing import Final

from msgspec.structs import replace

from lictor.connect.intentions.paths import Target, read

from .parser import (
    CONNECT,
    NOTHING,
    Irregularity,
    Malformed,
    RequestHead,
    ResponseHead,
    parse_request,
    parse_response,
)

_REQUEST_LINE: Final = re.compile(
    rb"([-!#$%&'*+.^_`|~0-9A-Za-z]{1,128}) ([!-~\x80-\xff]+)( HTTP/1\.[01]\r\n)"
)
"""Any token that fits a log as the method, and a target without spaces or control characters."""
_FRAMING_METHODS: Final = frozenset({"HEAD", CONNECT})
"""They decide where a response ends, and some servers ignore their letter case."""
_ORIGIN: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://(?:[^/?]*@)?([^/?]*)")
_NOT_ASCII: Final = re.compile(r"[\x80-\xff]")
_LENGTH: Final = re.compile(rb"\r\ncontent-length:([0-9, \t]*)(?=\r\n[^ \t])", re.IGNORECASE)


def request_in(raw: bytes, error: Malformed) -> RequestHead:
    """The request in ``raw``, which the strict rules have refused with ``error``.

    Raises:
        Malformed: it is not safe to pass on.
    """
    if (line := _REQUEST_LINE.match(raw)) is None:
        raise Malformed(error.reason, error.status)
    method, target = line[1].decode("ascii"), line[2].decode("latin-1")
    if method == "PRI" or (method.upper() in _FRAMING_METHODS and not method.isupper()):
        raise Malformed(f"the method {method} is ambiguous")
    head = parse_request(b"GET /" + raw[line.start(3) :], any_count=True)
    if method == CONNECT and not head.framing.empty:
        raise Malformed("CONNECT must have no body")
    return replace(
        head,
        method=method,
        target=target,
        upgrade="" if method == CONNECT else head.upgrade,
        irregularity=Irregularity(error.reason, error.status),
    )


def target_of(head: RequestHead) -> Target:
    """The likely meaning of an irregular request's target, for rate limits and figures."""
    text = _NOT_ASCII.sub(lambda found: f"%{ord(found[0]):X}", head.target.partition("#")[0])
    if head.method == CONNECT or text == "*":
        return Target("*", authority=text if head.method == CONNECT else "")
    origin = _ORIGIN.match(text)
    path = text[origin.end() if origin else 0 :].removeprefix("/")
    target = read(f"/{path}", method=head.method, lenient=True)
    return replace(target, authority=origin[1]) if origin else target


def missing_host(head: RequestHead, target: Target) -> str:
    """The Host to add to a request that is passed as it was sent. HTTP/1.0 needs none."""
    return "" if any(name.lower() == "host" for name, _ in head.headers) else target.authority


def checked_for_tunnel(response: ResponseHead, request: RequestHead) -> ResponseHead:
    """``response``, without a body if it opens a tunnel.

    A 2xx to CONNECT must declare no length (RFC 9110, section 9.3.6). A server that declares one
    may read the tunnel's bytes as further requests, which no proxy has sanitized.

    Raises:
        Malformed: it would open a tunnel that is not safe.
    """
    if response.status == 101 and not request.upgrade:
        raise Malformed("unrequested protocol upgrade")
    if request.method != CONNECT or not 200 <= response.status < 300:
        return response
    if not response.framing.until_close:
        raise Malformed("a 2xx response to CONNECT declares a length")
    return replace(response, framing=NOTHING)


def response_in(raw: bytes, *, method: str) -> ResponseHead:
    """The response in ``raw``, with any number of headers, and one of several equal lengths.

    Source: RFC 9110, section 8.6.

    Raises:
        Malformed: it is invalid or ambiguous.
    """
    lengths = {part.strip(b" \t") for value in _LENGTH.findall(raw) for part in value.split(b",")}
    if len(lengths) == 1 and (first := _LENGTH.search(raw)):
        rest = _LENGTH.sub(b"", raw[first.end() :])
        raw = raw[: first.start(1)] + b" " + lengths.pop() + rest
    return parse_response(raw, method=method, any_count=True)
