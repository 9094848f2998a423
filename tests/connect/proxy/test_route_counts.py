"""A worker's counts by route and subset, and the edges that must agree with them."""

from collections import Counter
from socket import SHUT_WR

import pytest
from msgspec import convert
from msgspec.structs import replace
from support.mesh.authority import authority, uri
from support.mesh.http_callee import answered, serving
from support.mesh.http_caller import CLUSTERS, FINE, ONE, TWO, Calling, chain, get, target
from support.mesh.worker import WorkerHarness, snapshot, upstream

from lictor.connect.discovery.chain import ChainFailover, ChainRoute, ChainSplit, Node
from lictor.connect.discovery.route_header import ROUTE_HEADER
from lictor.connect.discovery.traffic_entries import Route
from lictor.connect.proxy.http.session import QUIET_AFTER_EOF
from lictor.connect.proxy.ipc import StatsRequest
from lictor.connect.proxy.parent.status_reporter import edges_between
from lictor.connect.proxy.route_counts import Backend, RouteCounters, RouteCounts
from lictor.connect.proxy.stats import FAILURES, Report
from lictor.connect.traffic.latency import FINE_BOUNDS
from lictor.connect.traffic.telemetry import MAX_ROUTES

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
UPGRADE = ("Connection: upgrade", "Upgrade: websocket")


def reply(status, *lines):
    return "\r\n".join([f"HTTP/1.1 {status} X", *lines, "Content-Length: 0", "", ""]).encode()


def router(**destination):
    """Sends ``/orders`` to the subset ``one``, and splits the rest."""
    orders = {"Match": {"HTTP": {"PathPrefix": "/orders"}}, "Destination": destination}
    mirror = "two" if "Mirror" in destination else ""
    routes = (
        ChainRoute(definition=convert(orders, Route), next_node="one", mirror_node=mirror),
        ChainRoute(definition=Route(), next_node="split"),
    )
    legs = tuple(ChainSplit(weight=50, next_node=name) for name in CLUSTERS)
    return chain(
        "router",
        router=Node(type="router", name="cache", routes=routes),
        split=Node(type="splitter", name="cache", splits=legs),
    )


def failover():
    node = chain("one").nodes["one"]
    resolver = replace(node.resolver, failover=ChainFailover(targets=("two",)))
    return chain("one", one=replace(node, resolver=resolver))


def caller(routes=None, clusters=CLUSTERS, **options):
    return Calling(ONE, TWO, chain=routes or router(), clusters=clusters, order=(), **options)


def rows(world):
    world.send(StatsRequest())
    return world.counted[-1].routes.rows


def edge(world, *, since=None):
    world.send(StatsRequest())
    (found,) = edges_between(since or Report(), world.counted[-1].report, "web", serves_http=True)
    return found


def test_each_request_is_counted_once_for_its_route_and_subset():
    calling, sent = caller(), Counter()
    app = calling.open()
    for number in range(20):
        for path, label in ((f"/orders/{number}", "/orders*"), (f"/{number}", "default")):
            _, ((endpoint, _),) = calling.ask(app, get(path))
            sent[label, "one" if endpoint == ONE else "two"] += 1
    assert len(sent) == 3
    assert {(row.route, row.subset): row.requests for row in rows(calling.world)} == sent
    assert rows(calling.world) == ()


@pytest.mark.parametrize(
    ("response", "failures", "client_errors"),
    [
        (FINE, 0, 0),
        (reply(404), 0, 1),
        (reply(500), 1, 0),
        (reply(999), 1, 0),
        (reply(200, "Grpc-Status: 14"), 1, 0),
        (reply(200, "grpc-status: " + "9" * 5000), 0, 0),
        (CHUNKED + b"0\r\ngrpc-status: 5\r\n\r\n", 0, 1),
        (CHUNKED + b"no size\r\n", 1, 0),
    ],
    ids=range(8),
)
def test_routes_and_edges_classify_a_response_alike(response, failures, client_errors):
    calling = caller()
    calling.ask(calling.open(), answer=response)
    (row,) = rows(calling.world)
    assert (row.requests, row.failures, row.client_errors) == (1, failures, client_errors)
    assert edge(calling.world).failures == failures


def test_a_retry_counts_once_for_the_failover_target_that_answered():
    calling = caller(failover(), present=[TWO])
    calling.world.change(access_log=True)
    assert calling.ask(calling.open())[0] == FINE
    assert [(it.subset, it.requests, it.failures) for it in rows(calling.world)] == [("two", 1, 0)]
    access = calling.world.access_entries[-1].access
    assert (access.route, access.subset, access.attempts) == ("default", "two", 2)


@pytest.mark.parametrize(("present", "retried"), [([ONE, TWO], 0), ([TWO], 1)])
def test_a_request_counts_as_retried_once(present, retried):
    calling, parent = caller(failover(), present=present), RouteCounters()
    calling.ask(calling.open())
    parent.add(RouteCounts(rows(calling.world)))
    assert [(row.requests, row.retried) for row in parent.drain().rows] == [(1, retried)]


def test_a_subset_without_endpoints_has_the_failure():
    calling = caller(clusters=CLUSTERS | {"one": replace(CLUSTERS["one"], endpoints=())})
    calling.ask(calling.open(), get("/orders"))
    assert [(row.subset, row.failures) for row in rows(calling.world)] == [("one", 1)]


def test_an_injected_abort_is_not_the_failure_of_a_subset():
    calling = caller(router(Fault={"Abort": {"Status": 503, "Percent": 100}}))
    calling.ask(calling.open(), get("/orders"))
    assert [(it.route, it.service, it.failures) for it in rows(calling.world)] == [
        ("/orders*", "", 1)
    ]


def test_a_malformed_request_is_not_counted_for_the_previous_route():
    calling = caller()
    app = calling.open()
    calling.ask(app)
    calling.ask(app, b"?\r\n\r\n")
    assert [row.requests for row in rows(calling.world)] == [1]


def test_a_mirrored_copy_has_no_count_and_no_route_header():
    calling = caller(router(Mirror={"Service": "cache", "Percent": 100}))
    _, requests = calling.ask(calling.open(), get("/orders"))
    assert {to: ROUTE_HEADER.encode() in raw for to, raw in requests} == {ONE: True, TWO: False}
    assert [(row.subset, row.requests) for row in rows(calling.world)] == [("one", 1)]


@pytest.mark.parametrize(
    ("path", "external", "lines"),
    [("/orders", False, [f"{ROUTE_HEADER}: /orders*"]), ("/", False, []), ("/orders", True, [])],
)
def test_only_the_proxy_names_a_route_and_only_within_the_mesh(path, external, lines):
    targets = {name: replace(target(name), external=external) for name in CLUSTERS}
    calling = caller(replace(router(), targets=targets))
    _, ((_, request),) = calling.ask(calling.open(), get(path, f"{ROUTE_HEADER.title()}: own"))
    assert request == get(path, *lines)


@pytest.mark.parametrize(
    ("lines", "head"), [(UPGRADE, reply(101, *UPGRADE)), ((), b"HTTP/1.1 200 OK\r\n\r\n")]
)
def test_a_stream_is_open_until_it_ends_and_is_no_latency_outlier(lines, head):
    calling = caller()
    world = calling.world
    calling.ask(calling.open(), get("/orders", *lines), head)
    for _ in range(2):
        world.pass_time(30)
        assert [(row.subset, row.open, row.requests) for row in rows(world)] == [("one", 1, 0)]
    calling.callers[ONE][0].goodbye()
    for count in (*rows(world), edge(world)):
        assert (count.open, count.requests, count.failures) == (0, 1, 0)
        assert FINE_BOUNDS[count.fine_latencies.first] < 1
        assert count.fine_latencies.counts == (1,)


def test_a_hanging_request_is_open_even_after_its_route_is_removed():
    calling = caller()
    world, app = calling.world, calling.open()
    app.send(get("/orders"))
    calling.settle()
    world.change(upstreams=(replace(world.snapshot.upstreams[0], chain=chain("two")),))
    assert [(it.route, it.subset, it.open) for it in rows(world)] == [("/orders*", "one", 1)]
    world.pass_time(20)
    assert [(it.subset, it.open, it.failures) for it in rows(world)] == [("one", 0, 1)]
    assert rows(world) == ()


def test_an_idle_inbound_connection_has_no_open_request():
    world = serving()
    peer = world.web().send(get())
    assert edge(world).open == 1
    answered(world, peer)
    assert edge(world).open == 0


def test_a_tcp_connection_counts_when_it_connects_and_while_it_is_open():
    cache = upstream(chain=failover(), clusters=CLUSTERS, order=("one", "two"))
    world = WorkerHarness(snapshot(authority().leaf(uri("web")), upstreams=(cache,)))
    world.call()
    assert [(row.protocol, row.requests, row.failures) for row in rows(world)] == [("tcp", 1, 1)]
    peers = world.sidecar(TWO, authority().leaf(uri("cache")))
    app = world.call()
    peers[0].pump()
    assert [(row.subset, row.requests, row.open) for row in rows(world)] == [("two", 1, 1)]
    idle = edge(world, since=world.counted[-1].report)
    assert (idle.requests, idle.open) == (0, 1)
    app.close()
    peers[0].goodbye()
    assert rows(world) == ()


def test_a_destination_that_fills_the_table_loses_its_own_rows():
    table = RouteCounters()
    for destination, routes in (("before", 5), ("large", 2 * MAX_ROUTES), ("after", 5)):
        for number in range(routes):
            table.count((destination, f"/{number}", Backend(destination)), "ok", 0.1)
    counts = table.drain()
    sizes = Counter(row.destination for row in counts.rows)
    assert sizes == {"before": 5, "large": MAX_ROUTES - 10, "after": 5}
    assert counts.is_truncated
    assert not table.drain().is_truncated


@pytest.mark.parametrize(
    ("before", "after", "cancelled"),
    [(b"", FINE, 1), (CHUNKED, b"0\r\n\r\n", 1), (FINE, b"", 0), (b"", reply(500), 0)],
    ids=["late head", "late body", "in time", "failed"],
)
def test_a_request_whose_caller_gave_up_is_cancelled(before, after, cancelled):
    calling, parent = caller(), RouteCounters()
    app = calling.open()
    app.send(get("/orders"))
    calling.settle()
    (peer,) = calling.callers[ONE]
    for step in (lambda: before and peer.send(before), app.read, app.close):
        step()
        calling.settle()
    if after:
        peer.send(after)
        calling.settle()
    parent.add(RouteCounts(rows(calling.world)))
    assert [(row.requests, row.cancelled) for row in parent.drain().rows] == [(1, cancelled)]


def waiting_for_a_response(begun=b""):
    calling = caller(router(RequestTimeout="-1s"))
    app = calling.open()
    app.send(get("/orders"))
    calling.settle()
    (peer,) = calling.callers[ONE]
    if begun:
        peer.send(begun)
        calling.settle()
        app.read()
    return calling, app, peer


def wait(calling, seconds):
    calling.settle()
    for _ in range(round(seconds * 10)):
        calling.world.pass_time(0.1)
        calling.settle()


@pytest.mark.parametrize(
    ("begun", "waited", "within", "counts"),
    [(b"", 3, 0.1, (1, 0)), (b"", 0, 2.5, (1, 0)), (CHUNKED, 3, QUIET_AFTER_EOF + 1.5, (0, 1))],
    ids=["timeout", "closed at once", "quiet stream"],
)
def test_a_request_ends_upstream_when_its_caller_leaves(begun, waited, within, counts):
    calling, app, peer = waiting_for_a_response(begun)
    wait(calling, waited)
    app.close()
    wait(calling, within)
    assert peer.pump().cut_off
    (row,) = rows(calling.world)
    assert (row.requests, row.failures, row.cancelled, row.open) == (1, *counts, 0)
    assert sum(calling.world.counts(FAILURES.name).values()) == row.failures


@pytest.mark.parametrize("seconds", [0, 2, 20])
@pytest.mark.parametrize(
    ("response", "statuses"),
    [(FINE, [200]), (b"HTTP/1.1 103 Early\r\n\r\n" + FINE, [103, 200]), (b"?\r\n\r\n", [502])],
    ids=["final", "interim", "local"],
)
def test_a_caller_that_only_half_closes_gets_its_response_intact(seconds, response, statuses):
    calling, app, peer = waiting_for_a_response()
    wait(calling, 1)
    app.shutdown(SHUT_WR)
    wait(calling, seconds)
    peer.send(response)
    calling.settle()
    *heads, _ = app.read().split(b"\r\n\r\n")
    assert [head[:12] for head in heads] == [b"HTTP/1.1 %d" % each for each in statuses]
    assert [row.failures for row in rows(calling.world)] == [statuses == [502]]


def test_a_stream_goes_on_for_a_half_closed_caller_while_it_has_data():
    calling, app, peer = waiting_for_a_response(CHUNKED)
    app.shutdown(SHUT_WR)
    for _ in range(3):
        wait(calling, QUIET_AFTER_EOF - 0.2)
        peer.send(b"1\r\nx\r\n")
        calling.settle()
        assert app.read() == b"1\r\nx\r\n"
