"""Configured ``watches``: a real Consul and our agent give their handlers the same input."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from support import processes
from support.agent_pair import wait_for_own_metadata
from support.differential import OWN_NODE, Masks
from support.polling import attempts, wait_for
from support.processes import Agent
from support.todays_consul import as_in_1_8

pytestmark = pytest.mark.slow


@pytest.fixture
def handler_inputs() -> Iterator[tuple[str, list[list[object]]]]:
    """Where to send news, and what has come."""
    news: list[list[object]] = []

    class Hook(BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            names = ("Content-Type", "X-Team")
            observed = [self.headers[name] for name in names]
            assert int(self.headers["X-Consul-Index"]) >= 0
            news.append([self.path, *observed, json.loads(body)])
            self.send_response(500 if len(news) == 1 else 200)  # a failure changes nothing
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_: object) -> None:
            """Stay quiet."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Hook)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield f"http://127.0.0.1:{server.server_address[1]}", news
    server.shutdown()
    thread.join()
    server.server_close()


def until(news: list[list[object]], path: str, part: str) -> list[object]:
    """The first of ``news`` for ``path`` that has ``part`` in it."""
    for _ in attempts(f"{part} for {path}", seconds=40):
        for change in list(news):
            if change[0] == path and part in json.dumps(change[-1]):
                return change
    raise AssertionError("unreachable")


def lived(agent: Agent, url: str, news: list[list[object]], log: Path) -> list[object]:
    """The input that the handlers of one agent received."""
    post = {"handler_type": "http"}
    hook = {"method": "PUT", "header": {"X-Team": ["a"]}}
    watches = [
        {"type": kind, **more, **post, "http_handler_config": {"path": f"{url}/{kind}", **hook}}
        for kind, more in (
            ("key", {"key": "w/one"}),
            ("service", {"service": "w-web", "tag": "a"}),
            ("agent_service", {"service_id": "w-1"}),
            ("event", {"name": "deploy"}),
        )
    ]
    script = f"echo $CONSUL_INDEX >> {log}; cat >> {log}; exit 1"
    watches.append({"type": "keyprefix", "prefix": "w/", "args": ["/bin/sh", "-c", script]})
    config = log.with_suffix(".json")
    config.write_text(json.dumps({"watches": watches}))
    agent.arguments = [f"-config-file={config}"]
    agent.start()
    try:
        found = [until(news, "/key", "null"), until(news, "/service", "[]")]
        wait_for("the script's first run", lambda: log.exists(), seconds=40)
        wait_for_own_metadata(agent)
        agent.put("/v1/kv/w/one", b"1")
        agent.put(
            "/v1/agent/service/register",
            {"Name": "w-web", "ID": "w-1", "Port": 80, "Tags": ["a"], "Check": {"TTL": "1h"}},
        )
        agent.put("/v1/event/fire/deploy", b"now")
        found += [until(news, "/key", "MQ=="), until(news, "/service", '"w-1"')]
        found += [until(news, "/agent_service", "w-1"), until(news, "/event", "bm93")]
        wait_for("the script's second run", lambda: "MQ==" in log.read_text())
        agent.request("DELETE", "/v1/kv/w/one")
        for _ in attempts("the script's last run", seconds=40):
            lines = log.read_text().splitlines()
            if len(lines) >= 6 and lines[-1] == "null":
                break
        assert all(line.isdecimal() for line in lines[::2])
        return [*found, [json.loads(line) for line in lines[1::2]]]
    finally:
        agent.kill()


@pytest.mark.needs_consul
def test_watch_handlers_get_the_same_input_as_with_consul(
    handler_inputs: tuple[str, list[list[object]]], tmp_path: Path
) -> None:
    url, news = handler_inputs
    notifications = []
    for make in (processes.consul, processes.lictor):
        agent = make(tmp_path / make.__name__, name=OWN_NODE)
        notifications.append(lived(agent, url, news, tmp_path / f"{make.__name__}.log"))
        news.clear()
    theirs, ours = (Masks(free_indexes=True).value(as_in_1_8(each)) for each in notifications)
    assert ours == theirs
