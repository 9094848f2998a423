"""HTTP, TCP and UDP checks, against small servers on loopback."""

from __future__ import annotations

import asyncio
import re
import socket

import pytest
from support.mentions import Mentions
from support.tls_contexts import server_context

from lictor.registry.agent.checks.dial import SYSTEM_TLS
from lictor.registry.agent.checks.http import probe, request_of
from lictor.registry.agent.checks.kinds import RUN
from lictor.registry.agent.checks.result import Tail, cut
from lictor.registry.agent.checks.tcp import probe_tcp, probe_udp
from lictor.registry.agent.validation import CHECK_TYPES
from lictor.registry.compat.error_text import dial_failed, host_port
from lictor.runtime.probe.client import fetch
from lictor.runtime.system import SystemClock, SystemNetwork, system_runtime

from .targets import MS, UNTRUSTED, UNUSED, Web, reply, rules, server_tls


async def http(url, keep=4096, **fields):
    request = request_of(rules(HTTP=url, **fields), SYSTEM_TLS, keep=keep)
    return await probe(fetch, system_runtime(), request)


@pytest.mark.parametrize(
    ("status", "verdict"),
    [
        ("200 OK", "passing"),
        ("204 No Content", "passing"),
        ("299 ", "passing"),
        ("429 Too Many Requests", "warning"),
        ("404 Not Found", "critical"),
        ("500 Internal Server Error", "critical"),
    ],
)
async def test_the_status_decides(status, verdict):
    body = b"" if status.startswith("204") else b"hello"
    async with Web(reply(status, body)) as web:
        found = await http(web.url + "/x")
    assert found.status == verdict
    assert found.output == f"HTTP GET {web.url}/x: {status} Output: {body.decode()}"


@pytest.mark.parametrize("location", [None, "/loop?key=SECRET", "ftp://a:SECRET@b/?key=SECRET"])
async def test_the_output_has_no_credential_of_the_url(location):
    answer = reply("302 Found", b"", Location=location) if location else reply("200 OK")
    async with Web(answer) as web:
        for origin in (f"127.0.0.1:{web.port}", f"127.0.0.1:{UNUSED}", "127.0.0.1:port", "a b"):
            found = await http(f"http://user:SECRET@{origin}/health?key=SECRET")
            assert ("SECRET" in found.output, "/health" in found.output) == (False, True)
        assert "key=SECRET" in str(web.heads[0])


async def test_a_request_carries_consuls_headers():
    async with Web(reply("200 OK")) as web:
        await http(web.url + "/x?a=b")
    (head,) = web.heads
    first, *lines = head.decode().removesuffix("\r\n\r\n").split("\r\n")
    assert first == "GET /x?a=b HTTP/1.1"
    assert sorted(lines) == [
        "Accept-Encoding: gzip",
        "Accept: text/plain, text/*, */*",
        "Connection: close",
        f"Host: 127.0.0.1:{web.port}",
        "User-Agent: Consul Health Check",
    ]


async def test_the_configured_method_body_and_headers_are_sent():
    async with Web(reply("200 OK")) as web:
        found = await http(
            web.url,
            Method="POST",
            Body="bb",
            Header={"x-a": ["1", "2"], "Host": ["foo"], "Accept": ["y"]},
        )
    (head,) = web.heads
    text = head.decode()
    assert text.startswith("POST / HTTP/1.1\r\n")
    assert text.endswith("\r\n\r\nbb")
    for line in ("x-a: 1", "x-a: 2", "Host: foo", "Accept: y", "Content-Length: 2"):
        assert f"\r\n{line}\r\n" in text
    assert text.count("Accept: ") == text.count("Host: ") == 1
    assert "Content-Type" not in text
    assert found.output.startswith(f"HTTP POST {web.url}: 200 OK")


async def test_redirects_are_followed_unless_disabled():
    moved = reply("302 Found", b"", Location="/there")
    async with Web(moved, reply("200 OK")) as web:
        found = await http(web.url + "/here")
        assert found.output == f"HTTP GET {web.url}/here: 200 OK Output: hello"
    async with Web(moved) as web:
        found = await http(web.url, DisableRedirects=True)
        assert (found.status, found.output) == (
            "critical",
            f"HTTP GET {web.url}: 302 Found Output: ",
        )


async def test_endless_redirects_end():
    async with Web(reply("302 Found", b"", Location="/loop")) as web:
        found = await http(web.url + "/loop")
        assert found.output == Mentions("10 redirects ... /loop")
        assert len(web.heads) == 10


async def test_a_long_body_is_truncated_to_its_end():
    async with Web(reply("200 OK", b"x" * 6000 + b"END")) as web:
        found = await http(web.url, keep=5)
        assert found.output.endswith("Output: xxEND")


async def test_a_silent_target_times_out():
    async with Web(None) as web:
        found = await http(web.url, Timeout=30 * MS)
    assert found.status == "critical"
    assert found.output == Mentions(f"{web.url} ... timed out")


async def test_a_target_that_hangs_up_is_critical():
    async with Web(b"") as web:
        found = await http(web.url)
        assert found.output == Mentions(f"{web.url} ... closed")


async def test_a_target_that_speaks_no_http_is_critical():
    async with Web(b"hello\r\n\r\n") as web:
        found = await http(web.url)
        assert found.output == Mentions(f"{web.url} ... not valid HTTP")


async def test_a_target_that_speaks_no_tls_is_critical():
    async with Web(reply("400 Bad Request"), until=b"\x16") as web:
        url = web.url.replace("http", "https")
        found = await http(url)
    assert found.output == Mentions(f"{url} ... without TLS")


@pytest.mark.parametrize(
    ("url", "text"),
    [
        (
            f"http://127.0.0.1:{UNUSED}/x",
            f"127.0.0.1:{UNUSED} ... refused",
        ),
        ("ftp://a/", "http:// or https://"),
    ],
)
async def test_an_unreachable_target_is_explained(url, text):
    found = await http(url)
    assert found.status == "critical"
    assert found.output == Mentions(f"{url} ... {text}")


@pytest.mark.parametrize(
    ("url", "text"),
    [
        ("http://a b/", "http://a b/ ... space"),
        ("http://127.0.0.1:${server.port}/health", "URL is not valid ... port"),
        ("http://127.0.0.1:8080health", "URL is not valid ... port"),
        (
            "127.0.0.1:80/ok",
            "127.0.0.1:80/ok ... http://",
        ),
    ],
)
async def test_an_invalid_url_is_explained(url, text):
    assert (await http(url)).output == Mentions(text)


async def test_an_invalid_method_is_critical():
    async with Web(reply("200 OK")) as web:
        found = await http(web.url, Method="A B")
        assert 'Method "A B"' in found.output
        assert web.heads == []


async def test_a_tcp_check_connects():
    async with Web(reply("200 OK")) as web:
        found = await probe_tcp(SystemNetwork(), rules(TCP=f"127.0.0.1:{web.port}"))
    assert (found.status, found.output) == ("passing", f"TCP connect 127.0.0.1:{web.port}: Success")


async def test_an_address_without_a_host_means_localhost():
    async with Web(reply("200 OK")) as web:
        found = await probe_tcp(SystemNetwork(), rules(TCP=f":{web.port}"))
        assert (found.status, found.output) == ("passing", f"TCP connect :{web.port}: Success")
        found = await http(f"http://:{web.port}/x")
        expected = f"HTTP GET http://:{web.port}/x: 200 OK Output: hello"
        assert (found.status, found.output) == ("passing", expected)


@pytest.mark.parametrize(
    ("address", "text"),
    [
        (f":{UNUSED}", f" :{UNUSED} ... refused"),
        (f"127.0.0.1:{UNUSED}", f"127.0.0.1:{UNUSED} ... refused"),
        ("127.0.0.1", "127.0.0.1 ... no port"),
        ("127.0.0.1:foo", "127.0.0.1:foo ... not a number"),
    ],
)
async def test_a_failed_tcp_check_is_explained(address, text):
    found = await probe_tcp(SystemNetwork(), rules(TCP=address))
    assert found.status == "critical"
    assert found.output == Mentions(text)


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (TimeoutError(), "h:1 ... timed out"),
        (socket.gaierror(-2, "Name or service not known"), "resolve ... name h"),
        (OSError(113, "x"), "h:1 ... no route to host"),
        (OSError(101, "x"), "h:1 ... network is unreachable"),
        (
            OSError(
                "Multiple exceptions: [Errno 111] Connect call failed ('::1', 1, 0, 0), "
                "[Errno 111] Connect call failed ('127.0.0.1', 1)"
            ),
            "127.0.0.1:1 ... refused",
        ),
    ],
)
def test_errors_of_the_network_name_the_address_and_the_cause(error, text):
    assert dial_failed("h", 1, error) == Mentions(text)


@pytest.mark.parametrize(
    ("address", "expected"),
    [("h:1", ("h", 1)), ("[::1]:80", ("::1", 80)), (":8", ("", 8))],
)
def test_addresses_are_split(address, expected):
    assert host_port(address) == expected


def test_a_port_may_be_named(monkeypatch):
    monkeypatch.setattr(socket, "getservbyname", {"postgresql": 5432}.__getitem__)
    assert host_port("db:PostgreSQL") == ("db", 5432)


@pytest.mark.parametrize("address", ["h", "::1", "[::1]", "h:", "h:99999", "h:-1", "h:²"])
def test_an_invalid_address_is_rejected(address):
    with pytest.raises(ValueError, match=re.escape(address)):
        host_port(address)


async def test_an_https_target_is_verified_unless_verification_is_skipped(authority):
    async with Web(reply("200 OK"), tls=server_context(authority, "web.test")) as web:
        url = web.url.replace("http", "https")
        assert (await http(url)).output == f"HTTP GET {url}: {UNTRUSTED}"
        found = await http(url, TLSSkipVerify=True, TLSServerName="web.test")
        assert found.output == f"HTTP GET {url}: 200 OK Output: hello"


async def test_a_tcp_check_may_want_tls(authority):
    async with Web(reply("200 OK"), tls=server_tls(authority, "web.test")) as web:
        fields = {"TCP": f"127.0.0.1:{web.port}", "TCPUseTLS": True}
        found = await probe_tcp(SystemNetwork(), rules(**fields))
        assert (found.status, found.output) == ("critical", UNTRUSTED)
        found = await probe_tcp(SystemNetwork(), rules(TLSSkipVerify=True, **fields))
        assert found.status == "passing"
    async with Web(reply("400 Bad Request"), until=b"\x16") as web:
        fields = {"TCP": f"127.0.0.1:{web.port}", "TCPUseTLS": True}
        found = await probe_tcp(SystemNetwork(), rules(**fields))
        assert "without TLS" in found.output


class Silent(asyncio.DatagramProtocol):
    def __init__(self):
        self.got = asyncio.Event()

    def datagram_received(self, data, addr):
        self.got.set()


async def test_a_udp_check_passes_on_silence_and_fails_on_refusal():
    loop = asyncio.get_running_loop()
    transport, silent = await loop.create_datagram_endpoint(Silent, local_addr=("127.0.0.1", 0))
    port = transport.get_extra_info("sockname")[1]
    network, clock = SystemNetwork(), SystemClock()
    fields = rules(UDP=f"127.0.0.1:{port}", Timeout=20 * MS)
    found = await probe_udp(network, clock, fields)
    assert (found.status, silent.got.is_set()) == ("passing", True)
    transport.close()
    await asyncio.sleep(0)
    found = await probe_udp(network, clock, fields)
    assert found.status == "critical"
    assert found.output.endswith("connection refused")


async def test_undecodable_bodies_are_shown():
    async with Web(reply("200 OK", b"\xff")) as web:
        assert (await http(web.url)).output.endswith("Output: \ufffd")


def test_a_tail_keeps_the_last_bytes_of_any_chunks():
    tail = Tail(4)
    for chunk in (b"ab", b"", b"cde", b"fghijk", b"l"):
        tail.add(chunk)
    assert (tail.content, tail.total) == (b"ijkl", 12)


def test_cutting_never_splits_a_character():
    assert cut("äöü", 6) == "äöü"
    assert cut("äöü", 3) == "ä ... (captured 3 of 6 bytes)"


def test_every_active_check_type_has_a_runner():
    assert {kind for kind, _ in CHECK_TYPES} == {*RUN, "alias"}
