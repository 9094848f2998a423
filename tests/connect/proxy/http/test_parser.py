"""What is read as a request or an answer, and what is refused because two readers might differ."""

import httptools
import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.proxy.http.parser import (
    CHUNKED,
    MAX_HEADERS,
    NOTHING,
    UNTIL_CLOSE,
    Framing,
    Malformed,
    RequestHead,
    ResponseHead,
    parse_request,
    parse_response,
    request_bytes,
    response_bytes,
    tokens,
)


def head(*lines, first="POST /a?b=1 HTTP/1.1", host="Host: web"):
    return "\r\n".join([first, *([host] if host else []), *lines, "", ""]).encode("latin-1")


def test_a_request_is_read():
    read = parse_request(head("X-Some: a, b \t", "x-some:c", "Empty:", "Content-Length: 12"))
    assert read == RequestHead(
        "POST",
        "/a?b=1",
        (
            ("Host", "web"),
            ("X-Some", "a, b"),
            ("x-some", "c"),
            ("Empty", ""),
            ("Content-Length", "12"),
        ),
        Framing(12),
    )
    assert tokens(read.headers, "x-some") == ["a", "b", "c"]
    assert read.persistent


@pytest.mark.parametrize(
    ("what", "raw", "status"),
    [
        ("length and coding", head("Content-Length: 3", "Transfer-Encoding: chunked"), 400),
        ("coding and length", head("Transfer-Encoding: chunked", "Content-Length: 3"), 400),
        ("two lengths", head("Content-Length: 3", "Content-Length: 4"), 400),
        ("twice the same length", head("Content-Length: 3", "Content-Length: 3"), 400),
        ("a list of lengths", head("Content-Length: 3, 3"), 400),
        ("a signed length", head("Content-Length: +3"), 400),
        ("a negative length", head("Content-Length: -3"), 400),
        ("a hexadecimal length", head("Content-Length: 0x3"), 400),
        ("an endless length", head("Content-Length: " + "9" * 30), 400),
        ("a length of thousands of noughts", head("Content-Length: " + "0" * 5000 + "3"), 400),
        ("an empty length", head("Content-Length:"), 400),
        ("another coding", head("Transfer-Encoding: gzip, chunked"), 501),
        ("chunked twice", head("Transfer-Encoding: chunked", "Transfer-Encoding: chunked"), 400),
        ("chunked not last", head("Transfer-Encoding: chunked, identity"), 400),
        ("a coding like chunked", head("Transfer-Encoding: xchunked"), 400),
        ("a quoted coding", head('Transfer-Encoding: "chunked"'), 400),
        ("an empty coding", head("Transfer-Encoding:"), 400),
        ("identity", head("Transfer-Encoding: identity"), 400),
        ("chunks in HTTP/1.0", head("Transfer-Encoding: chunked", first="POST / HTTP/1.0"), 501),
        ("a folded line", head("X: a\r\n b"), 400),
        ("a folded line by a tab", head("X: a\r\n\tb"), 400),
        ("a bare LF", head("X: a\nTransfer-Encoding: chunked"), 400),
        ("a bare CR", head("X: a\rTransfer-Encoding: chunked"), 400),
        ("LF after the first line", b"GET / HTTP/1.1\nHost: web\r\n\r\n", 400),
        ("NUL", head("X: a\0b"), 400),
        ("a space before the colon", head("Transfer-Encoding : chunked"), 400),
        ("a space before the name", head(" X: a", host=None), 400),
        ("a name that is none", head("X(: a"), 400),
        ("no colon", head("X"), 400),
        ("no name", head(": a"), 400),
        ("no Host", head(host=None), 400),
        ("two Hosts", head("Host: other"), 400),
        ("another version", head(first="GET / HTTP/1.2"), 400),
        ("HTTP/2", b"PRI * HTTP/2.0\r\n\r\n", 400),
        ("HTTP/0.9", b"GET /\r\n\r\n", 505),
        ("no method", head(first="/ HTTP/1.1"), 400),
        ("a method that is none", head(first="G=T / HTTP/1.1"), 400),
        ("a method in lower case", head(first="get / HTTP/1.1"), 400),
        ("CONNECT", head(first="CONNECT web:80 HTTP/1.1"), 501),
        ("a space in the target", head(first="GET /a b HTTP/1.1"), 400),
        ("a control character in the target", head(first="GET /\x7f HTTP/1.1"), 400),
        ("too many fields", head(*["X: a"] * MAX_HEADERS), 431),
        ("half a head", b"GET / HTTP/1.1\r\nHost: web\r\n", 400),
    ],
)
def test_ambiguous_requests_are_refused(what, raw, status):
    with pytest.raises(Malformed) as refused:
        parse_request(raw)
    assert (what, refused.value.status) == (what, status)


@pytest.mark.parametrize(
    ("lines", "framing"),
    [
        ([], NOTHING),
        (["Content-Length: 0"], NOTHING),
        (["Content-Length: 007"], Framing(7)),
        (["Transfer-Encoding: Chunked"], CHUNKED),
    ],
)
def test_request_framing(lines, framing):
    assert parse_request(head(*lines)).framing == framing


@pytest.mark.parametrize(
    ("lines", "upgrade"),
    [
        (["Connection: Upgrade", "Upgrade: WebSocket"], "websocket"),
        (["Connection: keep-alive, upgrade", "Upgrade: websocket"], "websocket"),
        (["Upgrade: websocket"], ""),
        (["Connection: upgrade", "Upgrade: h2c"], ""),
        (["Connection: upgrade", "Upgrade: websocket, h2c"], ""),
        (["Connection: upgrade", "Upgrade: websocket", "Content-Length: 1"], ""),
    ],
)
def test_permitted_upgrades(lines, upgrade):
    assert parse_request(head(*lines)).upgrade == upgrade


def test_connection_persistence_is_detected():
    assert not parse_request(head("Connection: x, Close")).persistent
    assert not parse_request(head("Connection: keep-alive", first="GET / HTTP/1.0")).persistent


@pytest.mark.parametrize(
    ("status", "method", "lines", "framing"),
    [
        (200, "GET", ["Content-Length: 3"], Framing(3)),
        (200, "GET", ["Transfer-Encoding: chunked"], CHUNKED),
        (200, "GET", [], UNTIL_CLOSE),
        (200, "HEAD", ["Content-Length: 3"], NOTHING),
        (200, "HEAD", ["Transfer-Encoding: chunked"], NOTHING),
        (204, "GET", [], NOTHING),
        (304, "GET", ["Content-Length: 3"], NOTHING),
        (100, "POST", [], NOTHING),
        (101, "GET", ["Connection: upgrade", "Upgrade: websocket"], NOTHING),
    ],
)
def test_response_framing(status, method, lines, framing):
    read = parse_response(
        head(*lines, first=f"HTTP/1.1 {status} So It Is", host=None), method=method
    )
    assert (read.status, read.phrase, read.framing) == (status, "So It Is", framing)
    assert read.persistent == (not framing.until_close)
    assert read.interim == (status == 100)


@pytest.mark.parametrize(
    "lines",
    [
        ["Content-Length: 3", "Transfer-Encoding: chunked"],
        ["Content-Length: 3", "Content-Length: 3"],
        ["Transfer-Encoding: gzip"],
        ["X: a\nY: b"],
    ],
)
def test_responses_are_parsed_strictly(lines):
    with pytest.raises(Malformed):
        parse_response(head(*lines, first="HTTP/1.1 200 OK", host=None), method="GET")


names = st.text("abcXYZ-09", min_size=1, max_size=8).filter(
    lambda name: name.lower() not in {"host", "te"}
)
texts = st.text(
    st.characters(min_codepoint=0x21, max_codepoint=0xFF, exclude_characters="\x7f"), max_size=20
)


@given(
    method=st.sampled_from(["GET", "HEAD", "PUT", "PATCH", "OPTIONS"]),
    headers=st.lists(st.tuples(names, texts), max_size=10),
)
def test_serialized_headers_parse_back(method, headers):
    request = RequestHead(method, "/x", (("Host", "web"), *headers))
    assert parse_request(request_bytes(request)) == request
    response = ResponseHead(204, "Fine", tuple(headers))
    assert parse_response(response_bytes(response), method=method) == response


class Listener:
    def __init__(self):
        self.complete = 0

    def on_message_complete(self):
        self.complete += 1


@given(st.binary(max_size=60), st.integers(0, 200))
def test_any_input_is_parsed_or_refused(noise, at):
    raw = head("X: a", "Content-Length: 0")
    raw = raw[: at % len(raw)] + noise + raw[at % len(raw) :]
    end = raw.find(b"\r\n\r\n") + 4
    try:
        read = parse_request(raw[:end])
    except Malformed:
        return
    # what we take, a reader of its own takes too, and as one request
    listener = Listener()
    httptools.HttpRequestParser(listener).feed_data(request_bytes(read))
    if read.framing.empty:
        assert listener.complete == 1
