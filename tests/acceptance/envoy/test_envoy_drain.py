"""A change that drains a callee's Envoy, while its caller's proxy has many idle connections."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from http.server import ThreadingHTTPServer

import pytest
from support.envoy import Envoy, Reflect, get, wait_for_status, xds_agent
from support.polling import wait_for
from support.processes import free_port
from support.settling import settled
from support.sidecars import Sidecar, register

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
def mesh(tmp_path_factory):
    """The agent, the proxies with the callee's last, and the port of each caller."""
    directory = tmp_path_factory.mktemp("drain")
    ports = {"envoy": free_port(), "built-in": free_port()}
    with ExitStack() as stack:
        agent = xds_agent(directory)
        stack.callback(agent.kill)
        app = stack.enter_context(Server(("127.0.0.1", 0), Slow))
        threading.Thread(target=app.serve_forever, daemon=True).start()
        stack.callback(app.shutdown)
        agent.put("/v1/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
        register(agent, "api", app.server_port)
        for name, port in ports.items():
            register(agent, name, free_port(), upstreams={"api": port})
        built_in = Sidecar(agent, ["-sidecar-for=built-in", "-workers=1"], directory)
        stack.callback(built_in.stop)
        built_in.start()
        proxies = [built_in]
        for name in ("envoy", "api"):
            envoy = Envoy(agent, [f"-sidecar-for={name}"], directory, drain_time=None)
            stack.callback(envoy.kill)
            proxies.append(envoy.start())
        for port in ports.values():
            wait_for_status(port, 200)
        yield agent, proxies, ports


def post_through_drain(mesh, caller, entry):
    """Fill the pool of ``caller``, write ``entry``, and send POSTs until its drain has ended."""
    agent, proxies, ports = mesh
    callee = proxies[-1]

    def post(path="/"):
        assert get(ports[caller], path, method="POST").status == 200

    def is_draining():
        post()
        return callee.is_draining()

    settled(*proxies)
    with ThreadPoolExecutor(POOLED) as threads:
        list(threads.map(post, ["/together"] * POOLED))
    agent.put("/v1/config", entry)
    wait_for("the drain", is_draining)
    wait_for("its end", lambda: not is_draining())


@pytest.mark.parametrize(
    "setting",
    [
        "Tracing",
        *(pytest.param(each, marks=pytest.mark.release) for each in ("AccessLogs", "TLS", "HTTP")),
    ],
)
def test_a_mesh_wide_change_costs_no_request_on_a_pooled_connection(mesh, setting):
    defaults, mesh_entry = {"Kind": "proxy-defaults", "Name": "global"}, {"Kind": "mesh"}
    entry, value = {
        "Tracing": (defaults, {"Endpoint": f"http://127.0.0.1:{free_port()}"}),
        "AccessLogs": (defaults, {"Enabled": True, "TextFormat": "%RESPONSE_CODE%"}),
        "TLS": (mesh_entry, {"Incoming": {"TLSMinVersion": "TLSv1_3"}}),
        "HTTP": (mesh_entry, {"SanitizeXForwardedClientCert": True}),
    }[setting]
    post_through_drain(mesh, "envoy", entry | {setting: value})


def test_a_change_of_one_service_costs_a_built_in_caller_no_request(mesh):
    entry = {"Kind": "service-defaults", "Name": "api", "Protocol": "http"}
    post_through_drain(mesh, "built-in", entry | {"MaxRequestHeadersKB": 90})
