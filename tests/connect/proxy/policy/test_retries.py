"""What may be sent again."""

from math import ceil

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.proxy.policy.retries import (
    IDEMPOTENT,
    MAX_ATTEMPTS,
    Failure,
    RetryBudget,
    decide_retry,
)


def decided(failure, *, method="GET", attempts=1, body_begun=False, budget=None):
    return decide_retry(
        failure,
        method=method,
        attempts=attempts,
        body_begun=body_begun,
        budget=budget or RetryBudget(),
        now=0.0,
    )


@pytest.mark.parametrize(
    ("failure", "more", "allowed", "reason"),
    [
        (Failure.NOT_CONNECTED, {}, True, "no connection"),
        (Failure.NOT_CONNECTED, {"method": "POST"}, True, "no connection"),
        (Failure.NOT_CONNECTED, {"body_begun": True}, False, "part of its body was sent"),
        (Failure.RESET, {}, True, "reset before the response"),
        (Failure.RESET, {"method": "POST"}, False, "POST may have been executed"),
        (Failure.RESET, {"method": "PATCH"}, False, "PATCH may have been executed"),
        (Failure.TIMEOUT, {}, False, "it may still be running"),
        (Failure.NOT_CONNECTED, {"attempts": MAX_ATTEMPTS}, False, "3 attempts were made"),
        (
            Failure.RESET,
            {"budget": RetryBudget(min_retries=0.0)},
            False,
            "the retry budget is exhausted",
        ),
    ],
)
def test_only_safe_retries_are_allowed(failure, more, allowed, reason):
    retry = decided(failure, **more)
    assert (retry.allowed, retry.reason) == (allowed, reason)


@given(
    st.sampled_from(Failure),
    st.sampled_from([*sorted(IDEMPOTENT), "POST", "PATCH", "LOCK"]),
    st.integers(1, 5),
    st.booleans(),
)
def test_a_possibly_executed_request_is_not_retried(failure, method, attempts, body_begun):
    retry = decided(failure, method=method, attempts=attempts, body_begun=body_begun)
    if retry.allowed:
        assert failure is Failure.NOT_CONNECTED or method in IDEMPOTENT
        assert not body_begun
        assert attempts < MAX_ATTEMPTS


@given(st.integers(0, 300))
def test_retries_are_a_share_of_requests(asked):
    budget = RetryBudget(share=0.2, min_retries=3.0)
    for _ in range(asked):
        budget.ask(now=0.0)
    spent = sum(budget.spend(now=0.0) for _ in range(1000))
    assert spent == ceil(asked * 0.2 + 3.0 - 1e-6)


def test_the_budget_grows_again():
    budget = RetryBudget(min_retries=1.0)
    assert budget.spend(now=0.0)
    assert not budget.spend(now=0.0)
    assert budget.spend(now=100.0)


def test_a_late_refund_returns_no_more_than_is_left_of_its_retry():
    budget = RetryBudget(min_retries=2.0)
    assert [budget.spend(now=now) for now in (0.0, 1000.0, 1000.0)] == [True] * 3
    budget.refund(0.0, now=1000.0)
    assert not budget.spend(now=1000.0)
    budget.refund(1000.0, now=1000.0)
    assert budget.spend(now=1000.0)
