"""What is over a limit is refused, and what ends makes room."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.proxy.policy.circuit_breaker import CircuitBreaker, Meter


def test_over_the_limit_is_refused_with_its_name():
    limits = CircuitBreaker()
    limits.update(pending=1)
    assert limits.pending.take() is None
    refusal = limits.pending.take()
    assert refusal.reason == "overflow: the limit of 1 pending requests is reached"
    limits.pending.give()
    assert limits.pending.take() is None
    assert limits.requests.take() is None


def test_lowering_the_limit_closes_nothing():
    limits = CircuitBreaker()
    limits.update(connections=2)
    limits.connections.take()
    limits.connections.take()
    limits.update(connections=1)
    limits.connections.give()
    assert limits.connections.take().at == 1


def test_releasing_without_acquiring_fails():
    with pytest.raises(AssertionError):
        Meter("requests").give()


@given(st.integers(1, 5), st.lists(st.booleans(), max_size=50))
def test_usage_never_exceeds_the_limit(maximum, takes):
    meter = Meter("requests", maximum)
    for take in takes:
        if take:
            assert (meter.take() is None) == (meter.used <= maximum) or meter.used == maximum
        elif meter.used:
            meter.give()
        assert 0 <= meter.used <= maximum
