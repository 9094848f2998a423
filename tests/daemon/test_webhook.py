"""The request of a watch's HTTP handler: redirects, credentials, proxies and its time limit."""

from __future__ import annotations

import socketserver
import threading
from contextlib import ExitStack, suppress

import pytest
import trustme
from support.tls_contexts import client_context, server_context

from lictor.watch.webhook import (
    MAX_REDIRECTS,
    NotDelivered,
    Request,
    deliver,
    header_lines,
    redirected,
)

SECRET = (("X-Api-Key", "secret"),)
AUTHORITY = trustme.CA()
OK = b"HTTP/1.1 200 OK\r\n\r\ndone"


def post(url, configured=SECRET):
    return Request("POST", url, configured, (("X-Consul-Index", "7"),), b"[]")


def send(request, timeout=40.0):
    return deliver(request, timeout=timeout, tls=client_context(AUTHORITY), keep=100)


def redirect(status, location):
    return f"HTTP/1.1 {status} Moved\r\nLocation: {location}\r\n\r\n".encode()


@pytest.fixture
def serve():
    """Starts a server that sends these chunks for each request; returns its URL and requests."""

    def start(chunks, *, tls=False):
        requests = []

        class Handler(socketserver.BaseRequestHandler):
            def handle(self):
                connection, received = self.request, b""
                if tls:
                    context = server_context(AUTHORITY, "127.0.0.1")
                    connection = context.wrap_socket(connection, server_side=True)
                with connection, suppress(OSError):
                    while data := connection.recv(65536):
                        received += data
                        if received.endswith(b"[]" if received[:4] == b"POST" else b"\r\n\r\n"):
                            break
                    requests.append(received)
                    for chunk in chunks:
                        connection.sendall(chunk)

        server = stack.enter_context(socketserver.TCPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, args=(0.005,), daemon=True).start()
        stack.callback(server.shutdown)
        return f"{'https' if tls else 'http'}://127.0.0.1:{server.server_address[1]}", requests

    with ExitStack() as stack:
        yield start


@pytest.mark.parametrize(
    ("status", "method", "body"),
    [(307, "POST", b"[]"), (308, "POST", b"[]"), *((it, "GET", None) for it in (301, 302, 303))],
)
def test_only_307_and_308_keep_the_method_and_the_body(status, method, body):
    request = redirected(post("http://hooks.test/a/b"), status, "c")
    assert (request.method, request.url, request.body) == (method, "http://hooks.test/a/c", body)


@pytest.mark.parametrize(
    ("location", "has_headers", "has_password"),
    [
        ("/other", True, True),
        ("http://HOOKS.test:80/", True, False),
        ("https://hooks.test/", True, False),
        ("http://hooks.test:81/", False, False),
        ("//other.test/", False, False),
        ("http://sub.hooks.test/", False, False),
        ("http://hooks.test@other.test/", False, False),
    ],
)
def test_credentials_stay_with_their_server(location, has_headers, has_password):
    sent = dict(header_lines(redirected(post("http://user:s%40cret@hooks.test/"), 307, location)))
    assert ("X-Api-Key" in sent) == has_headers
    assert (sent.get("Authorization") == "Basic dXNlcjpzQGNyZXQ=") == has_password
    assert sent["X-Consul-Index"] == "7"


@pytest.mark.parametrize("location", ["http://hooks.test/", "ftp://hooks.test/", "//[", "//a:x"])
def test_a_redirect_from_https_leads_only_to_https(location):
    with pytest.raises(NotDelivered):
        redirected(post("https://hooks.test/"), 307, location)


def test_a_change_is_delivered_at_the_new_address(serve):
    new, delivered = serve([OK], tls=True)
    old, first = serve([redirect(307, f"{new}/é")])
    assert send(post(f"{old}/a b")) == (200, b"done")
    assert first[0].startswith(b"POST /a%20b ")
    assert delivered[0].startswith(b"POST /%C3%A9 ")
    assert delivered[0].endswith(b"\r\n\r\n[]")
    assert (b"secret" in first[0], b"secret" in delivered[0]) == (True, False)


def test_a_loop_of_redirects_ends(serve):
    url, requests = serve([redirect(308, "/")])
    with pytest.raises(NotDelivered, match="redirects"):
        send(post(url))
    assert len(requests) == MAX_REDIRECTS + 1


@pytest.mark.parametrize("tls", [False, True])
def test_the_timeout_ends_a_response_that_drips(serve, tls):
    def dripping():
        yield b"HTTP/1.1 200 OK\r\nX-Slow: "
        for _ in range(4000):
            threading.Event().wait(0.01)
            yield b"."

    url, _ = serve(dripping(), tls=tls)
    with pytest.raises(NotDelivered, match="timed out"):
        send(post(url), timeout=0.2)


def test_an_invalid_header_is_not_quoted(serve):
    url, _ = serve([OK])
    with pytest.raises(NotDelivered) as failure:
        send(post(url, (("X-Api-Key", "secret\nvalue"),)))
    assert "secret" not in str(failure.value)


@pytest.mark.parametrize(
    ("scheme", "line"),
    [("http", b"POST http://hooks.test/a "), ("https", b"CONNECT hooks.test:443 ")],
)
def test_the_proxy_of_the_environment_is_used(serve, monkeypatch, scheme, line):
    url, requests = serve([b"HTTP/1.1 403 Forbidden\r\n\r\n"])
    for name in ("NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv(f"{scheme.upper()}_PROXY", url.replace("//", "//a:b@"))
    with suppress(NotDelivered):
        send(post(f"{scheme}://user:password@hooks.test/a"))
    assert requests[0].startswith(line)
    assert b"Proxy-Authorization: Basic YTpi\r\n" in requests[0]
