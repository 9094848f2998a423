"""Unix times in RFC 3339."""

import pytest

from lictor.registry.compat.timestamps import rfc3339


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "1970-01-01T00:00:00Z"),
        (-1, "1969-12-31T23:59:59Z"),
        (1_700_000_000.9, "2023-11-14T22:13:20Z"),
        (-62_135_596_800, "0001-01-01T00:00:00Z"),
        (253_402_300_799, "9999-12-31T23:59:59Z"),
    ],
)
def test_a_time_is_printed_in_utc_to_the_second(seconds, text):
    assert rfc3339(seconds) == text


@pytest.mark.parametrize("seconds", [253_402_300_800, 10**30, -(10**30), float("nan")])
def test_a_time_outside_the_calendar_is_printed_as_its_number(seconds):
    assert rfc3339(seconds) == str(seconds)
