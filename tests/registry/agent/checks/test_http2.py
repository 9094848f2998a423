"""gRPC and HTTP/2 ping checks, against scripted servers on loopback."""

from __future__ import annotations

import hpack
import pytest
from support.mentions import Mentions

from lictor.registry.agent.checks.http2 import PING_PAYLOAD, probe_grpc, probe_h2ping
from lictor.runtime.system import SystemClock, SystemNetwork

from .targets import MS, UNTRUSTED, UNUSED, Web, reply, rules, server_tls

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, ACK = 0, 1, 3, 4, 6, 7, 1


def frame(kind, flags, stream, payload=b""):
    return len(payload).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + payload


def goaway(last_stream, code=0):
    return frame(GOAWAY, 0, 0, last_stream.to_bytes(4) + code.to_bytes(4))


SETTLED = frame(SETTINGS, 0, 0)
PONG = frame(PING, ACK, 0, PING_PAYLOAD)


async def h2ping(web, **fields):
    address = f"127.0.0.1:{web.port}"
    found = await probe_h2ping(SystemNetwork(), SystemClock(), rules(H2PING=address, **fields))
    return found.status, found.output.removeprefix(f"HTTP2 ping {address}: ")


@pytest.mark.parametrize(
    ("answer", "status", "output"),
    [
        (SETTLED + PONG, "passing", "Success"),
        (SETTLED + frame(PING, 0, 0, b"12345678") + PONG, "passing", "Success"),
        (PONG, "critical", "not an HTTP/2 server"),
        (
            SETTLED + frame(PING, ACK, 0, b"otherone"),
            "critical",
            "the server closed the connection",
        ),
        (SETTLED + goaway(0), "critical", "the server went away"),
        (SETTLED + goaway(0) + PONG, "passing", "Success"),
        (SETTLED + goaway(0, code=2) + PONG, "critical", "the server went away"),
        (SETTLED * 1024 + PONG, "critical", "the response is too large"),
        (reply("400 Bad Request"), "critical", "not an HTTP/2 server, or a frame too large"),
        (b"", "critical", "the server closed the connection"),
    ],
)
async def test_an_h2ping_check_requires_a_ping_ack(answer, status, output):
    async with Web(answer, until=PREFACE) as web:
        assert await h2ping(web, H2PingUseTLS=False) == (status, output)


async def test_an_h2ping_check_speaks_tls_by_default(authority):
    async with Web(SETTLED + PONG, until=PREFACE, tls=server_tls(authority, "web.test")) as web:
        assert await h2ping(web) == ("critical", UNTRUSTED)
        assert await h2ping(web, TLSSkipVerify=True) == ("passing", "Success")


async def test_an_h2ping_check_ends_in_time():
    async with Web(None, until=PREFACE) as web:
        found = await h2ping(web, H2PingUseTLS=False, Timeout=100 * MS)
        assert found == ("critical", Mentions("timed out"))


def head(*fields):
    return frame(HEADERS, 0x4, 1, hpack.Encoder().encode([(":status", "200"), *fields]))


HEAD = head(("content-type", "application/grpc"))


def trailers(code, message=""):
    fields = {"grpc-status": code, "grpc-message": message}
    return frame(HEADERS, 0x5, 1, hpack.Encoder().encode(fields))


def health_response(*message, code=0):
    """A health response: headers, data, and trailers that end the stream."""
    body = b"\x00" + len(message).to_bytes(4, "big") + bytes(message)
    return HEAD + frame(DATA, 0, 1, body) + trailers(code)


PADDED_DATA = frame(DATA, 0x8, 1, b"\x02\x00\x00\x00\x00\x02\x08\x01zz")
UNAVAILABLE = "gRPC status Unavailable:"
NO_STATUS = "gRPC status Internal: the response has no grpc-status"
RESET = frame(RST_STREAM, 0, 1, bytes(4))


@pytest.mark.parametrize(
    ("answer", "status", "output"),
    [
        (health_response(8, 1), "passing", "gRPC check {}: success"),
        (health_response(8, 2), "critical", "gRPC check {}: the status is NOT_SERVING"),
        (health_response(), "critical", "gRPC check {}: the status is UNKNOWN"),
        (health_response(8, 99), "critical", "gRPC check {}: no health service answered"),
        (health_response(18, 1, 0, 8, 2, 8, 129, 0), "passing", "gRPC check {}: success"),
        (health_response(8, 1, 8, 2), "critical", "gRPC check {}: the status is NOT_SERVING"),
        (health_response(8, 1, 18, 5), "critical", "gRPC check {}: no health service answered"),
        (
            head() + PADDED_DATA + trailers(0),
            "critical",
            "gRPC status Unknown: the content type of the response is not application/grpc",
        ),
        (HEAD + PADDED_DATA + trailers(0), "passing", "gRPC check {}: success"),
        (health_response(8, 1, code=13), "critical", "gRPC status Internal: "),
        (health_response(8, 1, code="x"), "critical", "gRPC status Unknown: "),
        (trailers(5, "no %C3%A9"), "critical", "gRPC status NotFound: no é"),
        (trailers(16, "who?"), "critical", "gRPC status Unauthenticated: who?"),
        (frame(HEADERS, 0x5, 1, b"\x8d"), "critical", f"{NO_STATUS} (HTTP status 404)"),
        (HEAD + PADDED_DATA + frame(DATA, 1, 1), "critical", f"{NO_STATUS} (HTTP status 200)"),
        (
            goaway(2**31 - 1) + goaway(1) + health_response(8, 1),
            "passing",
            "gRPC check {}: success",
        ),
        (health_response(8, 1) + RESET + goaway(0, code=2), "passing", "gRPC check {}: success"),
        (goaway(0) + health_response(8, 1), "critical", f"{UNAVAILABLE} the server went away"),
        (
            goaway(1, code=2) + health_response(8, 1),
            "critical",
            f"{UNAVAILABLE} the server went away",
        ),
        (RESET, "critical", f"{UNAVAILABLE} the server reset the stream"),
        (
            HEAD + frame(DATA, 0, 1, bytes(16_000)) * 5,
            "critical",
            f"{UNAVAILABLE} the response is too large",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_a_grpc_check_reads_the_health_answer(answer, status, output):
    async with Web(SETTLED + answer, until=PREFACE) as web:
        target = f"127.0.0.1:{web.port}/db"
        found = await probe_grpc(SystemNetwork(), SystemClock(), rules(GRPC=target))
    assert (found.status, found.output) == (status, output.format(target))


async def test_a_grpc_server_that_is_not_there_is_unavailable():
    found = await probe_grpc(SystemNetwork(), SystemClock(), rules(GRPC=f"127.0.0.1:{UNUSED}"))
    assert found.output == Mentions(f"Unavailable ... 127.0.0.1:{UNUSED} ... refused")


@pytest.mark.parametrize(
    "answer", [frame(GOAWAY, 0, 0), frame(HEADERS, 0x5, 1, b"\xff"), frame(DATA, 0, 0), PADDED_DATA]
)
async def test_a_malformed_frame_fails_a_grpc_check(answer):
    async with Web(SETTLED + answer, until=PREFACE) as web:
        target = f"127.0.0.1:{web.port}"
        found = await probe_grpc(SystemNetwork(), SystemClock(), rules(GRPC=target))
    assert found.output.startswith(f"{UNAVAILABLE} HTTP/2 protocol error")


@pytest.mark.parametrize(("size", "length"), [(127, b"\x7f"), (300, b"\xac\x02")])
async def test_a_grpc_check_names_its_service(size, length):
    message = b"\x0a" + length + b"s" * size
    async with Web(
        SETTLED + health_response(8, 1), until=len(message).to_bytes(5) + message
    ) as web:
        target = f"127.0.0.1:{web.port}/{'s' * size}"
        found = await probe_grpc(SystemNetwork(), SystemClock(), rules(GRPC=target))
    assert found.status == "passing"
