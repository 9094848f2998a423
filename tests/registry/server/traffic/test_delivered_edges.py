"""A caller's edges, divided among the services that got the calls."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from lictor.connect.traffic.latency import summed
from lictor.connect.traffic.telemetry import ProxyReport, report_error
from lictor.connect.xds.traffic.counters import Counters
from lictor.registry.server.traffic.delivered_edges import delivered_edges

NAMES = ("api", "canary", "db")


def report_of(counts, edges=None):
    edges = counts.edges if edges is None else edges
    return ProxyReport(
        proxy_id="web", service="web", data_plane="envoy", edges=edges, routes=counts.routes
    )


def totals(edges):
    found = Counter()
    for edge in edges:
        key = (edge.direction, edge.destination, edge.protocol)
        found.update(
            {(key, name): getattr(edge, name) for name in ("requests", "failures", "open")}
        )
        found.update({(key, bucket): count for bucket, count in enumerate(edge.latencies)})
        fine = summed([edge.fine_latencies])
        buckets = enumerate(fine.counts, fine.first) if fine else ()
        found.update({(key, "fine", bucket): count for bucket, count in buckets})
    return +found


@pytest.mark.parametrize("seed", range(30))
def test_the_edges_are_those_of_a_caller_that_names_each_target_itself(seed):
    rng, routed, direct = Random(seed), Counters(), Counters()
    for stream in range(rng.randrange(1, 60)):
        called, target = rng.choice(NAMES), rng.choice((*NAMES, ""))
        protocol, route = rng.choice(("http", "tcp")), rng.choice(("default", "/a"))
        result, seconds = rng.choice(("ok", "failed", "client_error")), rng.expovariate(10)
        is_open = rng.random() < 0.2
        for counters, name in ((routed, called), (direct, target or called)):
            key = ("web", name, "outbound", protocol, route, (target, "", ""))
            if is_open:
                counters.still_open(stream, key, now=0)
                counters.relayed(stream, key, (100, 7), age=0)
            else:
                counters.count(key, result, seconds)
            counters.count(("db", "web", "inbound", protocol, "", None), "ok", seconds)
    counts, expected = routed.drain(now=0), direct.drain(now=0).edges
    found = delivered_edges(report_of(counts))
    assert totals(found) == totals(expected)
    assert sum(it.sent_bytes for it in found) == sum(it.sent_bytes for it in expected)
    assert not report_error(report_of(counts, found))


def test_routes_cannot_move_more_than_their_edge_has():
    few, many = Counters(), Counters()
    key = ("web", "api", "outbound", "http", "default", ("canary", "", ""))
    for counters in (few, many, many):
        counters.count(key, "failed", 0.1)
    (edge,) = delivered_edges(report_of(many.drain(now=0), few.drain(now=0).edges))
    assert (edge.destination, edge.requests, edge.failures) == ("canary", 1, 1)
