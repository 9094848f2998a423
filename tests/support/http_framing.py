"""Compares how the HTTP server and h11 cut a byte stream into requests."""

from __future__ import annotations

import re
from itertools import accumulate, pairwise

import h11
from hypothesis import strategies as st

from lictor.registry.http.server.headers import BadRequest
from lictor.registry.http.server.parser import RequestParser

_NON_ASCII_TARGET = re.compile(rb"[^ \n]+ [^ \n]*[\x80-\xff]")
_HEAD_END = re.compile(rb"\n\r?\n")
_SURPLUS_DIGITS = re.compile(rb"(?im)^(content-length:\s*)(\d+)(?=\d{20}\s)")


def ours(data, cuts=()):
    """Each complete request as (method, target, body, end); ``cuts`` are the sizes of the reads."""
    parser, found, message = RequestParser(), [], None
    ends = [0, *(end for end in accumulate(cuts) if end < len(data)), len(data)]
    try:
        for start, end in pairwise(ends):
            parser.buffer += data[start:end]
            while parser.buffer:
                if message is not None:
                    parser.read_body(message.body)
                elif (message := parser.read_head()) is None:
                    break
                if message.body is None or message.body.complete:
                    at = end - len(parser.buffer)
                    body = message.body.take() if message.body else b""
                    found.append((message.method, message.target, body, at))
                    if not message.head.keep_alive:
                        return found
                    message = None
    except BadRequest:
        pass  # nothing more is served
    return found


def theirs(data):
    """h11's first request as (method, target, body, end); ``None`` if it finds none."""
    connection = h11.Connection(h11.SERVER, max_incomplete_event_size=1 << 21)
    connection.receive_data(data)
    request, body = None, b""
    try:
        while (event := connection.next_event()) is not h11.NEED_DATA:
            if isinstance(event, h11.Request):
                request = event
            elif isinstance(event, h11.Data):
                body += event.data
            elif isinstance(event, h11.EndOfMessage):
                end = len(data) - len(connection.trailing_data[0])
                return request.method.decode(), request.target.decode(), body, end
    except h11.RemoteProtocolError:
        pass  # it refuses the request
    return None


def check(data, cuts=()):
    """Assert that h11 frames every request that we accept as we do; return those requests.

    We accept three things that h11 refuses, and none affects framing: empty lines in front of a
    request, non-ASCII bytes in its target, and a length of over 20 digits that begins with zeros
    or that chunks override. h11 is given the request without them.
    """
    found = ours(data)
    assert ours(data, cuts) == found
    start = 0
    for method, target, body, end in found:
        rest = data[start:].lstrip(b"\r\n")
        start, expected = len(data) - len(rest), target
        if _NON_ASCII_TARGET.match(rest):
            line, _, after = rest.partition(b"\n")
            rest = re.sub(rb"[\x80-\xff]", b"x", line) + b"\n" + after
            expected = rest.split(b" ")[1].decode()
        at = _HEAD_END.search(rest).end()
        rest = _SURPLUS_DIGITS.sub(lambda one: one[1] + b" " * len(one[2]), rest[:at]) + rest[at:]
        assert theirs(rest) == (method, expected, body, end - start), rest
        start = end
    return found


BODIES = st.lists(
    st.sampled_from([b"a", b"\r\n", b"\n", b"0\r\n\r\n", b"GET /x HTTP/1.1\r\nHost: x\r\n\r\n"]),
    max_size=4,
)
HEADERS = [
    b"Content-Length: 1", b"Content-Length: 01", b"Content-Length: 1, 1", b"Content-Length: -1",
    b"Content-Length: 0", b"Content-Length : 1", b"Content-Length:", b"Transfer-Encoding: chunked",
    b"Transfer-Encoding: Chunked\t", b"Transfer-Encoding: identity", b"Transfer-Encoding:",
    b"Transfer-Encoding: gzip, chunked", b"Transfer-Encoding: \x0bchunked", b" chunked", b"\t1",
    b"Connection: close", b"Connection: upgrade", b"Upgrade: h2c", b"Expect: 100-continue",
    b"Host: y", b"A:", b"A: b", b"Content-Length: %030d" % 1, b"Content-Length: " + b"5" * 30,
]  # fmt: skip
NOISE = [b"", b"\r", b"\n", b"\r\n", b" ", b"\t", b"\x00", b"\xc3", b":", b";", b",", b"0", b"f"]


@st.composite
def valid_requests(draw):
    """A keep-alive request without a body, with a length, or in chunks."""
    head = draw(st.sampled_from([b"GET", b"PUT", b"FOO"])) + b" /a?b HTTP/1.1\r\nHost: x\r\n"
    parts = draw(BODIES)
    if draw(st.booleans()):
        extension = draw(st.sampled_from([b"", b";a=b"]))
        chunks = b"".join(b"%x%b\r\n%b\r\n" % (len(part), extension, part) for part in parts)
        trailer = draw(st.sampled_from([b"", b"A: b\r\n"]))
        return head + b"Transfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n" + trailer + b"\r\n"
    body = b"".join(parts)
    return head + (b"Content-Length: %d\r\n" % len(body) if body else b"") + b"\r\n" + body


@st.composite
def streams(draw):
    """Pipelined requests with added framing headers and damaged bytes."""
    data = b""
    for request in draw(st.lists(valid_requests(), min_size=1, max_size=3)):
        added = b"".join(h + b"\r\n" for h in draw(st.lists(st.sampled_from(HEADERS), max_size=2)))
        data += request.replace(b"Host: x\r\n", b"Host: x\r\n" + added, 1)
    for _ in range(draw(st.integers(0, 2))):
        at = draw(st.integers(0, len(data)))
        data = data[:at] + draw(st.sampled_from(NOISE)) + data[at + draw(st.integers(0, 1)) :]
    return data
