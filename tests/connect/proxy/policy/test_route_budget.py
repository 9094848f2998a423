"""The retry budget of a route."""

import pytest

from lictor.connect.discovery.traffic_entries import RouteDestination
from lictor.connect.proxy.io.shared_memory import ROWS, SharedMemory, size_of
from lictor.connect.proxy.policy.retries import retry_policy
from lictor.connect.proxy.policy.route_budget import RouteBudget, RouteBudgets

DEFAULT = retry_policy(RouteDestination(retry_on=("5xx",))).limits


def retries_of_a_failure(budget, now, wanted=3):
    budget.earn(now=now)
    return sum(budget.spend(now=now) for _ in range(wanted))


@pytest.mark.parametrize("workers", [1, 8])
def test_an_outage_adds_the_share_and_one_minimum_whatever_the_workers(workers):
    memory = memoryview(bytearray(size_of(workers)))
    budgets = [
        RouteBudget(DEFAULT, SharedMemory(memory, at, workers), "a") for at in range(workers)
    ]
    made = [retries_of_a_failure(budgets[n % workers], n / 100) for n in range(6000)]
    assert 1200 <= sum(made) <= 1200 + 60 + 10
    assert all(sum(made[at::workers]) >= 1100 / workers for at in range(workers))


def test_a_quiet_route_gets_every_retry():
    budget = RouteBudget(DEFAULT, None, "a")
    assert {retries_of_a_failure(budget, now) for now in range(0, 600, 3)} == {3}
    many = retry_policy(RouteDestination(retry_on=("5xx",), num_retries=50)).limits
    assert retries_of_a_failure(RouteBudget(many, None, "a"), 0.0, 50) == 50


def test_old_requests_earn_nothing():
    budget = RouteBudget(DEFAULT, None, "a")
    budget.earn(now=0.0, requests=10_000)
    assert retries_of_a_failure(budget, 120.0, 1000) == 10


def test_a_budget_lives_as_long_as_its_route():
    budgets = RouteBudgets(None, "api")
    first = budgets.of(0, "v1", DEFAULT)
    budgets.drop_unused()
    assert budgets.of(0, "v1", DEFAULT) is first
    assert budgets.of(0, "v2", DEFAULT) is not first
    budgets.drop_unused()
    budgets.drop_unused()
    assert budgets.of(0, "v1", DEFAULT) is not first


def test_subsets_that_come_and_go_leave_shared_memory_for_other_limits():
    shared = SharedMemory(memoryview(bytearray(size_of(1))))
    budgets = RouteBudgets(shared, "api")
    for release in range(ROWS + 1):
        assert budgets.of(0, f"v{release}", DEFAULT).spend(now=release * 60.0)
        budgets.drop_unused()
    assert shared.row("rate limit") is not None
