from __future__ import annotations

from math import isnan
from random import Random
from types import SimpleNamespace

import pytest
from docgen.metrics import declared
from prometheus_client import CollectorRegistry, Gauge
from prometheus_client.parser import text_string_to_metric_families

from lictor.dns.metrics import DNSMetrics
from lictor.registry.telemetry.collector import MetricNames, PrefixFilter, Telemetry
from lictor.registry.telemetry.consul_names import ALIASES
from lictor.registry.telemetry.intervals import Intervals
from lictor.registry.telemetry.prometheus import exposition
from lictor.registry.telemetry.sinks import MAX_TIMINGS, CounterDeltas, Sink


def process(**names):
    registry, intervals = CollectorRegistry(), Intervals(0.0)
    Gauge("lictor_raft_last_index", "Text.", registry=registry).set(7)
    Gauge("process_open_fds", "Text.", registry=registry).set(3)
    telemetry = Telemetry(registry, dict, MetricNames(**names))

    def text(now=0.0):
        return exposition(telemetry.collect(), intervals, lambda *_: True, now=now)().decode()

    def scrape(now=0.0):
        lines = [line.rsplit(" ", 1) for line in text(now).splitlines() if line[0] != "#"]
        assert len(dict(lines)) == len(lines)
        return {series: float(value) for series, value in lines}

    queries = DNSMetrics(registry).seconds[0]
    return SimpleNamespace(queries=queries, text=text, scrape=scrape, measured=telemetry.measured)


@pytest.mark.slow
def test_every_alias_has_a_source_with_its_labels():
    labels = {metric.name: set(metric.labels) for metric in declared()}
    for alias in ALIASES:
        assert {*alias.where, *alias.keeps} <= labels[alias.source], alias


def test_quantiles_are_near_the_true_ones_and_in_milliseconds():
    agent, rng = process(), Random(1)
    values = sorted(rng.lognormvariate(-6, 2) for _ in range(2000))
    for value in values:
        agent.queries.observe(value)
    found = agent.scrape()
    assert found["consul_dns_domain_query_count"] == 2000
    assert found["consul_dns_domain_query_sum"] == pytest.approx(sum(values) * 1000)
    for share in (0.5, 0.9, 0.99):
        shown = found[f'consul_dns_domain_query{{quantile="{share}"}}']
        assert shown == pytest.approx(values[int(share * 2000) - 1] * 1000, rel=0.17)


def test_quantiles_cover_the_time_since_the_last_scrape_and_ten_seconds_at_least():
    agent, median = process(), 'consul_dns_domain_query{quantile="0.5"}'
    assert isnan(agent.scrape(60.0)[median])
    agent.queries.observe(0.0123)
    assert agent.scrape(120.0)[median] == pytest.approx(12.3)
    assert agent.scrape(121.0)[median] == pytest.approx(12.3)
    later = agent.scrape(180.0)
    assert isnan(later[median])
    assert later["consul_dns_domain_query_count"] == 1


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        ({"host": "db-1.é"}, {"consul_db_1___raft_last_index", "consul_dns_stale_queries"}),
        ({"prefix": ""}, {"raft_last_index", "dns_stale_queries"}),
        ({"prefix": "lictor"}, {"lictor_raft_last_index", "lictor_dns_stale_queries"}),
    ],
)
def test_prefix_and_host_give_valid_names_and_only_gauges_have_the_host(names, expected):
    assert expected <= process(**names).scrape().keys()


def test_filters_match_the_dotted_name_and_spare_the_process():
    rules = PrefixFilter(("+consul.dns.stale",), default=False)
    assert process(rules=rules).scrape() == {"consul_dns_stale_queries": 0, "process_open_fds": 3}


def test_a_node_name_stays_text():
    name = 'a"} 1\n\\'
    families = text_string_to_metric_families(process(labels={"node": name}).text())
    timer = next(each for each in families if each.name == "consul_dns_ptr_query")
    assert {sample.labels["node"] for sample in timer.samples} == {name}


def test_a_sink_gets_new_values_of_a_timer_with_a_sample_rate_if_they_are_many():
    agent, deltas, sink = process(labels={"node": "n"}), CounterDeltas(), Sink("a", 1)

    def pushed():
        return [sink.line(one) for one in deltas.since(agent.measured()) if one.rate]

    agent.queries.observe(0.002)
    assert pushed() == ["consul.dns.domain_query.n:2.000000|ms"]
    assert pushed() == []
    agent.queries.observe(0.005, 4 * MAX_TIMINGS)
    assert pushed() == ["consul.dns.domain_query.n:5.000000|ms|@0.250000000"] * MAX_TIMINGS
