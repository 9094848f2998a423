from lictor.runtime.logs.throttle import MAX_KEYS, PERIOD, LogThrottle


def test_the_first_is_logged_at_once_and_repeats_are_counted():
    repeats = LogThrottle()
    assert [repeats.due("reset", 0.001 * each) for each in range(5)] == [1, 0, 0, 0, 0]
    assert repeats.due("denied", 0.005) == 1
    assert repeats.due("reset", PERIOD) == 5
    assert repeats.due("reset", 2 * PERIOD) == 1


def test_throttle_state_is_bounded():
    repeats = LogThrottle()
    for each in range(3 * MAX_KEYS):
        assert repeats.due(each, 0.0) == 1
    assert repeats.due(3 * MAX_KEYS - 1, 0.0) == 0
    assert repeats.due(0, 0.0) == 1
    assert len(repeats._logged) == MAX_KEYS
