"""The HTTP client of checks. Its agreement with Consul is in ``test_http_check_oracle.py``."""

import asyncio
import gzip
from dataclasses import replace
from random import Random

import pytest
from support.cases.http_check_cases import Answer, generated_case

from lictor.raft.simulation.world import World
from lictor.runtime.probe.client import WITHOUT_TLS, TimedOut, fetch
from lictor.runtime.probe.http1 import Http1Exchange
from lictor.runtime.probe.request import (
    MAX_BODY_BYTES,
    NoResponse,
    Request,
    all_headers,
    parse_url,
    redirected,
)
from lictor.runtime.probe.response import MAX_HEAD_BYTES

OK = b"HTTP/1.1 200 OK\r\n"


def request(url="http://web/", **fields):
    return Request(url=url, timeout=10, tls=None, **fields)


def read(chunks, **fields):
    """The exchange after ``chunks``, and how many of them it took."""
    exchange, count = Http1Exchange(request(**fields), parse_url("http://web/")), 0
    for chunk in chunks:
        if exchange.is_done:
            break
        exchange.feed(chunk)
        count += 1
    return exchange, count


def outcome(chunks):
    try:
        return read(chunks)[0].response
    except NoResponse:
        return "refused"


@pytest.mark.parametrize(
    ("url", "host", "target"),
    [
        ("http://web/a/../b?next=a%2Fb%3Ac#top", "web", "/a/../b?next=a%2Fb%3Ac"),
        ("http://web:81/my page?a b", "web:81", "/my%20page?a%20b"),
        ("http://web/#/login", "web", "/"),
        ("http://web/100%", "web", "/100%25"),
        ("http://:81", "localhost:81", "/"),
        ("http://[fe80::1%25eth0]:81/", "[fe80::1]:81", "/"),
        ("http://käse.test/", "xn--kse-qla.test", "/"),
    ],
)
def test_a_url_is_sent_as_written_with_only_the_escapes_that_it_needs(url, host, target):
    location = parse_url(url)
    assert (location.authority, location.target) == (host, target)


def test_a_password_is_sent_in_utf_8_unless_a_header_replaces_it():
    for headers, sent in (((), "Basic YTrigqw="), ((("Authorization", "Bearer b"),), "Bearer b")):
        written = request("http://a:%E2%82%AC@web/", headers=headers)
        assert all_headers(written, parse_url(written.url))[1:] == [("Authorization", sent)]


@pytest.mark.parametrize("header", [("X", "a\r\nY: b"), ("X: y\r\nZ", "a"), ("", "a")])
def test_a_header_cannot_add_a_line(header):
    with pytest.raises(NoResponse):
        all_headers(request(headers=(header,)), parse_url("http://web/"))


@pytest.mark.parametrize(
    ("reference", "is_sent"),
    [("/b", True), ("//web:81/", False), ("http://web/", False), ("https://other/", False)],
)
def test_credentials_follow_a_redirect_only_within_their_origin(reference, is_sent):
    first = request("https://a:secret@web/", headers=(("cookie", "secret"),))
    second = redirected(first, 307, reference)
    for each in (second, redirected(second, 307, "/again")):
        names = {name.lower() for name, _ in all_headers(each, parse_url(each.url))}
        assert names - {"host"} == ({"cookie", "authorization"} if is_sent else set())


def test_a_response_does_not_depend_on_its_chunks_and_no_damage_raises_another_error():
    rng, statuses = Random(1), set()
    for _ in range(400):
        answer = generated_case(rng).answers[-1]
        if not isinstance(answer, Answer) or len(whole := b"".join(answer.chunks)) > 500:
            continue
        response = outcome([whole])
        assert outcome(bytes([byte]) for byte in whole) == response, whole
        statuses.add(getattr(response, "status", response))
        for _ in range(10 if whole else 0):
            damaged = bytearray(whole)
            damaged[rng.randrange(len(whole))] = rng.choice(b"\0\r\n :;-9f\xff")
            outcome([bytes(damaged)])
    assert {200, 503, "refused"} <= statuses


@pytest.mark.parametrize(
    "chunk", [b"X: y\r\n" * 10_000, b"x" * 60_000, b"\r\nHTTP/1.1 100 Continue\r\n" * 1000]
)
def test_endless_headers_are_refused(chunk):
    with pytest.raises(NoResponse):
        read([b"HTTP/1.1 100 Continue\r\n", *[chunk] * (MAX_HEAD_BYTES // len(chunk) + 1)])


@pytest.mark.parametrize(
    ("head", "chunk"),
    [
        (b"\r\n", b"x" * 65536),
        (b"Transfer-Encoding: chunked\r\n\r\n", b"1\r\nx\r\n" * 10_000),
        (b"Transfer-Encoding: chunked\r\n\r\n1;", b"x" * 65536),
        (b"Transfer-Encoding: chunked\r\n\r\n0\r\nX: ", b"x" * 65536),
        (b"Content-Encoding: gzip\r\n\r\n", gzip.compress(bytes(2 * MAX_BODY_BYTES))),
    ],
    ids=["plain", "chunks", "extension", "trailer", "gzip"],
)
def test_an_endless_body_ends_and_leaves_the_status(head, chunk):
    exchange, count = read([OK + head, *[chunk] * 200], keep_bytes=10)
    assert (exchange.response.status, exchange.is_done) == (200, True)
    assert len(exchange.response.body) <= 10
    assert count < 100


class Speaker(asyncio.Protocol):
    """Sends its bytes without waiting for a request, and keeps the connection open."""

    def __init__(self, data):
        self._data = data

    def connection_made(self, transport):
        transport.write(self._data)


def fetched(data, written, addresses=("web",)):
    """The response or the error, and the seconds that it took."""

    async def story(world):
        runtime = world.host("agent").runtime
        await world.host("web").runtime.network.serve_stream(lambda: Speaker(data), "web", 80)

        class Slow:
            async def connect_stream(self, factory, host, port, *, timeout):
                if host == "silent":
                    await asyncio.sleep(timeout)
                    raise TimeoutError
                connected = await runtime.network.connect_stream(factory, host, 80, timeout=timeout)
                await asyncio.sleep(0.1)
                return connected

        async def resolve(_host):
            return addresses

        began = runtime.clock.now()
        try:
            result = await fetch(replace(runtime, network=Slow(), resolve=resolve), written)
        except NoResponse as error:
            result = error
        return result, round(runtime.clock.now() - began)

    with World(seed=1) as world:
        return world.run(story(world))


def test_a_body_that_never_ends_is_awaited_only_for_its_time():
    for fields, seconds in (({}, 10), ({"body_timeout": 2}, 2)):
        response, took = fetched(OK + b"\r\nstill", request(**fields))
        assert (response.status, response.body, took) == (200, b"still", seconds)


def test_headers_that_never_end_are_a_timeout():
    assert isinstance(fetched(OK, request())[0], TimedOut)


def test_a_silent_address_leaves_time_for_the_next():
    response, _ = fetched(OK + b"Content-Length: 0\r\n\r\n", request(), ["silent", "web"])
    assert response.status == 200


def test_a_response_before_the_tls_handshake_does_not_count():
    assert str(fetched(OK + b"\r\n", request("https://web/"))[0]) == WITHOUT_TLS
