"""Shared gauges against a model."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from lictor.registry.limits.shared_table import SharedGauges
from lictor.registry.limits.shares import Owner

VALUES = st.dictionaries(st.integers(0, 4), st.integers(0, 3))


@given(st.lists(st.tuples(st.sampled_from("abc"), VALUES)), st.integers(1, 15))
def test_a_sum_is_exact_or_said_to_be_short_and_nothing_stays(reports, capacity):
    gauges, latest, short = SharedGauges(capacity), {}, set()
    for reporter, values in reports:
        short.update(gauges.replace(reporter, values, Owner(reporter, "")))
        latest[reporter] = Counter(values)
        expected, found = sum(latest.values(), Counter()), Counter(gauges.sums)
        assert found <= expected
        assert set(expected - found) <= short
        assert len(found) <= capacity
    for reporter in latest:
        gauges.forget(reporter)
    assert (gauges.sums, gauges._values, gauges._table.rows) == ({}, {}, {})
