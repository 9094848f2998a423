"""The rules and the probes of a pod, in a network namespace. tests/kube has real pods."""

import http.client
import os
import subprocess
import sys
import threading
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import msgspec
import pytest
import trustme
from support.namespaces import Namespace
from support.polling import wait_for
from support.tls_contexts import server_context

from lictor.connect.units.model import PROBE_PORT, PodSettings, Probe, Unit

pytestmark = [
    pytest.mark.needs_root,
    pytest.mark.needs_iproute2,
    pytest.mark.needs_nftables,
    pytest.mark.no_fork,
    pytest.mark.timeout(200),
]

POD = "10.99.0.1"
DECLARED, SECURE, PUBLIC, CLOSED = 8000, 8443, 8080, 8090
PROBES = [
    (Probe(DECLARED, "/200", 30), 200),
    (Probe(DECLARED, "/500", 30), 503),
    (Probe(DECLARED, "/500", 30, {"X-Status": "202"}), 200),
    (Probe(SECURE, "/200", 30, has_tls=True), 200),
    (Probe(DECLARED, "/200", 30, has_tls=True), 503),
    (Probe(CLOSED, "tcp", 30), 200),
    (Probe(9, "tcp", 30), 503),
]


class Program(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(int(self.headers.get("X-Status", self.path[1:])))
        self.end_headers()
        self.wfile.write(b"secret")


def get(port, path="/200"):
    """The status and the body, or ``None`` without an answer."""
    with closing(
        http.client.HTTPConnection(POD, port, timeout=2 if path == "/200" else 60)
    ) as link:
        try:
            link.request("GET", path)
            answer = link.getresponse()
            return answer.status, answer.read()
        except OSError:
            return None


def test_a_pod_is_closed_but_for_its_public_port_and_its_probes():
    own = Unit(
        container="",
        name="web",
        port=DECLARED,
        public=((PUBLIC, "tcp"),),
        closed=(CLOSED,),
        pod=PodSettings(probes=tuple(it for it, _ in PROBES)),
    )
    command, text = [sys.executable, "-P", "-m", "lictor.run.pod"], msgspec.json.encode(own)
    variables = os.environ | {"POD_IPS": POD, "POD_UID": "1", "POD_NAME": "web-1"}
    with ExitStack() as stack:
        pod, other = (stack.enter_context(closing(Namespace())) for _ in range(2))
        pod.run(f"ip link add veth type veth peer name veth netns {other.task}")
        for number, side in enumerate((pod, other), start=1):
            side.run(f"ip address add 10.99.0.{number}/24 dev veth")
            side.run("ip link set veth up")
        for port in (DECLARED, SECURE, PUBLIC, CLOSED):
            server = stack.enter_context(pod(ThreadingHTTPServer, ("", port), Program))
            if port == SECURE:
                server.socket = server_context(trustme.CA()).wrap_socket(server.socket, True)
            threading.Thread(target=server.serve_forever).start()
            stack.callback(server.shutdown)
        assert other(get, DECLARED) == (200, b"secret")

        pod(subprocess.run, [*command, "rules", text], env=variables, check=True, timeout=60)
        assert [it for it in (DECLARED, PUBLIC, CLOSED) if other(get, it)] == [PUBLIC]

        sidecar = stack.enter_context(
            pod(subprocess.Popen, [*command, "sidecar", text], env=variables)
        )
        stack.callback(sidecar.kill)
        assert wait_for("the sidecar", lambda: other(get, PROBE_PORT, "/ready")) == (503, b"")
        for number, (_, status) in enumerate(PROBES):
            assert other(get, PROBE_PORT, f"/probes/{number}") == (status, b"")
        assert other(get, PROBE_PORT, "/probes/../200")[0] == 404
        assert [it for it in (DECLARED, PUBLIC, CLOSED) if other(get, it)] == [PUBLIC]
