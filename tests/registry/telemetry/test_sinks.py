from __future__ import annotations

import asyncio
import socket

import pytest
import uvloop
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram
from support.scenarios import in_world

from lictor.registry.telemetry import sinks as pushing
from lictor.registry.telemetry.collector import MetricNames, PrefixFilter, Sample, Telemetry
from lictor.registry.telemetry.sinks import PACKET, CounterDeltas, Sink, packets, push_metrics
from lictor.runtime.system import system_runtime


@pytest.mark.parametrize(
    ("address", "host", "port"),
    [
        ("127.0.0.1:9125", "127.0.0.1", 9125),
        ("stats.local", "stats.local", 8125),
        ("[::1]:9", "::1", 9),
        ("[::1]", "::1", 8125),
    ],
)
def test_a_sink_address_is_parsed_into_host_and_port(address, host, port):
    assert Sink.at(address) == Sink(host, port)


@pytest.mark.parametrize("address", ["a:", "a:b", "a:0", "a:65536"])
def test_a_sink_with_an_invalid_port_is_rejected(address):
    with pytest.raises(ValueError, match="invalid port"):
        Sink.at(address)


def test_labels_become_tags_or_parts_of_the_name():
    count = Sample("answers_total", 2.0, {"group": "kv", "status": "4xx"}, cumulative=True)
    gauge = Sample("consul.vm.raft.last_index", 1234567.0)
    assert Sink("a", 1).line(count) == "answers_total.kv.4xx:2.000000|c"
    assert Sink("a", 1).line(gauge) == "consul.vm.raft.last_index:1234567.000000|g"
    tagged = Sink("a", 1, tags=("dc:x", "y"))
    assert tagged.line(count) == "answers_total:2|c|#dc:x,y,group:kv,status:4xx"
    assert Sink("a", 1, tags=()).line(gauge) == "consul.vm.raft.last_index:1234567|g"


def test_lines_share_datagrams_of_a_bounded_size():
    lines = [f"metric.number.{number}:1|c" for number in range(200)]
    found = list(packets(lines))
    assert b"".join(found).decode().splitlines() == lines
    assert all(len(packet) <= PACKET for packet in found)
    assert len(found) == 4


def test_counters_are_sent_as_deltas_and_gauges_as_values():
    growth = CounterDeltas()
    gauge = Sample("g", 5.0)
    assert growth.since([gauge, Sample("c", 3.0, cumulative=True)]) == [
        gauge,
        Sample("c", 3.0, cumulative=True),
    ]
    assert growth.since([gauge, Sample("c", 3.0, cumulative=True)]) == [gauge]
    assert growth.since([Sample("c", 10.0, cumulative=True)]) == [Sample("c", 7.0, cumulative=True)]


@pytest.mark.parametrize(
    ("rules", "default", "kept"),
    [
        ((), True, {"consul.raft.apply", "consul.raft.state", "consul.rpc"}),
        (("-consul.raft",), True, {"consul.rpc"}),
        (("-consul.raft", "+consul.raft.apply"), True, {"consul.raft.apply", "consul.rpc"}),
        (("+consul.rpc",), False, {"consul.rpc"}),
        (("-consul.rpc", "+consul.rpc"), False, set()),
        (("", "consul.rpc"), True, {"consul.raft.apply", "consul.raft.state", "consul.rpc"}),
    ],
)
def test_the_longest_prefix_decides_what_is_exported(rules, default, kept):
    names = ["consul.raft.apply", "consul.raft.state", "consul.rpc"]
    assert {name for name in names if PrefixFilter(rules, default).keep(name)} == kept


def telemetry(names):
    registry = CollectorRegistry()
    Gauge("lictor_raft_last_index", "Text.", registry=registry).set(7)
    Counter("lictor_writes_total", "Text.", ["kind"], registry=registry).labels("a").inc(2)
    Histogram("lictor_write_seconds", "Text.", registry=registry).observe(0.5)
    return Telemetry(registry, lambda: {"alloc_bytes": 9.0}, names)


def test_metrics_are_exported_under_native_and_consul_names():
    found = {
        one.name: (one.value, one.cumulative)
        for one in telemetry(MetricNames(host="vm")).measured()
    }
    assert found == {
        "consul.vm.raft.last_index": (7.0, False),
        "consul.vm.runtime.alloc_bytes": (9.0, False),
        "lictor_raft_last_index": (7.0, False),
        "lictor_writes_total": (2.0, True),
        "lictor_write_seconds_count": (1.0, True),
        "lictor_write_seconds_sum": (0.5, True),
    }
    only = MetricNames(rules=PrefixFilter(("+consul.raft",), default=False))
    assert [one.name for one in telemetry(only).measured()] == ["consul.raft.last_index"]


@in_world(seed=1)
async def test_metrics_are_pushed_every_ten_seconds_despite_an_unreachable_sink(world):
    received = []

    class Statsd(asyncio.DatagramProtocol):
        def datagram_received(self, data, addr):
            received.append((asyncio.get_running_loop().time() - began, data))

    here, there = world.host("a"), world.host("b")
    await there.spawn(there.runtime.network.serve_datagrams(Statsd, there.address, 8125))
    began = asyncio.get_running_loop().time()
    sinks = [Sink("b", 9999, stream=True), Sink("b", 8125)]
    measured = telemetry(MetricNames()).measured
    pushing = asyncio.ensure_future(here.spawn(push_metrics(sinks, measured, here.runtime)))
    await asyncio.sleep(25.0)
    pushing.cancel()
    assert [round(at) for at, _ in received] == [10, 20]
    assert b"lictor_writes_total.a:2.000000|c\n" in received[0][1]
    assert b"lictor_writes_total" not in received[1][1]
    assert b"consul.raft.last_index:7.000000|g\n" in received[1][1]


@in_world(seed=1)
async def test_a_failed_collection_is_retried_at_the_next_interval(world):
    notifications = []

    def measured():
        notifications.append(world.now)
        if len(notifications) == 1:
            raise OSError(24, "Too many open files")
        return []

    host = world.host("a")
    pushing = asyncio.ensure_future(host.spawn(push_metrics([], measured, host.runtime)))
    await asyncio.sleep(25.0)
    pushing.cancel()
    assert len(notifications) == 2


def test_dogstatsd_may_be_a_unix_socket(tmp_path, monkeypatch):
    monkeypatch.setattr(pushing, "INTERVAL", 0.01)
    sink = Sink.at(f"unix://{tmp_path}/dsd", tags=["a:b"])

    async def first_packet():
        measured = telemetry(MetricNames()).measured
        task = asyncio.ensure_future(push_metrics([sink], measured, system_runtime()))
        try:
            return await asyncio.wait_for(asyncio.get_running_loop().sock_recv(daemon, 9999), 10)
        finally:
            task.cancel()

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as daemon:
        daemon.bind(f"{tmp_path}/dsd")
        daemon.setblocking(False)
        assert b"consul.raft.last_index:7|g|#a:b\n" in uvloop.run(first_packet())
    with pytest.raises(ValueError, match="absolute path"):
        Sink.at("unix://dsd", tags=[])
