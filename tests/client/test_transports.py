"""Both clients against scripted sockets: what is sent again, and which error has which kind."""

import copy
import socketserver
import threading
from dataclasses import dataclass

import pytest

from lictor import client as lc

DROP = None
INDEX = "X-Consul-Index: 1"


def http(body, status=200, *headers):
    lines = [f"HTTP/1.1 {status} X", f"Content-Length: {len(body)}", *headers, "", body]
    return "\r\n".join(lines).encode()


class Script(socketserver.StreamRequestHandler):
    def handle(self):
        self.server.connections += 1
        while line := self.rfile.readline().decode():
            headers = {}
            while field := self.rfile.readline().decode().strip():
                headers[field.partition(":")[0].lower()] = field.partition(":")[2].strip()
            self.rfile.read(int(headers.get("content-length", 0)))
            self.server.requests.append((line.removesuffix(" HTTP/1.1\r\n"), headers))
            if (answer := self.server.answers.pop(0)) is DROP:
                return
            self.wfile.write(answer)


def serving(server):
    server.daemon_threads = True
    server.answers, server.requests, server.connections = [], [], 0
    thread = threading.Thread(target=server.serve_forever, args=(0.005,))
    thread.start()
    with server:
        yield server
        server.shutdown()
    thread.join()


@pytest.fixture
def agent():
    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Script)
    server.address = f"127.0.0.1:{server.server_address[1]}"
    yield from serving(server)


@pytest.fixture
def unix_agent(tmp_path_factory):
    path = tmp_path_factory.mktemp("unix") / "s"
    yield from serving(socketserver.ThreadingUnixStreamServer(str(path), Script))


@pytest.mark.parametrize("write", [lambda c: c.kv.put("a", "", cas=1), lambda c: c.kv.delete("a")])
def test_a_write_on_a_connection_that_breaks_is_not_sent_again(agent, connect, write):
    agent.answers += [http("[]"), DROP, http("true")]
    c = connect(agent.address)
    c.kv.list()
    with pytest.raises(lc.OutcomeUnknown):
        write(c)
    assert (len(agent.requests), agent.connections) == (2, 1)


def test_a_read_on_a_kept_connection_that_breaks_is_sent_again(agent, connect):
    agent.answers += [http("[]"), DROP, http("[]")]
    c = connect(agent.address)
    assert c.kv.list() == c.kv.list() == []


def test_a_write_without_an_answer_in_time_has_an_unknown_outcome(agent, connect):
    agent.answers += [b""]
    with pytest.raises(lc.OutcomeUnknown):
        connect(agent.address, timeout=0.2).kv.put("a", "")


def test_a_write_without_a_connection_was_not_applied(connect):
    with pytest.raises(lc.Unreachable):
        connect("127.0.0.1:1").kv.put("a", "")


@pytest.mark.parametrize(
    ("answer", "kind"),
    [
        (http("No cluster leader", 500), lc.NoLeader),
        (http("rpc error making call: No cluster leader", 500), lc.NoLeader),
        (http("leadership ended", 500), lc.OutcomeUnknown),
        (http("any text", 500, "X-Lictor-Outcome: unknown"), lc.OutcomeUnknown),
        (
            http("timeout", 500, "X-Lictor-Outcome: refused", "X-Lictor-Error: refused"),
            lc.InvalidRequest,
        ),
        (http("No path to datacenter", 500), lc.Refused),
        (http("<html>", 504), lc.OutcomeUnknown),
        (http("", 429), lc.RateLimited),
        (http("", 413), lc.InvalidRequest),
        (http("", 301, "Location: /v1/kv/b"), lc.Refused),
        (http("<html>"), lc.AgentError),
    ],
)
def test_a_failed_write_raises_its_kind_of_error(agent, connect, answer, kind):
    agent.answers += [answer]
    with pytest.raises(lc.ClientError) as caught:
        connect(agent.address).kv.put("a", "")
    again = copy.copy(caught.value)
    assert (type(again), str(again), vars(again)) == (kind, str(caught.value), vars(caught.value))


def test_the_404_of_another_server_is_no_missing_key(agent, connect):
    agent.answers += [http("<html>", 404)]
    with pytest.raises(lc.NotFound):
        connect(agent.address).kv.get("a")


def test_a_watch_starts_over_when_the_index_goes_back_or_a_query_fails(agent, connect):
    def keys(index, value):
        return http(f'[{{"Key": "a", "Flags": {value}}}]', 200, f"X-Consul-Index: {index}")

    agent.answers += [keys(9, 1), keys(3, 2), keys(4, 3), http("", 503), keys(5, 4)]
    watch = connect(agent.address).kv.watch("a")
    assert [next(watch).flags for _ in range(4)] == [1, 2, 3, 4]
    assert ["index=" in line for line, _ in agent.requests] == [False, True, False, True, False]


def test_a_key_is_sent_as_it_is_over_a_unix_socket(unix_agent, connect):
    unix_agent.answers += [http("true")]
    connect(f"unix://{unix_agent.server_address}", datacenter="dc2").kv.put("/a/.b/c%2F", "")
    assert unix_agent.requests[0][0] == "PUT /v1/kv/a/.b/c%252F?dc=dc2"


def test_an_argument_wins_over_every_variable(agent, connect, monkeypatch, tmp_path):
    (tmp_path / "token").write_text("first\n")
    monkeypatch.setenv("CONSUL_HTTP_TOKEN_FILE", str(tmp_path / "token"))
    monkeypatch.setenv("LICTOR_HTTP_ADDR", agent.address)
    agent.answers += [http("[]"), http("[]"), http("ACL not found", 403), http("[]")]
    connect(token="given").kv.list()
    connect(token="").kv.list()
    c = connect()
    (tmp_path / "token").write_text("rotated\n")
    with pytest.raises(lc.PermissionDenied):
        c.kv.list()
    c.kv.list()
    tokens = [headers.get("x-consul-token") for _, headers in agent.requests]
    assert tokens == ["given", None, "rotated", "rotated"]
    assert "first" not in repr(c.http.settings)


@pytest.mark.parametrize(
    "mistake",
    [
        lambda c: c.kv.put("a", 10),
        lambda c: c.kv.put("", ""),
        lambda c: c.kv.delete_prefix("/"),
        lambda c: c.kv.get("a//b"),
        lambda c: c.kv.list("a/../"),
        lambda c: c.kv.transaction(lc.Op.put("a//b", "")),
        lambda c: c.lock("a//b"),
        lambda c: c.kv.transaction([]),
        lambda c: c.instances(""),
        lambda c: c.lock("/"),
        lambda c: c.lock("a", timeout=-1),
        lambda c: c.lock("a", ttl=60),
        lambda c: c.register("a", port="80"),
        lambda c: c.register("a", ttl=float("nan")),
        lambda c: c.settings("a", dict),
        lambda c: c.intentions.put("a", "b"),
    ],
)
def test_a_bad_argument_is_refused_before_any_request(connect, mistake):
    with pytest.raises((TypeError, ValueError)):
        mistake(connect("127.0.0.1:1"))


@pytest.mark.parametrize(
    "options", [{"address": "ftp://a"}, {"ca_file": "/nope"}, {"token": "a\nb"}, {"timeout": 0}]
)
def test_bad_connection_settings_are_refused_at_once(connect, options):
    with pytest.raises(lc.BadConnectionSettings):
        connect(**options)


@pytest.mark.parametrize("port", ["1", "x"])
def test_a_password_in_the_address_is_refused_and_not_shown(connect, port):
    with pytest.raises(lc.BadConnectionSettings) as caught:
        connect(f"http://user:hunter2@127.0.0.1:{port}")
    assert "hunter2" not in str(caught.value)


def test_a_switch_that_is_no_boolean_is_not_taken_for_off(connect, monkeypatch):
    monkeypatch.setenv("CONSUL_HTTP_SSL", "yes")
    with pytest.raises(lc.BadConnectionSettings):
        connect()


@dataclass
class Secure:
    tls: bool = False


@pytest.mark.parametrize(
    "answers",
    [
        [http('[{"Key": "app/a"}]', 200, INDEX, "X-Consul-Results-Filtered-By-ACLs: true")],
        [http("", 404, INDEX), http("Permission denied", 403)],
    ],
)
def test_a_hidden_key_does_not_get_its_default(agent, connect, tmp_path, answers):
    agent.answers += answers
    with pytest.raises(lc.PermissionDenied):
        connect(agent.address).settings("app", Secure, cache=tmp_path / "cache")
    assert not (tmp_path / "cache").exists()
