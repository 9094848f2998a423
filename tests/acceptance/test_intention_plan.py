"""The output of ``intention plan``, based on real requests through sidecars."""

from __future__ import annotations

import json
import os
import subprocess
from contextlib import ExitStack
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest
from support.polling import attempts, wait_for

from acceptance import processes
from acceptance.beside import has_root, running
from acceptance.processes import MESH, free_port, lictor_command
from acceptance.sidecars import PATIENCE, Sidecar, register

pytestmark = [pytest.mark.acceptance, pytest.mark.slow]

DRAFT = """
Kind = "service-intentions"
Name = "api"
Sources {
  Name = "web"
  Permissions = [
    { Action = "deny"  HTTP { PathPrefix = "/admin" } },
    { Action = "deny"  HTTP { PathExact = "/users/1" Methods = ["PUT"] } },
    { Action = "allow" HTTP { PathPrefix = "/" } },
  ]
}
"""


class Hello(BaseHTTPRequestHandler):
    def answer(self):
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_GET = do_PUT = answer  # noqa: N815

    def log_message(self, *_):
        """Stay quiet."""


@pytest.fixture
def agent(tmp_path):
    yield from running(processes.lictor, tmp_path, MESH, ready=has_root)


@pytest.fixture
def local(agent, tmp_path):
    """A port at which ``web`` calls ``api``, an HTTP service; both sidecars end, and report."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), Hello)
    Thread(target=server.serve_forever, daemon=True).start()
    port = free_port()
    agent.put("/v1/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
    with ExitStack() as stack:
        stack.callback(server.server_close)
        stack.callback(server.shutdown)

        def serve(name, app, **options):
            register(agent, name, app, **options)
            sidecar = Sidecar(agent, [f"-sidecar-for={name}"], tmp_path)
            sidecar.start()
            stack.callback(sidecar.stop)

        serve("api", server.server_address[1])
        serve("web", free_port(), upstreams={"api": port})
        yield port


def asked(port, method, path):
    """The status of a request; 0 where none came."""
    connection = HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
    try:
        connection.request(method, path)
        return connection.getresponse().status
    except OSError:
        return 0
    finally:
        connection.close()


def plan(agent, draft, *flags):
    done = subprocess.run(
        [*lictor_command(), "intention", "plan", *flags, draft],
        env=os.environ | {"CONSUL_HTTP_ADDR": agent.address, "PYTHONSAFEPATH": "1"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return done.returncode, done.stdout or done.stderr


def test_a_draft_is_evaluated_against_recorded_requests(agent, local, tmp_path):
    (tmp_path / "api.hcl").write_text(DRAFT)
    draft = str(tmp_path / "api.hcl")
    assert plan(agent, draft) == (0, "Of 0 flows none would change.\n")
    wait_for(
        "requests get through", lambda: asked(local, "GET", "/admin/users") == 200, seconds=PATIENCE
    )
    for path in ("/users/7", "/users/8"):
        assert asked(local, "GET", path) == asked(local, "PUT", path) == 200
    for _ in attempts("the flows are written", seconds=30, interval=0.5):
        code, text = plan(agent, draft, "-format=json")
        if json.loads(text)["Judged"] == 3:
            break
    assert code == 2
    changes = json.loads(text)["Changes"]
    assert [(one["Effect"], one["Method"], one["Path"]) for one in changes] == [
        ("breaks", "GET", "/admin/users"),
        ("may break", "PUT", "/users/:id"),
    ]
    assert asked(local, "GET", "/admin/users") == 200  # nothing was written
