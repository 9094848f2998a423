import socket
import socketserver
import ssl
from pathlib import Path

import pytest
import trustme
from support.mentions import Mentions

from lictor.cli.api.settings import settings_from
from lictor.client.errors import AgentError, Refused, Unreachable
from lictor.client.http import base as client_module
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.messages import Message
from lictor.client.http.settings import ConnectionSettings
from lictor.process.errors import Failure, error_prefix


def client(address, **more):
    return HTTPClient(ConnectionSettings(address=address, **more))


def test_our_variables_win_over_consuls():
    environment = {"LICTOR_HTTP_ADDR": "a:1", "CONSUL_HTTP_ADDR": "b:2", "CONSUL_HTTP_TOKEN": "t"}
    settings = settings_from({}, environment)
    assert (settings.address, settings.token) == ("a:1", "t")


def test_flags_win_over_variables():
    settings = settings_from(
        {"http_addr": "f:1", "token": "x"}, {"LICTOR_HTTP_ADDR": "a:1", "LICTOR_HTTP_TOKEN": "y"}
    )
    assert (settings.address, settings.token) == ("f:1", "x")


@pytest.mark.parametrize(
    ("name", "field"),
    [
        ("HTTP_TOKEN_FILE", "token_file"),
        ("CACERT", "ca_file"),
        ("CAPATH", "ca_path"),
        ("CLIENT_CERT", "client_cert"),
        ("CLIENT_KEY", "client_key"),
        ("TLS_SERVER_NAME", "server_name"),
        ("HTTP_AUTH", "basic_auth"),
        ("NAMESPACE", "namespace"),
        ("PARTITION", "partition"),
    ],
)
@pytest.mark.parametrize("prefix", ["LICTOR", "CONSUL"])
def test_every_variable_is_read(name, field, prefix):
    assert getattr(settings_from({}, {f"{prefix}_{name}": "v"}), field) == "v"


def test_switches_are_read_as_booleans():
    assert settings_from({}, {"CONSUL_HTTP_SSL": "true"}).ssl
    assert not settings_from({}, {"CONSUL_HTTP_SSL_VERIFY": "0"}).verify


def test_a_request_carries_token_credentials_and_the_common_parameters(agent):
    agent.answers["GET /v1/x"] = 1
    more = {
        "token": "secret",
        "basic_auth": "me:pw",
        "datacenter": "dc2",
        "stale": True,
        "namespace": "n",
    }
    assert client(agent.address, **more).get("/v1/x", {"a": ["1", "2"], "b": None}).value() == 1
    (request,) = agent.requests
    assert request == "GET /v1/x?a=1&a=2&dc=dc2&ns=n&stale="
    assert agent.headers[request]["X-Consul-Token"] == "secret"
    assert agent.headers[request]["Authorization"] == "Basic bWU6cHc="
    assert agent.headers[request]["Host"] == agent.address


def test_an_empty_flag_counts_as_unset():
    settings = settings_from({"token": "", "http_addr": ""}, {"LICTOR_HTTP_TOKEN": "y"})
    assert (settings.token, settings.address) == ("y", "127.0.0.1:8500")


def test_an_address_may_be_a_port_alone(agent):
    agent.answers["GET /v1/x"] = 1
    assert client(":" + agent.address.partition(":")[2]).get("/v1/x").value() == 1


def test_non_utf8_bytes_are_sent_unchanged(agent):
    agent.answers["GET /v1/kv/%FF?a=%FE"] = 1
    assert client(agent.address).get("/v1/kv/\udcff", {"a": "\udcfe"}).value() == 1


def test_the_tokens_file_wins(agent, tmp_path):
    file = tmp_path / "token"
    file.write_text("  from-file\n")
    agent.answers["GET /v1/x"] = 1
    client(agent.address, token="inline", token_file=str(file)).get("/v1/x")
    assert agent.headers["GET /v1/x"]["X-Consul-Token"] == "from-file"


def test_a_path_is_escaped_as_go_escapes_it(agent):
    agent.answers["PUT /v1/kv/a%20b%3F%23/c%25;d"] = True
    assert client(agent.address).put("/v1/kv/a b?#/c%;d").decode(bool)


@pytest.mark.parametrize(
    ("address", "complaint"),
    [
        (
            "127.0.0.1:1",
            "http://127.0.0.1:1/v1/x ... connection refused",
        ),
        (
            "http://127.0.0.1:1/",
            "http://127.0.0.1:1/v1/x ... connection refused",
        ),
        (
            "unix:///nope",
            "/v1/x ... /nope ... no such file",
        ),
    ],
)
def test_a_connection_error_uses_gos_wording(address, complaint):
    with pytest.raises(Unreachable) as caught:
        client(address).get("/v1/x")
    assert str(caught.value) == Mentions(complaint)


@pytest.mark.parametrize(
    ("settings", "complaint"),
    [
        ({"address": "ftp://a"}, "ftp://"),
        ({"address": "a:b"}, '"a:b" ... port'),
        (
            {"address": "a", "token_file": "/nope"},
            "token file ... /nope ... no such file",
        ),
        (
            {"address": "a", "ca_file": "/nope"},
            "CA ... /nope ... no such file",
        ),
        ({"address": "a", "client_key": "k"}, "client certificate ... key"),
    ],
)
def test_invalid_settings_are_reported(settings, complaint):
    with pytest.raises(Failure) as caught, error_prefix("Error"):
        HTTPClient(ConnectionSettings(**{"address": "127.0.0.1:1"} | settings)).get("/")
    assert caught.value.message == Mentions(complaint)


def test_a_refusal_carries_status_and_body(agent, reply):
    agent.answers["GET /v1/x"] = reply(403, b"Permission denied")
    with pytest.raises(
        Refused, match=r"^Unexpected response code: 403 \(Permission denied\)$"
    ) as caught:
        client(agent.address).get("/v1/x")
    assert caught.value.status == 403


def test_a_proxy_may_change_the_letter_case_of_headers(agent, reply):
    agent.answers["GET /v1/x"] = reply(200, b"1", {"x-consul-index": "7"})
    assert client(agent.address).get("/v1/x").index == "7"


def test_an_answer_of_another_shape_is_an_error(agent):
    agent.answers["GET /v1/x"] = {"a": 1}
    with pytest.raises(AgentError, match="Unexpected answer: Expected `array`"):
        client(agent.address).get("/v1/x").decode(list[str])


def test_a_response_that_is_not_text_is_an_error(agent):
    agent.answers["GET /v1/x"] = b'["\xff"]'
    with pytest.raises(AgentError, match=r"Unexpected answer: .*UTF-8"):
        client(agent.address).get("/v1/x").value()


def test_an_endless_response_is_cut_off(agent, monkeypatch):
    monkeypatch.setattr(client_module, "MAX_ANSWER_BYTES", 10)
    agent.answers["GET /v1/x"] = b"0123456789a"
    with pytest.raises(AgentError, match="longer than 10 bytes"):
        client(agent.address).get("/v1/x")


@pytest.fixture
def serve(run_server):
    """Answer every connection with fixed bytes; over TLS with the context ``tls``."""

    def start(content, *, path=None, tls=None):
        class Handler(socketserver.BaseRequestHandler):
            def handle(self):
                self.request.recv(65536)
                self.request.sendall(content)

        if path:
            run_server(socketserver.ThreadingUnixStreamServer(str(path), Handler))
            return f"unix://{path}"
        server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        return f"127.0.0.1:{run_server(server).server_address[1]}"

    return start


def test_a_request_over_a_unix_socket(serve, tmp_path):
    address = serve(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n7", path=tmp_path / "s")
    assert client(address).get("/v1/x").value() == 7


@pytest.mark.parametrize(
    ("content", "complaint"),
    [
        (b"", "connection closed"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nshort", "connection closed"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n7\r\n", "connection closed"),
        (b"nonsense\r\n\r\n", "not valid HTTP"),
    ],
)
def test_a_broken_response_is_reported(serve, content, complaint):
    with pytest.raises(Unreachable, match=complaint):
        client(serve(content)).get("/v1/x")


@pytest.mark.parametrize(
    "content",
    [
        b"HTTP/1.0 200 OK\r\nX-CONSUL-INDEX: 3\r\n\r\n17",
        b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nx-consul-index:3 \r\n\r\n17",
        b"HTTP/1.1 200 OK\r\nX-Consul-Index: 3\r\nTransfer-Encoding: chunked\r\n\r\n"
        b"1\r\n1\r\n1\r\n7\r\n0\r\n\r\n",
    ],
)
def test_every_framing_of_a_response_is_read(serve, content):
    response = client(serve(content)).get("/v1/x")
    assert (response.value(), response.index) == (17, "3")


def test_an_interrupt_inside_the_parser_stays_an_interrupt(serve, monkeypatch):
    def interrupted(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(Message, "on_body", interrupted)
    with pytest.raises(KeyboardInterrupt):
        client(serve(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n7")).get("/v1/x")


def test_a_silent_agent_times_out():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(Unreachable, match="timed out"):
            client(address).get("/v1/x", timeout=0.01)


class TestTLS:
    @pytest.fixture
    def secure(self, serve, tmp_path):
        """An agent behind TLS, and its CA file."""
        ca, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        ca.issue_cert("server.dc1.lictor").configure_cert(context)
        ca.cert_pem.write_to_path(tmp_path / "ca.pem")
        address = serve(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n1", tls=context)
        return f"https://{address}", str(tmp_path / "ca.pem")

    def test_tls_accepts_a_trusted_server_name(self, secure):
        address, ca_file = secure
        tls_client = client(address, ca_file=ca_file, server_name="server.dc1.lictor")
        assert tls_client.get("/v1/x").value() == 1

    def test_a_ca_bundle_may_have_non_ascii_comments(self, secure):
        address, ca_file = secure
        plain = Path(ca_file).read_bytes()
        Path(ca_file).write_bytes("# Főtanúsítvány\n".encode() + plain)
        tls_client = client(address, ca_file=ca_file, server_name="server.dc1.lictor")
        assert tls_client.get("/v1/x").value() == 1

    def test_tls_rejects_a_wrong_server_name(self, secure):
        address, ca_file = secure
        with pytest.raises(Unreachable, match="not valid for 'other'"):
            client(address, ca_file=ca_file, server_name="other").get("/v1/x")

    def test_tls_rejects_an_unknown_ca(self, secure):
        with pytest.raises(Unreachable, match="trusted CA"):
            client(secure[0], server_name="server.dc1.lictor").get("/v1/x")

    def test_verification_may_be_switched_off(self, secure):
        assert client(secure[0], verify=False).get("/v1/x").value() == 1

    def test_a_plain_server_is_recognised(self, agent):
        with pytest.raises(Unreachable, match="does not speak TLS"):
            client(f"https://{agent.address}").get("/v1/x")
