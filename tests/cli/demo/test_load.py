"""The demo's load generator counts every request, by the host that served it."""

from __future__ import annotations

import pytest
from support.polling import attempts

from lictor.cli.demo.example_service import ExampleService, serving
from lictor.cli.demo.load import Load, Request, loading, tally_of

pytestmark = pytest.mark.acceptance

HOSTS = ["api-1", "api-2"]


def requests(*answers: str, took: float = 0.01) -> list[Request]:
    return [Request(at=1.0, took=took, answer=answer) for answer in answers]


def wait_for(load: Load, count: int) -> None:
    for _ in attempts(f"{count} requests"):
        if len(load.requests) >= count:
            return


def test_shares_count_responses_and_failures_count_all_requests():
    tally = tally_of(
        requests("hello from api-1", "hello from api-1", "hello from api-2", ""), HOSTS
    )
    assert tally.shares == {"api-1": pytest.approx(2 / 3), "api-2": pytest.approx(1 / 3)}
    assert (tally.failed, tally.total) == (1, 4)


def test_latencies_count_only_responses():
    slow = [*requests("api-1", took=0.5), *requests("", took=9.0)]
    tally = tally_of([*requests(*["api-1"] * 99), *slow], HOSTS)
    assert tally.median == 0.01
    assert tally.p99 == 0.5


@pytest.mark.parametrize("failed", [0, 2])
def test_no_responses_give_no_shares(failed):
    tally = tally_of(requests(*[""] * failed), HOSTS)
    assert tally.shares == {"api-1": 0.0, "api-2": 0.0}
    assert (tally.failed, tally.median) == (failed, 0.0)


def test_a_tally_is_one_line():
    output = str(tally_of([*requests("api-1", took=0.02), *requests("")], HOSTS))
    assert output == "api-1 100%  api-2   0%   median  20 ms  99%  20 ms   1 of 2 failed"


def test_a_load_runs_until_its_block_ends():
    with serving(ExampleService("api", "api-1")) as service:
        url = f"http://127.0.0.1:{service.port}/"
        with loading(url, clients=2) as load:
            wait_for(load, 4)
        asked = len(load.requests)
    assert all(one.answer == "hello from api-1\n" for one in load.requests)
    assert len(load.requests) == asked


def test_a_request_that_fails_is_counted_as_failed():
    with ExampleService("api", "api-1") as gone:
        url = f"http://127.0.0.1:{gone.port}/"
    with loading(url, clients=1) as load:
        wait_for(load, 1)
    assert load.requests[0].answer == ""
