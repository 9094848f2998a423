"""The oldest and the newest Envoy, started as Nomad does it.

That is from a printed bootstrap, with Envoy's own drain time, and with xDS over a Unix socket that
forwards to the agent's TLS port. The agent's certificate lacks the name ``localhost``.
"""

import json
import select
import ssl
import subprocess
import threading
import time
from contextlib import ExitStack, suppress
from tempfile import TemporaryDirectory

import pytest
import trustme
from h2.connection import H2Connection
from support.envoy import oldest_envoy, streams, xds_agent
from support.polling import wait_for
from support.processes import free_port, lictor_command
from support.sidecars import application, dial, echo, intend, register, swallow

from lictor.connect.envoy.launch import packaged_binary
from lictor.connect.xds.client import TRACE_KEY

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]


class Host:
    def __init__(self, stack, directory):
        self.stack, self.directory, self.ports = stack, directory, {}
        self.is_cut_off = threading.Event()
        authority, ca, pair = trustme.CA(), directory / "ca.pem", str(directory / "agent.pem")
        authority.cert_pem.write_to_path(ca)
        authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pair)
        self.grpc, https, config = free_port(), free_port(), directory / "tls.json"
        tls = {each: {"cert_file": pair, "key_file": pair} for each in ("https", "grpc")}
        config.write_text(
            json.dumps({"ports": {"grpc_tls": self.grpc, "https": https}, "tls": tls})
        )
        self.agent = xds_agent(directory, f"-config-file={config}")
        stack.callback(self.agent.kill)
        path = f"{stack.enter_context(TemporaryDirectory())}/grpc.sock"
        stack.enter_context(application(self._forward, path))
        self.flags = [f"-http-addr=https://127.0.0.1:{https}", f"-ca-file={ca}"]
        self.flags += [f"-grpc-addr=unix://{path}", f"-grpc-ca-file={ca}"]

    def _forward(self, envoy):
        with suppress(OSError), dial(self.grpc) as agent:
            while not self.is_cut_off.is_set():
                for each in select.select([envoy, agent], [], [], 0.1)[0]:
                    if not (data := each.recv(65536)):
                        return
                    (agent if each is envoy else envoy).sendall(data)

    def start(self, binary, name, serve=echo, *, edit=bytes, **config):
        app = self.stack.enter_context(application(serve))
        self.ports[name] = register(self.agent, name, app.port, config=config)
        command = [*lictor_command(), "connect", "envoy", "-bootstrap", f"-sidecar-for={name}"]
        command += [*self.flags, f"-admin-bind=127.0.0.1:{free_port()}"]
        words = ["--disable-hot-restart", "--concurrency", "1", "-l", "error", "--config-yaml"]
        process = subprocess.Popen([binary, *words, edit(subprocess.check_output(command))])
        self.stack.callback(self.stack.enter_context(process).kill)

        def listens():
            with suppress(OSError), self.connect("other", name):
                return True

        wait_for("a listener", listens)

    def connect(self, caller, service):
        leaf = self.agent.get(f"/v1/agent/connect/ca/leaf/{caller}")
        (self.directory / caller).write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(self.directory / caller)
        return context.wrap_socket(dial(self.ports[service]))

    def set_protocol(self, name, protocol):
        entry = {"Kind": "service-defaults", "Name": name, "Protocol": protocol}
        self.agent.put("/v1/config", entry)

    def status(self, service, path):
        with suppress(OSError), self.connect("other", service) as connection:
            connection.sendall(f"GET {path} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
            return connection.recv(4096)[9:12]


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    with ExitStack() as stack:
        yield Host(stack, tmp_path_factory.mktemp("standalone"))


def respond(connection):
    while connection.recv(4096):
        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")


def tick(connection):
    with suppress(OSError):
        for _ in range(1200):
            connection.sendall(b".")
            time.sleep(0.1)


def receives(connection, request=b""):
    with suppress(ConnectionError, ssl.SSLError):
        connection.sendall(request)
        return connection.recv(4096)
    return b""


@pytest.mark.needs_oldest_envoy
def test_the_oldest_envoy_serves_and_enforces_intentions_without_a_drain(host):
    host.start(oldest_envoy(), "db", respond)
    with host.connect("web", "db") as web, host.connect("other", "db") as other:
        assert receives(web, b"?")
        intend(host.agent, "web", "db", "deny")
        wait_for("the end of the denied connection", lambda: not receives(web, b"?"))
        assert receives(other, b"?")
        host.set_protocol("db", "http")
        denied = {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}
        sources = [{"Name": "other", "Permissions": [denied]}]
        host.agent.put(
            "/v1/config", {"Kind": "service-intentions", "Name": "db", "Sources": sources}
        )
        wait_for("the end of the TCP connection", lambda: not receives(other, b"?"))
    wait_for("a denied path", lambda: host.status("db", "/a/../admin") == b"403")
    assert host.status("db", "/") == b"200"
    assert streams(host.agent)["db-sidecar-proxy"]["State"] != "rejected"

    def is_recorded():
        return any(
            it["Source"] == "other" and it["Allowed"] and it["Protocol"] == "tcp"
            for it in host.agent.get("/v1/lictor/flows")
        )

    wait_for("the TCP connection among the flows", is_recorded)


def test_a_denied_caller_that_only_reads_does_not_wait_for_the_drain_time(host):
    host.set_protocol("events", "http2")
    host.start(packaged_binary(), "feed", tick)
    host.start(packaged_binary(), "events", swallow, local_request_timeout_ms=0)
    client = H2Connection()
    client.initiate_connection()
    headers = {":method": "GET", ":scheme": "http", ":authority": "events", ":path": "/"}
    client.send_headers(1, headers.items(), end_stream=True)
    with host.connect("web", "feed") as tcp, host.connect("web", "events") as http2:

        def has_stream():
            client.receive_data(data := receives(http2, client.data_to_send()))
            return data

        assert receives(tcp)
        assert has_stream()
        assert has_stream()
        for name in ("feed", "events"):
            intend(host.agent, "web", name, "deny")
        wait_for("the end of the stream", lambda: not has_stream())
        wait_for("the end of the connection", lambda: not receives(tcp))


def test_an_envoy_with_an_outdated_bootstrap_fails_closed(host):
    """A relay hides one key of the bootstrap, as if the agent had been upgraded under Envoy."""
    is_upgraded, key = threading.Event(), TRACE_KEY.encode()
    plaintext = host.agent.get("/v1/lictor/xds/ports")["Plaintext"]

    def relay(envoy):
        hides_key = is_upgraded.is_set()
        with suppress(OSError), dial(plaintext) as agent:
            while hides_key == is_upgraded.is_set():
                for each in select.select([envoy, agent], [], [], 0.1)[0]:
                    if not (data := each.recv(65536)):
                        return
                    shown = data.replace(key, key.upper()) if hides_key else data
                    (agent if each is envoy else envoy).sendall(shown)

    def through_relay(printed):
        bootstrap = json.loads(printed)
        del bootstrap["layered_runtime"]["layers"][1:]  # the oldest bootstraps have no such layers
        cluster = bootstrap["static_resources"]["clusters"][0]
        del cluster["transport_socket"]
        endpoint = cluster["load_assignment"]["endpoints"][0]["lb_endpoints"][0]["endpoint"]
        port = host.stack.enter_context(application(relay)).port
        endpoint["address"] = {"socket_address": {"address": "127.0.0.1", "port_value": port}}
        return json.dumps(bootstrap)

    host.set_protocol("shop", "http")
    host.start(packaged_binary(), "shop", respond, edit=through_relay)
    request = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
    with host.connect("web", "shop") as web:
        assert receives(web, request)[9:12] == b"200"
        is_upgraded.set()
        wait_for("a denial on the open connection", lambda: b" 200 " not in receives(web, request))
    wait_for("a closed port", lambda: not host.status("shop", "/"))
    (error,) = streams(host.agent)["shop-sidecar-proxy"]["Errors"]
    assert "lictor connect envoy" in error


@pytest.mark.release
def test_an_envoy_that_has_failed_closed_is_not_healthy(host):
    def is_healthy():
        return host.agent.get("/v1/health/connect/api?passing")

    host.start(packaged_binary(), "api", respond, envoy_fail_closed_after="5s")
    wait_for("a healthy instance", is_healthy)
    host.is_cut_off.set()
    try:
        wait_for("refusals", lambda: not host.status("api", "/"))
        wait_for("a failing check", lambda: not is_healthy())
        assert streams(host.agent)["api-sidecar-proxy"]["State"] == "closed"
    finally:
        host.is_cut_off.clear()
    wait_for("traffic", lambda: is_healthy() and host.status("api", "/") == b"200")
