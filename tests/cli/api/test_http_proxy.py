"""Requests to remote agents through the environment's HTTP proxy."""

import socket
import ssl
import threading
from contextlib import closing

import pytest
import trustme

from lictor.client.errors import BadConnectionSettings, Unreachable
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.proxy import HTTPProxy, proxy_for
from lictor.client.http.settings import ConnectionSettings
from lictor.connect.sidecar.agent_client import HttpAgent
from lictor.connect.sidecar.launch import agent_address
from lictor.runtime.system import system_runtime

OURS = {"http_proxy": "http://me:s%40fe@proxy:3128", "HTTPS_PROXY": "proxy"}
RUNTIME = system_runtime(batched_udp=False)


@pytest.fixture(autouse=True)
def _no_proxies(monkeypatch):
    for name in ("http_proxy", "https_proxy", "no_proxy", "request_method"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


def test_each_scheme_has_its_own_proxy_variable():
    assert proxy_for("http", "a", 80, OURS) == HTTPProxy("proxy", 3128, "Basic bWU6c0BmZQ==")
    assert proxy_for("https", "a", 443, OURS) == HTTPProxy("proxy", 80)
    assert proxy_for("http", "a", 80, {"all_proxy": "proxy"}) is None


@pytest.mark.parametrize("host", ["", "localhost", "127.0.0.1", "127.9.9.9", "::1"])
def test_loopback_addresses_bypass_the_proxy(host):
    assert proxy_for("http", host, 80, OURS) is None


@pytest.mark.parametrize(
    ("exceptions", "host", "is_direct"),
    [
        ("*", "a.example", True),
        ("example", "a.example", True),
        ("other, Example ", "example", True),
        (".example", "a.example", True),
        (".example", "example", False),
        ("*.example", "a.example", True),
        ("ample", "a.example", False),
        ("a.example:8500", "a.example", True),
        ("a.example:8501", "a.example", False),
        ("10.0.0.0/8", "10.1.2.3", True),
        ("10.0.0.0/8", "11.1.2.3", False),
        ("10.0.0.0/8", "a.example", False),
        ("10.1.2.3", "10.1.2.3", True),
        ("fd00::1", "fd00::1", True),
        ("[fd00::1]:8500", "fd00::1", True),
        ("fd00::/8", "fd00::1", True),
        ("x/y,", "a.example", False),
    ],
)
def test_no_proxy_hosts_bypass_the_proxy(exceptions, host, is_direct):
    found = proxy_for("http", host, 8500, {**OURS, "NO_PROXY": exceptions})
    assert (found is None) is is_direct


@pytest.mark.parametrize(
    ("environment", "expected"),
    [
        ({"http_proxy": "socks5://me:secret@proxy"}, 'unsupported proxy address "proxy"'),
        ({"http_proxy": "http://me:secret@proxy:x"}, '"proxy:x"'),
        ({"HTTP_PROXY": "proxy", "REQUEST_METHOD": "GET"}, "REQUEST_METHOD"),
    ],
)
def test_an_unsupported_proxy_is_reported_without_its_credentials(environment, expected):
    with pytest.raises(BadConnectionSettings, match=expected) as caught:
        proxy_for("http", "a", 80, environment)
    assert "secret" not in str(caught.value)


def test_a_remote_agent_is_reached_through_the_proxy(agent, monkeypatch):
    monkeypatch.setenv("http_proxy", f"http://me:safe@{agent.address}")
    agent.answers["GET http://agent.invalid:8500/v1/x"] = "found"
    found = (
        HTTPClient(ConnectionSettings(address="agent.invalid:8500"))
        .get("/v1/x", {"a": "b"})
        .value()
    )
    assert found == "found"
    (headers,) = agent.headers.values()
    assert headers["Host"] == "agent.invalid:8500"
    assert headers["Proxy-Authorization"] == "Basic bWU6c2FmZQ=="


async def test_a_sidecar_reaches_a_remote_agent_through_the_proxy(agent, monkeypatch):
    monkeypatch.setenv("http_proxy", f"http://me:s%40fe@{agent.address}")
    agent.answers["GET http://agent.invalid:8500/v1/x"] = "found"
    client = HTTPClient(ConnectionSettings(address="agent.invalid:8500"))
    with closing(HttpAgent(agent_address(client), RUNTIME)) as sidecar:
        reply = await sidecar.request("GET", "/v1/x", {}, timeout=10)
    assert reply.decode(str) == "found"
    (headers,) = agent.headers.values()
    assert headers["Proxy-Authorization"] == "Basic bWU6c0BmZQ=="


@pytest.fixture
def tunnel(monkeypatch):
    """Plays a proxy with ``answer`` for one connection, and an agent with TLS behind it."""
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("agent.invalid").configure_cert(context)
    received = []

    def serve(listener, answer):
        stream, _ = listener.accept()
        with stream:
            received.append(stream.recv(4096))
            stream.sendall(answer)
            if b" 200 " in answer:
                with context.wrap_socket(stream, server_side=True) as secured:
                    received.append(secured.recv(4096))
                    secured.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n1")

    threads = []

    def start(answer):
        thread = threading.Thread(target=serve, args=(listener, answer))
        thread.start()
        threads.append(thread)
        return received

    with socket.create_server(("127.0.0.1", 0)) as listener, authority.cert_pem.tempfile() as ca:
        monkeypatch.setenv("https_proxy", f"127.0.0.1:{listener.getsockname()[1]}")
        start.authority = ca
        yield start
        for thread in threads:
            thread.join()


def test_tls_goes_through_a_tunnel(tunnel):
    received = tunnel(b"HTTP/1.1 200 Connection established\r\n\r\n")
    settings = ConnectionSettings(address="https://agent.invalid:8501", ca_file=tunnel.authority)
    assert HTTPClient(settings).get("/v1/x").value() == 1
    assert received[0] == b"CONNECT agent.invalid:8501 HTTP/1.1\r\nHost: agent.invalid:8501\r\n\r\n"
    assert received[1].startswith(b"GET /v1/x HTTP/1.1\r\n")


async def test_a_sidecar_goes_through_a_tunnel_as_well(tunnel):
    received = tunnel(b"HTTP/1.1 200 Connection established\r\n\r\n")
    client = HTTPClient(
        ConnectionSettings(address="https://agent.invalid:8501", ca_file=tunnel.authority)
    )
    with closing(HttpAgent(agent_address(client), RUNTIME)) as sidecar:
        reply = await sidecar.request("GET", "/v1/x", {}, timeout=10)
    assert reply.decode(int) == 1
    assert received[0].startswith(b"CONNECT agent.invalid:8501 HTTP/1.1\r\n")


def test_a_tunnel_may_be_refused(tunnel):
    tunnel(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
    with pytest.raises(Unreachable, match=r"roxy Authentication Required$"):
        HTTPClient(ConnectionSettings(address="https://agent.invalid:8501")).get("/v1/x")


def test_an_unreachable_proxy_is_named_in_the_error(monkeypatch):
    monkeypatch.setenv("http_proxy", "127.0.0.1:1")
    with pytest.raises(Unreachable, match=r"proxy.*127\.0\.0\.1:1: connection refused"):
        HTTPClient(ConnectionSettings(address="agent.invalid:8500")).get("/v1/x")
