"""The request parser: what it accepts and refuses, however the bytes arrive."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support import http_framing
from support.memory_server import MemoryAgent

from lictor.registry.http.server.headers import MAX_HEADERS, BadRequest
from lictor.registry.http.server.parser import MAX_HEAD, RequestParser

GET = b"GET /v1/kv/a?raw HTTP/1.1\r\nHost: x\r\nX-Consul-Token: t \r\n\r\n"
PUT = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\n\r\n\x00"
CHUNKED = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"


def parse(data):
    """The first request in ``data``, with all of its body that is there."""
    parser = RequestParser()
    parser.buffer += data
    message = parser.read_head()
    while message is not None and message.body and parser.buffer and not message.body.complete:
        parser.read_body(message.body)
    return message


def test_a_request_is_read():
    request = parse(GET)
    assert (request.method, request.target, request.body) == ("GET", "/v1/kv/a?raw", None)
    assert request.head.headers["x-consul-token"] == "t"
    assert request.head.keep_alive
    assert not parse(GET.replace(b"Host: x", b"Host: x\r\nConnection: Close")).head.keep_alive


def test_a_body_may_be_any_bytes():
    request = parse(PUT + GET)
    assert (request.body.take(), request.head.length, request.body.complete) == (
        b"\r\n\x00",
        3,
        True,
    )


def test_a_method_may_be_any_word():
    for method in (b"HEAD", b"get", b"FOO", b"M-SEARCH", b"CONNECT"):
        assert parse(GET.replace(b"GET", method)).method == method.decode()


def test_a_trailer_is_not_a_header():
    request = parse(CHUNKED + b"1\r\na\r\n0\r\nX-Consul-Token: t\r\n\r\n")
    assert (request.body.take(), request.body.complete) == (b"a", True)
    assert "X-Consul-Token" not in request.head.headers


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (GET.replace(b"GET", b"G:T"), 400),
        (GET.replace(b"HTTP/1.1", b"HTTP/2.0"), 400),
        (GET.replace(b"HTTP/1.1", b"RTSP/1.0"), 400),
        (GET.replace(b"Host: x\r\n", b""), 400),
        (GET.replace(b"Host: x", b"Host : x"), 400),
        (GET.replace(b"Host: x", b"Host: x\r\nhost: y"), 400),
        (GET.replace(b"Host: x", b"Host: x\r\nContent-Length: " + b"1" * 5000), 400),
        (GET.replace(b"Host: x", b"Host: x\x00"), 400),
        (GET.replace(b"Host: x", b"Host: x\rContent-Length: 5"), 400),
        (PUT.replace(b"Content-Length: 3", b"Content-Length: +3"), 400),
        (CHUNKED.replace(b"chunked", b"gzip, chunked"), 400),
        (CHUNKED + b"x\r\n", 400),
        (CHUNKED + b"0\r\nA: " + b"a" * MAX_HEAD, 400),
        (GET.replace(b"Host", b"A:\r\n" * MAX_HEADERS + b"Host"), 431),
        (b"GET /" + b"a" * MAX_HEAD, 431),
    ],
    ids=range(15),
)
def test_a_malformed_or_ambiguous_request_is_refused(data, status):
    with pytest.raises(BadRequest) as refused:
        parse(data)
    assert refused.value.status == status


@pytest.mark.slow
@given(http_framing.streams(), st.lists(st.integers(1, 40), max_size=12))
@settings(max_examples=400, deadline=None)
def test_requests_are_framed_as_h11_frames_them_or_refused(data, cuts):
    http_framing.check(data, cuts)


@given(st.lists(http_framing.valid_requests(), min_size=1, max_size=4), st.integers(1, 9))
@settings(max_examples=60, deadline=None)
def test_valid_requests_are_all_accepted(requests, step):
    data = b"".join(requests)
    assert len(http_framing.check(data, [step] * len(data))) == len(requests)


REQUESTS = [
    b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\none",
    b"GET /v1/kv/a?raw HTTP/1.1\r\nHost: x\r\n\r\n",
    b"PUT /v1/kv/a?cas=x HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\ntwo",
    b"GET /v1/nope HTTP/1.1\r\nHost: x\r\n\r\n",
    b"DELETE /v1/kv/a HTTP/1.1\r\nHost: x\r\n\r\n",
    b"GET /v1/kv/a HTTP/1.1\r\nHost: x\r\n\r\n",
]


async def answers_to(chunks):
    """What a fresh agent answers to all of REQUESTS, sent in ``chunks``."""
    async with MemoryAgent() as agent:
        client = await agent.connect()
        for chunk in chunks:
            client.send(chunk)
            await client.writer.drain()
            await asyncio.sleep(0)
        found = [await client.receive() for _ in REQUESTS]
        await client.close()
        return [(answer.status, answer.body) for answer in found]


WHOLE = b"".join(REQUESTS)


@pytest.mark.parametrize(
    "chunks",
    [
        REQUESTS,
        [WHOLE],
        [WHOLE[at : at + 50] for at in range(0, len(WHOLE), 50)],
        [REQUESTS[0], b"".join(REQUESTS[1:])],
        [b"".join(REQUESTS[:2]), *REQUESTS[2:]],
        [REQUESTS[0] + REQUESTS[1][:9], REQUESTS[1][9:], *REQUESTS[2:]],
    ],
    ids=["one by one", "at once", "in pieces", "one, then the rest", "two, then each", "cut"],
)
async def test_answers_are_the_same_however_requests_arrive(chunks):
    assert await answers_to(chunks) == [
        (200, b"true"),
        (200, b"one"),
        (500, b'?cas: "x" is not an unsigned integer'),
        (404, b"Invalid URL path: not a recognized HTTP API endpoint"),
        (200, b"true"),
        (404, b""),
    ]


async def test_a_request_line_without_a_version_is_refused_as_go_does():
    async with MemoryAgent() as agent:
        client = await agent.connect()
        client.send(b"GET /v1/status/leader\r\n\r\n")
        answer = await client.receive()
        assert (answer.status, answer.body) == (400, b"400 Bad Request")
        await client.close()


@pytest.mark.timeout(10)
def test_a_long_value_that_ends_badly_is_given_up_in_one_pass():
    hostile = b"GET / HTTP/1.1\r\nHost: x\r\nA:" + b" " * 60_000 + b"\x01\r\n\r\n"
    for _ in range(20):  # quadratic, each would take half a minute
        with pytest.raises(BadRequest):
            parse(hostile)
