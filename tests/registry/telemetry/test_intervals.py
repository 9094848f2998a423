from __future__ import annotations

import pytest
from prometheus_client import CollectorRegistry, Counter, Histogram

from lictor.dns.metrics import DNSMetrics
from lictor.registry.telemetry.collector import MetricNames, PrefixFilter, Telemetry
from lictor.registry.telemetry.intervals import Intervals


class Process:
    def __init__(self, **names):
        self.registry = CollectorRegistry()
        self._telemetry = Telemetry(self.registry, dict, MetricNames(**names))
        self._intervals = Intervals(100.0)

    def at(self, now):
        return {
            one.name: one
            for one in self._intervals.last(self._telemetry.collect().counted(), now=now)
        }


def test_each_event_is_in_one_interval_which_lasts_until_it_is_read():
    process = Process()
    counter = Counter("a", "Text.", registry=process.registry)
    counter.inc(2)
    assert process.at(101.0)["a_total"].times == 2
    counter.inc(3)
    assert process.at(110.0)["a_total"].rate == 0.5
    counter.inc(40)
    assert process.at(119.0)["a_total"].times == 5
    assert process.at(150.0)["a_total"][3:] == (40, 40.0, 1.0, 1.0, 1.0, 0.0)
    assert process.at(160.0) == {}


@pytest.mark.parametrize(
    ("seconds", "minimum", "maximum"),
    [([3], 3e3, 3e3), ([3, 3, 3], 3e3, 3e3), ([0.5, 9], 1e3, 8.5e3)],
)
def test_a_distribution_is_estimated_from_its_buckets_and_is_in_milliseconds_for_consul(
    seconds, minimum, maximum
):
    process = Process(host="vm")
    writes = Histogram(
        "lictor_raft_write_seconds", "Text.", buckets=(1, 2, 4), registry=process.registry
    )
    writes.observe(1.5)
    process.at(110.0)
    for each in seconds:
        writes.observe(each)
    found = process.at(120.0)
    assert found["lictor_raft_write_seconds"].total == sum(seconds)
    theirs = found["consul.raft.leader.dispatchLog"]
    assert (theirs.times, theirs.minimum, theirs.maximum) == (len(seconds), minimum, maximum)


def test_all_replies_of_dns_are_one_counter_of_consul_whatever_of_ours_is_dropped():
    process = Process(rules=PrefixFilter(("+consul.dns",), default=False))
    DNSMetrics(process.registry).resolved.update({0: 4, 3: 2})
    assert {name: one.times for name, one in process.at(110.0).items()} == {
        "consul.dns.domain_query": 6
    }
