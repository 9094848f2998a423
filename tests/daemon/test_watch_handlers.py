"""Configured watches: handlers and validation errors."""

from __future__ import annotations

import gc
import json
import threading
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import msgspec
import pytest
from structlog.testing import capture_logs
from support.mentions import Mentions
from support.polling import wait_for

import lictor.testing
from lictor.cli.demo.example_service import ExampleService, serving
from lictor.client import Client
from lictor.client.http.settings import ConnectionSettings
from lictor.daemon.watch_handlers import Watches, watches_of
from lictor.registry.config import InvalidConfig, Listen
from lictor.registry.config.agent import AgentConfig
from lictor.registry.config.security import TLSHTTPS, TLSConfig
from lictor.runtime.conditions import Conditions

pytestmark = pytest.mark.acceptance

RUN = {"args": ["cat"]}


HTTP = Listen("0.0.0.0", 8500)


def watches(*fields, http=(HTTP,), https=(), **more):
    return watches_of(msgspec.structs.replace(AgentConfig(), watches=fields, **more), http, https)


@pytest.mark.parametrize(
    ("fields", "complaint"),
    [
        (RUN, '"type" is required'),
        ({"type": "bogus", **RUN}, 'type "bogus"'),
        ({"type": "connect_roots", **RUN},
         "type connect_roots"),
        ({"type": "connect_leaf", **RUN}, "type connect_leaf"),
        ({"type": "key", **RUN}, 'needs "key"'),
        ({"type": "key", "key": 5, **RUN}, '"key" ... string'),
        ({"type": "nodes", "datacenter": 5, **RUN}, '"datacenter" ... string'),
        ({"type": "nodes", "stale": "x", **RUN}, '"stale" ... boolean'),
        ({"type": "nodes", "bogus": "a", **RUN}, "not take: bogus"),
        ({"type": "service", "service": "a", "tag": 5, **RUN},
         '"tag" ... strings'),
        ({"type": "service", "service": "a", "passingonly": "x", **RUN},
         '"passingonly" ... boolean'),
        ({"type": "nodes"}, 'needs "args"'),
        ({"type": "nodes", "handler": 5}, '"handler" ... shell command'),
        ({"type": "nodes", "args": [1]}, '"args" ... strings'),
        ({"type": "nodes", "handler": "cat", **RUN}, '"args" and "handler"'),
        ({"type": "nodes", "handler_type": "x"}, 'handler_type is "x"'),
        ({"type": "nodes", "handler_type": "http"},
         "needs ... http_handler_config"),
        ({"type": "nodes", "handler_type": "http", "http_handler_config": {}},
         'http_handler_config ... "path" is required'),
        ({"type": "nodes", "handler_type": "http",
          "http_handler_config": {"path": "http://x", "timeout": "zz"}},
         '"timeout" ... duration'),
    ],
    ids=str,
)  # fmt: skip
def test_an_invalid_watch_is_rejected(fields, complaint):
    with pytest.raises(InvalidConfig) as refused:
        watches(fields)
    assert str(refused.value) == Mentions(complaint)


def test_every_type_sends_the_same_request_as_the_command():
    found = watches(
        {"type": "service", "service": "web", "tag": ["a", "b"], "passingonly": True, **RUN},
        {"type": "agent_service", "service_id": "w1", **RUN},
        {"type": "key", "key": "/a", "datacenter": "dc2", "token": "t", "stale": True, **RUN},
    )
    asked = [(one.view.path, dict(one.view.query)) for one in found]
    assert asked == [
        ("/v1/health/service/web", {"tag": ["a", "b"], "passing": "1"}),
        ("/v1/agent/service/w1", {}),
        ("/v1/kv/a", {}),
    ]
    asking = found[2].agent
    assert (asking.datacenter, asking.token, asking.stale) == ("dc2", "t", True)


def test_an_agent_queries_itself_with_its_certificate_over_https():
    tls = TLSConfig(https=TLSHTTPS(cert_file="a.pem", key_file="a-key.pem"))
    nodes = {"type": "nodes", **RUN}
    (plain,) = watches(nodes, https=[Listen("::", 8501)], tls=tls)
    assert plain.agent == ConnectionSettings(address="127.0.0.1:8500", verify=False)
    (secured,) = watches(nodes, http=(), https=[Listen("::", 8501)], tls=tls)
    assert secured.agent == ConnectionSettings(
        address="[::1]:8501", ssl=True, verify=False, client_cert="a.pem", client_key="a-key.pem"
    )
    with pytest.raises(InvalidConfig, match=r"ports.http"):
        watches(nodes, http=())


def test_a_loopback_handler_bypasses_the_proxy(monkeypatch):
    for name in ("HTTP_PROXY", "NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")  # for the rest of the world
    with serving(ExampleService("web", "web-1")) as service:
        fields = {"path": f"http://127.0.0.1:{service.port}/break", "method": "POST"}
        http = {"handler_type": "http", "http_handler_config": fields}
        (watch,) = watches({"type": "nodes", **http})
        watch.handle("1", b"[]")
        assert not service.healthy


def test_services_and_checks_are_shown_as_consuls_handlers_know_them():
    (watch,) = watches({"type": "service", "service": "web", **RUN})
    proxy = {"Upstreams": [{"DestinationType": "", "DestinationName": "db"}]}
    service = {"ID": "w", "Address": "", "Meta": {}, "CreateIndex": 1, "New": 5, "Proxy": proxy}
    answer = [{"Node": {}, "Service": service, "Checks": [{"CheckID": "c", "Definition": {}}]}]
    (shown,) = watch.view.shape(json.dumps(answer).encode())
    assert list(shown["Service"]) == [
        "ID",
        "Meta",
        "Address",
        "CreateIndex",
        "Proxy",
        "New",
    ]
    assert shown["Service"]["Proxy"] == {"Upstreams": [{"DestinationName": "db"}]}
    assert shown["Checks"][0]["Definition"]["Interval"] == "0s"


def test_credentials_in_a_handlers_url_are_sent_and_not_logged():
    def handler(target):
        path = f"http://user:s%40cret@127.0.0.1:{service.port}{target}"
        http = {"handler_type": "http", "http_handler_config": {"path": path}}
        return watches({"type": "nodes", **http})[0].handle

    with serving(ExampleService("web", "web-1")) as service:
        handler("/break")("1", b"[]")
        assert not service.healthy
    with capture_logs() as logs:
        handler("/hidden?key=hidden")("2", b"[]")
    assert logs
    assert not any(secret in str(logs) for secret in ("cret", "hidden"))


def test_the_condition_of_a_failing_handler_names_its_watch():
    (watch,) = watches({"type": "key", "key": "shop/flags", "args": ["false"]})
    with capture_logs() as lines:
        watch.handle("1", b"")
    now, conditions = 0, Conditions(lambda: now)
    for now in (0, 5, 10):  # noqa: B007 - the clock reads it
        conditions.note(lines[0]["event"], lines[0], is_error=True)
    assert "key shop/flags" in conditions.active()[0].detail


def test_a_refusing_handler_is_logged_and_its_connection_closed(recwarn):
    with serving(ExampleService("web", "web-1")) as service, capture_logs() as lines:
        path = f"http://127.0.0.1:{service.port}/missing"
        http = {"handler_type": "http", "http_handler_config": {"path": path}}
        watches({"type": "nodes", **http})[0].handle("1", b"[]")
    gc.collect()
    assert [line["status"] for line in lines] == [404]
    assert not recwarn


@pytest.fixture
def events():
    """The address of an agent that only lists events, and a function that fires one."""
    names, changed = [], threading.Condition()

    class EventList(BaseHTTPRequestHandler):
        def do_GET(self):
            with changed:
                changed.wait_for(lambda: f"index={len(names) + 1}&" not in self.path, timeout=40)
                body, index = json.dumps([{"ID": name} for name in names]).encode(), len(names) + 1
            self.send_response(200)
            self.send_header("X-Consul-Index", str(index))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            """Stay quiet."""

    def fire(name):
        with changed:
            names.append(name)
            changed.notify_all()

    with ThreadingHTTPServer(("127.0.0.1", 0), EventList) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield Listen(*server.server_address), fire
        fire("ends the queries")
        server.shutdown()


def test_a_reload_repeats_no_event(events):
    address, fire = events
    running, calls = Watches(), {}

    def reload(*programs):
        def recording(program):
            (watch,) = watches({"type": "event", "args": [program]}, http=[address])
            received = calls.setdefault(program, [])
            return replace(watch, handle=lambda _, body: received.append(json.loads(body)))

        running.start([recording(program) for program in programs])

    def wait_for_event(name, *programs):
        wait_for(name, lambda: all(calls[it] and {"ID": name} in calls[it][-1] for it in programs))

    fire("a")
    reload("kept", "edited")
    wait_for_event("a", "kept", "edited")
    reload("after the edit", "kept", "added")
    wait_for_event("a", "added")
    fire("b")
    wait_for_event("b", "after the edit", "kept", "added")
    running.end()
    first, second = [{"ID": "a"}], [{"ID": "b"}]
    assert calls == {
        "kept": [first, second],
        "edited": [first],
        "after the edit": [second],
        "added": [first, second],
    }


def test_a_waiting_watch_takes_a_replaced_token_at_once():
    with (
        lictor.testing.cluster(1, acls=True) as cluster,
        Client(cluster.servers[0].address, token=cluster.token) as client,
    ):
        client.kv.put("app/a", "1")
        host, port = cluster.servers[0].address.removeprefix("http://").split(":")
        seen, running = [], Watches()

        def watch_with(token):
            fields = {"type": "keyprefix", "prefix": "app/", "token": token, **RUN}
            (watch,) = watches(fields, http=[Listen(host, int(port))])
            return [replace(watch, handle=lambda _, body: seen.append(json.loads(body) or []))]

        weak = client.http.put("/v1/acl/token", body={}).decode(dict)["SecretID"]
        running.start(watch_with(weak))
        try:
            wait_for("the first call", lambda: seen)
            running.replace_tokens(watch_with(cluster.token))
            wait_for("the second call", lambda: len(seen) == 2)
        finally:
            running.end()
    assert [len(entries) for entries in seen] == [0, 1]
