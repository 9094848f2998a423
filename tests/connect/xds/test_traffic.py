"""The counts that are made of access log entries, and their bounds."""

import pytest
from envoy.service.accesslog.v3.als_pb2 import StreamAccessLogsMessage

from lictor.connect.proxycfg.snapshot import Address, Cluster, Policy, Rule, Upstream
from lictor.connect.traffic.latency import FINE_BOUNDS
from lictor.connect.traffic.tap import Tap
from lictor.connect.traffic.telemetry import MAX_EDGES, MAX_ROUTES, ProxyReport, report_error
from lictor.connect.xds.client import Client
from lictor.connect.xds.resources import authorization, clusters
from lictor.connect.xds.resources.access_logs import BUFFER_BYTES, DETAILS_TAG
from lictor.connect.xds.resources.context import Context
from lictor.connect.xds.traffic.backlog import MAX_UNREAD, Backlog
from lictor.connect.xds.traffic.counters import MAX_OPEN, OPEN_TIMEOUT, Counters
from lictor.connect.xds.traffic.entries import Traffic
from lictor.connect.xds.traffic.observer import MAX_FORMER_CLUSTERS, Observer

CONTEXT = Context(client=Client(node_id="web", reports_traffic=True), trust_domains=("a.consul",))


def upstream(name, protocol="http"):
    found, bind = {name: Cluster(name=name, sni=name)}, Address(host="::1", port=1)
    return Upstream(name=name, bind=bind, protocol=protocol, clusters=found, order=(name,))


def calling(name, observer=None, kind="connect-proxy"):
    observer = observer or Observer()
    observer.follow(kind, "web", list(clusters.upstream_parts(CONTEXT, upstream(name))))
    return observer


def request(status=200, tag="\t\tapi", **common):
    common |= {"upstream_cluster": "api", "custom_tags": {DETAILS_TAG: tag} if tag else {}}
    response = {"response_code": {"value": status}, "response_code_details": "via_upstream"}
    entry = {"common_properties": common, "response": response}
    return StreamAccessLogsMessage(http_logs={"log_entry": [entry]})


def counts(observer, message, log_name="outbound:http:api"):
    Traffic(log_name).add(message, observer, now=0, wall=0)
    return observer.counters.drain(now=0)


def is_reportable(found):
    own = {"proxy_id": "web", "service": "web", "data_plane": "envoy"}
    return not report_error(ProxyReport(**own, edges=found.edges, routes=found.routes))


@pytest.mark.parametrize(
    ("status", "head", "end", "latency"),
    [(200, 1, 3, 3), (200, 1, 300, 1), (101, 1, 3, 1), (200, 8, 9, 9), (0, 0, 9, 9)],
)
def test_the_latency_of_a_stream_ends_at_its_head(status, head, end, latency):
    times = {"duration": {"seconds": end}, "time_to_first_downstream_tx_byte": {"seconds": head}}
    (row,) = counts(calling("api"), request(status, **times)).routes
    assert FINE_BOUNDS[row.fine_latencies.first] == pytest.approx(latency, rel=0.15)


def test_a_stream_whose_end_was_lost_does_not_stay_open():
    observer = calling("api")
    for _ in range(2):
        (row,) = counts(observer, request(access_log_type="DownstreamPeriodic")).routes
        assert (row.open, row.requests) == (1, 0)
    assert observer.counters.drain(now=OPEN_TIMEOUT - 1).edges[0].open == 1
    assert observer.counters.drain(now=OPEN_TIMEOUT)[:3] == ((), (), False)


def test_restored_counts_add_up_except_for_the_open():
    observer = calling("api")
    for message in (request(500), request(access_log_type="DownstreamPeriodic")):
        observer.counters.restore(counts(observer, message))
    (row,) = counts(observer, request()).routes
    assert (row.requests, row.failures, row.open, sum(row.fine_latencies.counts)) == (2, 1, 1, 2)


@pytest.mark.parametrize(("attempts", "retried"), [(0, 0), (1, 0), (2, 1), (3, 1)])
def test_a_request_counts_as_retried_once(attempts, retried):
    (row,) = counts(calling("api"), request(upstream_request_attempt_count=attempts)).routes
    assert (row.requests, row.retried, row.open) == (1, retried, 0)


def test_a_connection_that_was_retried_counts_once():
    common = {"response_flags": {"upstream_connection_failure": True}, "upstream_local_address": {}}
    kinds = ("TcpUpstreamConnected", "TcpPeriodic", "TcpConnectionEnd")
    entries = [{"common_properties": common | {"access_log_type": each}} for each in kinds]
    message = StreamAccessLogsMessage(tcp_logs={"log_entry": entries})
    (edge,) = counts(calling("api"), message, "outbound:tcp:api").edges
    assert (edge.requests, edge.failures, edge.open) == (1, 0, 0)


def test_a_removed_cluster_is_known_for_a_while():
    observer = calling("other", calling("api"))
    assert counts(observer, request()).routes[0].service == "api"
    for at in range(2 * MAX_FORMER_CLUSTERS):
        calling(f"job-{at}", observer)
    assert len(observer.targets) == MAX_FORMER_CLUSTERS + 1


def test_a_destination_with_many_routes_leaves_room_and_keeps_its_edge():
    counters = Counters()
    for name, routes in (("big", 2 * MAX_ROUTES), ("small", 3)):
        for at in range(routes):
            counters.count(("web", name, "outbound", "http", f"/{at}", (name, "", "")), "ok", 0.1)
    found = counters.drain(now=0)
    assert found.truncated
    assert [it.requests for it in found.edges] == [2 * MAX_ROUTES, 3]
    assert sum(it.destination == "small" for it in found.routes) == 3


def test_every_table_is_bounded():
    counters = Counters()
    for at in range(MAX_OPEN + 1):
        key = ("web", f"s{at}", "outbound", "tcp", "", ("", "", ""))
        counters.still_open(at, key, now=0)
    assert counters.truncated
    found = counters.drain(now=0)
    assert (len(found.edges), len(found.routes)) == (MAX_EDGES, MAX_ROUTES)
    assert is_reportable(found)


@pytest.mark.parametrize("tag", ["-1\t\x1b[2J\t", "9" * 5000, "\t" + "x" * 5000, "²\té"], ids=len)
def test_a_malformed_entry_does_not_spoil_the_report(tag):
    observer = calling("api", kind="api-gateway")
    observer.tap.collect([Tap(id="a", service="web")])
    message = request(tag=tag, start_time={"seconds": 2**62}, duration={"seconds": -1})
    assert is_reportable(counts(observer, message))
    assert observer.tap.collect(())[0].matched == 1


def test_a_sidecar_does_not_tap_its_outbound_requests():
    observer = calling("api")
    observer.tap.collect([Tap(id="a", service="web")])
    counts(observer, request())
    assert not observer.tap.collect(())


def test_an_intention_that_contradicts_the_verdict_is_not_named():
    policy = Policy(rules=(Rule(source="*", destination="api", action="deny"),))
    destination, observer = authorization.Destination("api", "http"), Observer()
    parts = authorization.authorization_parts(CONTEXT, destination, policy, ())
    observer.follow("connect-proxy", "api", list(parts))
    assert observer.intention("web", "api", allowed=False) == "* => api (deny)"
    assert not observer.intention("web", "api", allowed=True)


@pytest.mark.parametrize(
    ("lag", "size", "expected"),
    [(1, BUFFER_BYTES, False), (99, 1000, False), (MAX_UNREAD + 1, BUFFER_BYTES, True)],
)
def test_drops_are_suspected_only_behind_a_backlog(lag, size, expected):
    backlog = Backlog()
    found = [
        backlog.may_have_dropped(
            request(start_time={"seconds": at}, duration={}), size, wall=at + lag
        )
        for at in range(2 * MAX_UNREAD)
    ]
    assert any(found) == expected


def test_a_tap_shows_a_method_that_envoy_does_not_log_as_other():
    observer = calling("api", kind="api-gateway")
    observer.tap.collect([Tap(id="a", service="web")])
    counts(observer, request())
    assert observer.tap.collect(())[0].requests[0].method == "OTHER"


EXPORT = "/opentelemetry.proto.collector.trace.v1.TraceService/Export"


@pytest.mark.parametrize(
    ("kind", "protocol", "path", "rows"),
    [
        ("connect-proxy", "grpc", EXPORT, [(EXPORT, "UNKNOWN")]),
        ("connect-proxy", "grpc", "/a.B/C?key=secret", [("/a.B/C", "UNKNOWN")]),
        ("connect-proxy", "http", "/Reset/" + "x" * 50, [("/Reset/:id", "")]),
        ("terminating-gateway", "grpc", EXPORT, []),
    ],
)
def test_a_sidecar_counts_what_it_receives_by_path(kind, protocol, path, rows):
    uri = "spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/bot"
    tls = {"peer_certificate_properties": {"subject_alt_name": [{"uri": uri}]}}
    observer, message = calling("api", kind=kind), request(tag="2\t\t", tls_properties=tls)
    message.http_logs.log_entry[0].request.path = path
    counts(observer, message, f"inbound:{protocol}:web")
    assert [(it.path, it.last_failure) for it in observer.paths.drain()] == rows
