"""Requests that go out: each finds its own way, and another one where that fails."""

from collections import Counter

import pytest
from support.mesh.authority import authority, uri
from support.mesh.http_caller import CLUSTERS, FINE, ONE, THREE, TWO, Calling, chain, get
from support.mesh.worker import upstream

from lictor.connect.discovery.chain import ChainRoute, ChainSplit, Node
from lictor.connect.discovery.traffic_entries import HTTPMatch, QueryMatch, Route, RouteMatch
from lictor.connect.proxy.http.pool import IDLE_TIMEOUT
from lictor.connect.proxy.io.shared_memory import SharedMemory, size_of
from lictor.connect.proxycfg.snapshot import GATEWAY_CONNECTION_AGE, Address, Cluster, Ejection


def test_every_request_of_one_connection_finds_its_own_endpoint():
    calling = Calling(ONE, TWO, THREE)
    app, seen = calling.open(), Counter()
    for _ in range(9):
        got, requests = calling.ask(app)
        assert got == FINE
        seen[requests[0][0].port] += 1
    assert seen == {1: 3, 2: 3, 3: 3}
    assert [len(peers) for peers in calling.callers.values()] == [1, 1, 1]


def test_the_applications_xfcc_is_not_forwarded():
    calling = Calling(ONE)
    _, requests = calling.ask(calling.open(), get("/a", "X-Forwarded-Client-Cert: URI=x", "X-A: 1"))
    assert requests[0][1] == get("/a", "X-A: 1")


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_an_unreachable_endpoint_is_skipped(method):
    calling = Calling(ONE, TWO, present=[TWO])
    app = calling.open()
    for _ in range(4):
        assert calling.ask(app, get(method=method))[0] == FINE
    assert calling.world.counts("lictor_proxy_retries_total") == {("cache", "again"): 2}


@pytest.mark.parametrize(("present", "answering"), [([ONE, TWO], ONE), ([TWO], TWO)])
def test_a_failover_target_gets_only_the_requests_that_cannot_connect(present, answering):
    calling = Calling(present=present, clusters=CLUSTERS, order=("one", "two"))
    app = calling.open()
    for _ in range(20):
        assert calling.ask(app, get(method="POST")) == (FINE, [(answering, get(method="POST"))])


def test_an_endpoint_that_times_out_is_skipped():
    calling = Calling(ONE, TWO, present=[TWO])
    calling.world.io.silent.add(Address(host=ONE.host, port=ONE.port))
    app = calling.open()
    for _ in range(2):
        app.send(get(method="POST"))
        calling.settle()
        calling.world.pass_time(5.1)
        assert calling.ask(app, b"\r\n")[0] == FINE


def test_no_healthy_upstream_is_reported():
    calling = Calling()
    got, _ = calling.ask(calling.open())
    assert got.startswith(b"HTTP/1.1 503 ")
    assert got.endswith(b"no healthy upstream")
    assert calling.world.access_entries[-1].access.outcome == "no_endpoint"


def test_an_impostor_gets_no_request():
    calling = Calling(ONE, present=[])
    peers = calling.world.sidecar(ONE, authority().leaf(uri("other")))
    calling.callers[ONE] = peers
    app = calling.open()
    app.send(get())
    calling.settle(rounds=20)
    assert app.read().startswith(b"HTTP/1.1 503 ")
    assert [peer.received for peer in peers] == [b"", b"", b""]
    assert "other" in calling.world.access_entries[-1].access.reason


def test_consecutive_5xx_responses_eject_an_endpoint():
    calling = Calling(ONE, TWO)
    app, seen = calling.open(), Counter()
    bad = b"HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n"
    for _ in range(20):
        app.send(get())
        calling.settle()
        for one, peers in calling.callers.items():
            for peer in peers:
                if peer.received:
                    peer.received = b""
                    seen[one.port] += 1
                    peer.send(bad if one is ONE else FINE)
        calling.world.settle()
        app.read()
    assert seen == {1: 5, 2: 15}
    assert calling.world.counts("lictor_proxy_ejections_total") == {("cache",): 1}
    assert calling.world.counts("ejected") == {("cache", f"{ONE.key[0]}:1"): 1}


def test_the_circuit_breaker_refuses_requests_over_its_limits():
    calling = Calling(ONE, max_concurrent_requests=1)
    first, second = calling.open(), calling.open()
    first.send(get())
    calling.settle()
    second.send(get())
    calling.settle()
    assert second.read().startswith(b"HTTP/1.1 503 ")
    assert calling.world.counts("lictor_proxy_overflows_total") == {("cache", "requests"): 1}
    calling.callers[ONE][0].received = b""
    calling.callers[ONE][0].send(FINE)
    calling.world.settle()
    assert first.read() == FINE
    assert calling.ask(second)[0] == FINE


def test_a_pending_request_gets_the_next_free_connection():
    calling = Calling(ONE, max_connections=1)
    first, second = calling.open(), calling.open()
    for app in (first, second):
        app.send(get())
    calling.settle()
    (peer,) = calling.callers[ONE]
    for app in (first, second):
        peer.received = b""
        peer.send(FINE)
        calling.settle()
        assert app.read() == FINE
    assert len(calling.callers[ONE]) == 1


class Worker(Calling):
    """One of several, whose requests go to ``ONE``."""

    def begin(self, count):
        """So many requests, each on a connection of its own."""
        for _ in range(count):
            self.open().send(get())
        self.settle()

    @property
    def requests(self):
        """Who has a request to answer."""
        return [peer for peer in self.callers[ONE] if peer.received]

    def answer(self):
        for peer in self.requests:
            peer.received = b""
            peer.send(FINE)
        self.settle()

    def wait(self):
        self.world.pass_time(0.1)
        self.settle()


def two_workers(**limits):
    memory = memoryview(bytearray(size_of(2)))
    return [Worker(ONE, together=SharedMemory(memory, own, 2), **limits) for own in (0, 1)]


def test_another_workers_idle_connections_starve_no_request():
    one, other = two_workers(max_connections=4)
    one.begin(4)
    one.answer()
    other.begin(4)
    assert len(other.requests) == 1
    one.wait()
    other.wait()
    assert len(other.requests) == 4
    assert all(peer.end.other_ended for peer in one.callers[ONE])


def test_contending_workers_converge_on_equal_connection_shares():
    one, other = two_workers(max_connections=4)
    one.begin(12)
    other.begin(12)
    assert (len(one.requests), len(other.requests)) == (4, 1)
    one.answer()
    other.wait()
    assert (len(one.requests), len(other.requests)) == (2, 2)


def test_a_worker_keeps_its_connections_without_waiters():
    one, other = two_workers(max_connections=4)
    one.begin(3)
    one.answer()
    other.begin(1)
    one.wait()
    assert not any(peer.end.other_ended for peer in one.callers[ONE])


def test_a_request_that_finds_a_connection_is_not_pending():
    one, other = two_workers(max_pending_requests=1)
    other.begin(1)
    other.answer()
    one.world.io.silent.add(Address(host=ONE.host, port=ONE.port))
    one.begin(1)
    other.begin(2)
    assert len(other.requests) == 1
    assert other.world.counts("lictor_proxy_overflows_total") == {("cache", "pending"): 1}


def test_an_endpoint_that_leaves_gets_close_notify_on_its_idle_connection():
    calling = Calling(ONE)
    calling.ask(calling.open())
    calling.world.change(upstreams=(upstream(TWO, protocol="http"),))
    calling.settle()
    (peer,) = calling.callers[ONE]
    assert (peer.closed, peer.cut_off) == (True, False)


@pytest.mark.parametrize(("status", "connections"), [(200, 4), (403, 3)])
def test_idle_connections_are_replaced_once_their_endpoint_announces_a_drain(status, connections):
    calling = Calling(ONE)
    app, *others = (calling.open() for _ in range(3))
    for other in others:
        other.send(get())
    assert len(calling.ask(app)[1]) == 3
    last = b"HTTP/1.1 %d X\r\nConnection: close\r\nContent-Length: 0\r\n\r\n" % status
    assert calling.ask(app, answer=last)[0].startswith(last[:12])
    assert calling.ask(app, get(method="POST"))[0] == FINE
    assert len(calling.callers[ONE]) == connections


def test_idle_connections_time_out():
    calling = Calling(ONE)
    app = calling.open()
    calling.ask(app)
    calling.world.pass_time(2 * IDLE_TIMEOUT + 1)
    calling.settle()
    assert calling.callers[ONE][0].end.other_ended
    assert calling.ask(app)[0] == FINE
    assert len(calling.callers[ONE]) == 2


@pytest.mark.parametrize(("mode", "connections"), [("", 1), ("local", 2)])
@pytest.mark.parametrize("is_busy", [False, True])
def test_a_connection_through_a_mesh_gateway_is_replaced_between_requests(
    mode, connections, is_busy
):
    cluster = Cluster(name="one", sni="", endpoints=(ONE,), mesh_gateway=mode)
    calling = Calling(ONE, clusters={"one": cluster}, order=("one",))
    app = calling.open()
    calling.ask(app)
    if is_busy:
        assert calling.ask(app, answer=FINE[:-1])[0] == FINE[:-1]
    calling.world.pass_time(GATEWAY_CONNECTION_AGE + 1)
    if is_busy:
        calling.callers[ONE][0].send(FINE[-1:])
        calling.settle()
        assert app.read() == FINE[-1:]
    assert calling.ask(app)[0] == FINE
    assert len(calling.callers[ONE]) == connections


def test_new_certificates_use_new_connections():
    calling = Calling(ONE)
    app = calling.open()
    calling.ask(app)
    calling.world.change(leaf=authority().leaf(uri("web")))
    calling.settle()
    assert calling.ask(app)[0] == FINE
    assert len(calling.callers[ONE]) == 2


def test_a_removed_upstream_gets_no_more_requests():
    calling = Calling(ONE, TWO)
    idle, busy = calling.open(), calling.open()
    calling.ask(idle)
    busy.send(get())
    calling.settle()
    calling.world.change(upstreams=())
    assert idle.other_ended
    assert not busy.other_ended
    (peer,) = (peer for peers in calling.callers.values() for peer in peers if peer.received)
    peer.send(FINE)
    calling.settle()
    assert busy.read().endswith(b"Connection: close\r\n\r\nok")
    assert busy.other_ended
    assert all(peer.end.other_ended for peers in calling.callers.values() for peer in peers)


def endpoint_port(calling, app, raw):
    _, requests = calling.ask(app, raw)
    return requests[0][0].port


def test_routes_match_on_request_attributes():
    special = HTTPMatch(path_prefix="/API", case_insensitive=True, methods=("GET",))
    debugging = HTTPMatch(query_param=(QueryMatch(name="Debug", exact="1"),))
    routes = (
        ChainRoute(definition=Route(match=RouteMatch(http=special)), next_node="two"),
        ChainRoute(definition=Route(match=RouteMatch(http=debugging)), next_node="two"),
        ChainRoute(definition=Route(), next_node="one"),
    )
    router = Node(type="router", name="cache", routes=routes)
    calling = Calling(ONE, TWO, chain=chain("router", router=router), clusters=CLUSTERS, order=())
    app = calling.open()
    assert endpoint_port(calling, app, get("/")) == 1
    assert endpoint_port(calling, app, get("/api/x")) == 2
    assert endpoint_port(calling, app, get("/x/../%61pi")) == 2
    assert endpoint_port(calling, app, get("/api/x", method="DELETE")) == 1
    assert endpoint_port(calling, app, get("/?Debug=1")) == 2
    assert endpoint_port(calling, app, get("/?debug=1")) == 1


def test_splits_are_by_weight():
    splits = (ChainSplit(weight=80, next_node="one"), ChainSplit(weight=20, next_node="two"))
    splitter = Node(type="splitter", name="cache", splits=splits)
    calling = Calling(
        ONE, TWO, chain=chain("splitter", splitter=splitter), clusters=CLUSTERS, order=()
    )
    app = calling.open()
    seen = Counter(endpoint_port(calling, app, get()) for _ in range(60))
    assert 3 <= seen[2] <= 25
    assert seen[1] + seen[2] == 60


@pytest.mark.parametrize("present", [[ONE, TWO], [THREE]])
def test_stopped_endpoints_cost_no_request_without_ejection(present):
    calling = Calling(ONE, TWO, THREE, present=present, ejection=Ejection(max_failures=0))
    app = calling.open()
    for _ in range(100):
        assert calling.ask(app, get(method="POST"))[0] == FINE
    assert calling.world.counts("lictor_proxy_retries_total")["cache", "again"] > 30


def test_retries_that_find_no_endpoint_exhaust_the_budget():
    calling = Calling(ONE, TWO, THREE, present=[], ejection=Ejection(max_failures=0))
    for _ in range(100):
        assert calling.ask(calling.open())[0].startswith(b"HTTP/1.1 503 ")
    assert calling.world.counts("lictor_proxy_retries_total")["cache", "again"] <= 31
