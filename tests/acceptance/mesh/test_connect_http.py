"""HTTP through two sidecars of ours, under the intentions and routes of a real agent."""

from __future__ import annotations

import http.client
import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest
from support.polling import attempts, wait_for
from support.processes import free_port
from support.sidecars import EACH_WORKER, dial

pytestmark = pytest.mark.acceptance


class Handler(BaseHTTPRequestHandler):
    """Says back what it was asked."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.headers.get("Upgrade") == "websocket":
            self.send_response(101)
            self.send_header("Connection", "upgrade")
            self.send_header("Upgrade", "websocket")
            self.end_headers()
            while content := self.connection.recv(4096):
                self.connection.sendall(content)
            self.close_connection = True
            return
        length = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length)
        fields = json.dumps(
            {
                "instance": self.server.instance,
                "path": self.path,
                "xfcc": self.headers.get_all("X-Forwarded-Client-Cert"),
                "received": len(body),
            }
        ).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(fields)))
        self.end_headers()
        self.wfile.write(fields)

    do_POST = do_GET  # noqa: N815 - the name that http.server looks for

    def log_message(self, *_):
        pass


def serve(instance):
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    server.instance = instance
    Thread(target=server.serve_forever, daemon=True).start()
    return server


@pytest.fixture(scope="module")
def agent(mesh_cluster):
    return mesh_cluster.agent


def write(agent, **entry):
    agent.put("/v1/config", entry)


def permit(agent, *permissions):
    write(
        agent,
        Kind="service-intentions",
        Name="api",
        Sources=[{"Name": "web", "Permissions": list(permissions)}],
    )


ADMIN = {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}
READING = {"Action": "allow", "HTTP": {"PathPrefix": "/", "Methods": ["GET"]}}
WRITING = {"Action": "allow", "HTTP": {"PathPrefix": "/", "Methods": ["POST"]}}


@pytest.fixture(scope="module")
def local(mesh_cluster, agent):
    """The port at which ``web`` calls ``api``."""
    write(agent, Kind="service-defaults", Name="api", Protocol="http")
    permit(agent, ADMIN, READING, WRITING)
    server, port, logs = serve("v1"), free_port(), mesh_cluster.directory
    with server:
        mesh_cluster.serve("api", server.server_port, f"-access-log={logs}/api.jsonl")
        web = mesh_cluster.serve(
            "web", free_port(), f"-access-log={logs}/web.jsonl", upstreams={"api": port}
        )
        # until its chain arrives, the upstream is TCP without endpoints, and resets connections
        web.until(lambda: all(ask(port, "/")[0] == 200 for _ in range(EACH_WORKER)), "answers")
        yield port
        server.shutdown()


def ask(port, path, method="GET", body=None, **headers):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    try:
        return send_request(connection, path, method, body, **headers)
    finally:
        connection.close()


def send_request(connection, path, method="GET", body=None, **headers):
    connection.request(method, path, body, headers)
    answer = connection.getresponse()
    return answer.status, answer.read()


def test_the_callers_identity_is_forwarded_and_cannot_be_forged(local):
    status, body = ask(local, "/a?b=1", **{"X-Forwarded-Client-Cert": "URI=spiffe://x/admin"})
    decoded = json.loads(body)
    assert (status, decoded["path"]) == (200, "/a?b=1")
    (certificate_header,) = decoded["xfcc"]
    assert certificate_header.startswith("By=spiffe://")
    assert certificate_header.endswith("/ns/default/dc/dc1/svc/web")
    assert "/svc/api;Hash=" in certificate_header


@pytest.mark.parametrize("path", ["/admin", "//admin/x", "/x/%2e%2e/admin", "/%61dmin"])
def test_a_denied_path_is_denied_however_it_is_spelt(local, path):
    assert ask(local, path) == (403, b"RBAC: access denied")


def test_bodies_go_through_both_ways(local):
    for size in (0, 1, 100_000, 5_000_000):
        status, body = ask(local, "/", "POST", bytes(size))
        assert (status, json.loads(body)["received"]) == (200, size)


def test_an_intention_change_applies_to_an_open_connection(agent, local):
    connection = http.client.HTTPConnection("127.0.0.1", local, timeout=10)
    assert send_request(connection, "/flip")[0] == 200
    address = connection.sock.getsockname()
    permit(agent, {"Action": "deny", "HTTP": {"PathPrefix": "/flip"}}, ADMIN, READING, WRITING)
    wait_for("the flip is heeded", lambda: send_request(connection, "/flip")[0] == 403)
    assert send_request(connection, "/else")[0] == 200
    assert connection.sock.getsockname() == address
    connection.close()


def test_a_websocket_goes_through(local):
    with dial(local) as connected:
        connected.sendall(
            b"GET /chat HTTP/1.1\r\nHost: api\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        )
        assert connected.recv(4096).startswith(b"HTTP/1.1 101 ")
        for _ in range(3):
            connected.sendall(b"\x81\x00hello")
            assert connected.recv(4096) == b"\x81\x00hello"


def test_ambiguous_requests_are_refused(local):
    with dial(local) as connected:
        connected.sendall(
            b"POST / HTTP/1.1\r\nHost: api\r\n"
            b"Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n"
            b"0\r\n\r\nGET /admin HTTP/1.1\r\nHost: api\r\n\r\n"
        )
        assert connected.recv(4096).startswith(b"HTTP/1.1 400 ")
        assert connected.recv(4096) == b""


def test_requests_are_split_between_instances(mesh_cluster, agent, local):
    server = serve("v2")
    write(agent, Kind="service-defaults", Name="api-next", Protocol="http")
    sidecar = mesh_cluster.serve("api-next", server.server_port)
    try:
        write(
            agent,
            Kind="service-splitter",
            Name="api",
            Splits=[{"Weight": 50}, {"Weight": 50, "Service": "api-next"}],
        )
        connection = http.client.HTTPConnection("127.0.0.1", local, timeout=10)
        seen = set()
        for _ in attempts("both have answered on one connection", seconds=20):
            status, body = send_request(connection, "/")
            if status == 200:
                seen.add(json.loads(body)["instance"])
            if seen == {"v1", "v2"}:
                break
        connection.close()
    finally:
        agent.request("DELETE", "/v1/config/service-splitter/api")
        sidecar.stop()
        server.shutdown()
        server.server_close()
    # until the caller has heard of the deletion, half of its requests go to the stopped sidecar
    wait_for("the end of the split", lambda: all(ask(local, "/")[0] == 200 for _ in range(20)))


def test_requests_are_counted_in_the_metrics(mesh_cluster, local):
    ask(local, "/")
    ask(local, "/admin")
    api, web = mesh_cluster.sidecars["api"], mesh_cluster.sidecars["web"]
    assert api.counted("lictor_proxy_requests_total", 'direction="inbound"', 'status="2xx"') >= 1
    assert web.counted("lictor_proxy_requests_total", 'direction="outbound"', 'status="4xx"') >= 1
    assert api.counted("lictor_proxy_denials_total", 'source="web"', 'layer="7"') >= 1


def test_every_request_has_an_access_log_line(mesh_cluster, local):
    access_log = mesh_cluster.directory / "api.jsonl"
    ask(local, "/said?secret=1")
    for _ in attempts("the line is written"):
        lines = [json.loads(each) for each in access_log.read_text().splitlines()]
        found = [each for each in lines if each.get("path") == "/said"]
        if found:
            break
    assert (found[0]["source"], found[0]["status"], found[0]["outcome"]) == ("web", 200, "ok")
    assert not any("secret" in json.dumps(each) for each in lines)
    denied = next(each for each in lines if each["outcome"] == "denied")
    assert denied["reason"] == "web => api denies it by its HTTP permission 1"
    assert access_log.stat().st_mode & 0o777 == 0o600
