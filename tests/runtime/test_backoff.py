from lictor.runtime.backoff import Backoff, backoff_delay


def test_delays_double_up_to_the_limit_and_start_again_after_a_reset():
    backoff = Backoff(0.25, 3.0)
    assert [backoff.next() for _ in range(6)] == [0.25, 0.5, 1.0, 2.0, 3.0, 3.0]
    backoff.reset()
    assert [backoff.delay, backoff.next(), backoff.delay] == [0.25, 0.25, 0.5]


def test_the_limit_holds_for_the_first_delay_and_after_any_number_of_retries():
    assert backoff_delay(0, 5.0, 2.0) == 2.0
    assert backoff_delay(10**6, 1e-9, 1e9) == 1e9
