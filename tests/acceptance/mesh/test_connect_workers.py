"""A sidecar with two workers is one sidecar, whichever of them the kernel hands a connection to.

Nothing here depends on the kernel's choice, but that it takes both within :data:`MANY`.
"""

from __future__ import annotations

import http.client
import os
import signal
import socket
import threading
from collections import Counter
from contextlib import ExitStack, contextmanager
from datetime import datetime
from functools import partial
from types import SimpleNamespace

import pytest
from support.polling import attempts
from support.processes import free_port
from support.sidecars import (
    application,
    dial,
    ends,
    forget_intention,
    intend,
    outcome,
    register,
    wait_for_echo,
)

pytestmark = pytest.mark.slow

WORKERS = 2
MANY = 40
"""Connections that all come to one worker once in 2 ** 39 times."""
INSTANCES = 3
UPSTREAMS = {
    "plain": {"protocol": "tcp"},
    "turns": {},
    "failing": {"passive_health_check": {"max_failures": 3}},
    "single": {"limits": {"max_connections": 1}},
    "few": {"limits": {"max_connections": 6}},
    "busy": {"limits": {"max_concurrent_requests": 2}},
    "scarce": {"protocol": "tcp", "limits": {"max_connections": 2}},
}
"""With their ``config``; each is redirected to ``api``."""


class Instance:
    """Says its number to each request; holds back ``/held``, and the first fails ``/fail``."""

    def __init__(self, number: int, held: threading.Semaphore, go: threading.Event) -> None:
        self._number, self._held, self._go = number, held, go

    def serve(self, connected: socket.socket) -> None:
        while content := connected.recv(65536):
            if b"/held" in content:
                self._held.release()
                self._go.wait(30)
            status = 500 if b"/fail" in content and not self._number else 200
            response = b"HTTP/1.1 %d X\r\nContent-Length: 1\r\n\r\n%d" % (status, self._number)
            connected.sendall(response if content.startswith(b"GET") else content)


@pytest.fixture(scope="module")
def agent(mesh_cluster):
    return mesh_cluster.agent


@pytest.fixture(scope="module")
def mesh(mesh_cluster, agent):
    """``web`` calls the instances of ``api``."""
    held, go = threading.Semaphore(0), threading.Event()
    local = {name: free_port() for name in UPSTREAMS}
    start = partial(mesh_cluster.start_sidecar, f"-workers={WORKERS}")
    with ExitStack() as stack:
        apis, apps = [], []
        for number in range(INSTANCES):
            apps.append(stack.enter_context(application(Instance(number, held, go).serve)))
            register(agent, "api", apps[-1].port, instance=f"api-{number}")
            apis.append(start(f"-sidecar-for=api-{number}"))
        for name in UPSTREAMS:
            redirect = {"Kind": "service-resolver", "Name": name, "Redirect": {"Service": "api"}}
            agent.put("/v1/config", redirect)
        upstreams = [
            {
                "DestinationName": name,
                "LocalBindPort": local[name],
                "Config": {"protocol": "http", **config},
            }
            for name, config in UPSTREAMS.items()
        ]
        sidecar = {"Port": free_port(), "Proxy": {"Upstreams": upstreams}}
        sidecar["Proxy"]["Config"] = {"bind_address": "127.0.0.1"}
        web = {"Name": "web", "Port": free_port(), "Connect": {"SidecarService": sidecar}}
        agent.put("/v1/agent/service/register", web)
        web = start("-sidecar-for=web")
        known = INSTANCES * len(UPSTREAMS)
        web.until(lambda: web.counted("lictor_proxy_endpoints") == known, "all are known")
        yield SimpleNamespace(
            web=web, apis=apis, apps=apps, local=local, held=held, go=go, start=start
        )


def begin(port, path="/"):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=20)
    connection.request("GET", path)
    return connection


def finish(connection):
    try:
        answer = connection.getresponse()
        return answer.status, answer.read()
    finally:
        connection.close()


def ask(port, path="/"):
    return finish(begin(port, path))


def echoes(connected):
    try:
        connected.sendall(b"x")
        return connected.recv(1) == b"x"
    except ConnectionError:
        return False


@contextmanager
def connections(port, count=MANY):
    with ExitStack() as stack:
        held = [stack.enter_context(dial(port)) for _ in range(count)]
        assert all(map(echoes, held))
        yield held


@contextmanager
def holding(mesh):
    """Requests for ``/held`` are not answered during the block."""
    mesh.go.clear()
    try:
        yield
    finally:
        mesh.go.set()


@pytest.mark.parametrize("way", ["plain", "turns"])
def test_round_robin_is_even_within_one_request_per_worker(mesh, way):
    seen = Counter(ask(mesh.local[way]) for _ in range(60))
    assert len(seen) == INSTANCES
    assert max(seen.values()) - min(seen.values()) <= WORKERS


def test_an_endpoint_is_ejected_by_all_workers(mesh):
    failures = 0
    for _ in range(150):
        if ask(mesh.local["failing"], "/fail")[0] == 500:
            failures += 1
            for _ in range(2):  # the first report comes behind the news, the second after it spread
                mesh.web.counted("lictor_proxy_ejections_total")
    assert failures == 3
    assert mesh.web.counted("lictor_proxy_ejections_total") == 1


def test_a_limit_of_one_connection_starves_no_worker(mesh):
    begun = [begin(mesh.local["single"]) for _ in range(MANY)]
    assert {finish(each)[0] for each in begun} == {200}
    assert {ask(mesh.local["single"])[0] for _ in range(MANY)} == {200}


def test_pooled_connections_of_any_worker_leave_the_limit_usable(mesh):
    for _ in range(5):
        with holding(mesh):
            begun = [begin(mesh.local["few"], "/held") for _ in range(6)]
            assert all(mesh.held.acquire(timeout=20) for _ in begun)
        assert {finish(each)[0] for each in begun} == {200}


def test_the_request_limit_spans_workers(mesh):
    with holding(mesh):
        begun = [begin(mesh.local["busy"], "/held") for _ in range(2)]
        assert all(mesh.held.acquire(timeout=20) for _ in begun)
        assert {ask(mesh.local["busy"])[0] for _ in range(MANY)} == {503}
    assert {finish(each)[0] for each in begun} == {200}


def test_the_connection_limit_spans_workers(mesh):
    with connections(mesh.local["scarce"], 2):
        assert {outcome(mesh.local["scarce"]) for _ in range(10)} == {None}


def test_gauges_cover_all_workers(mesh):
    web, status = mesh.web, mesh.web.status()
    end = datetime.fromisoformat(status["Certificate"]["ValidBefore"]).timestamp()
    assert len(status["Workers"]) == WORKERS
    assert web.counted("lictor_proxy_certificate_expiry") == end
    assert web.counted("lictor_proxy_endpoints", 'peer="plain"') == INSTANCES
    with connections(mesh.local["plain"]):
        gauge = "lictor_proxy_connections_open", 'peer="plain"'
        web.until(lambda: web.counted(*gauge) == MANY, "all are counted, once")


def test_a_listener_address_is_logged_once(mesh):
    assert mesh.web.log_path.read_text().count("listening") == len(UPSTREAMS) + 1


def test_a_denial_closes_connections_in_all_workers(agent, mesh):
    with connections(mesh.local["plain"], MANY * 2) as held:
        intend(agent, "web", "api", "deny")
        assert all(map(ends, held))  # how soon: bench.intentions
    forget_intention(agent, "web", "api")
    for api in mesh.apis:
        api.until(lambda: all(outcome(mesh.local["plain"]) for _ in range(MANY)), "it is allowed")


def test_a_killed_worker_drops_only_its_own_connections(mesh):
    web = mesh.web
    with connections(mesh.local["plain"]) as held:
        os.kill(web.workers()[0], signal.SIGKILL)
        web.until(lambda: web.status()["Restarts"] == 1, "its end is noticed")
        left = [each for each in held if echoes(each)]
        assert 0 < len(left) < MANY
        web.until(lambda: web.status()["Ready"], "it is replaced")
        assert all(map(echoes, left))
    one, other = web.status()["Workers"].values()
    assert one["Listening"] == other["Listening"]


@pytest.mark.parametrize("host", ["127.0.0.1", pytest.param("[::1]", marks=pytest.mark.needs_ipv6)])
def test_all_workers_share_one_ephemeral_port(mesh, host):
    sidecar = mesh.start("-service=tool", f"-upstream=api:{host}:0")
    one, other = sidecar.status()["Workers"].values()
    assert one["Listening"] == other["Listening"]
    assert sidecar.stop() == 0


def test_workers_drain_and_report_flows_while_the_next_proxy_takes_the_port(agent, mesh):
    public, local = free_port(), free_port()
    register(agent, "last", mesh.apps[0].port, public=public)
    old = mesh.start("-sidecar-for=last", "-drain-timeout=60s")
    caller = mesh.start("-service=caller", f"-upstream=last:{local}")
    caller.until(lambda: caller.counted("lictor_proxy_endpoints") == 1, "it is known")
    with connections(local) as held:
        old.process.send_signal(signal.SIGTERM)
        old.until(lambda: not old.status()["Ready"], "it says that it leaves")
        mesh.start("-sidecar-for=last")
        assert all(map(echoes, held))
    assert old.process.wait(timeout=20) == 0
    for _ in attempts("the flows are written", seconds=30):
        flows = agent.get("/v1/lictor/flows?destination=last")
        if sum(flow["Count"] for flow in flows) >= MANY:  # they may come in several reports
            break
    assert [flow["Count"] for flow in flows] == [MANY]
    wait_for_echo(local, "the next one serves")
