"""Percentiles are within 8 % on both data planes, or come with the range that is known."""

from math import ceil
from random import Random

import msgspec
import pytest

from lictor.cli.commands.connect.traffic import by_destination
from lictor.connect.proxy import stats
from lictor.connect.proxy.parent.prometheus import render
from lictor.connect.proxy.parent.status_reporter import edges_between
from lictor.connect.traffic.latency import FINE_BOUNDS, LATENCY_BOUNDS, FineLatencies
from lictor.connect.traffic.telemetry import ProxyReport, report_error
from lictor.connect.xds.traffic.counters import Counters
from lictor.registry.server.traffic.table import TrafficWindow, summarize


def envoy(durations, source="web"):
    counters = Counters()
    for each in durations:
        counters.count((source, "api", "outbound", "http", "", None), "ok", each)
    return counters.drain(now=0).edges


def tallied(durations):
    tally = stats.Tally()
    for each in durations:
        tally.count(stats.REQUESTS, "outbound", "api", "2xx")
        tally.observe(stats.REQUEST_SECONDS, each, "outbound", "api")
    return tally.report()


def builtin(durations):
    return edges_between(stats.Report(), tallied(durations), "web", serves_http=True)


def coarse(durations):
    return [msgspec.structs.replace(each, fine_latencies=None) for each in envoy(durations)]


def edges(*reports):
    window = TrafficWindow()
    for number, report in enumerate(reports):
        window.add(report, accessor="", seconds=5, now=4.0 * number)
    return summarize(window.series, now=20)


@pytest.mark.parametrize("proxy", [envoy, builtin])
@pytest.mark.parametrize("typical", [0.0003, 0.004, 0.1, 0.126, 0.9, 14, 120])
@pytest.mark.parametrize("spread", [0, 0.5])
def test_percentiles_are_close(proxy, typical, spread):
    rng = Random(1)
    durations = [typical * rng.lognormvariate(0, spread) for _ in range(120)]
    (edge,) = edges(*(proxy(durations[start::4]) for start in range(4)))
    exact = [sorted(durations)[ceil(share * 120) - 1] for share in (0.5, 0.95, 0.99)]
    assert [edge.p50, edge.p95, edge.p99] == pytest.approx(exact, rel=0.08)
    assert (edge.p50_range, edge.p99_range, sum(edge.latencies)) == (None, None, 120)


def test_a_report_without_fine_buckets_gives_a_range():
    (edge,) = edges(envoy([0.02] * 80), coarse([0.126] * 18), coarse([30] * 2))
    assert (edge.p50, edge.p50_range) == (pytest.approx(0.02, rel=0.08), None)
    assert (edge.p95_range, edge.p99_range) == ((0.1, 0.25), (10, None))


def test_the_sum_of_a_service_s_edges_is_as_close():
    (api,) = by_destination(edges(envoy([0.11] * 90), envoy([0.2] * 10, source="batch")))
    assert [api.p50, api.p95] == pytest.approx([0.11, 0.2], rel=0.08)


def test_the_metrics_keep_their_buckets():
    lines = render(tallied([0.1, 0.126, 0.25, 700])).decode().splitlines()
    counts = [float(line.split()[-1]) for line in lines if "request_seconds_bucket" in line]
    assert counts == [*(1 if it == 0.1 else 3 * (it > 0.1) for it in LATENCY_BOUNDS), 4]


@pytest.mark.parametrize(("first", "counts"), [(-1, (1,)), (len(FINE_BOUNDS), (1, 1)), (0, (-1,))])
def test_invalid_fine_buckets_are_refused(first, counts):
    fine = FineLatencies(first=first, counts=counts)
    edge = msgspec.structs.replace(envoy([1])[0], fine_latencies=fine)
    assert report_error(ProxyReport(proxy_id="p", service="web", data_plane="envoy", edges=(edge,)))


def test_the_connection_of_an_unfinished_request_is_no_tcp_edge():
    tally = stats.Tally()
    for upstream in ("api", "db"):
        tally.observe(stats.CONNECT_SECONDS, 0.001, "outbound", upstream)
    found = edges_between(
        stats.Report(), tally.report(), "web", serves_http=True, http_upstreams=["api"]
    )
    assert [(each.destination, each.protocol) for each in found] == [("db", "tcp")]
