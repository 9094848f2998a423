"""A node's proxy and its pods, with real processes and rules. tests/kube has real pods."""

import http.client
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import trustme
from support.pod_node import PodNode, ProxyPod
from support.pods import plan, pod
from support.polling import SECONDS, wait_for, wait_for_more
from support.tls_contexts import server_context

from lictor.connect.units.model import PROBE_PORT, PodSettings, Probe
from lictor.sync.pods.main import can_replace_predecessor

pytestmark = [
    pytest.mark.needs_root,
    pytest.mark.needs_iproute2,
    pytest.mark.needs_nftables,
    pytest.mark.no_fork,
    pytest.mark.timeout(200),
]

POD, SERVICE = "10.0.0.1", ("10.96.0.1", 8000)
DECLARED, SECURE, PUBLIC, CLOSED, ECHO = 8000, 8443, 8080, 8090, 7
PROBES = [
    (Probe(DECLARED, "/200", 30), 200),
    (Probe(DECLARED, "/500", 30), 503),
    (Probe(DECLARED, "/500", 30, {"X-Status": "202"}), 200),
    (Probe(SECURE, "/200", 30, has_tls=True), 200),
    (Probe(DECLARED, "/200", 30, has_tls=True), 503),
    (Probe(CLOSED, "tcp", 30), 200),
    (Probe(9, "tcp", 30), 503),
]
PODS = [
    pod(
        1,
        "api",
        port=DECLARED,
        public=((PUBLIC, "tcp"),),
        closed=(CLOSED,),
        pod=PodSettings(probes=tuple(probe for probe, _ in PROBES)),
    ),
    pod(2, "client", port=0, is_job=True),
]
SERVED = 200, b"secret"


class Program(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(int(self.headers.get("X-Status", self.path[1:])))
        self.end_headers()
        self.wfile.write(b"secret")

    def log_message(self, *_):
        """Keeps the tests' output clean."""


def echo(link):
    while chunk := link.recv(99):
        link.sendall(chunk)


def echoes(link):
    link.sendall(b"ping")
    return link.recv(4) == b"ping"


def get(caller, host, port, path="/200", *, timeout=SECONDS):
    """The status and the body, or the error."""
    with closing(http.client.HTTPConnection(host, port)) as connection:
        try:
            connection.sock = caller.dial(host, port, timeout)
            connection.request("GET", path)
            answer = connection.getresponse()
            return answer.status, answer.read()
        except (OSError, http.client.HTTPException) as error:
            return error


def reached(outsider):
    """The ports at which the program answers. A dropped call costs its whole timeout."""
    timeouts = {DECLARED: 1, CLOSED: 1, PUBLIC: SECONDS}
    answers = {port: get(outsider, POD, port, timeout=limit) for port, limit in timeouts.items()}
    return [port for port, answer in answers.items() if answer == SERVED]


def assert_only_probes_and_public_port_answer(outsider):
    for number, (_, status) in [*enumerate(PROBES)] * 2:  # each has one socket, which is reused
        assert get(outsider, POD, PROBE_PORT, f"/probes/{number}") == (status, b""), number
    for path in ("/probes/../200", "/ready"):
        assert get(outsider, POD, PROBE_PORT, path)[0] == 404
    assert reached(outsider) == [PUBLIC]


@contextmanager
def calling(caller):
    """Call the Service all through the block, and fail if a call fails. Yields the answers."""
    done, answers = threading.Event(), []

    def keep_calling():
        while not done.wait(0.02):
            answers.append(get(caller, *SERVICE))

    with ThreadPoolExecutor(1) as thread:
        calls = thread.submit(keep_calling)
        try:
            yield answers
        finally:
            done.set()
        calls.result()
    assert [answer for answer in answers if answer != SERVED] == []


def start_programs(stack, sandbox):
    sandbox.serve(ECHO, echo)
    for port in (DECLARED, SECURE, PUBLIC, CLOSED):
        server = stack.enter_context(sandbox.inside(ThreadingHTTPServer, ("", port), Program))
        if port == SECURE:
            server.socket = server_context(trustme.CA()).wrap_socket(server.socket, True)
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        stack.callback(server.shutdown)


@pytest.fixture
def node():
    with ExitStack() as stack:
        yield (started := PodNode(stack, plan(PODS, [1], target=DECLARED)))
        print(log := started.log())
    assert "Traceback" not in log


def test_a_pod_is_closed_but_for_its_public_port_and_its_probes(node):
    api, client, outsider = map(node.sandbox, (1, 2, 3))
    start_programs(node.stack, api)
    wait_for("the open ports", lambda: reached(outsider) == [DECLARED, CLOSED, PUBLIC])

    # the pods wait for the proxy, and then for their identities
    command = [sys.executable, "-P", "-m", "lictor.run.pod", "wait", "{}"]
    inits = [node.run(each.inside, command, stderr=subprocess.PIPE) for each in (api, client)]
    assert all(init.stderr.readline() for init in inits)
    first = ProxyPod(node, "first")
    wait_for("the denials", lambda: first.status.closed & first.status.errors.keys() == {"1", "2"})
    assert reached(outsider) == [PUBLIC]
    assert [init.poll() for init in inits] == [None, None]
    for each in PODS:
        node.confirm(each)
    assert [init.wait(SECONDS) for init in inits] == [0, 0]
    assert get(client, *SERVICE) == get(client, POD, DECLARED) == SERVED
    assert_only_probes_and_public_port_answer(outsider)

    # an outage of the proxy opens no port, and fails no probe
    first.parent.kill()
    first.parent.wait(SECONDS)
    assert_only_probes_and_public_port_answer(outsider)
    wait_for("the sync to notice", lambda: first.status.problems)
    first.start_parent()
    wait_for("the restarted proxy", lambda: first.status.serving == {"1", "2"})

    # a second proxy takes over
    with calling(client) as answers:
        with client.dial(POD, ECHO) as link:
            assert echoes(link)
            second = ProxyPod(node, "second")
            wait_for("the handover", lambda: second.status.has_predecessor)
            wait_for(
                "the second proxy",
                lambda: can_replace_predecessor(second.status, node.plan.units, age=0),
            )
            first.parent.terminate()
            first.relay.terminate()
            assert first.relay.wait(SECONDS) == 0
            wait_for_more("calls while the first proxy drains", answers, 50)
            assert (echoes(link), first.parent.poll()) == (True, None)
        assert first.parent.wait(2 * SECONDS) == 0
        wait_for_more("calls without the first proxy", answers, 5)
    assert_only_probes_and_public_port_answer(outsider)
