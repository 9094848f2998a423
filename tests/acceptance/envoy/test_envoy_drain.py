"""A change that drains a callee's Envoy, while its caller's Envoy has many idle connections."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.server import ThreadingHTTPServer

import pytest
from support.envoy import Envoy, Reflect, get, wait_for_status, xds_agent
from support.polling import wait_for
from support.processes import free_port
from support.sidecars import register

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]

POOLED = 10


class Slow(Reflect):
    """Holds each POST, so that the third is in progress when a drain of 5 s ends."""

    def do_POST(self):  # noqa: N802
        if self.path == "/together":
            self.server.together.wait()
        else:
            time.sleep(2)
        self.do_GET()


class Server(ThreadingHTTPServer):
    request_queue_size = POOLED
    together = threading.Barrier(POOLED, timeout=30)


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    """The agent, the callee's Envoy, and the caller's port."""
    directory, port = tmp_path_factory.mktemp("drain"), free_port()
    with ExitStack() as stack:
        agent = xds_agent(directory)
        stack.callback(agent.kill)
        app = stack.enter_context(Server(("127.0.0.1", 0), Slow))
        threading.Thread(target=app.serve_forever, daemon=True).start()
        stack.callback(app.shutdown)
        agent.put("/v1/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
        register(agent, "api", app.server_port)
        register(agent, "web", free_port(), upstreams={"api": port})
        for name in ("web", "api"):
            envoy = Envoy(agent, [f"-sidecar-for={name}"], directory, drain_time=None)
            stack.callback(envoy.kill)
            envoy.start()
        wait_for_status(port, 200)
        yield agent, envoy, port


@pytest.mark.parametrize("setting", ["Tracing", "AccessLogs", "TLS", "HTTP"])
def test_a_mesh_wide_change_costs_no_request_on_a_pooled_connection(pair, setting):
    agent, callee, port = pair
    defaults, mesh = {"Kind": "proxy-defaults", "Name": "global"}, {"Kind": "mesh"}
    entry, value = {
        "Tracing": (defaults, {"Endpoint": f"http://127.0.0.1:{free_port()}"}),
        "AccessLogs": (defaults, {"Enabled": True, "TextFormat": "%RESPONSE_CODE%"}),
        "TLS": (mesh, {"Incoming": {"TLSMinVersion": "TLSv1_3"}}),
        "HTTP": (mesh, {"SanitizeXForwardedClientCert": True}),
    }[setting]

    def post(path="/"):
        assert get(port, path, method="POST").status == 200

    def is_draining():
        post()
        return callee.is_draining()

    with ThreadPoolExecutor(POOLED) as threads:
        list(threads.map(post, ["/together"] * POOLED))
    agent.put("/v1/config", entry | {setting: value})
    wait_for("the drain", is_draining)
    wait_for("its end", lambda: not is_draining())
