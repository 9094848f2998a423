"""Who is chosen, in which proportion, and what for."""

import random
from collections import Counter
from itertools import pairwise

import pytest
from bench.balancing import latencies, percentile
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.proxy.policy.load_balancer import (
    DECAY,
    DEFAULT_POLICY,
    POLICIES,
    Candidate,
    Load,
    LoadBalancer,
    hash_of,
    known_policy,
)


def balancer(policy, *weights, seed=0):
    made = LoadBalancer(random.Random(seed), policy)
    made.update(Candidate(f"e{number}", weight) for number, weight in enumerate(weights))
    return made


def chosen(made, times, **more):
    return [made.choose(now=0.0, **more).key for _ in range(times)]


weights = st.lists(st.integers(0, 9), min_size=1, max_size=6)


@pytest.mark.parametrize("policy", POLICIES)
@given(weights=weights, usable=st.sets(st.integers(0, 7)), seed=st.integers(0, 99))
def test_the_choice_is_a_candidate(policy, weights, usable, seed):
    made = balancer(policy, *weights, seed=seed)
    offered = {f"e{number}" for number in usable if number < len(weights)}
    choice = made.choose(now=1.0, usable=offered)
    assert (choice is None) == (not offered)
    if choice is not None:
        weighty = {key for key in offered if made.loads[key].weight}
        assert choice.key in (weighty or offered)
        assert choice.among == len(weighty or offered)
        assert choice.reason


@given(weights=st.lists(st.integers(1, 9), min_size=1, max_size=6))
def test_round_robin_gives_exact_shares(weights):
    counts = Counter(chosen(balancer("round_robin", *weights), sum(weights)))
    assert [counts[f"e{number}"] for number in range(len(weights))] == weights


def test_round_robin_has_no_runs():
    keys = chosen(balancer("round_robin", 2, 2), 8)
    assert all(one != other for one, other in pairwise(keys))


@pytest.mark.parametrize("policy", ["random", "least_request", "peak_ewma"])
def test_idle_endpoints_are_used_by_weight(policy):
    counts = Counter(chosen(balancer(policy, 1, 3), 4000))
    assert 2 < counts["e1"] / counts["e0"] < 4.5


def test_least_request_picks_the_less_busy_of_two():
    made = balancer("least_request", 1, 1)
    for _ in range(3):
        made.begin("e0")
    assert set(chosen(made, 20)) == {"e1"}
    made.end("e0", now=0.0)
    made.end("e0", now=0.0)
    made.end("e0", now=0.0)
    assert set(chosen(made, 40)) == {"e0", "e1"}


def test_a_heavier_endpoint_may_have_more_active_requests():
    made = balancer("least_request", 1, 4)
    made.begin("e0")
    for _ in range(3):
        made.begin("e1")
    assert set(chosen(made, 20)) == {"e1"}


def test_a_slow_endpoint_is_avoided_until_its_latency_decays():
    made = balancer("peak_ewma", 1, 1)
    for key, latency in (("e0", 0.01), ("e1", 1.0)):
        made.begin(key)
        made.end(key, now=0.0, latency=latency)
    assert set(chosen(made, 20)) == {"e0"}
    for second in range(1, 60):
        made.begin("e0")
        made.end("e0", now=float(second), latency=0.01)
    assert "e1" in {made.choose(now=60.0).key for _ in range(20)}


def test_a_choice_has_its_reason():
    made = balancer("peak_ewma", 1, 1)
    for key, latency in (("e0", 0.01), ("e1", 1.0)):
        made.begin(key)
        made.end(key, now=0.0, latency=latency)
    reason = made.choose(now=0.0).reason
    assert reason == "peak_ewma: its cost is 0.01, that of e1 1 (two drawn of 2)"
    assert balancer("random", 1).choose(now=0.0).reason == "it is the only one"


def test_a_peak_applies_at_once_and_a_lower_latency_gradually():
    load = Load("e", 1)
    load.observe(0.1, now=0.0)
    load.observe(1.0, now=0.0)
    assert load.cost(0.0) == 1.0
    load.observe(0.1, now=DECAY)
    assert 0.1 < load.cost(DECAY) < 0.5


@given(
    observed=st.lists(st.tuples(st.floats(0, 10), st.floats(0, 100)), min_size=1, max_size=20),
    later=st.floats(0, 100),
)
def test_the_ewma_stays_within_the_observed_range(observed, later):
    load, now = Load("e", 1), 0.0
    for latency, after in observed:
        now += after
        load.observe(latency, now=now)
    assert 0.0 <= load.cost(now) <= max(latency for latency, _ in observed) + 1e-9
    assert load.cost(now + later) <= load.cost(now)


def test_an_endpoint_without_samples_is_not_flooded():
    made = balancer("peak_ewma", 1, 1)
    made.begin("e0")
    made.end("e0", now=0.0, latency=0.5)
    made.begin("e1")  # has never answered
    assert set(chosen(made, 20)) == {"e0"}


def test_fast_failures_do_not_lower_the_cost():
    made = balancer("peak_ewma", 1)
    made.begin("e0")
    made.end("e0", now=0.0, latency=0.5)
    before = made.loads["e0"].cost(0.0)
    made.begin("e0")
    made.end("e0", now=0.0)
    assert made.loads["e0"].cost(0.0) == before


steps = st.lists(
    st.one_of(
        st.tuples(st.just("update"), st.sets(st.integers(0, 4))),
        st.tuples(st.sampled_from(["begin", "end"]), st.integers(0, 4)),
    ),
    max_size=40,
)


@given(steps)
def test_outstanding_counts_match_a_model(steps):
    made, model = balancer("least_request"), {}
    for step, about in steps:
        if step == "update":
            made.update(Candidate(key) for key in about)
            model = {key: model.get(key, 0) for key in about}
        elif step == "begin":
            made.begin(about)
            model.update({about: model[about] + 1} if about in model else {})
        else:
            made.end(about, now=0.0)
            model.update({about: max(model[about] - 1, 0)} if about in model else {})
        assert {key: load.outstanding for key, load in made.loads.items()} == model


def test_envoy_only_policies_fall_back_to_the_default():
    assert known_policy("sticky") == DEFAULT_POLICY
    assert known_policy("random") == "random"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_slow_replica_is_noticed_by_peak_ewma_and_not_by_round_robin(seed):
    well = percentile(latencies("peak_ewma", requests=5000, seed=seed), 0.99)
    spared = percentile(latencies("peak_ewma", slow=20, requests=5000, seed=seed), 0.99)
    suffered = percentile(latencies("round_robin", slow=20, requests=5000, seed=seed), 0.99)
    assert spared <= 1.5 * well
    assert suffered > 5 * well


def hashed_to(candidates, keys=3000):
    balancer = LoadBalancer(random.Random(1))
    balancer.update(candidates, policy="maglev")
    return [balancer.choose(now=0.0, hashed=hash_of(str(key))).key for key in range(keys)]


def test_hashing_follows_weights_and_remaps_only_removed_endpoints():
    candidates = [Candidate("a", 1), Candidate("b", 2), Candidate("c", 3)]
    before, after = hashed_to(candidates), hashed_to(candidates[:0:-1])
    assert [round(before.count(key) / 500) for key in "abc"] == [1, 2, 3]
    assert {old for old, new in zip(before, after, strict=True) if old != new} == {"a"}


def test_a_farther_priority_is_used_only_without_a_nearer_one():
    balancer = LoadBalancer(random.Random(1), policy="random")
    balancer.update([Candidate("zone"), Candidate("region", 1, 1), Candidate("far", 9, 2)])
    for usable, expected in ((None, "zone"), ({"region", "far"}, "region"), ({"far"}, "far")):
        assert {balancer.choose(now=0.0, usable=usable).key for _ in range(20)} == {expected}


def test_least_request_compares_choice_count_endpoints():
    balancer = LoadBalancer(random.Random(1), policy="least_request", choice_count=5)
    balancer.update([Candidate(key) for key in "abcde"])
    for key in "abcd":
        balancer.begin(key)
    assert {balancer.choose(now=0.0).key for _ in range(30)} == {"e"}
