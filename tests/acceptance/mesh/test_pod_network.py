"""A node's proxy and its pods, with real processes and rules. tests/kube has real pods."""

import http.client
import select
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import trustme
from dnslib import DNSRecord
from support.pod_node import PodNode, ProxyPod
from support.pods import plan, pod
from support.polling import SECONDS, wait_for, wait_for_more
from support.tls_contexts import server_context

from lictor.connect.proxy.io import sockets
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
    (Probe(DECLARED, "/500", 30, (("X-Status", "202"),)), 200),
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
FRONT = pod(1, "front", port=PUBLIC, public=((PUBLIC, "tcp"),))
NAME_SERVER = "10.96.0.10", 53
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


@contextmanager
def running_node(pods, target):
    with ExitStack() as stack:
        yield (started := PodNode(stack, plan(pods, [1], target=target)))
        print(log := started.log())
    assert "Traceback" not in log


@pytest.fixture
def node():
    with running_node(PODS, DECLARED) as started:
        yield started


@pytest.fixture(scope="module")
def front():
    """A node, its pod whose declared port is public, a pod that calls it, and an outsider."""
    with running_node([FRONT, PODS[1]], PUBLIC) as node:
        callee, *callers = map(node.sandbox, (1, 2, 3))
        start_programs(node.stack, callee)
        for each in (FRONT, PODS[1]):
            node.confirm(each)
        proxy = ProxyPod(node, "only")
        wait_for("the proxy", lambda: proxy.status.serving == {"1", "2"})
        yield node, *callers


def test_a_public_port_leads_only_a_marked_call_to_the_proxy(front):
    _, client, outsider = front
    assert get(client, *SERVICE) == get(outsider, POD, PUBLIC) == SERVED

    new_socket = partial(outsider.inside, socket.socket)
    with sockets.connect((POD, PUBLIC), is_marked=True, new_socket=new_socket)[0] as marked:
        marked.settimeout(SECONDS)
        marked.sendall(b"GET /200 HTTP/1.0\r\n\r\n")
        with suppress(ConnectionResetError):
            assert not marked.recv(99).startswith(b"HTTP")


def test_a_query_is_answered_from_the_port_that_the_proxy_has_just_used(front):
    node, client, _ = front
    node.outside.run(f"ip address add {NAME_SERVER[0]}/32 dev br0")
    udp = socket.socket, socket.AF_INET, socket.SOCK_DGRAM
    with node.outside(*udp) as server, client.inside(*udp) as first, client.inside(*udp) as second:
        for each in (server, first, second):
            each.settimeout(SECONDS)
        server.bind(NAME_SERVER)
        first.sendto(DNSRecord.question("example.test").pack(), NAME_SERVER)
        query, proxys_address = server.recvfrom(999)
        server.sendto(query, proxys_address)
        assert first.recv(999) == query

        second.bind(proxys_address)
        second.sendto(DNSRecord.question("front--shop.service.consul").pack(), NAME_SERVER)
        assert select.select([second, server], [], [], SECONDS)[0] == [second]
        assert DNSRecord.parse(second.recv(999)).rr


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
