"""Flows: the counts stay bounded at every level of aggregation."""

import sys

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.intentions.flows import (
    MAX_COUNT,
    Bounds,
    Flow,
    Flows,
    Malformed,
    checked,
    merged,
)
from lictor.connect.intentions.path_patterns import ANY_PATH, pattern_of

names = st.sampled_from(["web", "api", "db"])
noted = st.fixed_dictionaries(
    {
        "source": names,
        "destination": names,
        "now": st.integers(0, 100),
        "allowed": st.booleans(),
        "method": st.sampled_from(["GET", "put", "BREW"]),
        "path": st.integers(0, 30).map(lambda n: f"/p{n}/{n}"),
        "protocol": st.just("http"),
    }
)


@given(st.lists(noted, max_size=60))
def test_every_request_is_counted_once_within_bounds(events):
    bounds = Bounds(flows=12, patterns=3)
    flows = Flows(bounds)
    for event in events:
        flows.note(**event)
    drained = flows.drain()
    assert sum(flow.count for flow in drained) + flows.dropped == len(events)
    assert len(drained) <= bounds.flows
    assert len({flow.key for flow in drained}) == len(drained)
    for pair in {flow.pair for flow in drained}:
        distinct = {flow.path for flow in drained if flow.pair == pair} - {ANY_PATH}
        assert len(distinct) <= bounds.patterns
    assert flows.drain() == ()


@given(st.lists(noted, max_size=40), st.integers(0, 40))
def test_merged_reports_equal_a_single_tally(events, cut):
    whole, sum_ = Flows(), Flows()
    first, second = Flows(), Flows()
    for position, event in enumerate(events):
        whole.note(**event)
        (first if position < cut else second).note(**event)
    for part in (first, second):
        while taken := part.drain(2):
            for flow in taken:
                sum_.add(flow)
    assert sorted(sum_.drain(), key=lambda flow: flow.key) == sorted(
        whole.drain(), key=lambda flow: flow.key
    )


def test_a_connection_has_neither_method_nor_path():
    flows = Flows()
    flows.note("web", "db", now=5, allowed=True, rule="first")
    flows.note("web", "db", now=9, allowed=True, rule="second")
    flows.note("web", "db", now=7, allowed=True, rule="late")
    (flow,) = flows.drain()
    assert flow == Flow(
        source="web", destination="db", protocol="tcp", allowed=True, rule="second", count=3,
        first_seen=5, last_seen=9,
    )  # fmt: skip


def test_long_paths_are_not_cached():
    flows, path = Flows(), "/" + "x" * 60_000
    held = sys.getrefcount(path)
    flows.note("web", "db", now=1, allowed=False, protocol="http", method="GET", path=path)
    assert sys.getrefcount(path) == held
    assert flows.drain()[0].path == ANY_PATH


def test_flows_drain_oldest_first():
    flows = Flows()
    for name in ("a", "b", "c"):
        flows.note(name, "db", now=1, allowed=False)
    assert [flow.source for flow in flows.drain(2)] == ["a", "b"]
    assert [flow.source for flow in flows.drain(2)] == ["c"]


def test_drained_paths_free_their_slots():
    flows = Flows(Bounds(patterns=1))

    def note(path):
        flows.note("web", "api", now=1, allowed=True, protocol="http", method="GET", path=path)

    note("/a")
    note("/b")
    assert [flow.path for flow in flows.drain(1)] == ["/a"]
    note("/c")
    assert [flow.path for flow in flows.drain()] == [ANY_PATH, "/c"]


GOOD = Flow(
    source="web", destination="api", protocol="http", method="GET", path="/users/7", allowed=True,
    rule="r", count=1, first_seen=10, last_seen=20,
)  # fmt: skip


@pytest.mark.parametrize(
    "wrong",
    [
        {"source": ""},
        {"destination": "x" * 257},
        {"protocol": "udp"},
        {"method": ""},
        {"path": ""},
        {"protocol": "tcp"},
        {"count": 0},
        {"count": MAX_COUNT + 1},
        {"first_seen": 21},
        {"first_seen": -1},
    ],
)
def test_invalid_flows_are_refused(wrong):
    with pytest.raises(Malformed):
        checked(msgspec.structs.replace(GOOD, **wrong), now=30)


def test_reported_flows_are_normalized():
    flow = msgspec.structs.replace(GOOD, method="brew", rule="x" * 1000, modify_index=9)
    kept = checked(flow, now=15)
    assert (kept.method, kept.path, len(kept.rule)) == ("*", pattern_of("/users/7"), 600)
    assert (kept.first_seen, kept.last_seen, kept.modify_index) == (10, 15, 0)
    assert checked(flow, now=5).first_seen == 5


def test_counts_do_not_overflow():
    maximum = msgspec.structs.replace(GOOD, count=MAX_COUNT)
    assert merged(maximum, GOOD).count == MAX_COUNT
