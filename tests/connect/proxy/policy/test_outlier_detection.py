"""Who is left out, for how long, and who never is."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.proxy.policy.outlier_detection import MAX_TIME, OutlierDetector


def detector(endpoints, **more):
    made = OutlierDetector(**more)
    made.update(range(endpoints))
    return made


def failed(made, key, times=5, *, now=0.0):
    return [made.fail(key, "refused", now=now) for _ in range(times)]


def test_consecutive_failures_eject():
    made = detector(3)
    *before, last = failed(made, 0)
    assert before == [None] * 4
    assert (last.key, last.until, last.reason) == (
        0,
        30.0,
        "5 consecutive failures, the last: refused",
    )
    assert made.usable(now=29.9).keys == {1, 2}
    assert made.next_deadline(now=0.0) == 30.0
    assert made.usable(now=30.0).keys == {0, 1, 2}
    assert made.next_deadline(now=30.0) is None


def test_a_success_resets_consecutive_failures():
    made = detector(3)
    failed(made, 0, 4)
    made.succeed(0)
    assert failed(made, 0, 4) == [None] * 4


def test_failures_count_together_within_the_interval_only():
    made = detector(3, max_failures=3, interval=10.0)
    assert [made.fail(0, "refused", now=now) for now in (0.0, 9.0, 11.0, 20.0)] == [None] * 4
    assert made.fail(0, "refused", now=20.9)


def test_ejection_is_enforced_by_probability():
    drawn = iter([0.8, 0.79])
    made = detector(3, max_failures=2, enforcing=80, chance=lambda: next(drawn))
    assert failed(made, 0, 2) == [None] * 2
    assert failed(made, 0, 2)[-1]


def test_the_last_endpoint_is_never_ejected():
    made = detector(1)
    assert failed(made, 0, 50) == [None] * 50
    made = detector(2, max_percent=100)
    assert failed(made, 0)[-1]
    assert failed(made, 1, 50) == [None] * 50
    assert made.usable(now=0.0).keys == {1}


@pytest.mark.parametrize(
    ("endpoints", "percent", "maximum"),
    [
        (1, 50, 0),
        (2, 50, 1),
        (3, 50, 1),
        (4, 50, 2),
        (10, 10, 1),
        (3, 0, 1),
        (4, 100, 3),
        (0, 50, -1),
    ],
)
def test_max_ejection_percent(endpoints, percent, maximum):
    assert OutlierDetector(max_percent=percent).max_ejected(endpoints) == maximum


def test_panic_mode_uses_all_endpoints():
    made = detector(4)
    failed(made, 0)
    failed(made, 1)
    assert made.usable(now=0.0).keys == {2, 3}
    made.update([0, 1])
    usable = made.usable(now=0.0)
    assert (usable.keys, usable.panic) == ({0, 1}, True)


def test_ejection_time_grows_and_decays():
    made = detector(3)
    assert failed(made, 0)[-1].until == 30.0
    assert failed(made, 0, now=30.0)[-1].until == 90.0
    assert failed(made, 0, now=90.0)[-1].until == 180.0
    again = failed(made, 0, now=180.0 + 2 * 30.0)[-1]
    assert (again.times, again.until) == (2, 240.0 + 60.0)


def test_ejection_time_is_capped():
    made, now = detector(3), 0.0
    for _ in range(50):
        last = failed(made, 0, now=now)[-1]
        assert last.until - now <= MAX_TIME
        now = last.until


def test_zero_max_failures_disables_ejection():
    made = detector(3, max_failures=0)
    assert failed(made, 0, 50) == [None] * 50


def test_a_removed_endpoint_loses_its_failures():
    made = detector(3)
    failed(made, 0)
    made.update([1, 2])
    made.update([0, 1, 2])
    assert made.usable(now=0.0).keys == {0, 1, 2}
    assert made.fail(9, "unknown", now=0.0) is None


steps = st.lists(
    st.one_of(
        st.tuples(st.sampled_from(["fail", "succeed"]), st.integers(0, 5)),
        st.tuples(st.just("update"), st.sets(st.integers(0, 5))),
        st.tuples(st.just("wait"), st.floats(0, 60)),
    ),
    max_size=60,
)


@given(steps, st.integers(0, 100))
def test_some_endpoint_is_always_usable_and_ejections_are_bounded(steps, percent):
    made, now = detector(6, max_failures=2, max_percent=percent), 0.0
    for step, about in steps:
        if step == "fail":
            made.fail(about, "refused", now=now)
        elif step == "succeed":
            made.succeed(about)
        elif step == "update":
            made.update(about)
        else:
            now += about
        usable = made.usable(now=now)
        assert usable.keys <= made.keys
        assert bool(usable.keys) == bool(made.keys)
        assert len(made.keys - usable.keys) <= max(made.max_ejected(len(made.keys)), 0)
        due = made.next_deadline(now=now)
        assert (due is not None) == bool(made.out(now=now))
